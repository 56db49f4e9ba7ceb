//! Summaries: sum and count of all values, and quantiles of the recent ones.
//!
//! Only for metrics that are summaries in Prometheus, whose dashboards select the label `quantile`. The quantiles are
//! exact over the last `RECENT_MAX` values of the last ten minutes, and NaN without any.

use std::collections::VecDeque;
use std::sync::Arc;

use koios_model::{Clock, SystemClock};
use parking_lot::Mutex;

const RECENT_MAX: usize = 1024;
/// The default of Prometheus' client for Go.
const AGE_MAX_NS: u64 = 600_000_000_000;

/// A summary. Clones share the values.
#[derive(Clone)]
pub struct Summary {
    values: Arc<Mutex<SummaryValues>>,
    clock: Arc<dyn Clock>,
}

#[derive(Default)]
struct SummaryValues {
    sum: f64,
    count: u64,
    /// Monotonic nanoseconds and value, oldest first.
    recent: VecDeque<(u64, f64)>,
}

impl Default for Summary {
    fn default() -> Self {
        Self { values: Arc::default(), clock: SystemClock::shared() }
    }
}

impl Summary {
    /// Records a value.
    pub fn observe(&self, v: f64) {
        let mut values = self.values.lock();
        values.sum += v;
        values.count += 1;
        if values.recent.len() == RECENT_MAX {
            values.recent.pop_front();
        }
        values.recent.push_back((self.clock.mono_ns(), v));
    }

    /// Runs `work` and records its duration in seconds.
    pub fn time<T>(&self, work: impl FnOnce() -> T) -> T {
        let start = self.clock.mono_ns();
        let result = work();
        self.observe(self.clock.mono_ns().saturating_sub(start) as f64 / 1e9);
        result
    }

    /// The value at each of the `quantiles`, the sum and the count.
    pub(crate) fn snapshot(&self, quantiles: &[f64]) -> (Vec<f64>, f64, u64) {
        self.snapshot_at(self.clock.mono_ns(), quantiles)
    }

    fn snapshot_at(&self, now_ns: u64, quantiles: &[f64]) -> (Vec<f64>, f64, u64) {
        let (mut sorted, sum, count) = {
            let values = self.values.lock();
            let recent = values.recent.iter().filter(|(at, _)| now_ns.saturating_sub(*at) < AGE_MAX_NS);
            (recent.map(|(_, v)| *v).collect::<Vec<_>>(), values.sum, values.count)
        };
        sorted.sort_unstable_by(f64::total_cmp);
        let rank = |q: f64| ((q * sorted.len() as f64).ceil() as usize).saturating_sub(1);
        (quantiles.iter().map(|q| sorted.get(rank(*q)).copied().unwrap_or(f64::NAN)).collect(), sum, count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantiles_forget_old_values_and_totals_do_not() {
        let summary = Summary::default();
        (1..=100).rev().for_each(|v| summary.observe(f64::from(v)));
        assert_eq!(summary.snapshot(&[0.01, 0.5, 0.99]), (vec![1.0, 50.0, 99.0], 5050.0, 100));
        (0..RECENT_MAX).for_each(|_| summary.observe(0.0));
        assert_eq!(summary.snapshot(&[1.0]).0, [0.0]);
        let (later, sum, _) = summary.snapshot_at(summary.clock.mono_ns() + AGE_MAX_NS, &[0.5]);
        assert!(later[0].is_nan() && sum == 5050.0);
    }
}
