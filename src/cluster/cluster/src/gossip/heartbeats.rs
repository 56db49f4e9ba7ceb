//! Decides from the heartbeat counters in gossip which nodes are alive.
//!
//! A node is alive after three different counter values, until it has been silent for longer than the failure detector
//! allows. That limit follows how often updates arrived before. A burst of updates (many nodes starting) would make it
//! very short, and then one busy second would look like a death. So the limit is at least six intervals, and at most
//! fifteen. On an overloaded machine it is always fifteen.
//!
//! For some intervals a process that was just replaced still counts as alive, while its successor already does too. But
//! its counter stands still. Two processes with one name whose counters both keep growing are duplicates: somebody
//! copied a disk or used a name twice. Pure; holds one entry per gossip identity.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::time::Duration;

use chitchat::ChitchatId;

/// Heartbeats prove a running process after this many intervals.
pub const ALIVE_INTERVALS_MIN: u32 = 4;
/// Number of increases of the counter that must have been seen by then.
const BEATS_MIN: u32 = 4;
/// A counter that has not grown for this many intervals has stopped.
const SILENCE_INTERVALS: u32 = 3;

/// Number of increases of the counter before a node counts as alive. One may also come from delayed updates of a dead
/// node.
const ALIVE_BEATS: u32 = 2;
/// Minimum and maximum limit for the silence of a living node, in intervals.
const SILENT_MIN: u32 = 6;
pub(super) const SILENT_MAX: u32 = 15;

struct Heartbeat {
    counter: u64,
    first_ns: u64,
    last_ns: u64,
    /// When the counter had grown before that.
    previous_ns: u64,
    beats: u32,
}

/// Another process with the name of this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DuplicateNode {
    /// Its gossip address.
    pub gossip: SocketAddr,
    /// Its generation. Of two processes, the younger one has the higher generation.
    pub generation: u64,
    /// Whether this node is the younger one, which must give up the name.
    pub i_am_second: bool,
}

/// Heartbeat counters of all identities.
#[derive(Default)]
pub struct HeartbeatTracker {
    seen: HashMap<ChitchatId, Heartbeat>,
    /// Whether this node could not listen in time lately.
    pub is_overloaded: bool,
}

impl HeartbeatTracker {
    /// Records the counter of an identity at monotonic `now_ns`.
    pub fn record_counter(&mut self, id: &ChitchatId, counter: u64, now_ns: u64) {
        match self.seen.get_mut(id) {
            Some(p) if counter > p.counter => {
                p.counter = counter;
                p.previous_ns = std::mem::replace(&mut p.last_ns, now_ns);
                p.beats = p.beats.saturating_add(1);
            }
            Some(_) => {}
            None => {
                let first =
                    Heartbeat { counter, first_ns: now_ns, last_ns: now_ns, previous_ns: now_ns, beats: 0 };
                self.seen.insert(id.clone(), first);
            }
        }
    }

    /// Whether an identity is alive. `allowed` is the failure detector's limit for its silence.
    pub fn is_live(
        &mut self,
        id: &ChitchatId,
        allowed: Option<Duration>,
        interval: Duration,
        now_ns: u64,
    ) -> bool {
        let (least, most) = (interval * SILENT_MIN, interval * SILENT_MAX);
        let allowed = if self.is_overloaded { most } else { allowed.unwrap_or(least).clamp(least, most) };
        let allowed = allowed.as_nanos() as u64;
        self.seen.get_mut(id).is_some_and(|p| {
            if now_ns.saturating_sub(p.last_ns) > allowed {
                // A node that returns must show new heartbeats first.
                (p.beats, p.first_ns) = (0, p.last_ns);
            }
            p.beats >= ALIVE_BEATS
        })
    }

    /// Removes identities that gossip has forgotten.
    pub fn retain(&mut self, known: impl Fn(&ChitchatId) -> bool) {
        self.seen.retain(|id, _| known(id));
    }

    /// Whether the counter has grown for a while and still grows.
    pub fn is_beating(&self, id: &ChitchatId, interval: Duration, now_ns: u64) -> bool {
        let ns = interval.as_nanos() as u64;
        self.seen.get(id).is_some_and(|p| {
            p.beats >= BEATS_MIN
                && p.last_ns - p.first_ns > u64::from(ALIVE_INTERVALS_MIN) * ns
                && now_ns.saturating_sub(p.last_ns) < u64::from(SILENCE_INTERVALS) * ns
        })
    }

