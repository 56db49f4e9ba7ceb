//! A translated request: which sample belongs to which data point, and what became of those that are not stored.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use koios_chunk::IntHistogram;
use koios_model::Labels;
use koios_model::format::float_f;
use koios_remote_api::rejections::display_labels;
use koios_remote_api::{DropReason, PushBatch, PushSample, PushSeries, PushValue, SampleAccount};
use opentelemetry_proto::tonic::collector::metrics::v1::{
    ExportMetricsPartialSuccess, ExportMetricsServiceResponse,
};

use crate::deltas::Delta;
use crate::response::{OtlpError, Outcome};

/// Most reasons in a response.
const REASONS_MAX: usize = 5;
/// Beyond so many bytes of labels, the buckets of a histogram share theirs, and the request is stored in parts of this size.
pub(super) const PART_BYTES: usize = 16 << 20;
/// A data point that gives no samples counts as one.
pub(crate) const INVALID_POINT: DropReason = DropReason::rejected(
    "invalid_data_point",
    "a data point cannot be translated",
    "correct the metric at its source",
);

/// The samples that are dropped for one reason before the batch is stored.
#[derive(Debug)]
struct Dropped {
    reason: DropReason,
    samples: u64,
    times: (i64, i64),
    example: String,
}

/// The data points of a request that are not stored.
#[derive(Debug, Default)]
pub(crate) struct Refusals {
    /// Number of all data points.
    pub sent: u32,
    points: BTreeSet<u32>,
    /// Pairs of data points of which the second is part of the first, and is refused with it.
    joined: BTreeSet<(u32, u32)>,
    reasons: Vec<String>,
    /// Reasons that were offered. Looking for different ones has an end.
    offered: usize,
}

impl Refusals {
    /// Refuses a data point by its number. Without one the sender only gets a warning.
    pub fn add(&mut self, point: Option<u32>, reason: impl FnOnce() -> String) {
        let is_new = point.is_none_or(|point| self.points.insert(point));
        if is_new && self.reasons.len() < REASONS_MAX && self.offered < 1000 {
            self.offered += 1;
            let reason = reason();
            if !self.reasons.contains(&reason) {
                self.reasons.push(reason);
            }
        }
    }

    pub fn count(&self) -> usize {
        let parts = self
            .joined
            .iter()
            .filter(|(into, part)| self.points.contains(into) && !self.points.contains(part));
        self.points.len() + BTreeSet::from_iter(parts.map(|(_, part)| part)).len()
    }

    /// A success, a partial success, or an error if no data point is stored. `limits` of the tenant come first, because
    /// senders log only the start.
    pub fn into_outcome(self, limits: Vec<String>) -> Outcome {
        if self.reasons.is_empty() {
            return Ok(ExportMetricsServiceResponse::default());
        }
        let (refused, sent) = (self.count(), self.sent as usize);
        let reasons = [limits, self.reasons].concat().join("; ");
        let error_message = if refused == 0 {
            reasons
        } else {
            format!("refused data points: {refused} of {sent}. {reasons}")
        };
        if refused == sent && sent > 0 {
            return Err(OtlpError::Invalid(error_message));
        }
        let partial = ExportMetricsPartialSuccess { rejected_data_points: refused as i64, error_message };
        Ok(ExportMetricsServiceResponse { partial_success: Some(partial) })
    }
}

/// A translated request. Each series of the batch has one sample.
#[derive(Debug, Default)]
pub(crate) struct Translated {
    pub batch: PushBatch,
    /// For each sample, the number of its data point; `None` for `target_info` and for the zero of a reset.
    pub points: Vec<Option<u32>>,
    /// For each sample, the value of `le` if its labels in the batch are shared and lack it.
    pub bounds: Vec<Option<f64>>,
    /// The samples that are deltas.
    pub deltas: Vec<Delta>,
    pub refusals: Refusals,
    /// Number of exemplars that came and are not stored yet.
    pub exemplars: usize,
    /// The limits of the tenant that have refused samples.
    pub limits: Vec<String>,
    /// The samples that `finish` removes.
    pub removed: BTreeSet<u32>,
    repeats: u64,
    dropped: BTreeMap<&'static str, Dropped>,
}

impl Translated {
    /// All labels of a sample.
    pub fn labels(&self, sample: u32) -> Labels {
        let labels = self.batch.series[sample as usize].labels();
        self.bounds[sample as usize]
            .map_or_else(|| labels.clone(), |bound| labels.with("le", &float_f(bound)))
    }

    /// Its memory, with that of one part.
    pub fn memory_bytes(&self) -> usize {
        let repeats =
            self.bounds.windows(2).zip(&self.batch.series).filter(|(two, _)| two.iter().all(Option::is_some));
        let shared: usize = repeats.map(|(_, series)| series.labels().heap_bytes()).sum();
        self.batch.memory_bytes() - shared
            + shared.min(PART_BYTES)
            + self.deltas.iter().map(Delta::bytes).sum::<usize>()
    }

