//! Quantiles of response times in a fixed number of counters.
//!
//! There are four counters for each doubling of the time, from a quarter of a millisecond to four minutes. A quantile
//! is at most a quarter too high and never too low. When many times were recorded all counts are halved, so old times
//! count less. (The buckets are those of an HDR histogram with two significant bits; Tene, hdrhistogram.org.)

/// Number of doublings.
const OCTAVES: usize = 20;
/// Counters for each doubling.
const FINE: u64 = 4;
/// log2 of the lower end of the first doubling, microseconds.
const SHORTEST_LOG2: usize = 8;
/// All counts are halved when this many times were recorded.
const SEEN_MAX: u32 = 2048;

/// Response times of one request class.
#[derive(Clone, Debug)]
pub struct LatencyHistogram {
    counts: [u32; OCTAVES * FINE as usize],
    count: u32,
}

impl Default for LatencyHistogram {
    fn default() -> Self {
        Self { counts: [0; OCTAVES * FINE as usize], count: 0 }
    }
}

impl LatencyHistogram {
    /// Records a time in microseconds.
    pub fn record(&mut self, us: u64) {
        if self.count >= SEEN_MAX {
            self.counts.iter_mut().for_each(|c| *c /= 2);
            self.count = self.counts.iter().sum();
        }
        self.counts[bucket(us)] += 1;
        self.count += 1;
    }

    /// Number of times behind the quantiles.
    pub fn count(&self) -> u32 {
        self.count
    }

    /// The time that `percent` of all responses did not exceed, microseconds; `None` if none was recorded.
    pub fn quantile(&self, percent: u32) -> Option<u64> {
        let wanted = (u64::from(self.count) * u64::from(percent.min(100))).div_ceil(100).max(1);
        let mut below = 0;
        let at = self.counts.iter().position(|c| {
            below += u64::from(*c);
            below >= wanted
        })?;
        Some(end(at))
    }
}

fn bucket(us: u64) -> usize {
    let us = us.max(1 << SHORTEST_LOG2);
    let log2 = us.ilog2() as usize;
    let fine = (us >> (log2 - 2)) & (FINE - 1);
    ((log2 - SHORTEST_LOG2) * FINE as usize + fine as usize).min(OCTAVES * FINE as usize - 1)
}

/// The longest time that a counter covers.
fn end(bucket: usize) -> u64 {
    let (octave, fine) = (bucket / FINE as usize, bucket as u64 % FINE);
    (FINE + fine + 1) << (octave + SHORTEST_LOG2 - 2)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn old_times_fade() {
        let mut s = LatencyHistogram::default();
        assert_eq!(s.quantile(95), None);
        (0..SEEN_MAX).for_each(|_| s.record(1_000_000));
        (0..8 * SEEN_MAX).for_each(|_| s.record(1000));
        assert!(s.quantile(95).unwrap() < 2000 && s.count() <= SEEN_MAX);
    }

    proptest! {
        /// Never below the true quantile, and at most a quarter above it.
        #[test]
        fn quantiles_are_close(mut times in proptest::collection::vec(256u64..200_000_000, 1..500), percent in 1u32..=100) {
            let mut s = LatencyHistogram::default();
            times.iter().for_each(|t| s.record(*t));
            times.sort_unstable();
            let rank = (times.len() as u64 * u64::from(percent)).div_ceil(100).max(1);
            let (truth, estimate) = (times[rank as usize - 1], s.quantile(percent).unwrap());
            prop_assert!(estimate >= truth && estimate <= truth + truth / 4 + 1, "{estimate} for {truth}");
        }
    }
}