    /// Whether the last two heartbeats are recent. One alone may be old news, which comes when a partition ends.
    pub fn is_steady(&self, id: &ChitchatId, interval: Duration, now_ns: u64) -> bool {
        let silence_ns = u64::from(SILENCE_INTERVALS) * interval.as_nanos() as u64;
        self.is_beating(id, interval, now_ns)
            && self.seen.get(id).is_some_and(|p| p.last_ns - p.previous_ns < silence_ns)
    }

    /// Names with growing counters at more than one address. `own` is this node's identity.
    pub fn duplicate_names(
        &self,
        own: &ChitchatId,
        interval: Duration,
        now_ns: u64,
    ) -> Vec<(ChitchatId, ChitchatId)> {
        let mut beating: Vec<&ChitchatId> = self
            .seen
            .keys()
            .filter(|id| *id != own && self.is_beating(id, interval, now_ns))
            .chain([own])
            .collect();
        beating.sort();
        let same = |a: &ChitchatId, b: &ChitchatId| {
            a.node_id == b.node_id && a.gossip_advertise_addr != b.gossip_advertise_addr
        };
        beating.windows(2).filter(|w| same(w[0], w[1])).map(|w| (w[0].clone(), w[1].clone())).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const S: u64 = 1_000_000_000;
    const INTERVAL: Duration = Duration::from_secs(1);

    fn id(name: &str, generation: u64, port: u16) -> ChitchatId {
        ChitchatId::new(name, generation, ([127, 0, 0, 1], port).into())
    }

    #[test]
    fn only_a_counter_that_goes_on_growing_is_another_process() {
        let me = id("a", 2, 2);
        let (before, clone) = (id("a", 1, 1), id("a", 1, 3));
        let mut pulses = HeartbeatTracker::default();
        for t in 0..10 {
            pulses.record_counter(&clone, 100 + t, t * S);
            // The replaced process: its last updates arrive for two more rounds.
            pulses.record_counter(&before, 100 + t.min(2), t * S);
            let doubles = pulses.duplicate_names(&me, INTERVAL, t * S);
            assert_eq!(doubles.len(), usize::from(t > 4), "at {t}: {doubles:?}");
        }
        assert_eq!(pulses.duplicate_names(&me, INTERVAL, 9 * S), [(clone.clone(), me.clone())]);
        assert!(pulses.duplicate_names(&me, INTERVAL, 13 * S).is_empty(), "it has gone silent");
        pulses.retain(|known| *known != clone);
        assert!(!pulses.is_beating(&clone, INTERVAL, 9 * S));
    }

    #[test]
    fn a_node_lives_from_its_third_counter_until_it_is_silent_for_long() {
        let (a, mut pulses) = (id("a", 1, 1), HeartbeatTracker::default());
        let quick = Some(Duration::from_millis(100));
        for (t, live) in [(0, false), (1, false), (2, true)] {
            pulses.record_counter(&a, 10 + t, t * S);
            assert_eq!(pulses.is_live(&a, quick, INTERVAL, t * S), live, "at {t}");
        }
        assert!(pulses.is_live(&a, quick, INTERVAL, 8 * S), "a quick one may be silent for six intervals");
        assert!(!pulses.is_live(&a, quick, INTERVAL, 8 * S + 1));
        pulses.record_counter(&a, 20, 9 * S);
        assert!(!pulses.is_live(&a, quick, INTERVAL, 9 * S), "one sign may be an old one");
        pulses.record_counter(&a, 21, 10 * S);
        let slow = Some(Duration::from_secs(100));
        assert!(
            pulses.is_live(&a, slow, INTERVAL, 25 * S) && !pulses.is_live(&a, slow, INTERVAL, 25 * S + 1)
        );
        assert!(!pulses.is_live(&id("b", 1, 1), None, INTERVAL, 0));
    }

    #[test]
    fn an_overloaded_node_waits_as_long_as_it_may() {
        let (a, mut pulses) = (id("a", 1, 1), HeartbeatTracker { is_overloaded: true, ..Default::default() });
        (0..3).for_each(|t| pulses.record_counter(&a, 10 + t, t * S));
        assert!(
            pulses.is_live(&a, None, INTERVAL, 17 * S) && !pulses.is_live(&a, None, INTERVAL, 17 * S + 1)
        );
    }

    #[test]
    fn another_name_or_the_same_address_is_no_double() {
        let me = id("a", 2, 2);
        let mut pulses = HeartbeatTracker::default();
        for t in 0..10 {
            pulses.record_counter(&id("b", 1, 3), t, t * S);
            pulses.record_counter(&id("a", 1, 2), t, t * S);
        }
        assert!(pulses.duplicate_names(&me, INTERVAL, 9 * S).is_empty());
    }
}
