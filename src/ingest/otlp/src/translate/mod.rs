//! Translates a request to the series that Prometheus 3 stores for it. Pure: the caller passes the time.
//!
//! Unlike in Prometheus, a data point that cannot be stored costs only itself. Labels of a data point come from, with rising
//! precedence: promoted attributes of its resource, its own attributes, `job` and `instance`, its scope, its metric.

mod attributes;
pub(crate) mod histogram;
mod names;
mod output;
mod points;
#[cfg(test)]
mod tests;
mod translated;

use std::collections::HashSet;

use koios_model::METRIC_NAME;
use koios_model::metadata::{MetricKind, MetricMetadata};
use koios_remote_api::{PushSample, PushValue, WriteLimits};
use opentelemetry_proto::tonic::collector::metrics::v1::ExportMetricsServiceRequest;
use opentelemetry_proto::tonic::common::v1::KeyValue;
use opentelemetry_proto::tonic::metrics::v1::metric::Data;
use opentelemetry_proto::tonic::metrics::v1::{self as otlp, AggregationTemporality, DataPointFlags};
use prost::Message;
use xxhash_rust::xxh64::xxh64;

use self::attributes::{IDENTIFYING, Pairs, attribute_labels, to_labels};
use self::histogram::SparseHistogram;
use self::output::{Fault, Output, quoted};
use self::points::PointWriter;
pub(crate) use self::translated::{INVALID_POINT, Translated};
use crate::budget::Budget;
use crate::response::OtlpError;
use crate::settings::{DeltaMode, Translation};

/// How far a data point may be ahead of the clock, milliseconds, as in the head. It is checked here too, because such a
/// point would stretch `target_info`, and make all later deltas of its series too old.
pub(crate) const AHEAD_MAX_MS: i64 = 600_000;
/// Most samples of `target_info` for one resource of a request: the newest.
const INFO_SAMPLES_MAX: i64 = 1000;
/// Longest name and unit of a metric together, bytes. The parts of a name take much more memory than its text.
const NAME_BYTES_MAX: usize = 64 << 10;
const TARGET_INFO: &str = "target_info";
const NO_DELTAS: &str = "it has delta temporality. Set OTEL_EXPORTER_OTLP_METRICS_TEMPORALITY_PREFERENCE=cumulative in the \
    sender, or start all nodes with --enable-feature=otlp-deltatocumulative";

pub(crate) fn translate(
    request: &ExportMetricsServiceRequest,
    how: &Translation,
    limits: &WriteLimits,
    now_ms: i64,
    budget: &mut Budget,
) -> Result<Translated, OtlpError> {
    let output = Output::new(limits, budget);
    let mut translator = Translator { how, output, now_ms, info_samples: HashSet::new() };
    request.resource_metrics.iter().try_for_each(|resource| translator.resource(resource))?;
    translator.output.done.join_deltas();
    Ok(translator.output.done)
}

struct Translator<'a> {
    how: &'a Translation,
    output: Output<'a>,
    now_ms: i64,
    /// Hash of the labels and time of each sample of `target_info`. A Collector repeats a resource in one request.
    info_samples: HashSet<(u64, i64)>,
}

/// The labels that the metrics of a scope share.
struct ScopeLabels<'a> {
    promoted: &'a Pairs<'a>,
    identity: &'a Pairs<'a>,
    scope: Pairs<'a>,
    /// Hash of the resource and the scope, if deltas are added.
    origin: u64,
}

/// What the data points of a metric share.
struct Family<'a> {
    shared: &'a ScopeLabels<'a>,
    name: String,
    metadata: MetricMetadata,
    /// `None` unless its data points are deltas.
    deltas: Option<DeltaMode>,
}

/// The fields that data points of all kinds have.
struct Point<'a> {
    attributes: &'a [KeyValue],
    start_ns: u64,
    t_ns: u64,
    flags: u32,
}

macro_rules! point {
    ($p:ident) => {
        Point {
            attributes: &$p.attributes,
            start_ns: $p.start_time_unix_nano,
            t_ns: $p.time_unix_nano,
            flags: $p.flags,
        }
    };
}

