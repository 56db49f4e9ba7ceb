//! Hedged requests: when a request is sent a second time to another node, because the first one is late.
//!
//! Owns response times by class of request, which nodes were late or overloaded lately, and the limit on hedged
//! requests. `HedgePolicy` is pure: it gets times and returns decisions. `Hedger` adds the clock and counters. Which
//! other node has the data is up to `fragment_scheduler`.
//!
//! A node is **behind** if a query has long had all its data from others and still waits for it. After several times, queries
//! do not wait for it for a while, as if it were dead, unless they need it.
//!
//! Invariants: at most 5 % of all requests are sent twice (and a burst of ten); none when many nodes are late,
//! because then the load itself is too high; never to a node that was overloaded lately. (The scheme is that of Dean
//! and Barroso, "The tail at scale", CACM 2013.)

mod latency_histogram;
mod retry_budget;

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use koios_model::Clock;
use parking_lot::Mutex;

use crate::stats::count;
pub use latency_histogram::LatencyHistogram;
pub use retry_budget::RetryBudget;

/// A node is late after this percentile of response times.
const LATE_PERCENT: u32 = 95;
/// Number of responses from which on the percentile is used.
const SEEN_LEAST: u32 = 20;
/// No node is late before this time, milliseconds: shorter delays occur on any machine.
pub const LATE_FLOOR_MS: u64 = 25;
/// Every node is late after this time, milliseconds.
pub const LATE_CAP_MS: u64 = 1_500;
/// Used while too few response times are known, milliseconds.
const LATE_UNKNOWN_MS: u64 = 250;
/// A head whose replicas answered is waited for this many times as long as it takes to be late ...
const HEAD_FACTOR: u64 = 8;
/// ... and at least this long, milliseconds: without it the response uses only the samples of the other slot.
const HEAD_FLOOR_MS: u64 = 1_000;
/// Hedged requests, as a percentage of all and as a burst.
const HEDGE_PERCENT: u64 = 5;
const HEDGE_BURST: u64 = 10;
/// Requests repeated because a node was overloaded, as a percentage of all and as a burst.
const RETRY_PERCENT: u64 = 10;
const RETRY_BURST: u64 = 20;
/// A node that was late this many times in a row is slow.
const SLOW_AFTER: u32 = 3;
/// How long a node counts as slow or overloaded after the last time, milliseconds.
const MARK_MS: u64 = 10_000;
/// If more than this percentage of nodes are slow, and more than one, no hedged requests are sent.
const SLOW_PERCENT: usize = 20;
/// A node is behind when it takes this many times as long again as the others ...
const BEHIND_FACTOR: u32 = 2;
/// ... and at least this much longer.
const BEHIND_FLOOR: Duration = Duration::from_millis(250);
/// `PeerLatency::behind` from which a node is left out, and its maximum.
const BEHIND_LIMIT: u8 = 3;
const BEHIND_MAX: u8 = 5;
/// Answers in time lower it by one in this time, milliseconds.
const BEHIND_DECAY_MS: u64 = 2_000;
/// How long a node lags without new observations, milliseconds.
const LAG_MS: u64 = 60_000;
/// Maximum number of nodes with recorded state.
const PEERS_MAX: usize = 4096;

/// Class of a request; each has its own response times.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestClass {
    /// Series of a head.
    Head,
    /// Series of blocks.
    Blocks,
    /// Label names and values.
    Labels,
}

/// Why no hedged request is sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HedgeDenied {
    /// The limit is reached.
    Budget,
    /// Too many nodes are late: more requests would make it worse.
    TooManySlow,
    /// No other node can take the request.
    NoCandidate,
}

impl HedgeDenied {
    /// The names of all reasons, by number.
    pub const NAMES: [&str; 3] = ["budget", "slow", "nobody"];
}

#[derive(Clone, Copy, Debug, Default)]
struct PeerLatency {
    late: u32,
    slow_until: u64,
    full_until: u64,
    /// Until then it counts as answering, if late.
    answers_until: u64,
    /// How often it was behind, less the answers in time, and when that last changed.
    behind: u8,
    behind_changed: u64,
    left_out_until: u64,
}

/// How much longer than the others, which have taken `so_far`, a node may take before it is behind.
pub(crate) fn grace(so_far: Duration) -> Duration {
    (so_far * BEHIND_FACTOR).max(BEHIND_FLOOR)
}

/// The decisions, without clock and network. All times are milliseconds, except response times.
#[derive(Debug)]
pub struct HedgePolicy {
    times: [LatencyHistogram; 3],
    peers: HashMap<String, PeerLatency>,
    /// Number of nodes at the last request.
    nodes: usize,
    hedges: RetryBudget,
    retries: RetryBudget,
}

impl Default for HedgePolicy {
    fn default() -> Self {
        Self {
            times: Default::default(),
            peers: HashMap::new(),
            nodes: 0,
            hedges: RetryBudget::new(HEDGE_PERCENT, HEDGE_BURST),
            retries: RetryBudget::new(RETRY_PERCENT, RETRY_BURST),
        }
    }
}

