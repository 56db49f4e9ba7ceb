//! Compares the clock of this node with those of its peers, by handshakes. These work between any clocks; gossip does not.
//!
//! A node whose clock is far from those that agree does not finish its start, or gives up some roles, because it would store
//! samples under wrong times and send alerts that have already ended. Bound: `COMPARED_MAX` handshakes at a time.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use koios_model::duration::format_duration;

use super::clock_verdict::{TOLERANCE_MS, WAITING_MS, offset_ms};
use super::{Joiner, handshake};
use crate::Notice;

const COMPARED_MAX: usize = 8;
/// A node that is down must not delay a start.
const TIMEOUT: Duration = Duration::from_millis(300);

/// How far the clock of this node is ahead, milliseconds.
#[derive(Debug, Default)]
pub(super) struct ClockLeads {
    /// At least, by the name of a peer.
    over_peers: BTreeMap<String, i64>,
    /// By its own steps since all clocks have last agreed.
    stepped_ms: i64,
}

/// How far a clock is at least ahead of another one, which was read as `theirs` between its times `before` and `after`.
pub fn clock_lead(before: i64, theirs: i64, after: i64) -> i64 {
    theirs.clamp(before, after.max(before)).saturating_sub(theirs)
}

fn distance(lead_ms: i64) -> String {
    let side = if lead_ms > 0 { "ahead of" } else { "behind" };
    // Rounded, so that the notice stays the same.
    format!("about {} {side}", format_duration(lead_ms.saturating_abs().saturating_add(2500) / 5000 * 5000))
}

impl ClockLeads {
    /// The lead over most nodes, if more than half of all agree with each other and not with this one. Of two halves, that is
    /// wrong which has stepped away from the other.
    fn own_error_ms(&self) -> Option<i64> {
        let agreeing = |lead: &i64| {
            self.over_peers.values().filter(|other| other.abs_diff(*lead) <= TOLERANCE_MS).count()
        };
        let usual = self.over_peers.values().copied().max_by_key(agreeing)?;
        let has_stepped = usual.abs_diff(self.stepped_ms) <= TOLERANCE_MS;
        let is_outvoted = 2 * agreeing(&usual) + usize::from(has_stepped) > self.over_peers.len() + 1;
        (usual.unsigned_abs() > TOLERANCE_MS && is_outvoted).then_some(usual)
    }

    /// Whether this node must leave its work to the others.
    pub fn is_far_off(&self) -> bool {
        self.own_error_ms().is_some_and(|lead_ms| lead_ms.unsigned_abs() > WAITING_MS)
    }

    /// What `/cluster` says, if clocks differ. `is_starting`: the node has taken no work yet.
    pub fn notice(&self, is_starting: bool) -> Option<Notice> {
        let advice = "synchronize the clocks with NTP, e.g. `timedatectl set-ntp true`".to_owned();
        if let Some(lead_ms) = self.own_error_ms() {
            let is_waiting = is_starting && self.is_far_off();
            let effect = match (self.is_far_off(), is_starting) {
                (true, true) => ", so it waits",
                (true, false) => ", so they scrape and evaluate rules in its place",
                (false, _) => "",
            };
            let cause = format!("the clock of this node is {} those of its peers{effect}", distance(lead_ms));
            return Some(Notice { is_waiting, cause, advice });
        }
        let (name, lead_ms) =
            self.over_peers.iter().find(|(_, lead_ms)| lead_ms.unsigned_abs() > TOLERANCE_MS)?;
        let cause =
            format!("the clock of {name} is {} that of this node", distance(lead_ms.saturating_neg()));
        Some(Notice { is_waiting: false, cause, advice })
    }
}

impl Joiner {
    /// Compares the clocks again, and publishes the verdict. A living peer that does not answer counts as before.
    pub(super) async fn follow_clocks(&self, leads: &mut ClockLeads) {
        let verdict = &self.gossip.health().clock;
        let view = self.gossip.view();
        let step_ms = verdict.step_ms(&*self.clock);
        let offset_ms = offset_ms(&*self.clock);
        leads.over_peers.retain(|name, _| view.members.get(name).is_some_and(|member| member.is_alive()));
        leads.over_peers.values_mut().for_each(|lead_ms| *lead_ms += step_ms);
        leads.over_peers.extend(self.compare_clocks(std::iter::empty()).await.over_peers);
        let agree = leads.over_peers.values().all(|lead_ms| lead_ms.unsigned_abs() <= TOLERANCE_MS);
        leads.stepped_ms = if agree { 0 } else { leads.stepped_ms + step_ms };
        verdict.record(leads.is_far_off(), offset_ms);
    }

    /// Asks the nodes at `seeds`, and members of the cluster. Those that count as dead come first: a wrong clock may be why.
    pub(super) async fn compare_clocks(&self, seeds: impl Iterator<Item = SocketAddr>) -> ClockLeads {
        let view = self.gossip.view();
        let mut members = Vec::from_iter(view.peers().filter(|member| !member.has_left()));
        members.sort_by_key(|member| member.is_alive());
        let addresses =
            BTreeSet::from_iter(seeds.chain(members.iter().map(|member| member.gossip)).take(COMPARED_MAX));
        let compare = async |at| {
            let before = self.clock.now_ms();
            let call = handshake::handshake(at, "", &self.caller, &self.membership.ring);
            let response = tokio::time::timeout(TIMEOUT, call).await.ok()?.ok()?;
            let lead_ms = clock_lead(before, response.now?, self.clock.now_ms());
            // Nodes that start together have no cluster yet.
            let clusters = response.membership.cluster().zip(self.membership.get().cluster());
            let is_peer =
                response.node != self.caller.node && clusters.is_none_or(|(theirs, own)| theirs == own);
            is_peer.then_some((response.node, lead_ms))
        };
        let leads = futures::future::join_all(addresses.into_iter().map(compare)).await;
        ClockLeads { over_peers: leads.into_iter().flatten().collect(), stepped_ms: 0 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_majority_calls_a_clock_wrong() {
        let said = |leads: &[i64]| {
            let over_peers = leads.iter().enumerate().map(|(n, ms)| (format!("n{n}"), *ms)).collect();
            let leads = ClockLeads { over_peers, stepped_ms: 0 };
            leads.notice(true).map(|notice| (notice.is_waiting, notice.cause))
        };
        let is = |is_waiting, cause: &str| Some((is_waiting, cause.to_owned()));
        assert_eq!([said(&[]), said(&[0, 4000, -5000])], [None, None]);
        assert_eq!(
            said(&[-600_100, -599_000]),
            is(true, "the clock of this node is about 10m behind those of its peers, so it waits")
        );
        assert_eq!(
            said(&[9000, 9000]),
            is(false, "the clock of this node is about 10s ahead of those of its peers")
        );
        assert_eq!(said(&[0, 60_000]), is(false, "the clock of n1 is about 1m behind that of this node"));
        for undecided in [&[60_000][..], &[60_000, -60_000], &[60_000, 60_000, 0]] {
            assert!(said(undecided).is_some_and(|(is_waiting, _)| !is_waiting), "{undecided:?}");
        }
    }

    #[test]
    fn of_two_clocks_the_one_that_has_stepped_is_wrong() {
        let is_far_off = |stepped_ms| {
            ClockLeads { over_peers: [("n".to_owned(), 30_000)].into(), stepped_ms }.is_far_off()
        };
        assert_eq!([30_100, 0, -30_000, 600_000].map(is_far_off), [true, false, false, false]);
    }
}