impl Translator<'_> {
    fn resource(&mut self, resource: &otlp::ResourceMetrics) -> Result<(), OtlpError> {
        let attributes = resource.resource.as_ref().map_or(&[][..], |resource| &resource.attributes);
        let (identity, promoted) =
            (attributes::identity(attributes), attributes::promoted(attributes, self.how));
        let first = self.output.done.points.len();
        let origin = self.origin(resource.resource.as_ref(), 0);
        for scope in &resource.scope_metrics {
            let shared = promoted.as_ref().map_err(Fault::clone).and_then(|promoted| {
                Ok(ScopeLabels {
                    promoted,
                    identity: &identity,
                    scope: attributes::scope_labels(scope, self.how)?,
                    origin: self.origin(scope.scope.as_ref(), origin),
                })
            });
            scope.metrics.iter().try_for_each(|metric| self.metric(metric, shared.as_ref()))?;
        }
        let times = || self.output.done.batch.samples[first..].iter().map(|sample| sample.t);
        let Some(range) = times().min().zip(times().max()) else { return Ok(()) };
        match self.target_info(attributes, identity, range) {
            Err(Fault::Request(error)) => return Err(error),
            Err(Fault::Point(why)) => {
                self.output.done.drop_point(None, range.1, || format!("{TARGET_INFO} is not stored: {why}"))
            }
            Ok(()) => {}
        }
        Ok(())
    }

    fn origin(&self, part: Option<&impl Message>, outer: u64) -> u64 {
        let part = part.filter(|_| self.how.deltas == DeltaMode::Cumulative);
        part.map_or(outer, |part| xxh64(&part.encode_to_vec(), outer))
    }

    /// Writes `target_info` so that a query finds it at each time from `oldest` to `newest`.
    fn target_info(
        &mut self,
        attributes: &[KeyValue],
        identity: Pairs<'_>,
        (oldest, newest): (i64, i64),
    ) -> Result<(), Fault> {
        let config = &self.how.config;
        let describes = |attribute: &&KeyValue| !IDENTIFYING.contains(&&*attribute.key);
        if config.disable_target_info || !attributes.iter().any(|attribute| describes(&attribute)) {
            return Ok(());
        }
        let kept = attributes.iter().filter(|a| config.keep_identifying_resource_attributes || describes(a));
        let mut pairs = attribute_labels(kept, self.how)?;
        pairs.extend(identity);
        pairs.insert(METRIC_NAME.into(), TARGET_INFO.into());
        let labels = to_labels(&pairs);
        if labels.get("job").or(labels.get("instance")).is_none() {
            return Ok(());
        }
        let (step, hash) = ((self.how.lookback_ms / 2).max(1), labels.hash64());
        let skipped = ((newest - oldest) / step - INFO_SAMPLES_MAX).max(0);
        for t in (oldest + skipped * step..newest).step_by(step as usize).chain([newest]) {
            if self.info_samples.insert((hash, t)) {
                self.output.push(
                    None,
                    labels.clone(),
                    PushSample { t, v: PushValue::Float(1.0), start: 0 },
                )?;
            }
        }
        let metadata = MetricMetadata {
            kind: MetricKind::Gauge,
            help: "Target metadata".to_owned(),
            unit: String::new(),
        };
        self.output.describe(TARGET_INFO, metadata);
        Ok(())
    }

    fn metric(
        &mut self,
        metric: &otlp::Metric,
        shared: Result<&ScopeLabels<'_>, &Fault>,
    ) -> Result<(), OtlpError> {
        let Some(data) = &metric.data else { return Ok(()) };
        let family = shared.map_err(Fault::clone).and_then(|shared| self.family(metric, data, shared));
        let (first, is_native) = (self.output.done.points.len(), self.how.config.convert_histograms_to_nhcb);
        let mut add = |point: Point<'_>, write: &dyn Fn(&mut PointWriter<'_, '_>) -> Result<(), Fault>| {
            let (number, samples) = (self.output.done.refusals.sent, self.output.done.points.len());
            self.output.done.refusals.sent += 1;
            let written = family
                .as_ref()
                .map_err(Fault::clone)
                .and_then(|f| write(&mut self.writer(number, f, &point)?));
            match written {
                Err(Fault::Request(error)) => return Err(error),
                Err(Fault::Point(why)) => {
                    self.output.truncate(samples);
                    let t = (point.t_ns / 1_000_000) as i64;
                    self.output
                        .done
                        .drop_point(Some(number), t, || format!("metric {}: {why}", quoted(&metric.name)));
                }
                Ok(()) => {}
            }
            Ok(())
        };
        match data {
            Data::Gauge(gauge) => {
                gauge.data_points.iter().try_for_each(|p| add(point!(p), &|w| w.number(p, false)))
            }
            Data::Sum(sum) => sum.data_points.iter().try_for_each(|p| add(point!(p), &|w| w.number(p, true))),
            Data::Summary(summary) => {
                summary.data_points.iter().try_for_each(|p| add(point!(p), &|w| w.summary(p)))
            }
            Data::Histogram(histogram) if is_native => histogram.data_points.iter().try_for_each(|p| {
                add(point!(p), &|w| {
                    w.native_histogram(|| SparseHistogram::explicit(p), &p.explicit_bounds, &p.exemplars)
                })
            }),
            Data::Histogram(histogram) => {
                histogram.data_points.iter().try_for_each(|p| add(point!(p), &|w| w.classic_histogram(p)))
            }
            Data::ExponentialHistogram(histogram) => histogram.data_points.iter().try_for_each(|p| {
                add(point!(p), &|w| w.native_histogram(|| SparseHistogram::exponential(p), &[], &p.exemplars))
            }),
        }?;
        if let Some(family) = family.ok().filter(|_| self.output.done.points.len() > first) {
            self.output.describe(&family.name, family.metadata);
        }
        Ok(())
    }

    fn family<'f>(
        &self,
        metric: &otlp::Metric,
        data: &Data,
        shared: &'f ScopeLabels<'f>,
    ) -> Result<Family<'f>, Fault> {
        let cumulative = AggregationTemporality::Cumulative;
        let (kind, suffix, temporality) = match data {
            Data::Gauge(_) => (MetricKind::Gauge, (metric.unit == "1").then_some("ratio"), cumulative),
            Data::Sum(sum) if sum.is_monotonic => {
                (MetricKind::Counter, Some("total"), sum.aggregation_temporality())
            }
            Data::Sum(sum) => (MetricKind::Gauge, None, sum.aggregation_temporality()),
            Data::Histogram(histogram) => (MetricKind::Histogram, None, histogram.aggregation_temporality()),
            Data::ExponentialHistogram(histogram) => {
                (MetricKind::Histogram, None, histogram.aggregation_temporality())
            }
            Data::Summary(_) => (MetricKind::Summary, None, cumulative),
        };
        let refuse = |why: &str| Fault::Point(why.to_owned());
        let deltas = match (temporality, self.how.delta_mode()) {
            (AggregationTemporality::Cumulative, _) => None,
            (AggregationTemporality::Delta, DeltaMode::Refuse) => return Err(refuse(NO_DELTAS)),
            (AggregationTemporality::Delta, mode) => Some(mode),
            (AggregationTemporality::Unspecified, _) => {
                return Err(refuse("it has no aggregation temporality"));
            }
        };
        if metric.name.len() + metric.unit.len() > NAME_BYTES_MAX {
            return Err(Fault::Point(format!("its name and unit have more than {NAME_BYTES_MAX} bytes")));
        }
        let name = names::metric_name(&metric.name, &metric.unit, suffix, self.how);
        let name = name.ok_or_else(|| refuse("its name has no letter or digit"))?;
        // Functions for counters and histograms do not apply to raw deltas.
        let kind = if deltas == Some(DeltaMode::Native) { MetricKind::Unknown } else { kind };
        let metadata =
            MetricMetadata { kind, help: metric.description.clone(), unit: names::unit_name(&metric.unit) };
        Ok(Family { shared, name, metadata, deltas })
    }
}

