//! Which of this node's targets are new.
//!
//! A new target reaches all nodes at about the same time, but they hear that of each other only seconds later. If each took
//! itself for the only one that knows it, all would scrape it, and keep its series for hours. Bound: the sets of the longest period.

use std::collections::VecDeque;
use std::sync::Arc;

use super::TargetKeys;

/// How long a target is new, milliseconds: the longest of these that is within its interval. So a node that is alone with a
/// target misses at most one scrape.
const PERIODS_MS: [i64; 2] = [5_000, 15_000];

/// The targets that this node had each of `PERIODS_MS` ago.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct EarlierTargets([Arc<TargetKeys>; 2]);

impl EarlierTargets {
    pub(super) fn is_new(&self, key: u64, interval_ms: i64) -> bool {
        PERIODS_MS
            .iter()
            .rposition(|period| *period <= interval_ms)
            .is_some_and(|at| !self.0[at].contains(key))
    }
}

/// The last sets of this node, each with the monotonic nanoseconds at which it began.
#[derive(Debug, Default)]
pub(super) struct OwnHistory(VecDeque<(u64, Arc<TargetKeys>)>);

impl OwnHistory {
    /// Takes the current set. The first one counts as old.
    pub(super) fn update(&mut self, now_ns: u64, own: Arc<TargetKeys>) -> EarlierTargets {
        if self.0.back().is_none_or(|(_, last)| *last != own) {
            self.0.push_back((now_ns, own));
        }
        let position = |period_ms: i64| {
            self.0.iter().rposition(|(since, _)| since + period_ms as u64 * 1_000_000 <= now_ns).unwrap_or(0)
        };
        let positions = PERIODS_MS.map(position);
        let earlier = EarlierTargets(positions.map(|at| self.0[at].1.clone()));
        self.0.drain(..positions[1]);
        earlier
    }
}
