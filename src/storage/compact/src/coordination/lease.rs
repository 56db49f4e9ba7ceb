//! The lease of a compaction group: a chain of numbered objects, each created once.
//!
//! `_koios/lease/<group>/<term>` names the holder of a term, and the highest term is the current one. The holder
//! overwrites `<term>.hb` with a growing counter as its heartbeat. Clocks are never compared: a waiting node measures
//! on its own monotonic clock how long term and counter have not changed, and the holder stops well before that by its
//! own. A lease only avoids duplicate work; two holders at a time lose no data.

use serde::{Deserialize, Serialize};

/// Folder of all chains.
pub const FOLDER: &str = "_koios/lease";
/// Default for the longest time between two heartbeats, milliseconds.
pub const TTL_MS: u64 = 60_000;
/// Terms of a chain that are kept.
pub const TERMS_MAX: usize = 16;
/// Suffix of the heartbeat object.
const BEAT: &str = ".hb";

/// Folder of a chain.
pub fn folder(group: &str) -> String {
    format!("{FOLDER}/{group}")
}

/// Path of a term.
pub fn key(group: &str, term: u64) -> String {
    format!("{FOLDER}/{group}/{term:020}")
}

/// Path of a term's heartbeat.
pub fn heartbeat_key(group: &str, term: u64) -> String {
    format!("{}{BEAT}", key(group, term))
}

/// Group and term of a path; `None` for heartbeats and other objects.
pub fn term_of(path: &str) -> Option<(&str, u64)> {
    let (group, number) = path.strip_prefix(FOLDER)?.strip_prefix('/')?.split_once('/')?;
    Some((group, number.parse().ok().filter(|_| number.len() == 20)?))
}

/// Content of a term. If the response to the create was lost, its sender recognizes the term by the nonce.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lease {
    /// Name of the holder.
    pub owner: String,
    /// Generation of its process.
    pub generation: u64,
    /// Random number of this attempt.
    pub nonce: u64,
    /// Longest time between two heartbeats, milliseconds.
    pub ttl_ms: u64,
    /// The labels of the group, for display.
    pub about: String,
}

/// The heartbeat of a holder, with its progress.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LeaseHeartbeat {
    /// Increases with each heartbeat.
    pub count: u64,
    /// The holder has released the lease.
    pub released: bool,
    /// The current step, for display.
    pub job: String,
    /// Samples it has written so far under this lease.
    pub samples: u64,
    /// Series of the sources that this step has read, and their estimated total.
    pub series: (u64, u64),
    /// How long this step has taken so far, milliseconds.
    pub elapsed_ms: u64,
}

impl LeaseHeartbeat {
    /// How long the step will take from here if it goes on as before, milliseconds; `None` before anything is done.
    pub fn remaining_ms(&self) -> Option<u64> {
        let (done, all) = self.series;
        let left = u128::from(all.saturating_sub(done));
        u64::try_from(u128::from(self.elapsed_ms) * left / u128::from(done).max(1)).ok().filter(|_| done > 0)
    }
}

/// The current term of a chain, as read from the bucket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeaseState {
    /// Highest number.
    pub term: u64,
    /// Content of that term.
    pub lease: Lease,
    /// The last heartbeat; `None` before the first.
    pub beat: Option<LeaseHeartbeat>,
}

impl LeaseState {
    fn free(&self) -> bool {
        self.beat.as_ref().is_some_and(|b| b.released)
    }
}

/// Watches one chain.
#[derive(Debug, Default)]
pub struct LeaseWatcher {
    last: Option<(Option<LeaseState>, u64)>,
}

impl LeaseWatcher {
    /// Takes the state of the chain at monotonic `now_ns`. Returns the term to create when the lease is free, or its
    /// holder has sent no heartbeat for 1.5 times its TTL. This node waits `wait_ns` longer, so that nodes of a better
    /// rank go first.
    pub fn update(&mut self, now_ns: u64, seen: Option<LeaseState>, wait_ns: u64) -> Option<u64> {
        let changed = self.last.as_ref().is_none_or(|(last, _)| *last != seen);
        let since = if changed { now_ns } else { self.last.as_ref().map_or(now_ns, |(_, since)| *since) };
        let silence_ns = match &seen {
            Some(s) if !s.free() => s.lease.ttl_ms.saturating_mul(1_500_000),
            _ => 0,
        };
        let next = seen.as_ref().map_or(1, |s| s.term + 1);
        self.last = Some((seen, since));
        (now_ns.saturating_sub(since) >= silence_ns.saturating_add(wait_ns)).then_some(next)
    }
}

/// A lease from its holder's side.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HeldLease {
    /// Its number.
    pub term: u64,
    ttl_ns: u64,
    /// When the last renewal that succeeded was begun, monotonic.
    begun_ns: u64,
}

