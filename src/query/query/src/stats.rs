//! Counters for metrics: fragments that nodes did not serve or answer, blocks that the coordinator read itself, and
//! partial responses. They only grow.

use std::sync::atomic::{AtomicU64, Ordering};

use crate::request::fragment::{MissingPart, MissingReason};
use crate::request::pushdown::FALLBACKS;

/// Counters of a node as coordinator.
#[derive(Debug, Default)]
pub struct CoordinatorStats {
    missing: [AtomicU64; MissingReason::ALL.len()],
    pub(crate) fallbacks: [AtomicU64; FALLBACKS.len()],
    /// Fragment requests that a node did not answer.
    pub unanswered: AtomicU64,
    /// Fragment requests of a later round that the coordinator served itself: as the last resort, or for blocks just
    /// cut.
    pub self_reads: AtomicU64,
    /// Fragments that were requested again in shards, because the node asked for it.
    pub split: AtomicU64,
    /// Queries for one instance that leases covered.
    pub leased: AtomicU64,
    /// Parts of queries that other nodes evaluated.
    pub pushed: AtomicU64,
    /// Parts that could have been pushed down, and were not in the end.
    pub push_declined: AtomicU64,
    /// Selects of rules that took their series from a union.
    pub shared: AtomicU64,
    /// Those whose union failed, so that they were fetched again alone.
    pub share_failed: AtomicU64,
    /// Aggregations that this node evaluated in shards.
    pub sharded: AtomicU64,
    /// Responses returned although something may be missing.
    pub partial: AtomicU64,
    /// Responses refused because something may be missing.
    pub refused: AtomicU64,
}

impl CoordinatorStats {
    /// Counts parts that a node did not serve.
    pub fn missed(&self, missing: &[MissingPart]) {
        for m in missing {
            count(&self.missing[m.reason as usize]);
        }
    }

    /// Number of selects that could not be pushed down, by reason.
    pub fn fallbacks(&self) -> impl Iterator<Item = (&'static str, u64)> + '_ {
        FALLBACKS.into_iter().zip(self.fallbacks.iter().map(|n| n.load(Ordering::Relaxed)))
    }

    /// Number of parts not served, by reason.
    pub fn by_reason(&self) -> impl Iterator<Item = (&'static str, u64)> + '_ {
        MissingReason::ALL.into_iter().map(|r| (r.as_str(), self.missing[r as usize].load(Ordering::Relaxed)))
    }
}

/// Adds one to a counter.
pub(crate) fn count(counter: &AtomicU64) {
    counter.fetch_add(1, Ordering::Relaxed);
}

/// Counters of a node as leaf, for its own requests and those of peers.
#[derive(Debug, Default)]
pub struct ServedStats {
    /// Fragments that were started.
    pub fragments: AtomicU64,
    /// Fragments that failed, or whose caller went away, before the end.
    pub stopped: AtomicU64,
    /// Fragments that were answered with a number of shards.
    pub split: AtomicU64,
    /// Requests refused because too many were served.
    pub full: AtomicU64,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::request::fragment::DataPart;

    #[test]
    fn reasons_are_counted_apart() {
        let stats = CoordinatorStats::default();
        let m = |reason| MissingPart { part: DataPart::NodeData, range: None, reason, detail: String::new() };
        stats.missed(&[m(MissingReason::Gone), m(MissingReason::Limit), m(MissingReason::Gone)]);
        let counted: Vec<_> = stats.by_reason().filter(|(_, n)| *n > 0).collect();
        assert_eq!(counted, [("gone", 2), ("limit", 1)]);
        assert_eq!(stats.by_reason().count(), MissingReason::ALL.len());
    }
}
