//! The time that a node has seen pass, so that a clock that jumps ahead makes no data expire.
//!
//! It advances with the monotonic clock, and follows the wall clock while the two are close. A wall clock that has been
//! further away for a day of running, while `ClockVerdict` confirms it, is taken as right, because a stopped node sees no
//! time pass. Pure; `SettingsFollower` saves it in `cluster/elapsed-time.json`.

use serde::{Deserialize, Serialize};

/// A wall clock within this distance is followed at once, milliseconds.
const TOLERANCE_MS: i64 = 3_600_000;
/// Any other one after this time of running, milliseconds.
const DOUBT_MS: i64 = 86_400_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ElapsedTime {
    /// Unix milliseconds.
    time_ms: i64,
    /// For how long the node has run with a confirmed wall clock that is too far away, milliseconds.
    doubted_ms: i64,
}

impl ElapsedTime {
    /// For a node that has no earlier time.
    pub fn starting_at(wall_ms: i64) -> Self {
        Self { time_ms: wall_ms, doubted_ms: 0 }
    }

    /// Takes the wall clock, after `passed_ms` of the monotonic one.
    pub fn advance(&mut self, passed_ms: i64, wall_ms: i64, is_confirmed: bool) {
        self.time_ms = self.time_ms.saturating_add(passed_ms);
        self.doubted_ms = self.doubted_ms.saturating_add(if is_confirmed { passed_ms } else { 0 });
        if wall_ms.abs_diff(self.time_ms) <= TOLERANCE_MS as u64 || self.doubted_ms >= DOUBT_MS {
            *self = Self::starting_at(wall_ms);
        }
    }

    /// The latest time from which the age of data is counted.
    pub fn latest_ms(&self) -> i64 {
        self.time_ms.saturating_add(TOLERANCE_MS)
    }

    /// When a wall clock that is ahead will be taken as right; `None` if it is not ahead.
    pub fn doubted_until_ms(&self, wall_ms: i64) -> Option<i64> {
        (wall_ms > self.latest_ms()).then(|| wall_ms.saturating_add(DOUBT_MS - self.doubted_ms))
    }
}

/// `ElapsedTime::latest_ms` of a node, rounded down so that it seldom changes.
#[derive(Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(crate) struct LatestTime(i64);

impl koios_peer_calls::Report for LatestTime {
    const NAME: &'static str = "latest_time";
}

impl LatestTime {
    pub fn new(latest_ms: i64) -> Self {
        Self(latest_ms - latest_ms.rem_euclid(TOLERANCE_MS / 6))
    }

    /// The latest time that this node, and with it more than half of all nodes, have reached. `None` while too few `peers`
    /// have told theirs. A node without a disk has no earlier time by which it could doubt its own clock.
    pub fn agreed_ms(self, peers: impl Iterator<Item = Option<Self>>) -> Option<i64> {
        let mut times = Vec::from_iter(peers.chain([Some(self)]).map(|time| time.map(|time| time.0)));
        times.sort_unstable();
        times[(times.len() - 1) / 2].map(|agreed_ms| agreed_ms.min(self.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: i64 = 86_400_000;

    #[test]
    fn a_jump_in_either_direction_counts_only_when_it_has_lasted_for_a_day() {
        for jump in [30 * DAY, -30 * DAY] {
            let mut time = ElapsedTime::starting_at(0);
            time.advance(DAY - 1, DAY - 1 + jump, true);
            assert_eq!(time.latest_ms(), DAY - 1 + TOLERANCE_MS);
            assert_eq!(time.doubted_until_ms(DAY - 1 + jump), (jump > 0).then_some(DAY + jump));

            let mut corrected = time;
            corrected.advance(1, DAY, true);
            assert_eq!(corrected, ElapsedTime::starting_at(DAY));
            time.advance(1, DAY + jump, true);
            assert_eq!(time, ElapsedTime::starting_at(DAY + jump));
        }
    }

    #[test]
    fn a_clock_that_is_not_confirmed_is_never_taken_as_right() {
        let mut time = ElapsedTime::starting_at(0);
        time.advance(2 * DAY, 30 * DAY, false);
        assert_eq!(time.latest_ms(), 2 * DAY + TOLERANCE_MS);
    }

    #[test]
    fn no_minority_moves_the_time() {
        let agreed =
            |own, peers: &[Option<i64>]| LatestTime(own).agreed_ms(peers.iter().map(|ms| ms.map(LatestTime)));
        assert_eq!(
            [agreed(9, &[]), agreed(9, &[Some(2)]), agreed(9, &[Some(1), Some(2)])],
            [Some(9), Some(2), Some(2)]
        );
        assert_eq!([agreed(2, &[Some(9), Some(9)]), agreed(9, &[None, Some(2)])], [Some(2); 2]);
        assert_eq!([agreed(9, &[None]), agreed(9, &[None, None])], [None; 2]);
    }

    #[test]
    fn a_short_stop_changes_nothing() {
        let mut time = ElapsedTime::starting_at(0);
        time.advance(0, TOLERANCE_MS, true);
        assert_eq!(time, ElapsedTime::starting_at(TOLERANCE_MS));
    }
}