impl HeldLease {
    /// Just created, by a request begun at `begun_ns`.
    pub fn new(term: u64, ttl_ms: u64, begun_ns: u64) -> Self {
        Self { term, ttl_ns: ttl_ms.saturating_mul(1_000_000), begun_ns }
    }

    /// Whether new work may start: the last successful renewal began less than four fifths of the TTL ago.
    pub fn is_valid(&self, now_ns: u64) -> bool {
        now_ns.saturating_sub(self.begun_ns) < self.ttl_ns / 5 * 4
    }

    /// Time between renewals, nanoseconds.
    pub fn renew_every_ns(&self) -> u64 {
        self.ttl_ns / 3
    }

    /// A renewal begun at `begun_ns` has succeeded.
    pub fn renewed(&mut self, begun_ns: u64) {
        self.begun_ns = self.begun_ns.max(begun_ns);
    }

    /// Whether this term is still the highest of those listed. A term can be created again after its object was
    /// deleted, so the holder checks this after the create and at each renewal.
    pub fn is_highest(&self, terms: &[u64]) -> bool {
        terms.iter().all(|t| *t <= self.term)
    }
}

/// The old terms that may be deleted.
pub fn stale_terms(terms: &[u64]) -> Vec<u64> {
    let mut sorted = terms.to_vec();
    sorted.sort_unstable();
    sorted.truncate(sorted.len().saturating_sub(TERMS_MAX));
    sorted
}

#[cfg(test)]
mod tests {
    use super::*;

    const S: u64 = 1_000_000_000;

    fn seen(term: u64, count: u64, released: bool) -> Option<LeaseState> {
        let lease =
            Lease { owner: "n".into(), generation: 1, nonce: term, ttl_ms: TTL_MS, about: String::new() };
        let beat = Some(LeaseHeartbeat { count, released, ..LeaseHeartbeat::default() });
        Some(LeaseState { term, lease, beat })
    }

    #[test]
    fn paths_go_there_and_back() {
        let path = key("abc", 7);
        assert_eq!(path, "_koios/lease/abc/00000000000000000007");
        assert_eq!(term_of(&path), Some(("abc", 7)));
        for no in [heartbeat_key("abc", 7), folder("abc"), "_koios/lease/abc/7".into(), "x".into()] {
            assert_eq!(term_of(&no), None, "{no}");
        }
    }

    #[test]
    fn a_silent_holder_is_waited_for_by_the_own_clock() {
        let mut w = LeaseWatcher::default();
        assert_eq!(w.update(100 * S, seen(4, 1, false), 0), None);
        assert_eq!(w.update(189 * S, seen(4, 1, false), 0), None);
        assert_eq!(w.update(189 * S, seen(4, 2, false), 0), None, "a sign of life");
        assert_eq!(w.update(278 * S, seen(4, 2, false), 0), None);
        assert_eq!(w.update(279 * S, seen(4, 2, false), 10 * S), None, "another one is first");
        assert_eq!(w.update(279 * S, seen(4, 2, false), 0), Some(5));
        assert_eq!(w.update(280 * S, seen(5, 0, false), 0), None, "another one was");
    }

    #[test]
    fn a_free_lease_is_taken_in_turn() {
        let mut w = LeaseWatcher::default();
        assert_eq!(w.update(0, None, 0), Some(1));
        assert_eq!(w.update(0, None, 10 * S), None);
        assert_eq!(w.update(10 * S, None, 10 * S), Some(1));
        assert_eq!(w.update(11 * S, seen(1, 9, true), 10 * S), None);
        assert_eq!(w.update(21 * S, seen(1, 9, true), 10 * S), Some(2));
    }

    #[test]
    fn a_holder_stops_before_others_begin() {
        let mut h = HeldLease::new(3, TTL_MS, 100 * S);
        assert!(h.is_valid(148 * S - 1) && !h.is_valid(148 * S));
        h.renewed(120 * S);
        assert!(h.is_valid(167 * S) && !h.is_valid(168 * S), "from when the renewal was begun");
        h.renewed(90 * S);
        assert!(h.is_valid(167 * S), "an old answer changes nothing");
        assert!(h.is_highest(&[1, 2, 3]) && !h.is_highest(&[3, 4]));
        assert_eq!(h.renew_every_ns(), 20 * S);
    }

    #[test]
    fn what_is_left_follows_from_what_was_done() {
        let beat = |series| LeaseHeartbeat { series, elapsed_ms: 1000, ..LeaseHeartbeat::default() };
        assert_eq!(beat((0, 10)).remaining_ms(), None);
        assert_eq!(beat((2, 10)).remaining_ms(), Some(4000));
        assert_eq!(beat((11, 10)).remaining_ms(), Some(0), "there were more than expected");
    }

    #[test]
    fn sixteen_terms_are_kept() {
        let all: Vec<u64> = (1..=20).rev().collect();
        assert_eq!(stale_terms(&all), [1, 2, 3, 4]);
        assert!(stale_terms(&all[..16]).is_empty());
    }
}