    /// The samples from `first` on that are stored together. Without shared labels, this takes the whole batch.
    pub fn part(&mut self, first: u32) -> PushBatch {
        if self.bounds.iter().all(Option::is_none) {
            return std::mem::take(&mut self.batch);
        }
        let mut bytes = 0;
        let numbers = Vec::from_iter((first..self.points.len() as u32).take_while(|number| {
            bytes += self.batch.series[*number as usize].labels().heap_bytes();
            bytes <= PART_BYTES || *number == first
        }));
        let mut part = self.batch.subset(&numbers, &[]);
        part.series =
            (0..).zip(numbers).map(|(n, number)| PushSeries::new(self.labels(number), n..n + 1)).collect();
        PushBatch { metadata: std::mem::take(&mut self.batch.metadata), ..part }
    }

    /// Refuses the data point of a sample.
    pub fn refuse(&mut self, sample: u32, why: &str) {
        let (labels, t) =
            (self.batch.series[sample as usize].labels(), self.batch.samples[sample as usize].t);
        let reason =
            || format!("{why}: {} at {}", display_labels(labels), koios_model::timestamp::rfc3339(t));
        self.refusals.add(self.points[sample as usize], reason);
    }

    fn note_drop(&mut self, reason: DropReason, t: i64, example: impl FnOnce() -> String) {
        let new = || Dropped { reason, samples: 0, times: (t, t), example: example() };
        let dropped = self.dropped.entry(reason.name).or_insert_with(new);
        (dropped.samples, dropped.times) =
            (dropped.samples + 1, (dropped.times.0.min(t), dropped.times.1.max(t)));
    }

    /// Refuses a data point that has no samples; `None` is `target_info`.
    pub fn drop_point(&mut self, point: Option<u32>, t: i64, why: impl Fn() -> String) {
        self.note_drop(INVALID_POINT, t, &why);
        self.refusals.add(point, why);
    }

    /// Leaves a sample out, and refuses its data point.
    pub fn discard(&mut self, sample: u32, reason: DropReason, why: &str) {
        let labels = self.batch.series[sample as usize].labels().clone();
        if self.removed.insert(sample) {
            self.note_drop(reason, self.batch.samples[sample as usize].t, || display_labels(&labels));
        }
        self.refuse(sample, why);
    }

    /// Leaves out a sample that an earlier request has stored.
    pub fn skip_repeat(&mut self, sample: u32) {
        self.removed.insert(sample);
        self.repeats += 1;
    }

    /// Leaves out a sample that has become part of another one.
    pub fn join(&mut self, sample: u32, into: u32) {
        self.removed.insert(sample);
        self.refusals.joined.extend(self.points[into as usize].zip(self.points[sample as usize]));
    }

    /// Adds zero to the series of a sample, a millisecond before it.
    pub fn push_zero_before(&mut self, sample: u32) {
        let PushBatch { series, samples, .. } = &mut self.batch;
        let v = match &samples[sample as usize].v {
            PushValue::Histogram(h) => PushValue::Histogram(Arc::new(IntHistogram {
                schema: h.schema,
                zero_threshold: h.zero_threshold,
                custom_values: h.custom_values.clone(),
                ..IntHistogram::default()
            })),
            _ => PushValue::Float(0.0),
        };
        samples.push(PushSample { t: samples[sample as usize].t - 1, v, start: 0 });
        series.push(series[sample as usize].clone());
        self.points.push(None);
        self.bounds.push(self.bounds[sample as usize]);
    }

    /// Removes the samples that are left out, and sorts the others by time. Returns the new number of each sample.
    pub fn finish(&mut self) -> Vec<Option<u32>> {
        let (PushBatch { series, samples, exemplars, .. }, removed) =
            (&mut self.batch, std::mem::take(&mut self.removed));
        let mut kept = Vec::from_iter((0..samples.len()).filter(|at| !removed.contains(&(*at as u32))));
        kept.sort_by_key(|at| samples[*at].t);
        let mut numbers = vec![None; samples.len()];
        (0u32..).zip(&kept).for_each(|(number, at)| numbers[*at] = Some(number));
        *series =
            (0..).zip(&kept).map(|(n, at)| PushSeries::new(series[*at].labels().clone(), n..n + 1)).collect();
        *samples = kept.iter().map(|at| samples[*at].clone()).collect();
        self.points = kept.iter().map(|at| self.points[*at]).collect();
        self.bounds = kept.iter().map(|at| self.bounds[*at]).collect();
        exemplars.retain_mut(|e| numbers[e.series as usize].inspect(|number| e.series = *number).is_some());
        exemplars.sort_by(|a, b| a.series.cmp(&b.series).then_with(|| a.exemplar.order(&b.exemplar)));
        numbers
    }

    /// Counts the samples that did not get into the batch.
    pub fn count_left_out(&self, account: &SampleAccount) {
        account.count(self.repeats + self.dropped.values().map(|d| d.samples).sum::<u64>(), 0, self.repeats);
        for Dropped { reason, samples, times, example } in self.dropped.values() {
            account.count_dropped(*reason, *samples, Some(*times), || example.clone());
        }
    }
}
