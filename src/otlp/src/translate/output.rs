//! The batch of a request while it grows: its limits, which sample belongs to which data point, and what was refused.

use std::collections::{BTreeSet, HashSet};

use koios_model::metadata::MetricMetadata;
use koios_model::{Exemplar, Labels};
use koios_remote::rejections::display_labels;
use koios_remote::{PushBatch, PushExemplar, PushSample, PushSeries, PushValue, WriteLimits};
use opentelemetry_proto::tonic::collector::metrics::v1::{
    ExportMetricsPartialSuccess, ExportMetricsServiceResponse,
};

use crate::budget::Budget;
use crate::deltas::Delta;
use crate::response::{OtlpError, Outcome};

/// Most reasons in a response.
const REASONS_MAX: usize = 5;
/// Most bytes of a name in a reason.
const QUOTED_BYTES_MAX: usize = 100;
/// What a label counts for in `count_work`, beside its bytes.
const LABEL_WORK: usize = 32;
/// Memory of a sample without its labels and buckets, with the spare room of the lists that it is in, bytes.
const SAMPLE_BYTES: usize = 2 * (size_of::<PushSeries>() + size_of::<PushSample>());

/// Why a data point is not translated.
#[derive(Clone, Debug)]
pub(crate) enum Fault {
    /// Only this data point is refused.
    Point(String),
    /// The whole request is.
    Request(OtlpError),
}

impl From<OtlpError> for Fault {
    fn from(error: OtlpError) -> Self {
        Self::Request(error)
    }
}

/// A name from the request for a message.
pub(super) fn quoted(name: &str) -> String {
    format!("{:?}", &name[..name.floor_char_boundary(QUOTED_BYTES_MAX)])
}

/// The data points of a request that are not stored.
#[derive(Debug, Default)]
pub(crate) struct Refusals {
    /// Number of all data points.
    pub sent: u32,
    points: BTreeSet<u32>,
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
        self.points.len()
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
    /// For each sample, the number of its data point; `None` for `target_info`.
    pub points: Vec<Option<u32>>,
    /// The samples that must be replaced with totals.
    pub deltas: Vec<Delta>,
    pub refusals: Refusals,
}

impl Translated {
    /// Refuses the data point of a sample.
    pub fn refuse(&mut self, sample: u32, why: &str) {
        let (labels, t) =
            (self.batch.series[sample as usize].labels(), self.batch.samples[sample as usize].t);
        let reason =
            || format!("{why}: {} at {}", display_labels(labels), koios_model::timestamp::rfc3339(t));
        self.refusals.add(self.points[sample as usize], reason);
    }

    /// Removes the samples with these numbers.
    pub fn remove(&mut self, removed: &BTreeSet<u32>) {
        if removed.is_empty() {
            return;
        }
        let kept = Vec::from_iter((0..self.points.len() as u32).filter(|sample| !removed.contains(sample)));
        self.points = kept.iter().map(|sample| self.points[*sample as usize]).collect();
        self.batch =
            PushBatch { metadata: std::mem::take(&mut self.batch.metadata), ..self.batch.subset(&kept, &[]) };
    }
}

/// Builds a `Translated` within the limits.
pub(super) struct Output<'a> {
    pub done: Translated,
    pub limits: &'a WriteLimits,
    pub budget: &'a mut Budget,
    label_bytes: usize,
    /// What `count_work` has counted; at most twice the limit on the bytes of labels.
    work: usize,
    buckets: usize,
    families: HashSet<String>,
}

impl<'a> Output<'a> {
    pub fn new(limits: &'a WriteLimits, budget: &'a mut Budget) -> Self {
        Self {
            done: Translated::default(),
            limits,
            budget,
            label_bytes: 0,
            work: 0,
            buckets: 0,
            families: HashSet::new(),
        }
    }

