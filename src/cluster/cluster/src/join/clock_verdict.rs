//! Says what may be done by the clock of this node. All code that doubts that clock asks here.
//!
//! | the clock is | while | so the node may |
//! |---|---|---|
//! | usable | the last comparison (`clocks`) has not outvoted it, and it has made no step since | store and send under its time |
//! | confirmed | it is usable, and more than half of the members are heard, which gossip allows only between close clocks | count how long a peer is dead, and end a doubt of the elapsed time |
//!
//! A single node is its own majority. Only the elapsed time of `koios-cluster-config` protects its data from a jump.

use koios_model::Clock;
use parking_lot::Mutex;

use crate::ClusterView;

/// A cluster keeps its guarantees up to this difference, milliseconds.
pub(super) const TOLERANCE_MS: u64 = 5_000;
/// From this difference on, a node takes no work.
pub(super) const WAITING_MS: u64 = 15_000;

/// See the module documentation.
#[derive(Debug, Default)]
pub struct ClockVerdict(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    is_far_off: bool,
    /// `offset_ms` at the last comparison.
    compared_offset_ms: Option<i64>,
    /// `offset_ms` at the last call of `set_backs`, and its result.
    seen_offset_ms: Option<i64>,
    set_backs: u64,
    /// Since when the clock is not confirmed, monotonic nanoseconds.
    unconfirmed_ns: Option<u64>,
}

/// The wall clock less the monotonic one, milliseconds. It changes when the wall clock makes a step.
pub(super) fn offset_ms(clock: &dyn Clock) -> i64 {
    clock.now_ms() - (clock.mono_ns() / 1_000_000) as i64
}

impl ClockVerdict {
    /// Takes the result of a comparison that began at this `offset_ms`.
    pub(super) fn record(&self, is_far_off: bool, offset_ms: i64) {
        let mut state = self.0.lock();
        (state.is_far_off, state.compared_offset_ms) = (is_far_off, Some(offset_ms));
    }

    /// How far the clock has been set ahead since the last comparison.
    pub(super) fn step_ms(&self, clock: &dyn Clock) -> i64 {
        self.0.lock().compared_offset_ms.map_or(0, |compared_ms| offset_ms(clock) - compared_ms)
    }

    /// Whether the clock of this node is far from those of its peers.
    pub fn is_wrong(&self) -> bool {
        self.0.lock().is_far_off
    }

    /// Whether anything may be stored or sent under the time of `clock`. After a step, that waits for the next comparison.
    pub fn is_usable(&self, clock: &dyn Clock) -> bool {
        !self.is_wrong() && self.step_ms(clock).unsigned_abs() <= TOLERANCE_MS
    }

    /// Whether most members bear the clock out.
    pub fn is_confirmed(&self, view: &ClusterView, clock: &dyn Clock) -> bool {
        view.has_majority() && self.is_usable(clock)
    }

    /// The longest time that a peer can count as dead, milliseconds: that for which the clock has not been confirmed.
    ///
    /// A node whose clock is weeks ahead hears nobody. If it then forgot its peers, it would be a cluster of its own, and
    /// delete by its own clock and settings.
    pub fn dead_ms_max(&self, view: &ClusterView, clock: &dyn Clock) -> i64 {
        let (is_confirmed, now_ns) = (self.is_confirmed(view, clock), clock.mono_ns());
        let since_ns = &mut self.0.lock().unconfirmed_ns;
        *since_ns = since_ns.or(Some(now_ns)).filter(|_| !is_confirmed);
        since_ns.map_or(i64::MAX, |since_ns| (now_ns.saturating_sub(since_ns) / 1_000_000) as i64)
    }

    /// How often the clock has been set back too far to wait until it has caught up.
    pub fn set_backs(&self, clock: &dyn Clock) -> u64 {
        let mut state = self.0.lock();
        let offset_ms = offset_ms(clock);
        let step_ms = state.seen_offset_ms.replace(offset_ms).map_or(0, |seen_ms| offset_ms - seen_ms);
        state.set_backs += u64::from(step_ms < -(WAITING_MS as i64));
        state.set_backs
    }
}

#[cfg(test)]
mod tests {
    use koios_model::ManualClock;

    use super::*;
    use crate::testing::{member, view_of};

    #[test]
    fn a_clock_that_has_made_a_step_is_not_used_before_the_next_comparison() {
        let (clock, verdict) = (ManualClock::at(100_000), ClockVerdict::default());
        assert!(verdict.is_usable(&*clock));
        verdict.record(false, offset_ms(&*clock));
        clock.advance_ms(60_000);
        for (now_ms, is_usable) in [(160_000, true), (130_000, false), (163_000, true), (760_000, false)] {
            clock.step_wall_to(now_ms);
            assert_eq!(verdict.is_usable(&*clock), is_usable, "{now_ms}");
        }
    }

    #[test]
    fn a_clock_that_has_jumped_ages_no_dead_peer_although_a_majority_is_heard() {
        let (clock, verdict) = (ManualClock::at(0), ClockVerdict::default());
        let view = view_of("a", [member("a", "z", 1), member("b", "z", 1)]);
        verdict.record(false, offset_ms(&*clock));
        assert_eq!(verdict.dead_ms_max(&view, &*clock), i64::MAX);
        clock.step_wall_to(30 * 86_400_000);
        assert_eq!(verdict.dead_ms_max(&view, &*clock), 0);
        verdict.record(true, offset_ms(&*clock));
        clock.advance_ms(7000);
        assert_eq!(verdict.dead_ms_max(&view, &*clock), 7000);
        verdict.record(false, offset_ms(&*clock));
        assert_eq!(verdict.dead_ms_max(&view, &*clock), i64::MAX);
    }

    #[test]
    fn only_a_large_step_back_is_counted() {
        let (clock, verdict) = (ManualClock::at(0), ClockVerdict::default());
        let counts = [100_000, 900_000, 890_000, 100_000, 100_000].map(|now_ms| {
            clock.step_wall_to(now_ms);
            verdict.set_backs(&*clock)
        });
        assert_eq!(counts, [0, 0, 0, 1, 1]);
    }
}
