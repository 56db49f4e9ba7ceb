//! Detects counter resets between two consecutive histograms of a series.
//!
//! A counter reset hint decides if there is one. Otherwise a smaller count, in total or in any bucket, is a reset,
//! and so is a finer schema or a smaller zero threshold. The sum is not used, because observations may be negative.

use super::arith::{common_bounds, rebound_pairs};
use super::buckets::merge_sorted;
use super::{CounterReset, FloatHistogram};

impl FloatHistogram {
    /// Whether the counter was reset between `previous` and this sample.
    pub fn detect_reset(&self, previous: &Self) -> bool {
        match self.reset_hint {
            CounterReset::Reset => return true,
            CounterReset::NotReset => return false,
            CounterReset::Unknown | CounterReset::Gauge => {}
        }
        if self.count < previous.count || self.uses_custom_buckets() != previous.uses_custom_buckets() {
            return true;
        }
        if self.uses_custom_buckets() {
            return self.custom_shrunk(previous);
        }
        if self.schema > previous.schema || self.zero_threshold < previous.zero_threshold {
            return true;
        }
        let (zero, threshold) = previous.zero_count_for(self.zero_threshold);
        if threshold != self.zero_threshold || self.zero_count < zero {
            return true;
        }
        [true, false].into_iter().any(|positive| {
            let [now, before] =
                [self, previous].map(|h| h.reduced_outside_zero(positive, self.schema, self.zero_threshold));
            now.has_shrunk(&before, false)
        })
    }

    fn custom_shrunk(&self, previous: &Self) -> bool {
        if self.custom_values == previous.custom_values {
            return self.positive.has_shrunk(&previous.positive, true);
        }
        let (bounds, _) = common_bounds(&self.custom_values, &previous.custom_values);
        let [now, before] = [self, previous].map(|h| rebound_pairs(&h.positive, &h.custom_values, &bounds));
        merge_sorted(&now, &before, |_| false, |before| before > 0.0, |now, before| now < before)
            .iter()
            .any(|(_, shrunk)| *shrunk)
    }
}
