//! The samples of one data point of each kind.

use std::sync::Arc;

use koios_chunk::IntHistogram;
use koios_model::format::float_f;
use koios_model::{CounterReset, Exemplar, Labels, METRIC_NAME, stale_nan};
use koios_remote_api::{PushSample, PushValue};
use opentelemetry_proto::tonic::metrics::v1 as otlp;

use super::attributes::exemplar;
use super::histogram::SparseHistogram;
use super::output::{Fault, Output};
use crate::deltas::{Amount, Delta};
use crate::settings::DeltaMode;

/// Writes the samples of one data point.
pub(super) struct PointWriter<'w, 'a> {
    pub output: &'w mut Output<'a>,
    /// Its number in the request.
    pub number: u32,
    /// With the name of the family.
    pub labels: Labels,
    pub start_ns: u64,
    pub t_ns: u64,
    /// Hash of its resource and scope.
    pub origin: u64,
    /// It has no recorded value, so all its series end.
    pub is_stale: bool,
    /// `None` unless it is a delta.
    pub deltas: Option<DeltaMode>,
}

impl PointWriter<'_, '_> {
    fn t(&self) -> i64 {
        (self.t_ns / 1_000_000) as i64
    }

    fn push(&mut self, labels: Labels, v: PushValue, amount: Amount) -> Result<(), Fault> {
        let sample = PushSample { t: self.t(), v, start: (self.start_ns / 1_000_000) as i64 };
        let number = self.output.done.points.len() as u32;
        let is_delta = self.deltas.is_some() && !self.is_stale;
        let is_finite = || match &sample.v {
            PushValue::Float(v) => v.is_finite(),
            PushValue::Histogram(histogram) => histogram.sum.is_finite(),
            PushValue::FloatHistogram(histogram) => histogram.sum.is_finite(),
        };
        if is_delta && self.deltas == Some(DeltaMode::Cumulative) && !is_finite() {
            return Err(Fault::Point("a delta is NaN or infinite, and all later totals would be".to_owned()));
        }
        let delta = is_delta.then(|| Delta::new(number, &labels, &sample, self.t_ns, amount, self.origin));
        self.output.push(Some(self.number), labels, sample)?;
        if let Some(delta) = delta {
            self.output.budget.take(delta.bytes())?;
            self.output.done.deltas.push(delta);
        }
        Ok(())
    }

    fn float(&mut self, labels: Labels, v: f64) -> Result<(), Fault> {
        self.push(labels, PushValue::Float(if self.is_stale { stale_nan() } else { v }), Amount::float(v))
    }

    fn with_suffix(&self, suffix: &str) -> Labels {
        self.labels.with(METRIC_NAME, &[self.labels.metric_name(), suffix].concat())
    }

    fn exemplars(&mut self, sent: &[otlp::Exemplar]) -> Vec<Exemplar> {
        self.output.done.exemplars += sent.len();
        sent.iter().take(self.output.limits.exemplars).filter_map(|sent| exemplar(sent, self.t())).collect()
    }

    /// A gauge or a sum.
    pub fn number(&mut self, point: &otlp::NumberDataPoint, has_exemplars: bool) -> Result<(), Fault> {
        let v = match point.value {
            Some(otlp::number_data_point::Value::AsDouble(v)) => v,
            Some(otlp::number_data_point::Value::AsInt(v)) => v as f64,
            None => 0.0,
        };
        self.float(self.labels.clone(), v)?;
        if has_exemplars {
            let exemplars = self.exemplars(&point.exemplars);
            self.output.push_exemplars(exemplars);
        }
        Ok(())
    }

    pub fn summary(&mut self, point: &otlp::SummaryDataPoint) -> Result<(), Fault> {
        self.float(self.with_suffix("_sum"), point.sum)?;
        self.float(self.with_suffix("_count"), point.count as f64)?;
        for quantile in &point.quantile_values {
            self.float(self.labels.with("quantile", &float_f(quantile.quantile)), quantile.value)?;
        }
        Ok(())
    }

    /// One series for each bucket. An exemplar goes to the bucket of its value.
    pub fn classic_histogram(&mut self, point: &otlp::HistogramDataPoint) -> Result<(), Fault> {
        if let Some(sum) = point.sum {
            self.float(self.with_suffix("_sum"), sum)?;
        }
        self.float(self.with_suffix("_count"), point.count as f64)?;
        let (labels, mut exemplars) = (self.with_suffix("_bucket"), self.exemplars(&point.exemplars));
        exemplars.sort_by(|a, b| b.v.total_cmp(&a.v));
        let (mut below, mut with_bound) = (0u64, labels.with_each("le"));
        for (at, (&bound, count)) in point.explicit_bounds.iter().zip(&point.bucket_counts).enumerate() {
            below = below.saturating_add(*count);
            if bound != f64::INFINITY {
                let bucket = with_bound(self.output.bound_texts.get(at, bound));
                self.float(bucket, below as f64)?;
                self.output.share_labels(&labels, bound);
                self.output
                    .push_exemplars(std::iter::from_fn(|| exemplars.pop_if(|e| e.v <= bound)).collect());
            }
        }
        self.float(with_bound("+Inf"), point.count as f64)?;
        self.output.push_exemplars(exemplars);
        Ok(())
    }

    /// `bounds` are those of a histogram with explicit buckets.
    pub fn native_histogram(
        &mut self,
        read: impl FnOnce() -> Result<SparseHistogram, String>,
        bounds: &[f64],
        exemplars: &[otlp::Exemplar],
    ) -> Result<(), Fault> {
        let (native, sparse) = if self.is_stale {
            (IntHistogram::stale(), SparseHistogram::default())
        } else {
            let sparse = read().map_err(Fault::Point)?;
            let hint = if self.deltas == Some(DeltaMode::Native) {
                CounterReset::Gauge
            } else {
                CounterReset::Unknown
            };
            (sparse.to_native(bounds.into(), hint).map_err(Fault::Point)?, sparse)
        };
        self.push(self.labels.clone(), PushValue::Histogram(Arc::new(native)), Amount::Histogram(sparse))?;
        let exemplars = self.exemplars(exemplars);
        self.output.push_exemplars(exemplars);
        Ok(())
    }
}
