//! The data points of one metric, and what they share.

use std::rc::Rc;

use koios_model::METRIC_NAME;
use koios_model::metadata::MetricKind;
use opentelemetry_proto::tonic::metrics::v1::{self as otlp, AggregationTemporality, DataPointFlags};
use prost::Message;

use super::attributes::Attribute;
use super::histogram::SparseHistogram;
use super::labeller::overlay;
use super::output::{Fault, quoted};
use super::points::PointWriter;
use super::{AHEAD_MAX_MS, ScopeLabels, Translator, names};
use crate::decode::parts::{DataKind, Metric, decode_except};
use crate::response::OtlpError;
use crate::settings::DeltaMode;

/// Longest name and unit of a metric together, bytes. The parts of a name take much more memory than its text.
pub(super) const NAME_BYTES_MAX: usize = 64 << 10;
const NO_DELTAS: &str = "it has delta temporality. Set OTEL_EXPORTER_OTLP_METRICS_TEMPORALITY_PREFERENCE=cumulative in the \
    sender, or start all nodes with --enable-feature=otlp-deltatocumulative";

/// What the data points of a metric share.
struct Family<'a> {
    shared: &'a ScopeLabels<'a>,
    /// Its name and its unit.
    names: Rc<[String; 2]>,
    kind: MetricKind,
    /// `None` unless its data points are deltas.
    deltas: Option<DeltaMode>,
}

impl Family<'_> {
    /// The labels that replace attributes.
    fn labels(&self, has_type_and_unit: bool) -> Vec<(&str, &str)> {
        let [name, unit] = &*self.names;
        let kind = if self.kind == MetricKind::Unknown { "" } else { self.kind.as_str() };
        let more = [("__type__", kind), ("__unit__", unit)]
            .into_iter()
            .filter(|label| has_type_and_unit && !label.1.is_empty());
        overlay(self.shared.fixed.iter().copied(), [(METRIC_NAME, &**name)].into_iter().chain(more)).collect()
    }
}

/// What data points of all kinds have.
trait DataPoint: Message + Default {
    /// The number of the field with the attributes.
    const ATTRIBUTES: u64;

    /// Start and time in nanoseconds, and flags.
    fn header(&self) -> (u64, u64, u32);
}

macro_rules! data_points {
    ($($message:ident: $attributes:literal),*) => {$(
        impl DataPoint for otlp::$message {
            const ATTRIBUTES: u64 = $attributes;

            fn header(&self) -> (u64, u64, u32) {
                (self.start_time_unix_nano, self.time_unix_nano, self.flags)
            }
        }
    )*};
}

data_points!(NumberDataPoint: 7, SummaryDataPoint: 7, HistogramDataPoint: 9, ExponentialHistogramDataPoint: 1);

impl<'a> Translator<'a> {
    pub(super) fn metric(
        &mut self,
        message: &'a [u8],
        shared: Result<&ScopeLabels<'_>, &Fault>,
    ) -> Result<(), OtlpError> {
        let metric = Metric::read(message)?;
        let Some((kind, data)) = metric.data else { return Ok(()) };
        let family = shared.map_err(Fault::clone).and_then(|shared| self.family(&metric, kind, data, shared));
        let (first, of) = (self.output.done.points.len(), (metric.name, data, &family));
        match kind {
            DataKind::Gauge | DataKind::Sum => self.points(of, |w, p| w.number(p, kind == DataKind::Sum)),
            DataKind::Summary => self.points(of, |w, p| w.summary(p)),
            DataKind::Histogram if self.how.config.convert_histograms_to_nhcb => {
                self.points(of, |w, p: &otlp::HistogramDataPoint| {
                    w.native_histogram(|| SparseHistogram::explicit(p), &p.explicit_bounds, &p.exemplars)
                })
            }
            DataKind::Histogram => self.points(of, |w, p| w.classic_histogram(p)),
            DataKind::ExponentialHistogram => {
                self.points(of, |w, p: &otlp::ExponentialHistogramDataPoint| {
                    w.native_histogram(|| SparseHistogram::exponential(p), &[], &p.exemplars)
                })
            }
        }?;
        if let Some(Family { names, kind, .. }) =
            family.ok().filter(|_| self.output.done.points.len() > first)
        {
            self.output.describe(&names[0], kind, metric.description, &names[1]);
        }
        Ok(())
    }

