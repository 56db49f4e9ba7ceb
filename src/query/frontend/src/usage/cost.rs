//! What a metric costs now, from its series and their recent samples, and which recorded selectors match it. Pure.

use std::collections::{BTreeMap, BTreeSet};

use koios_model::{Labels, METRIC_NAME, Matcher, SampleColumns, is_stale};
use koios_query::QueryError;
use koios_query::samples::merge::{MergedList, MergedSeries};

/// Most jobs that are named for a metric.
const JOBS_MAX: usize = 10;

/// The cost of one copy of a metric.
#[derive(Debug, Default)]
pub(super) struct MetricCost {
    /// Series that an instant query finds.
    pub series: u64,
    pub samples_per_second: f64,
    /// At the size that a sample has in the recent chunks of its series.
    pub bytes_per_day: f64,
    pub jobs: BTreeSet<String>,
    /// Positions in `CostReader::selectors` of those that match one of the series.
    pub selectors: Vec<usize>,
}

/// Measures the metrics of one report.
pub(super) struct CostReader {
    pub now_ms: i64,
    pub lookback_ms: i64,
    pub selectors: Vec<Vec<Matcher>>,
    /// Labels that clients outside the cluster see and select by, but that the series here may lack.
    pub outside_labels: BTreeSet<String>,
}

impl CostReader {
    /// The time of the oldest sample that is read. Each series with an interval below the lookback then has two.
    pub fn start_ms(&self) -> i64 {
        self.now_ms - 2 * self.lookback_ms
    }

    /// The metrics that have a current series.
    pub fn measure(&self, list: &MergedList) -> Result<Vec<(String, MetricCost)>, QueryError> {
        let mut by_name: BTreeMap<&str, Vec<&MergedSeries>> = BTreeMap::new();
        list.series.iter().for_each(|s| by_name.entry(s.labels.metric_name()).or_default().push(s));
        let mut measured = Vec::new();
        for (name, all) in by_name {
            let mut cost = MetricCost::default();
            for series in &all {
                let mut samples = SampleColumns::default();
                let read = series.read_samples(&list.reader, self.start_ms(), self.now_ms, &mut samples);
                read.map_err(|e| QueryError::Internal(format!("{}: {e}", series.labels)))?;
                self.add(&mut cost, series, &samples);
            }
            let is_used = |selector: &[Matcher]| {
                koios_model::cooperative::yield_now();
                let (on_name, others): (Vec<_>, Vec<_>) =
                    selector.iter().partition(|m| m.name == METRIC_NAME);
                on_name.iter().all(|m| m.matches(name))
                    && all.iter().any(|s| self.may_match(&others, &s.labels))
            };
            cost.selectors = (0..self.selectors.len()).filter(|at| is_used(&self.selectors[*at])).collect();
            measured.extend((cost.series > 0).then(|| (name.to_owned(), cost)));
        }
        Ok(measured)
    }

    fn may_match(&self, matchers: &[&Matcher], labels: &Labels) -> bool {
        matchers.iter().all(|m| match labels.get(&m.name) {
            Some(value) => m.matches(value),
            None => m.matches_empty() || self.outside_labels.contains(&m.name),
        })
    }

    fn add(&self, cost: &mut MetricCost, series: &MergedSeries, samples: &SampleColumns) {
        let Some(last) = samples.len().checked_sub(1) else { return };
        let has_ended = samples.histogram(last).map_or(is_stale(samples.values[last]), |h| h.is_stale());
        if has_ended || samples.times[last] <= self.now_ms - self.lookback_ms {
            return;
        }
        let interval_ms = match last {
            0 => self.lookback_ms as f64,
            _ => (samples.times[last] - samples.times[0]) as f64 / last as f64,
        };
        let per_second = 1000.0 / interval_ms.max(1.0);
        let stored: f64 =
            series.replicas.chunks().map(|chunk| chunk.sample_count().unwrap_or(0) as f64).sum();
        cost.series += 1;
        cost.samples_per_second += per_second;
        cost.bytes_per_day += per_second * 86_400.0 * series.chunk_bytes() as f64 / stored.max(1.0);
        if let Some(job) =
            series.labels.get("job").filter(|job| cost.jobs.len() < JOBS_MAX && !cost.jobs.contains(*job))
        {
            cost.jobs.insert(job.to_owned());
        }
    }
}
