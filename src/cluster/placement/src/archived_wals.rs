//! Which archived WALs have samples that answers lack, and which must be recovered soon. Pure.
//!
//! A cluster knows what its own lost nodes and disks held. It knows nothing of nodes that were lost together with all
//! their peers, or that run behind a partition: only their WALs in the bucket tell of them. Until such a WAL is
//! recovered, its samples count as missing. A WAL that a running node of an unrelated cluster writes does not.
//! Bound: one entry for each archived WAL.

use std::collections::{BTreeMap, BTreeSet};

use crate::wal_recovery::WalId;
use koios_cluster::gossip::gossip_keys::SKEW_MS;
use koios_cluster::join::cluster_id::ClusterId;
use koios_cluster::view::cluster_view::{ClusterView, Member};

/// The number of a WAL is the generation of a process, plus one for each time that a peer recovered it meanwhile.
const RECOVERIES_MAX: u64 = 1000;

/// What the blocks of the bucket have of the archived WALs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ArchiveCoverage {
    /// For each node whose WAL was recovered, the time before which the blocks have all that it acknowledged,
    /// milliseconds.
    pub recovered_until: BTreeMap<String, i64>,
    /// WALs of unknown nodes that are not in blocks yet, each with the last time of its samples.
    pub unknown: BTreeMap<WalId, i64>,
    /// WALs of unknown nodes of which a part cannot be read, each with the first and last time of that part.
    pub unreadable: BTreeMap<WalId, (i64, i64)>,
    /// For WALs in `unknown`, the time before which their samples are in blocks.
    pub oldest: BTreeMap<WalId, i64>,
    /// Those in `unknown` or `unreadable` that this node wrote itself, before its disk was restored from an earlier copy.
    pub left_behind: BTreeSet<WalId>,
    /// The start of this process, while it has not listed the archived WALs yet.
    pub unlisted_until: Option<i64>,
    /// Meanwhile: whether the last listing of an earlier process found no samples that answers lack.
    pub was_complete: bool,
}

impl ArchiveCoverage {
    /// Whether the archived WALs were listed, and have no samples that answers lack.
    pub fn is_complete(&self) -> bool {
        self.unlisted_until.is_none() && self.unknown.is_empty() && self.unreadable.is_empty()
    }

    /// The WALs whose samples answers lack although no member is absent for them, each with the times of these.
    pub fn missing(&self, view: &ClusterView) -> impl Iterator<Item = (&WalId, (i64, i64))> {
        let oldest = |log| self.oldest.get(log).copied().unwrap_or(i64::MIN);
        let unknown = self.unknown.iter().map(move |(log, until)| (log, (oldest(log), *until)));
        let unreadable = self.unreadable.iter().map(|(log, range)| (log, *range));
        unknown.chain(unreadable).filter(move |(log, _)| {
            if self.left_behind.contains(log) { !has_lost_disk(view, log) } else { !is_known(view, log) }
        })
    }

    /// The WAL of an unknown node that may still run and is older than all members. Then the members may be new nodes
    /// that were cut off before they met their cluster. They must not acknowledge writes: the others do not know them,
    /// and would take their own answers for complete.
    pub fn older_stranger(&self, view: &ClusterView) -> Option<&WalId> {
        let mut may_run = self.unknown.iter().filter(|(_, until)| **until == i64::MAX).map(|(log, _)| log);
        let is_older =
            |log: &WalId| view.members.values().all(|m| m.name != log.node && log.log < m.record.born);
        may_run.find(|log| is_older(log) && !is_known(view, log))
    }
}

/// A WAL with objects in the bucket.
#[derive(Clone, Debug)]
pub struct ListedWal {
    /// Its node and number.
    pub log: WalId,
    /// Number of its last object.
    pub last_segment: u64,
    /// When that was written, milliseconds by the clock of the store.
    pub written_ms: i64,
    /// The cluster of its node, if the last decision names one.
    pub cluster: Option<ClusterId>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum WalOrigin {
    /// This cluster knows what its node held.
    Known,
    /// A running node of an unrelated cluster writes it.
    Unrelated,
    /// Neither, since it was first seen at `seen_ms` with this last object.
    Unknown { seen_ms: i64, last_segment: u64 },
}

/// Remembers the origin of each archived WAL.
#[derive(Debug, Default)]
pub struct WalOrigins {
    origins: BTreeMap<WalId, WalOrigin>,
}

fn born_ms(m: &Member) -> i64 {
    i64::try_from(m.record.born / 1_000_000).unwrap_or(i64::MAX)
}

/// The member on whose present disk a WAL is.
pub fn writer<'a>(view: &'a ClusterView, log: &WalId) -> Option<&'a Member> {
    view.members.get(&log.node).map(|m| &**m).filter(|m| m.record.born <= log.log)
}