    fn points<P: DataPoint>(
        &mut self,
        (name, data, family): (&str, &'a [u8], &Result<Family<'_>, Fault>),
        write: impl Fn(&mut PointWriter<'_, '_>, &P) -> Result<(), Fault>,
    ) -> Result<(), OtlpError> {
        let mut labels = None;
        decode_except(data, 1, |message| {
            self.attributes.clear();
            let point: P = decode_except(message, P::ATTRIBUTES, |a| {
                Attribute::read(a).map(|a| self.attributes.push(a))
            })?;
            let (number, samples) = (self.output.done.refusals.sent, self.output.done.points.len());
            self.output.done.refusals.sent += 1;
            let written = family.as_ref().map_err(Fault::clone).and_then(|family| {
                write(&mut self.writer(number, family, &mut labels, point.header())?, &point)
            });
            match written {
                Err(Fault::Request(error)) => return Err(error),
                Err(Fault::Point(why)) => {
                    self.output.truncate(samples);
                    let t = (point.header().1 / 1_000_000) as i64;
                    self.output
                        .done
                        .drop_point(Some(number), t, || format!("metric {}: {why}", quoted(name)));
                }
                Ok(()) => {}
            }
            Ok(())
        })
    }

    fn family<'f>(
        &mut self,
        &Metric { name, unit, .. }: &Metric<'a>,
        kind: DataKind,
        data: &[u8],
        shared: &'f ScopeLabels<'f>,
    ) -> Result<Family<'f>, Fault> {
        let cumulative = AggregationTemporality::Cumulative;
        let (kind, suffix, temporality) = match kind {
            DataKind::Gauge => (MetricKind::Gauge, (unit == "1").then_some("ratio"), cumulative),
            DataKind::Sum => match decode_except::<otlp::Sum>(data, 1, |_| Ok(()))? {
                sum if sum.is_monotonic => {
                    (MetricKind::Counter, Some("total"), sum.aggregation_temporality())
                }
                sum => (MetricKind::Gauge, None, sum.aggregation_temporality()),
            },
            // Their messages differ only in the data points.
            DataKind::Histogram | DataKind::ExponentialHistogram => {
                let histogram: otlp::Histogram = decode_except(data, 1, |_| Ok(()))?;
                (MetricKind::Histogram, None, histogram.aggregation_temporality())
            }
            DataKind::Summary => (MetricKind::Summary, None, cumulative),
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
        if name.len() + unit.len() > NAME_BYTES_MAX {
            return Err(Fault::Point(format!("its name and unit have more than {NAME_BYTES_MAX} bytes")));
        }
        if self.metric_names.len() > self.output.limits.families {
            self.metric_names.clear();
        }
        let translate =
            || Some(Rc::new([names::metric_name(name, unit, suffix, self.how)?, names::unit_name(unit)]));
        let names = self.metric_names.entry((name, unit, suffix)).or_insert_with(translate).clone();
        let names = names.ok_or_else(|| refuse("its name has no letter or digit"))?;
        // Functions for counters and histograms do not apply to raw deltas.
        let kind = if deltas == Some(DeltaMode::Native) { MetricKind::Unknown } else { kind };
        Ok(Family { shared, names, kind, deltas })
    }

    /// Checks the time of a data point, and makes its labels. `fixed` keeps those of the family for the next one.
    fn writer<'f>(
        &mut self,
        number: u32,
        family: &'f Family<'_>,
        fixed: &mut Option<Vec<(&'f str, &'f str)>>,
        (start_ns, t_ns, flags): (u64, u64, u32),
    ) -> Result<PointWriter<'_, 'a>, Fault> {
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
        let (&ScopeLabels { promoted, origin, .. }, deltas) = (family.shared, family.deltas);
        let fixed = fixed.get_or_insert_with(|| family.labels(self.how.type_and_unit_labels));
        self.output.count_work(0, promoted.len() + self.attributes.len() + fixed.len())?;
        let labels = self.labeller.labels(self.attributes.drain(..), [promoted, fixed], self.how)?;
        self.output.count_work(labels.heap_bytes(), 0)?;
        let is_stale = flags & DataPointFlags::NoRecordedValueMask as u32 != 0;
        Ok(PointWriter { output: &mut self.output, number, labels, start_ns, t_ns, origin, is_stale, deltas })
    }
}