impl HedgePolicy {
    /// Records a request in a cluster of so many nodes.
    pub fn record_sent(&mut self, nodes: usize) {
        self.nodes = nodes;
        self.hedges.deposit();
        self.retries.deposit();
    }

    /// Records the time of a response, microseconds.
    pub fn record_latency(&mut self, class: RequestClass, us: u64) {
        self.times[class as usize].record(us);
    }

    /// Records that a node has answered.
    pub fn record_response(&mut self, peer: &str, is_late: bool, now_ms: u64) {
        match self.peers.get_mut(peer) {
            Some(p) if is_late => p.answers_until = now_ms + MARK_MS,
            Some(p) => (p.late, p.slow_until, p.answers_until) = (0, 0, 0),
            None => {}
        }
    }

    /// Records that a node was late.
    pub fn record_late(&mut self, peer: &str, now_ms: u64) {
        let p = self.peer(peer);
        p.late = p.late.saturating_add(1);
        if p.late >= SLOW_AFTER {
            p.slow_until = now_ms + MARK_MS;
        }
    }

    /// Records that a node is behind with a request of `asked_ms`. One pause of the node counts once.
    pub fn record_behind(&mut self, peer: &str, asked_ms: u64, now_ms: u64) {
        let p = self.peer(peer);
        if p.behind == 0 || asked_ms >= p.behind_changed {
            (p.behind, p.behind_changed) = ((p.behind + 1).min(BEHIND_MAX), now_ms);
        }
        if p.behind >= BEHIND_LIMIT {
            p.left_out_until = now_ms + MARK_MS;
        }
    }

    /// Records that a node has answered without being behind.
    pub fn record_in_time(&mut self, peer: &str, now_ms: u64) {
        let is_due = |p: &&mut PeerLatency| p.behind > 0 && now_ms >= p.behind_changed + BEHIND_DECAY_MS;
        if let Some(p) = self.peers.get_mut(peer).filter(is_due) {
            (p.behind, p.behind_changed) = (p.behind - 1, now_ms);
        }
    }

    /// Whether queries wait for a node only if they need it.
    pub fn is_left_out(&self, peer: &str, now_ms: u64) -> bool {
        self.peers.get(peer).is_some_and(|p| p.behind >= BEHIND_LIMIT && p.left_out_until > now_ms)
    }

    /// Whether a node is left out, or will be the next time that it is behind.
    pub fn lags(&self, peer: &str, now_ms: u64) -> bool {
        self.peers.get(peer).is_some_and(|p| p.behind >= BEHIND_LIMIT && p.behind_changed + LAG_MS > now_ms)
    }

    /// Records that a node was overloaded.
    pub fn record_overloaded(&mut self, peer: &str, now_ms: u64) {
        self.peer(peer).full_until = now_ms + MARK_MS;
    }

    fn peer(&mut self, name: &str) -> &mut PeerLatency {
        if self.peers.len() >= PEERS_MAX && !self.peers.contains_key(name) {
            self.peers.clear();
        }
        self.peers.entry(name.to_owned()).or_default()
    }

    /// Time after which a node is late, milliseconds.
    pub fn hedge_delay_ms(&self, class: RequestClass) -> u64 {
        let times = &self.times[class as usize];
        match times.quantile(LATE_PERCENT) {
            Some(us) if times.count() >= SEEN_LEAST => us.div_ceil(1000).clamp(LATE_FLOOR_MS, LATE_CAP_MS),
            _ => LATE_UNKNOWN_MS,
        }
    }

    /// How long to wait for a head whose data other nodes have too, milliseconds.
    pub fn head_timeout_ms(&self) -> u64 {
        (self.hedge_delay_ms(RequestClass::Head) * HEAD_FACTOR).max(HEAD_FLOOR_MS)
    }

    /// Whether a node should be avoided. If most peers answer late, the cause is in the requests or the bucket, and other
    /// nodes would only have to fetch again what these have cached by now.
    pub fn should_avoid(&self, peer: &str, now_ms: u64) -> bool {
        let answers_late = |p: &&PeerLatency| p.slow_until.min(p.answers_until) > now_ms;
        let is_usual =
            || self.peers.values().filter(answers_late).count() > 1.max(self.nodes.saturating_sub(1) / 2);
        self.lags(peer, now_ms)
            || self.peers.get(peer).is_some_and(|p| {
                p.full_until > now_ms || (p.slow_until > now_ms && !(answers_late(&p) && is_usual()))
            })
    }

    /// Takes a hedged request from the budget; `nodes` is the number of nodes.
    ///
    /// # Errors
    /// Why no request may be sent.
    pub fn try_hedge(&mut self, nodes: usize, now_ms: u64) -> Result<(), HedgeDenied> {
        let slow = self.peers.values().filter(|p| p.slow_until > now_ms || p.full_until > now_ms).count();
        if slow > 1.max(nodes * SLOW_PERCENT / 100) {
            return Err(HedgeDenied::TooManySlow);
        }
        if self.hedges.try_withdraw() { Ok(()) } else { Err(HedgeDenied::Budget) }
    }