/// Whether the node of a WAL has lost data, and has peers that could tell it which.
fn has_lost_disk(view: &ClusterView, log: &WalId) -> bool {
    view.members.len() > 1 && view.members.get(&log.node).is_some_and(|m| !m.record.head.lost.is_empty())
}

/// Whether the cluster knows what the node of a WAL held: it is a member, or its loss is recorded.
pub fn is_known(view: &ClusterView, log: &WalId) -> bool {
    let mut removed = view.members.values().flat_map(|m| &m.record.copies).flat_map(|c| &c.removed);
    writer(view, log).is_some()
        || has_lost_disk(view, log)
        || removed.any(|r| r.is_process(&log.node, log.log.saturating_sub(RECOVERIES_MAX)))
}

impl WalOrigins {
    /// Takes a listing of the bucket. `cluster` is that of this node. Returns the WALs whose samples are missing, each
    /// with the last time of these.
    pub fn update(
        &mut self,
        view: &ClusterView,
        cluster: Option<ClusterId>,
        listed: &[ListedWal],
        now_ms: i64,
    ) -> BTreeMap<WalId, i64> {
        let before = std::mem::take(&mut self.origins);
        let has_joined = view.local_member().is_some_and(|m| m.is_ready());
        let founded_ms = view.members.values().map(|m| born_ms(m)).min().unwrap_or(now_ms);
        let mut unknown = BTreeMap::new();
        for wal in listed {
            let first = WalOrigin::Unknown { seen_ms: now_ms, last_segment: wal.last_segment };
            let mut origin = before.get(&wal.log).copied().unwrap_or(first);
            if is_known(view, &wal.log) {
                origin = WalOrigin::Known;
            }
            if let WalOrigin::Unknown { seen_ms, last_segment } = origin {
                let is_related = cluster.zip(wal.cluster).is_some_and(|(a, b)| a == b || a.has_seeds_of(&b));
                let is_written =
                    wal.last_segment > last_segment || wal.written_ms > founded_ms.saturating_add(SKEW_MS);
                if is_written && has_joined && !is_related {
                    origin = WalOrigin::Unrelated;
                } else {
                    // Unless a new disk has replaced it, a node of this cluster may run on behind a partition.
                    let is_recent = now_ms.saturating_sub(wal.written_ms) < SKEW_MS;
                    let may_run = is_related && is_recent && !view.members.contains_key(&wal.log.node);
                    unknown.insert(wal.log.clone(), if may_run { i64::MAX } else { seen_ms });
                }
            }
            self.origins.insert(wal.log.clone(), origin);
        }
        unknown
    }

    /// Whether a WAL should be recovered without the usual wait for its node: that node will not continue it, or
    /// answers may lack its samples.
    pub fn is_urgent(&self, view: &ClusterView, log: &WalId) -> bool {
        let is_lost = |m: &Member| !m.is_alive() && m.record.may_hold_from().is_some();
        match (self.origins.get(log), writer(view, log)) {
            (None | Some(WalOrigin::Unrelated), _) => false,
            (_, None) => true,
            (_, Some(m)) => {
                let has_lost_peer = || view.members.values().any(|o| o.name != m.name && is_lost(o));
                is_lost(m) && (!m.record.head.unreplicated.is_empty() || has_lost_peer())
            }
        }
    }