impl<'a> Translator<'a> {
    /// Checks the time of a data point, and makes its labels.
    fn writer(
        &mut self,
        number: u32,
        family: &Family<'_>,
        point: &Point<'_>,
    ) -> Result<PointWriter<'_, 'a>, Fault> {
        let &Point { attributes, start_ns, t_ns, flags } = point;
        let t = (t_ns / 1_000_000) as i64;
        if t == 0 {
            return Err(Fault::Point(
                "a data point has no time. Set time_unix_nano, in nanoseconds".to_owned(),
            ));
        } else if t > self.now_ms.saturating_add(AHEAD_MAX_MS) {
            let time = koios_model::timestamp::rfc3339(t);
            return Err(Fault::Point(format!(
                "{time} is too far in the future. Check the clock of the sender"
            )));
        }
        let ScopeLabels { promoted, identity, scope, origin } = family.shared;
        let mut pairs = attribute_labels(attributes.iter(), self.how)?;
        for (name, value) in promoted.iter() {
            let own = pairs.entry((&**name).into()).or_default();
            if own.is_empty() {
                *own = (&**value).into();
            }
        }
        pairs.extend(identity.iter().chain(scope).map(|(name, value)| ((&**name).into(), (&**value).into())));
        if self.how.type_and_unit_labels {
            let MetricMetadata { kind, unit, .. } = &family.metadata;
            let kind = if *kind == MetricKind::Unknown { "" } else { kind.as_str() };
            let labels = [("__type__", kind), ("__unit__", unit.as_str())].into_iter();
            pairs.extend(
                labels.filter(|label| !label.1.is_empty()).map(|(name, value)| (name.into(), value.into())),
            );
        }
        pairs.insert(METRIC_NAME.into(), family.name.as_str().into());
        let labels = to_labels(&pairs);
        self.output.count_work(labels.heap_bytes(), pairs.len())?;
        let is_stale = flags & DataPointFlags::NoRecordedValueMask as u32 != 0;
        Ok(PointWriter {
            output: &mut self.output,
            number,
            labels,
            start_ns,
            t_ns,
            origin: *origin,
            is_stale,
            deltas: family.deltas,
        })
    }
}