    /// Takes a retry after an overloaded node from the budget.
    pub fn try_retry(&mut self) -> bool {
        self.retries.try_withdraw()
    }
}

/// Decides on hedged requests for this node, and counts them.
pub struct Hedger {
    judge: Mutex<HedgePolicy>,
    clock: Arc<dyn Clock>,
    on: bool,
    /// Hedged requests sent.
    pub hedges: AtomicU64,
    /// Hedged requests that were answered first.
    pub won: AtomicU64,
    /// Hedged requests not sent, by `HedgeDenied`.
    pub denied: [AtomicU64; 3],
    /// Heads not waited for, because replicas had their data.
    pub heads_left: AtomicU64,
    /// Requests that nodes refused because of overload.
    pub full: AtomicU64,
    /// Requests not repeated after that, because the limit was reached.
    pub retries_denied: AtomicU64,
}

impl Hedger {
    /// Without recorded times. If `on` is false no hedged requests are sent; late heads are skipped nevertheless.
    pub fn new(clock: Arc<dyn Clock>, on: bool) -> Self {
        Self {
            judge: Mutex::default(),
            clock,
            on,
            hedges: AtomicU64::new(0),
            won: AtomicU64::new(0),
            denied: Default::default(),
            heads_left: AtomicU64::new(0),
            full: AtomicU64::new(0),
            retries_denied: AtomicU64::new(0),
        }
    }

    fn now_ms(&self) -> u64 {
        self.clock.mono_ns() / 1_000_000
    }

    /// The current time for measurements, microseconds.
    pub(crate) fn now_us(&self) -> u64 {
        self.clock.mono_ns() / 1000
    }

    pub(crate) fn record_sent(&self, nodes: usize) {
        self.judge.lock().record_sent(nodes);
    }

    /// `delay` is the `hedge_delay` when the request was sent. Late responses raise it, but the first of them are late too.
    pub(crate) fn record_latency(&self, peer: &str, class: RequestClass, asked_us: u64, delay: Duration) {
        let took = self.now_us().saturating_sub(asked_us);
        let (now, mut judge) = (self.now_ms(), self.judge.lock());
        judge.record_latency(class, took);
        judge.record_response(peer, Duration::from_micros(took) > delay, now);
    }

    pub(crate) fn record_late(&self, peer: &str) {
        let now = self.now_ms();
        self.judge.lock().record_late(peer, now);
    }

    pub(crate) fn record_behind(&self, peer: &str, asked_us: u64) {
        let (now, mut judge) = (self.now_ms(), self.judge.lock());
        let did_lag = judge.lags(peer, now);
        judge.record_behind(peer, asked_us / 1000, now);
        if !did_lag && judge.lags(peer, now) {
            tracing::warn!(
                node = peer,
                "a node is much slower than the others; queries wait for it only if they need it"
            );
        }
    }

    pub(crate) fn record_in_time(&self, peer: &str) {
        let now = self.now_ms();
        self.judge.lock().record_in_time(peer, now);
    }

    pub(crate) fn is_left_out(&self, peer: &str) -> bool {
        let now = self.now_ms();
        self.judge.lock().is_left_out(peer, now)
    }

    /// Whether a node has been much slower than the others lately.
    pub fn lags(&self, peer: &str) -> bool {
        let now = self.now_ms();
        self.judge.lock().lags(peer, now)
    }

    /// Records an overloaded node; returns whether another one may be asked, if there is one (`others`).
    pub(crate) fn record_overloaded(&self, peer: &str, others: bool) -> bool {
        let now = self.now_ms();
        count(&self.full);
        let mut judge = self.judge.lock();
        judge.record_overloaded(peer, now);
        if !others {
            return false;
        }
        let may = judge.try_retry();
        if !may {
            count(&self.retries_denied);
        }
        may
    }

    pub(crate) fn hedge_delay(&self, class: RequestClass) -> Duration {
        Duration::from_millis(self.judge.lock().hedge_delay_ms(class))
    }

    pub(crate) fn head_timeout(&self) -> Duration {
        Duration::from_millis(self.judge.lock().head_timeout_ms())
    }

    /// Whether a node should be avoided.
    pub fn should_avoid(&self, peer: &str) -> bool {
        let now = self.now_ms();
        self.judge.lock().should_avoid(peer, now)
    }

    /// Whether a hedged request may be sent now; `others` says whether another node has the data.
    pub(crate) fn try_hedge(&self, nodes: usize, others: bool) -> bool {
        if !self.on {
            return false;
        }
        let now = self.now_ms();
        let answer =
            if others { self.judge.lock().try_hedge(nodes, now) } else { Err(HedgeDenied::NoCandidate) };
        match answer {
            Ok(()) => count(&self.hedges),
            Err(why) => count(&self.denied[why as usize]),
        }
        answer.is_ok()
    }
}

#[cfg(test)]
mod tests;
