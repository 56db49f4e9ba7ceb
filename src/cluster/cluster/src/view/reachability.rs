//! Ejects peers that this node cannot reach, although gossip still hears them through other nodes.
//!
//! Counts, per peer and generation, how many health calls in a row have failed. `FAILURES` of them eject the peer for
//! all queries and writes at once; one answer brings it back. The result of a user's request never ejects a peer.
//! It also keeps the problems and the queue of peers that tell them only in their answers, and not in a report.
//! `koios_peer_calls::health_calls` makes the calls.
//! Bound: a result is forgotten after `KEPT_NS` unless another one follows. Never gossiped, never stored.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use koios_model::Clock;
use parking_lot::Mutex;
use tokio::sync::watch;

use koios_scheduler::QueueLength;

use crate::view::notice::Problem;

/// Failed health calls in a row that eject a peer.
pub const FAILURES: u32 = 2;
/// How long a result counts after the last one, nanoseconds.
pub const KEPT_NS: u64 = 10_000_000_000;

/// What a node says of itself in the answer to a health call.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HealthReport {
    /// Requests that wait there.
    pub queue: QueueLength,
    /// What goes wrong there.
    pub problems: Vec<Problem>,
}

/// Number of health calls that failed since the last answer.
#[derive(Clone, Copy)]
struct Failed {
    times: u32,
    last_ns: u64,
}

impl Failed {
    fn is_kept(self, now_ns: u64) -> bool {
        now_ns.saturating_sub(self.last_ns) < KEPT_NS
    }

    fn ejects(self, now_ns: u64) -> bool {
        self.times >= FAILURES && self.is_kept(now_ns)
    }
}

/// Result of the health calls to each peer.
pub struct Reachability {
    clock: Arc<dyn Clock>,
    failed: Mutex<HashMap<(String, u64), Failed>>,
    /// What the peers said of themselves, and when.
    reports: Mutex<HashMap<(String, u64), (HealthReport, u64)>>,
    /// Number of ejections; wakes the tasks that wait for one.
    ejections: watch::Sender<u64>,
}

impl Reachability {
    /// A state without ejected peers.
    pub fn new(clock: Arc<dyn Clock>) -> Self {
        Self { clock, failed: Mutex::default(), reports: Mutex::default(), ejections: watch::Sender::new(0) }
    }

    /// Records a failed health call. Returns whether it ejects the peer.
    pub fn record_failure(&self, name: &str, generation: u64) -> bool {
        let now = self.clock.mono_ns();
        let mut map = self.failed.lock();
        map.retain(|_, f| f.is_kept(now));
        let failed = map.entry((name.to_owned(), generation)).or_insert(Failed { times: 0, last_ns: now });
        *failed = Failed { times: failed.times.saturating_add(1), last_ns: now };
        let is_new = failed.times == FAILURES;
        drop(map);
        if is_new {
            self.ejections.send_modify(|n| *n += 1);
        }
        is_new
    }

    /// Records that the peer answered, which ends its ejection and that of its earlier processes. `ejected` does not tell them apart.
    pub fn record_success(&self, name: &str, generation: u64) {
        self.failed.lock().retain(|(peer, process), _| peer != name || *process > generation);
    }

    /// Records what the peer says of itself.
    pub fn record_report(&self, name: &str, generation: u64, report: HealthReport) {
        let now = self.clock.mono_ns();
        let mut reports = self.reports.lock();
        reports.retain(|_, (_, at)| now.saturating_sub(*at) < KEPT_NS);
        reports.insert((name.to_owned(), generation), (report, now));
    }

    /// The last report of the peer; an empty one if that is too long ago.
    pub fn report(&self, name: &str, generation: u64) -> HealthReport {
        let now = self.clock.mono_ns();
        let reports = self.reports.lock();
        let known = reports.get(&(name.to_owned(), generation));
        known.filter(|(_, at)| now.saturating_sub(*at) < KEPT_NS).map(|(r, _)| r.clone()).unwrap_or_default()
    }

    /// Whether the last call to the peer has failed.
    pub fn has_failed(&self, name: &str, generation: u64) -> bool {
        self.failed.lock().contains_key(&(name.to_owned(), generation))
    }

    /// Whether the peer is ejected.
    pub fn is_ejected(&self, name: &str, generation: u64) -> bool {
        let now = self.clock.mono_ns();
        self.failed.lock().get(&(name.to_owned(), generation)).is_some_and(|f| f.ejects(now))
    }

    /// Names of the ejected peers.
    pub fn ejected(&self) -> BTreeSet<String> {
        let now = self.clock.mono_ns();
        let failed = self.failed.lock();
        failed.iter().filter(|(_, f)| f.ejects(now)).map(|((name, _), _)| name.clone()).collect()
    }

    /// Waits until the peer is ejected; returns at once when it already is.
    pub async fn until_ejected(&self, name: &str, generation: u64) {
        let mut ejections = self.ejections.subscribe();
        while !self.is_ejected(name, generation) {
            if ejections.changed().await.is_err() {
                unreachable!("BUG: the sender lives as long as self");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;
    use koios_model::ManualClock;

    #[test]
    fn two_failures_in_a_row_eject_and_one_answer_brings_back() {
        let clock = ManualClock::at(0);
        let reach = Reachability::new(clock.clone());
        assert!(!reach.record_failure("a", 1) && !reach.is_ejected("a", 1), "one call may get lost");
        reach.record_success("a", 1);
        assert!(!reach.record_failure("a", 1), "an answer between them");
        assert!(reach.record_failure("a", 1) && !reach.record_failure("a", 1), "said once");
        assert!(reach.is_ejected("a", 1) && !reach.is_ejected("a", 2), "another start may be well");
        assert!(reach.ejected().iter().eq(["a"]));
        reach.record_success("a", 1);
        assert!(!reach.is_ejected("a", 1));
        assert!(!reach.record_failure("a", 1) && reach.record_failure("a", 1));
        reach.record_success("a", 2);
        assert!(reach.ejected().is_empty(), "the node has started again");
    }

    #[test]
    fn a_queue_is_known_for_a_while() {
        let clock = ManualClock::at(0);
        let reach = Reachability::new(clock.clone());
        let queue = QueueLength { waiting: 7, oldest_ms: 300 };
        reach.record_report("a", 1, HealthReport { queue, problems: Vec::new() });
        assert_eq!((reach.report("a", 1).queue, reach.report("a", 2).queue), (queue, QueueLength::default()));
        clock.advance_ms(KEPT_NS / 1_000_000);
        assert_eq!(reach.report("a", 1).queue, QueueLength::default());
    }

    #[test]
    fn ejection_lasts_while_calls_go_on_failing() {
        let clock = ManualClock::at(0);
        let reach = Reachability::new(clock.clone());
        for _ in 0..30 {
            reach.record_failure("a", 1);
            clock.advance_ms(2_000);
        }
        assert!(reach.is_ejected("a", 1));
        clock.advance_ms(8_000);
        assert!(!reach.is_ejected("a", 1), "nobody calls it any more");
    }

    #[test]
    fn who_waits_for_a_peer_learns_of_its_ejection() {
        let reach = Reachability::new(ManualClock::at(0));
        let mut ejected = std::pin::pin!(reach.until_ejected("a", 1));
        assert!(ejected.as_mut().now_or_never().is_none());
        reach.record_failure("b", 1);
        reach.record_failure("b", 1);
        reach.record_failure("a", 1);
        assert!(ejected.as_mut().now_or_never().is_none(), "of another one, or not yet");
        reach.record_failure("a", 1);
        assert!(ejected.as_mut().now_or_never().is_some());
    }
}