    /// Counts the labels of a data point, also those that are empty or refused. They take time in any case, and the
    /// attributes of a resource repeat in each data point.
    pub fn count_work(&mut self, bytes: usize, labels: usize) -> Result<(), OtlpError> {
        self.work += bytes + labels * LABEL_WORK;
        self.check_label_bytes(self.work / 2)
    }

    fn check_label_bytes(&self, bytes: usize) -> Result<(), OtlpError> {
        let max = self.limits.label_bytes;
        if bytes > max { Err(OtlpError::too_many(max, "bytes of labels")) } else { Ok(()) }
    }

    /// Adds a sample of the data point with this number.
    pub fn push(&mut self, point: Option<u32>, labels: Labels, sample: PushSample) -> Result<(), Fault> {
        self.label_bytes += labels.heap_bytes();
        self.check_label_bytes(self.label_bytes)?;
        let limits = self.limits;
        if !limits.allows(&labels) {
            return Err(Fault::Point(exceeded_limit(&labels, limits)));
        }
        let mut bytes = SAMPLE_BYTES + labels.heap_bytes();
        if let PushValue::Histogram(histogram) = &sample.v {
            self.buckets += histogram.heap_bytes() / 8;
            bytes += size_of_val(&**histogram) + histogram.heap_bytes();
        }
        let batch = &mut self.done.batch;
        if batch.samples.len() >= limits.samples {
            return Err(OtlpError::too_many(limits.samples, "samples").into());
        } else if self.buckets > limits.histogram_parts {
            return Err(OtlpError::too_many(limits.histogram_parts, "histogram buckets").into());
        }
        self.budget.take(bytes)?;
        let number = batch.samples.len() as u32;
        batch.series.push(PushSeries::new(labels, number..number + 1));
        batch.samples.push(sample);
        self.done.points.push(point);
        Ok(())
    }

    /// Adds exemplars to the last sample. Those beyond the limit are left out.
    pub fn push_exemplars(&mut self, mut exemplars: Vec<Exemplar>) {
        let batch = &mut self.done.batch;
        exemplars.sort_by_key(|exemplar| exemplar.t);
        exemplars.truncate(self.limits.exemplars - batch.exemplars.len());
        let series = batch.series.len() as u32 - 1;
        batch.exemplars.extend(exemplars.into_iter().map(|exemplar| PushExemplar { series, exemplar }));
    }

    /// Removes the samples from this number on.
    pub fn truncate(&mut self, samples: usize) {
        let Translated { batch, points, deltas, .. } = &mut self.done;
        batch.series.truncate(samples);
        batch.samples.truncate(samples);
        points.truncate(samples);
        batch.exemplars.truncate(batch.exemplars.partition_point(|e| (e.series as usize) < samples));
        deltas.truncate(deltas.partition_point(|delta| (delta.sample as usize) < samples));
    }

    /// Adds the metadata of a family. Only its first entry counts, and one that exceeds a limit is left out.
    pub fn describe(&mut self, family: &str, metadata: MetricMetadata) {
        let (limits, all) = (self.limits, &mut self.done.batch.metadata);
        let is_short = family.len() <= limits.name_bytes
            && metadata.help.len().max(metadata.unit.len()) <= limits.help_bytes;
        if is_short && all.len() < limits.families && self.families.insert(family.to_owned()) {
            all.push((family.to_owned(), metadata));
        }
    }
}

fn exceeded_limit(labels: &Labels, limits: &WriteLimits) -> String {
    let too_long = labels
        .iter()
        .find(|(name, value)| name.len() > limits.name_bytes || value.len() > limits.value_bytes);
    match too_long {
        None => format!(
            "a series has {} labels, and koios.receive.label_limit is {}",
            labels.len(),
            limits.labels
        ),
        Some((name, _)) if name.len() > limits.name_bytes => {
            format!("the name {} is longer than koios.receive.label_name_length_limit", quoted(name))
        }
        Some((name, _)) => {
            format!("the value of {} is longer than koios.receive.label_value_length_limit", quoted(name))
        }
    }
}