    /// The urgent WALs.
    pub fn urgent(&self, view: &ClusterView) -> impl Iterator<Item = &WalId> {
        self.origins.keys().filter(|log| self.is_urgent(view, log))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use koios_cluster::gossip::gossip_keys::TimeRange;
    use koios_cluster::view::cluster_view::Liveness;
    use koios_cluster::view::removed_nodes::RemovedNode;
    use koios_test_members::{member, view_of};

    const BORN: u64 = 5_000_000_000;

    fn node(name: &str) -> Member {
        let mut m = member(name, "z", 1);
        (m.generation, m.record.born) = (BORN, BORN);
        m
    }

    fn view(members: &[Member]) -> ClusterView {
        view_of("a", members.to_vec())
    }

    fn wal(node: &str, log: u64, cluster: Option<ClusterId>) -> ListedWal {
        ListedWal { log: WalId { node: node.into(), log }, last_segment: 3, written_ms: 0, cluster }
    }

    #[test]
    fn the_wals_of_a_lost_cluster_are_missing_and_those_of_members_are_not() {
        let (v, mut origins) = (view(&[node("a"), node("b")]), WalOrigins::default());
        let listed = [wal("a", BORN, None), wal("b", 7, None), wal("old", 7, None)];
        let unknown = origins.update(&v, None, &listed, 6000);
        assert_eq!(unknown, [(listed[1].log.clone(), 6000), (listed[2].log.clone(), 6000)].into());
        assert_eq!(listed.each_ref().map(|w| origins.is_urgent(&v, &w.log)), [false, true, true]);
        assert_eq!(origins.update(&v, None, &listed, 9000), unknown);
        assert!(origins.update(&v, None, &listed[..1], 9000).is_empty() && origins.urgent(&v).count() == 0);
    }

    #[test]
    fn a_recorded_loss_is_left_to_the_rules_for_members() {
        let (mut a, mut b) = (node("a"), node("b"));
        b.record.head.lost = vec![TimeRange { from: 0, until: 9 }];
        a.record.copies.get_or_insert_default().removed = vec![RemovedNode::from_dead(&node("c"), 9)];
        let (listed, mut origins) = ([wal("b", 7, None), wal("c", BORN + 1, None)], WalOrigins::default());
        assert!(origins.update(&view(&[a, b]), None, &listed, 0).is_empty());
        assert!(origins.update(&view(&[node("a")]), None, &listed, 0).is_empty(), "it stays known");
    }

    #[test]
    fn a_running_stranger_counts_only_with_the_same_seeds() {
        let found = |seed: &str| ClusterId::found(1, &[seed.to_owned()]).ok();
        let (v, own, mut origins) = (view(&[node("a")]), found("s"), WalOrigins::default());
        let mut listed = [wal("cut-off", 7, found("s")), wal("neighbour", 7, found("t"))];
        assert_eq!(
            origins.update(&v, own, &listed, 6000).into_values().collect::<Vec<_>>(),
            [i64::MAX, 6000]
        );
        listed.iter_mut().for_each(|w| w.last_segment += 1);
        assert_eq!(origins.update(&v, own, &listed, 7000), [(listed[0].log.clone(), i64::MAX)].into());
        assert!(!origins.is_urgent(&v, &listed[1].log));
        let mut stranger = |v: &ClusterView, now_ms| {
            let unknown = origins.update(v, own, &listed, now_ms);
            ArchiveCoverage { unknown, ..ArchiveCoverage::default() }.older_stranger(v).cloned()
        };
        assert_eq!(stranger(&v, 7000), Some(listed[0].log.clone()));
        assert_eq!(stranger(&v, SKEW_MS), None, "it has stopped writing");
        let mut older = node("b");
        older.record.born = 3;
        assert_eq!(stranger(&view(&[node("a"), older]), 7000), None, "the older side goes on");
    }

    #[test]
    fn a_dead_member_is_urgent_when_data_may_be_missing() {
        let dead = |name| Member { liveness: Liveness::Dead { since: 1 }, ..node(name) };
        let is_urgent = |members: &[Member]| {
            let (v, mut origins) = (view(members), WalOrigins::default());
            origins.update(&v, None, &[wal("b", BORN, None)], 0);
            origins.urgent(&v).count() > 0
        };
        let mut alone = dead("b");
        alone.record.head.unreplicated = vec![TimeRange { from: 0, until: 9 }];
        assert!(!is_urgent(&[node("a"), dead("b"), node("c")]));
        assert!(is_urgent(&[node("a"), dead("b"), dead("c")]) && is_urgent(&[node("a"), alone]));
    }
}
