//! When a target has its last scrape, and when its series get staleness markers.

use koios_scrape::next_due;
use serde::{Deserialize, Serialize};

use crate::{LEAD_MS, TargetMark};

/// Time for the samples of a scrape to be stored after its response, milliseconds.
const STORING_MS: i64 = 1_000;
/// The last scrape of a target is at least this long before the first of the next one, so that they do not overtake each other. At
/// most a quarter of the interval. Milliseconds.
const DISTANCE_MS: i64 = 1_000;
/// Later than any time, with room to add to it.
const NEVER_MS: i64 = i64::MAX / 2;

/// The end of a target. Its series end with a scheduled scrape: the first of the target that takes its place, or else its own next.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct TargetEnd {
    /// Key and interval of that schedule.
    pub(crate) key: u64,
    interval_ms: i64,
    /// The scrape is the first one after this time, Unix milliseconds.
    pub(crate) from_ms: i64,
    /// From its time until the markers are written, milliseconds.
    delay_ms: i64,
    /// The interval of the target, if this node was away while others began in its place.
    missed_interval_ms: Option<i64>,
    /// The latest scheduled time at which the target is scraped, Unix milliseconds.
    pub last_scrape_ms: i64,
}

impl TargetEnd {
    /// The target goes on until it is known when the next one begins.
    pub(crate) const PENDING: Self = Self {
        key: 0,
        interval_ms: 1,
        from_ms: NEVER_MS,
        delay_ms: 0,
        missed_interval_ms: None,
        last_scrape_ms: NEVER_MS,
    };

    /// Within a second of the last scrape, because it is not known when another target has begun in its place.
    pub(crate) const AT_ONCE: Self =
        Self { interval_ms: DISTANCE_MS, from_ms: 0, last_scrape_ms: 0, ..Self::PENDING };

    /// The end of `old` for a target that begins after `from_ms`.
    pub(crate) fn before(old: &TargetMark, new: &TargetMark, from_ms: i64) -> Self {
        // A head refuses a sample for the time of a marker, so markers come after the samples that may continue their series.
        let may_continue = old.key != new.key && (old.labels == new.labels || new.honors_labels);
        let delay_ms = if may_continue { new.timeout_ms + STORING_MS } else { 0 };
        let before_ms = next_due(new.key, new.interval_ms, from_ms) - DISTANCE_MS.min(old.interval_ms / 4);
        let last_scrape_ms = before_ms.min(from_ms.saturating_add(old.interval_ms));
        Self {
            key: new.key,
            interval_ms: new.interval_ms,
            from_ms,
            delay_ms,
            missed_interval_ms: None,
            last_scrape_ms,
        }
    }

    /// The same for series that no scraper knows. The next target may continue them also if it has their key.
    pub(crate) fn of_stored_series(self, old: &TargetMark, new: &TargetMark) -> Self {
        let delay_ms = if old.key == new.key { new.timeout_ms + STORING_MS } else { self.delay_ms };
        Self { delay_ms, ..self }
    }

    /// The same for a target that has begun after `begin_ms`. The one before it ends with its first scrape, so that must be made.
    pub(crate) fn after_first_scrape(self, old: &TargetMark, begin_ms: i64) -> Self {
        let first_ms =
            Some(next_due(old.key, old.interval_ms, begin_ms)).filter(|ms| *ms < self.time(i64::MIN));
        Self { last_scrape_ms: self.last_scrape_ms.max(first_ms.unwrap_or(i64::MIN)), ..self }
    }

    /// The same for a target that this node has not scraped until then, and perhaps no other.
    pub(crate) fn missed(self, old: &TargetMark) -> Self {
        Self { missed_interval_ms: Some(old.interval_ms), ..self }
    }

    /// The end of a target that no node has any more. As in Prometheus, the markers wait for one more interval and a tenth, in
    /// case it comes back.
    pub fn vanished(key: u64, interval_ms: i64, now_ms: i64) -> Self {
        let delay_ms = interval_ms + interval_ms / 10;
        Self {
            key,
            interval_ms,
            from_ms: now_ms - interval_ms,
            delay_ms,
            missed_interval_ms: None,
            last_scrape_ms: now_ms,
        }
    }

    /// Whether its time is not known yet.
    pub fn is_pending(&self) -> bool {
        *self == Self::PENDING
    }

    /// Whether the next target may have the same series.
    pub fn continues_series(&self) -> bool {
        self.delay_ms > 0
    }

    /// The timestamp of the markers, after a last scrape at `last_ms`.
    pub fn time(&self, last_ms: i64) -> i64 {
        let time = next_due(self.key, self.interval_ms, self.from_ms.max(last_ms));
        // After so long, yet another target may have been scraped in between.
        let is_far = |interval_ms: &i64| {
            last_ms > i64::MIN && time - last_ms > self.interval_ms + interval_ms + 2 * LEAD_MS
        };
        self.missed_interval_ms.filter(is_far).map_or(time, |_| Self::AT_ONCE.time(last_ms))
    }

    /// When to write them.
    pub fn write_ms(&self, last_ms: i64) -> i64 {
        self.time(last_ms) + self.delay_ms
    }
}
