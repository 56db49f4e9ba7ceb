//! When a node lists the archived WALs. Pure.
//!
//! A WAL is open while it needs a recovery or may need one: it has objects, and no living member writes it. Without an
//! open WAL only the lister of the bucket looks, and mostly at the decisions alone: each WAL begins with one. All nodes
//! scan once when a member dies, and when the lister reports other open WALs. Those that may have to recover one, and
//! those whose answers lack its samples, go on scanning. So each node decides by what it has read itself.

use std::collections::BTreeMap;
use std::hash::{Hash, Hasher};

use koios_cluster::ClusterView;
use koios_placement::archived_wals::writer;
use koios_placement::wal_recovery::{ArchivedWalState, RecoveryVerdict, WalId};
use xxhash_rust::xxh3::Xxh3;

use crate::decisions::WalDecisions;

/// Time between scans while a WAL is urgent or the last scan failed, nanoseconds.
const URGENT_INTERVAL_NS: u64 = 3_000_000_000;
/// Number of regular looks in the time after which a silent WAL is recovered.
const LOOKS_PER_SILENCE: u64 = 10;

/// What is due.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scan {
    /// A listing of all archived objects.
    All,
    /// A listing of the decisions, and of all objects only if they have changed.
    Decisions,
}

/// What a node knows of its last scan. Times are monotonic nanoseconds.
#[derive(Debug, Default)]
pub struct ScanSchedule {
    /// The last look of either kind.
    looked_ns: Option<u64>,
    scanned_ns: u64,
    /// `trigger` at the last scan.
    trigger: u64,
    decided: BTreeMap<WalId, WalDecisions>,
    /// Whether the last two scans found the same decisions. The first object of a WAL comes after its decision.
    is_steady: bool,
    /// Whether the last scan was acted on. It is not before this node is ready, or after an error.
    pub has_acted: bool,
    /// Whether the last scan found an open WAL that this node must watch.
    pub is_watching: bool,
}

fn digest(value: impl Hash) -> u64 {
    let mut hasher = Xxh3::new();
    value.hash(&mut hasher);
    hasher.finish()
}

/// Changes when every node should scan: with the members that are lost, the open WALs that the lister reports, and the
/// number of this node's own WAL.
pub fn trigger(view: &ClusterView, open_wals_of_lister: u64, own_wal: u64) -> u64 {
    let lost = view.peers().filter(|m| !m.is_alive() && m.record.may_hold_from().is_some());
    digest((Vec::from_iter(lost.map(|m| (&m.name, m.generation))), open_wals_of_lister, own_wal))
}

/// Whether the WAL of another node is open.
pub fn is_open(view: &ClusterView, log: &WalId, seen: &ArchivedWalState) -> bool {
    let is_taken_over = seen.last.as_ref().is_some_and(|(_, last)| last.verdict != RecoveryVerdict::Resumed);
    match seen.last_segment {
        Some(_) => is_taken_over || !writer(view, log).is_some_and(|m| m.is_alive()),
        None => is_taken_over && seen.commit.is_none(),
    }
}

/// A digest of the WALs that are open or recovered, which changes with each step of a recovery; 0 without any.
pub fn open_wals_digest<'a>(
    view: &ClusterView,
    wals: impl Iterator<Item = (&'a WalId, &'a ArchivedWalState)>,
) -> u64 {
    wals.filter(|(log, seen)| is_open(view, log, seen) || seen.commit.is_some())
        .map(|(log, seen)| {
            digest((log, seen.next_term(), seen.commit.is_some(), seen.last_segment.is_some()))
        })
        .fold(0, u64::wrapping_add)
}

