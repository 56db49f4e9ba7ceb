//! Decides whether a node scrapes a target at a loopback address, and with which labels. Pure.
//!
//! Such an address means another target on each machine. So only the nodes of a machine whose file names it scrape it.
//! The first of these machines has a claim to the labels as they are written; the others add their address. All nodes
//! keep all claims, and the earliest one wins, so the labels are not given to another machine when the first is gone.
//!
//! Nodes are on one machine if they advertise the same IP address. Bound: `CLAIMS_MAX` claims beyond those in use.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use koios_cluster::document::Document;
use koios_cluster::{ClusterView, ConfigurationSource, Member};
use serde::{Deserialize, Serialize};

const CLAIMS_MAX: usize = 4096;
/// While another machine may make the same claim, a claim begins this much later, so that only the winner uses it.
const CONTEST_MS: i64 = 5_000;

/// How a node scrapes a loopback target.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LoopbackUse {
    /// With its labels as they are.
    AsWritten,
    /// With the address of this machine in its labels.
    WithAddress(IpAddr),
    /// Not at all: it belongs to another machine.
    Never,
    /// Not yet.
    Undecided,
}

/// The claim of a machine to the labels of a target.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Claim {
    /// Unix milliseconds.
    since_ms: i64,
    node: String,
    /// The address that the node had then.
    ip: IpAddr,
}

/// The claims that a node knows.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct LoopbackClaims {
    /// By the hash of the labels of their target.
    pub claims: BTreeMap<u64, Claim>,
    /// The hashes of the targets of this node, whose claims it does not forget.
    #[serde(skip)]
    pub in_use: BTreeSet<u64>,
}

/// What a node knows of the machines of its cluster.
pub struct Machines<'a> {
    view: &'a ClusterView,
    me: &'a Member,
    /// Whether a file on this machine has the node's jobs.
    has_file: bool,
    /// Whether another machine has a file.
    is_contested: bool,
    may_claim: bool,
    now_ms: i64,
}

/// The peers that have a file, each with its digest.
fn files(view: &ClusterView) -> impl Iterator<Item = (&Member, u64)> {
    let all = view.peers().filter_map(|m| Some((&**m, m.record.configuration?)));
    all.filter(|(_, c)| c.source == ConfigurationSource::File).map(|(m, c)| (m, c.digest))
}

/// Whether the configuration that this node follows is the file of a peer on its machine.
fn has_file_on_machine(view: &ClusterView) -> bool {
    let Some(me) = view.local_member() else { return false };
    let followed = me.record.configuration.map(|c| c.digest);
    files(view).any(|(m, digest)| me.shares_machine_with(m) && Some(digest) == followed)
}

/// For a node that follows the configuration of the cluster: a node of the machine that its loopback addresses mean. `None` if that
/// is its own, or if no node has a file.
pub fn file_holder(view: &ClusterView) -> Option<&Member> {
    let me = view.local_member()?;
    let followed = me.record.configuration.map(|c| c.digest);
    let rank =
        |(m, digest): &(&Member, u64)| (Some(*digest) != followed, !me.shares_machine_with(m), !m.is_alive());
    files(view).min_by_key(rank).map(|(m, _)| m).filter(|m| !me.shares_machine_with(m))
}

impl<'a> Machines<'a> {
    /// `is_followed`: the jobs came from the cluster. A node claims only when it is ready: by then it has the claims of its peers.
    pub fn new(view: &'a ClusterView, is_followed: bool, now_ms: i64) -> Option<Self> {
        let me = view.local_member()?;
        let has_file = !is_followed || has_file_on_machine(view);
        let is_contested = files(view).any(|(m, _)| m.is_alive() && !me.shares_machine_with(m));
        let may_claim = !is_followed && me.is_ready();
        Some(Self { view, me, has_file, is_contested, may_claim, now_ms })
    }
}

impl LoopbackClaims {
    /// How to scrape the target whose labels have this hash. Claims the labels if they are free.
    pub fn decide(&mut self, labels: u64, machines: &Machines<'_>) -> LoopbackUse {
        let &Machines { view, me, now_ms, .. } = machines;
        let ip = me.record.rpc.ip();
        if machines.may_claim {
            let since_ms = now_ms + if machines.is_contested { CONTEST_MS } else { 0 };
            self.claims.entry(labels).or_insert_with(|| Claim { since_ms, node: me.name.clone(), ip });
        }
        let claim = self.claims.get(&labels);
        // A node takes its claims along when its address changes.
        let is_here = |claim: &Claim| {
            view.members.get(&claim.node).map_or(claim.ip == ip, |m| me.shares_machine_with(m))
        };
        match claim {
            Some(claim) if is_here(claim) && claim.since_ms <= now_ms => LoopbackUse::AsWritten,
            Some(claim) if is_here(claim) => LoopbackUse::Undecided,
            _ if !machines.has_file => LoopbackUse::Never,
            Some(_) if !ip.is_loopback() => LoopbackUse::WithAddress(ip),
            _ => LoopbackUse::Undecided,
        }
    }
}

