//! Bounds the new series that one scrape puts into the cache.
//!
//! A client library keeps each value of a label on its page, so a page may have millions of series that the storage
//! refuses. They would take more memory here than in the head. So of the metrics that were refused in the last scrape,
//! only `PROBES` new series are offered again. The others are counted and skipped.

use hashbrown::HashSet;
use koios_model::Labels;

/// New series that each scrape may offer in any case.
const PROBES: u64 = 1000;
/// With this many refused metrics, all metrics of the target count as refused.
const METRICS_MAX: usize = 64;

#[derive(Debug)]
pub(super) struct NewSeries {
    /// The bound for each scrape.
    pub max: u64,
    /// The metrics that were refused after the last scrape, and those since.
    refused: [HashSet<String>; 2],
    offered: u64,
    probes: u64,
    /// The number of skipped samples of this scrape, and the series of the last.
    pub skipped: Option<(u64, Labels)>,
}

impl Default for NewSeries {
    fn default() -> Self {
        Self { max: u64::MAX, refused: Default::default(), offered: 0, probes: 0, skipped: None }
    }
}

impl NewSeries {
    pub fn begin(&mut self) {
        self.refused[0] = std::mem::take(&mut self.refused[1]);
        (self.offered, self.probes, self.skipped) = (0, 0, None);
    }

    /// Whether a new series enters the cache.
    pub fn offer(&mut self, labels: &Labels) -> bool {
        let refused = &self.refused[0];
        let is_probe =
            refused.len() == METRICS_MAX || !refused.is_empty() && refused.contains(labels.metric_name());
        let (count, max) =
            if is_probe { (&mut self.probes, PROBES) } else { (&mut self.offered, self.max.max(PROBES)) };
        *count += 1;
        if *count > max {
            self.skipped = Some((self.skipped.take().map_or(1, |(count, _)| count + 1), labels.clone()));
        }
        *count <= max
    }

    pub fn note_refused(&mut self, metric: &str) {
        let refused = &mut self.refused[1];
        if refused.len() < METRICS_MAX && !refused.contains(metric) {
            refused.insert(metric.to_owned());
        }
    }
}
