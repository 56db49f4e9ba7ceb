//! For which time the head has stored nothing, because its disk is full, read-only or hanging.
//!
//! Series would seem to have ended then, and alerts would resolve. So the node publishes that time as missing.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use koios_model::TimeRange;
use parking_lot::Mutex;

/// Failed writes that are at most this far apart are one failure: the longest usual scrape interval, milliseconds. Writes that
/// succeed in between prove nothing, because a full disk still takes what fits into the last page of a file.
const SILENCE_MS: i64 = 120_000;
/// How long an ended failure is published: until usual windows of queries have left it. Milliseconds.
const KEPT_MS: i64 = 600_000;
/// After this long, peers have compared their scrapes and declared what they hold alone. Milliseconds.
const COMPARED_MS: i64 = 20_000;

/// Shared by the writers and the publisher.
#[derive(Default)]
pub struct WriteFailures {
    is_failing: AtomicBool,
    has_new_failure: AtomicBool,
    /// The failure, and when a write of it has last failed.
    last: Mutex<Option<(TimeRange, i64)>>,
}

impl WriteFailures {
    /// Takes the result of a write.
    pub fn record(&self, has_failed: bool) {
        if has_failed || self.is_failing.load(Relaxed) {
            self.is_failing.store(has_failed, Relaxed);
            self.has_new_failure.fetch_or(has_failed, Relaxed);
        }
    }

    /// The time without samples. It has no end while the failure lasts. Call it about every second. `peers_have` tells
    /// whether other nodes have stored the samples of a time.
    pub fn unstored(&self, now_ms: i64, peers_have: impl Fn(TimeRange) -> bool) -> Option<TimeRange> {
        let (mut last, is_failing) = (self.last.lock(), self.is_failing.load(Relaxed));
        if self.has_new_failure.swap(false, Relaxed) {
            let earlier = last.filter(|(_, failed_ms)| now_ms - failed_ms <= SILENCE_MS);
            let from = earlier.map_or(now_ms, |(range, _)| range.from);
            *last = Some((TimeRange { from, until: i64::MAX }, now_ms));
        }
        last.take_if(|(range, _)| range.until <= now_ms - COMPARED_MS && peers_have(*range));
        let (range, failed_ms) = last.as_mut()?;
        if !is_failing || now_ms - *failed_ms > SILENCE_MS {
            range.until = range.until.min(now_ms);
        }
        Some(*range).filter(|range| range.until > now_ms - KEPT_MS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_lasts_until_a_write_succeeds() {
        let failures = WriteFailures::default();
        let after = |has_failed: Option<bool>, second: i64| {
            has_failed.into_iter().for_each(|has_failed| failures.record(has_failed));
            failures.unstored(second * 1000, |_| false).map(|r| (r.from / 1000, r.until.min(999_000) / 1000))
        };
        assert_eq!(after(Some(false), 0), None);
        assert_eq!([after(Some(true), 1), after(None, 20)], [Some((1, 999)); 2]);
        assert_eq!([after(Some(false), 30), after(Some(true), 35)], [Some((1, 30)), Some((1, 999))]);
        assert_eq!([after(None, 200), after(None, 800)], [Some((1, 200)), None]);
        for second in [1000, 1060] {
            failures.record(true);
            failures.record(false);
            let range = TimeRange { from: 1_000_000, until: second * 1000 };
            assert_eq!(
                failures.unstored(second * 1000, |_| false),
                Some(range),
                "small writes succeed in between"
            );
        }
        let is_published = |second: i64| failures.unstored(second * 1000, |_| true).is_some();
        assert_eq!([1070, 1080].map(is_published), [true, false], "peers have the samples");
    }
}