impl Document for LoopbackClaims {
    const FILE: &'static str = "cluster/loopback-claims.json";
    const REPORT: &'static str = "loopback_claims";
    const CALL: &'static str = "loopback_claims";
    type Shared = BTreeMap<u64, Claim>;
    type Summary = Self::Shared;
    type Request = ();

    fn shared(&self) -> Self::Shared {
        self.claims.clone()
    }

    fn summary(&self) -> Self::Shared {
        self.shared()
    }

    fn in_summary(summary: &Self::Shared) -> Option<Self::Shared> {
        Some(summary.clone())
    }

    fn merge(&mut self, mut other: Self::Shared, _: i64) -> bool {
        other.retain(|labels, claim| self.claims.get(labels).is_none_or(|known| *claim < *known));
        let has_changed = !other.is_empty();
        self.claims.extend(other);
        has_changed
    }

    /// Drops the oldest claims, except those in use.
    fn limit(&mut self, _: i64) -> bool {
        let before = self.claims.len();
        if before > CLAIMS_MAX {
            let mut newest =
                Vec::from_iter(self.claims.iter().map(|(labels, claim)| (claim.since_ms, *labels)));
            newest.sort_unstable_by(|a, b| b.cmp(a));
            for (_, labels) in newest[CLAIMS_MAX..].iter().filter(|(_, labels)| !self.in_use.contains(labels))
            {
                self.claims.remove(labels);
            }
        }
        self.claims.len() < before
    }
}

#[cfg(test)]
mod tests {
    use koios_cluster::ConfigurationRecord;
    use koios_test_members::{member, view_of};

    use super::LoopbackUse::{AsWritten, Never, Undecided, WithAddress};
    use super::*;

    /// Each node is a name, the last byte of its address, and whether it has a file. The first one decides.
    fn decide(claims: &mut LoopbackClaims, nodes: &[(&str, u8, bool)], now_ms: i64) -> LoopbackUse {
        let node = |&(name, host, has_file): &(&str, u8, bool)| {
            let mut m = member(name, "z", 1);
            m.record.rpc.set_ip([10, 0, 0, host].into());
            let source = if has_file { ConfigurationSource::File } else { ConfigurationSource::Cluster };
            m.record.configuration = Some(ConfigurationRecord { source, ..ConfigurationRecord::default() });
            m
        };
        let view = view_of(nodes[0].0, nodes.iter().map(node));
        claims.decide(7, &Machines::new(&view, !nodes[0].2, now_ms).unwrap())
    }

    #[test]
    fn the_labels_stay_with_the_first_machine_also_when_it_is_gone() {
        let (first, claims) = (("a", 1, true), &mut LoopbackClaims::default());
        assert_eq!(decide(claims, &[("b", 2, false), first], 0), Never);
        assert_eq!(decide(claims, &[first, ("b", 2, false)], 0), AsWritten);
        assert_eq!(decide(claims, &[("b", 2, false), first], 1), Never);
        assert_eq!(decide(claims, &[("beside", 1, false)], 1), AsWritten);
        assert_eq!(decide(claims, &[("a", 9, true)], 1), AsWritten, "a new address");
        let own = WithAddress([10, 0, 0, 3].into());
        assert_eq!(decide(claims, &[("c", 3, true)], 1), own);
        assert_eq!(decide(claims, &[("beside-c", 3, false), ("c", 3, true)], 1), own);
    }

    #[test]
    fn of_two_claims_at_once_only_one_is_used() {
        let (a, b) = (("a", 1, true), ("b", 2, true));
        let (mut of_a, mut of_b) = (LoopbackClaims::default(), LoopbackClaims::default());
        assert_eq!((decide(&mut of_a, &[a, b], 1), decide(&mut of_b, &[b, a], 0)), (Undecided, Undecided));
        of_a.merge(of_b.shared(), 1);
        of_b.merge(of_a.shared(), 1);
        assert_eq!(decide(&mut of_a, &[a, b], 2), WithAddress([10, 0, 0, 1].into()));
        assert_eq!(decide(&mut of_b, &[b, a], CONTEST_MS), AsWritten);
    }
}