impl ScanSchedule {
    /// What is due now. `is_urgent` says whether an open WAL is needed soon.
    pub fn due(
        &self,
        now_ns: u64,
        silence_ns: u64,
        trigger: u64,
        is_lister: bool,
        is_urgent: impl Fn() -> bool,
    ) -> Option<Scan> {
        let Some(looked_ns) = self.looked_ns else { return Some(Scan::All) };
        let age_ns = now_ns.saturating_sub(looked_ns);
        let is_regular = age_ns >= silence_ns / LOOKS_PER_SILENCE;
        if !is_regular && age_ns < URGENT_INTERVAL_NS {
            return None;
        }
        if !self.has_acted || trigger != self.trigger || self.is_watching && (is_regular || is_urgent()) {
            return Some(Scan::All);
        }
        let is_known = self.is_steady && now_ns.saturating_sub(self.scanned_ns) < silence_ns;
        (is_lister && is_regular).then_some(if is_known { Scan::Decisions } else { Scan::All })
    }

    /// Records the beginning of a look at the decisions, and whether it has found those of the last scan.
    pub fn is_unchanged(&mut self, now_ns: u64, decided: &BTreeMap<WalId, WalDecisions>) -> bool {
        self.looked_ns = Some(now_ns);
        self.decided == *decided
    }

    /// Records the beginning of a scan.
    pub fn begin_scan(&mut self, now_ns: u64, trigger: u64) {
        (self.looked_ns, self.scanned_ns, self.trigger, self.has_acted) =
            (Some(now_ns), now_ns, trigger, false);
    }

    /// Records the decisions that a scan has found.
    pub fn record_decisions(&mut self, decided: &BTreeMap<WalId, WalDecisions>) {
        self.is_steady = self.decided == *decided;
        self.decided.clone_from(decided);
    }
}

#[cfg(test)]
mod tests {
    use koios_cluster::{Liveness, Member};
    use koios_placement::wal_recovery::SILENCE_NS;
    use koios_test_members::{member, view_of};

    use super::*;

    const SECOND_NS: u64 = 1_000_000_000;

    /// The seconds of the full scans in twenty minutes, and the number of looks at the decisions.
    fn scans(is_lister: bool, is_watching: bool, trigger_from: u64) -> (Vec<u64>, usize) {
        let decided = BTreeMap::from([(WalId { node: "a".into(), log: 1 }, WalDecisions::default())]);
        let (mut schedule, mut scans, mut looks) = (ScanSchedule::default(), Vec::new(), 0);
        for second in 0..1200 {
            let (now_ns, trigger) = (second * SECOND_NS, u64::from(second >= trigger_from));
            match schedule.due(now_ns, SILENCE_NS, trigger, is_lister, || false) {
                Some(Scan::All) => {
                    schedule.begin_scan(now_ns, trigger);
                    schedule.record_decisions(&decided);
                    (schedule.has_acted, schedule.is_watching) = (true, is_watching);
                    scans.push(second);
                }
                Some(Scan::Decisions) => looks += usize::from(schedule.is_unchanged(now_ns, &decided)),
                None => {}
            }
        }
        (scans, looks)
    }

    #[test]
    fn without_an_open_wal_only_the_lister_looks() {
        assert_eq!(scans(true, false, u64::MAX), (vec![0, 60, 660], 17));
        assert_eq!(scans(false, false, u64::MAX), (vec![0], 0));
        assert_eq!(scans(false, false, 500), (vec![0, 500], 0));
        assert_eq!(scans(false, true, u64::MAX), ((0..1200).step_by(60).collect(), 0));
    }

    #[test]
    fn the_death_of_its_writer_opens_a_wal() {
        let (log, written) = (WalId { node: "b".into(), log: 1 }, |n| ArchivedWalState {
            last_segment: Some(n),
            ..ArchivedWalState::default()
        });
        let b = member("b", "z", 1);
        let alive = view_of("a", [b.clone()]);
        let dead = view_of("a", [Member { liveness: Liveness::Dead { since: 0 }, ..b }]);
        assert_ne!(trigger(&alive, 0, 1), trigger(&dead, 0, 1));
        let digest = |view, seen| open_wals_digest(view, [(&log, &seen)].into_iter());
        assert_eq!(digest(&alive, written(1)), 0);
        assert_eq!(digest(&dead, ArchivedWalState::default()), 0, "nothing is archived");
        assert_ne!(digest(&dead, written(1)), 0);
        assert_eq!(digest(&dead, written(1)), digest(&dead, written(2)), "a stranger that writes is no news");
    }
}
