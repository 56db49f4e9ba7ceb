//! The batch of a request while it grows, and its limits.

use hashbrown::HashSet;
use koios_model::format::{BoundTexts, float_f};
use koios_model::metadata::{MetricKind, MetricMetadata};
use koios_model::{Exemplar, Labels};
use koios_remote_api::{PushExemplar, PushSample, PushSeries, PushValue, WriteLimits};

use super::translated::{PART_BYTES, Translated};
use crate::budget::Budget;
use crate::response::OtlpError;

/// Most bytes of a name in a reason.
const QUOTED_BYTES_MAX: usize = 100;
/// What a label counts for in `count_work`, beside its bytes.
const LABEL_WORK: usize = 32;
/// Shared labels take time but no memory. They count for this part of their bytes.
const SHARED_DIVISOR: usize = 8;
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

/// Builds a `Translated` within the limits.
pub(super) struct Output<'a> {
    pub done: Translated,
    pub limits: &'a WriteLimits,
    pub budget: &'a mut Budget,
    pub bound_texts: BoundTexts,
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
            bound_texts: BoundTexts::new(float_f),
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
        self.done.bounds.push(None);
        Ok(())
    }

    /// In a large request, replaces the labels of the last sample with those that all buckets of its histogram share.
    pub fn share_labels(&mut self, shared: &Labels, bound: f64) {
        let Translated { batch, bounds, .. } = &mut self.done;
        if self.label_bytes > PART_BYTES
            && let (Some(series), [.., before, last]) = (batch.series.last_mut(), &mut bounds[..])
        {
            let freed = if before.is_some() { series.labels().heap_bytes() } else { 0 };
            (*series, *last) = (PushSeries::new(shared.clone(), series.samples.clone()), Some(bound));
            self.label_bytes -= freed - freed / SHARED_DIVISOR;
            self.budget.release(freed);
        }
    }

    /// Adds exemplars to the last sample. Those beyond the limit are left out.
    pub fn push_exemplars(&mut self, mut exemplars: Vec<Exemplar>) {
        let batch = &mut self.done.batch;
        exemplars.sort_by(Exemplar::order);
        exemplars.truncate(self.limits.exemplars - batch.exemplars.len());
        let series = batch.series.len() as u32 - 1;
        batch.exemplars.extend(exemplars.into_iter().map(|exemplar| PushExemplar { series, exemplar }));
    }

    /// Removes the samples from this number on.
    pub fn truncate(&mut self, samples: usize) {
        let Translated { batch, points, bounds, deltas, .. } = &mut self.done;
        batch.series.truncate(samples);
        batch.samples.truncate(samples);
        points.truncate(samples);
        bounds.truncate(samples);
        batch.exemplars.truncate(batch.exemplars.partition_point(|e| (e.series as usize) < samples));
        deltas.truncate(deltas.partition_point(|delta| (delta.sample as usize) < samples));
    }

    /// Adds the metadata of a family. Only its first entry counts, and one that exceeds a limit is left out.
    pub fn describe(&mut self, family: &str, kind: MetricKind, help: &str, unit: &str) {
        let (limits, all) = (self.limits, &mut self.done.batch.metadata);
        let is_short = family.len() <= limits.name_bytes && help.len().max(unit.len()) <= limits.help_bytes;
        if is_short && all.len() < limits.families && !self.families.contains(family) {
            self.families.insert(family.to_owned());
            all.push((
                family.to_owned(),
                MetricMetadata { kind, help: help.to_owned(), unit: unit.to_owned() },
            ));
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
