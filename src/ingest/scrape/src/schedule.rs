//! The scrape schedule: a pure function of the target's key. So all nodes have the same scheduled times and use these as
//! timestamps. Nothing is random and nothing is stored.
//!
//! Requests begin, and samples are sent and written, at ticks that all targets have in common. So many scrapes share the
//! waking of a thread, a message and a sync of the WAL.

/// The possible times between two ticks, milliseconds. Each divides the one before.
const TICKS_MS: [i64; 3] = [100, 50, 10];
/// Fewest ticks in a scrape interval.
const TICKS_PER_INTERVAL_MIN: i64 = 20;
/// Shorter scrape intervals have no ticks, milliseconds.
const INTERVAL_MIN_MS: i64 = 1000;
/// Samples are written at every third tick.
const TICKS_PER_WRITE: i64 = 3;

/// Time between two ticks, milliseconds; 1 if the interval has none. It divides the interval, so all scrapes of a target
/// have the same delay, and rates do not change.
pub(crate) fn tick_ms(interval_ms: i64) -> i64 {
    let fits = |tick: &i64| interval_ms % tick == 0 && interval_ms / tick >= TICKS_PER_INTERVAL_MIN;
    TICKS_MS.into_iter().find(fits).filter(|_| interval_ms >= INTERVAL_MIN_MS).unwrap_or(1)
}

/// When the request of the scrape that is due at `due_ms` begins: at the first tick from then on.
pub fn start_time(interval_ms: i64, due_ms: i64) -> i64 {
    due_ms + (-due_ms).rem_euclid(tick_ms(interval_ms))
}

/// When the samples of the scrape of `due_ms` are written, if its page arrives at `now_ms`. The next scrape does not
/// wait for that.
pub fn write_time(interval_ms: i64, due_ms: i64, now_ms: i64) -> i64 {
    let tick = tick_ms(interval_ms);
    let common = now_ms + (-now_ms).rem_euclid(tick * TICKS_PER_WRITE);
    if tick > 1 && common < due_ms + interval_ms { common } else { now_ms }
}

/// When the scrape of `due_ms` goes to another node, if it is parsed at `now_ms`: one tick before that node writes.
pub fn send_time(interval_ms: i64, due_ms: i64, now_ms: i64) -> i64 {
    let tick = tick_ms(interval_ms);
    write_time(interval_ms, due_ms, now_ms + tick) - tick
}

/// Time after each multiple of the interval (counted from the epoch) at which the target is due, milliseconds.
fn schedule_offset(key: u64, interval_ms: i64) -> i64 {
    let interval = interval_ms.max(1);
    (key % interval as u64) as i64
}

/// The first scheduled time after `now_ms`. Pass a scheduled time to get the next one.
pub fn next_due(key: u64, interval_ms: i64, now_ms: i64) -> i64 {
    let interval = interval_ms.max(1);
    let offset = schedule_offset(key, interval);
    let since = (now_ms - offset).rem_euclid(interval);
    now_ms - since + interval
}

/// Timeout of a scrape that begins `late_ms` after its scheduled time, if the one before has timed out. It should end before the next
/// one is due, or each would begin later than the one before. A target loses at most a tenth of its timeout to that.
pub fn timeout_when_late(timeout_ms: i64, interval_ms: i64, late_ms: i64) -> i64 {
    timeout_ms.min((interval_ms - late_ms).max(timeout_ms - timeout_ms / 10))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn steps_by_the_interval() {
        let due = next_due(12_345, 10_000, 1_700_000_000_000);
        assert_eq!(due, 1_700_000_002_345);
        assert_eq!(next_due(12_345, 10_000, due), due + 10_000);
        assert_eq!(next_due(12_345, 10_000, due - 1), due);
    }

    #[test]
    fn the_delay_of_a_target_that_hangs_does_not_grow() {
        let late = (0..1000).fold(0, |late, _| late + timeout_when_late(1000, 1000, late) + 3 - 1000);
        assert_eq!(late, 3);
        assert_eq!(timeout_when_late(10_000, 60_000, 5_000), 10_000);
        assert_eq!(timeout_when_late(1000, 1000, 700), 900);
    }

    #[test]
    fn scrapes_begin_and_are_written_together() {
        assert_eq!(
            [60_000, 10_000, 5_000, 2_000, 1_000, 15_010, 15_001, 990].map(tick_ms),
            [100, 100, 100, 100, 50, 10, 1, 1]
        );
        assert_eq!([1200, 1201, 1300, 16_201].map(|due| start_time(15_000, due)), [1200, 1300, 1300, 16_300]);
        assert_eq!([1305, 1499, 1501].map(|now| write_time(15_000, 1201, now)), [1500, 1500, 1800]);
        assert_eq!(write_time(15_000, 1300, 16_250), 16_250, "the next scrape is due before 16,500");
        assert_eq!((start_time(200, 1201), write_time(200, 1201, 1205)), (1201, 1205));
    }

    proptest! {
        #[test]
        fn same_everywhere(key: u64, interval in 1i64..10_000_000, now in 0i64..4_000_000_000_000, skew in 0i64..10_000_000) {
            let due = next_due(key, interval, now);
            prop_assert!(due > now && due <= now + interval);
            prop_assert_eq!(due.rem_euclid(interval), schedule_offset(key, interval));
            // A node that starts a little later within the same interval gets the same timestamp.
            let later = now + skew % (due - now);
            prop_assert_eq!(next_due(key, interval, later), due);
        }

        #[test]
        fn offsets_spread(seed: u64) {
            let mut buckets = [0; 10];
            for i in 0..1000u64 {
                let key = xxhash_rust::xxh3::xxh3_64(&(seed ^ i).to_le_bytes());
                buckets[(schedule_offset(key, 60_000) / 6000) as usize] += 1;
            }
            prop_assert!(buckets.iter().all(|n| *n > 40), "{:?}", buckets);
        }
    }
}
