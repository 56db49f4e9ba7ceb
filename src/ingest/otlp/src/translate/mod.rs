//! Translates a request to the series that Prometheus 3 stores for it. Pure: the caller passes the time.
//!
//! Unlike in Prometheus, a data point that cannot be stored costs only itself. Labels of a data point come from, with rising
//! precedence: promoted attributes of its resource, its own attributes, `job` and `instance`, its scope, its metric.

mod attributes;
pub(crate) mod histogram;
mod labeller;
mod metric;
mod names;
mod output;
mod points;
#[cfg(test)]
mod tests;
mod translated;

use std::rc::Rc;

use hashbrown::{HashMap, HashSet};
use koios_model::METRIC_NAME;
use koios_model::metadata::MetricKind;
use koios_remote_api::{PushSample, PushValue, WriteLimits};
use opentelemetry_proto::tonic::metrics::v1::ScopeMetrics;
use opentelemetry_proto::tonic::resource::v1::Resource;
use prost::Message;
use xxhash_rust::xxh64::xxh64;

use self::attributes::{Attribute, IDENTIFYING, Pairs};
use self::labeller::{Labeller, borrowed, overlay};
use self::output::{Fault, Output};
pub(crate) use self::translated::{INVALID_POINT, Translated};
use crate::budget::Budget;
use crate::decode::parts::{decode_except, invalid};
use crate::response::OtlpError;
use crate::settings::{DeltaMode, Translation};

/// How far a data point may be ahead of the clock, milliseconds, as in the head. It is checked here too, because such a
/// point would stretch `target_info`, and make all later deltas of its series too old.
pub(crate) const AHEAD_MAX_MS: i64 = 600_000;
/// Most samples of `target_info` for one resource of a request: the newest.
const INFO_SAMPLES_MAX: i64 = 1000;
const TARGET_INFO: &str = "target_info";

/// `request` is an `ExportMetricsServiceRequest`.
pub(crate) fn translate(
    request: &[u8],
    how: &Translation,
    limits: &WriteLimits,
    now_ms: i64,
    budget: &mut Budget,
) -> Result<Translated, OtlpError> {
    let output = Output::new(limits, budget);
    let (info_samples, attributes, labeller, metric_names) = Default::default();
    let mut translator = Translator { how, output, now_ms, info_samples, attributes, labeller, metric_names };
    decode_except::<()>(request, 1, |resource| translator.resource(resource))?;
    translator.output.done.join_deltas();
    Ok(translator.output.done)
}

/// Name, unit and suffix of a metric as it is sent.
type SentName<'a> = (&'a str, &'a str, Option<&'a str>);

struct Translator<'a> {
    how: &'a Translation,
    output: Output<'a>,
    now_ms: i64,
    /// Hash of the labels and time of each sample of `target_info`. A Collector repeats a resource in one request.
    info_samples: HashSet<(u64, i64)>,
    /// Those of the current data point.
    attributes: Vec<Attribute<'a>>,
    labeller: Labeller<'a>,
    /// Translated names and units. The resources of a request mostly have the same metrics.
    metric_names: HashMap<SentName<'a>, Option<Rc<[String; 2]>>>,
}

/// The labels that the metrics of a scope share.
struct ScopeLabels<'a> {
    promoted: &'a [(&'a str, &'a str)],
    /// `job`, `instance` and those of the scope.
    fixed: Vec<(&'a str, &'a str)>,
    /// Hash of the resource and the scope, if deltas are added.
    origin: u64,
}

impl<'a> Translator<'a> {
    /// Translates a `ResourceMetrics`.
    fn resource(&mut self, message: &'a [u8]) -> Result<(), OtlpError> {
        let (mut attributes, mut origin) = (Vec::new(), 0);
        decode_except::<()>(message, 1, |resource| {
            if self.how.deltas == DeltaMode::Cumulative {
                origin = self.origin(Some(&Resource::decode(resource).map_err(invalid)?), 0);
            }
            decode_except(resource, 1, |attribute| Attribute::read(attribute).map(|a| attributes.push(a)))
        })?;
        let (identity, promoted) =
            (attributes::identity(&attributes), attributes::promoted(&attributes, self.how));
        let promoted = promoted.as_ref().map(|pairs| Vec::from_iter(borrowed(pairs)));
        let first = self.output.done.points.len();
        decode_except::<()>(message, 2, |metrics| {
            let scope: ScopeMetrics = decode_except(metrics, 2, |_| Ok(()))?;
            let labels = attributes::scope_labels(&scope, self.how);
            let shared = promoted.as_ref().map_err(|fault| *fault).and_then(|promoted| {
                let fixed = overlay(borrowed(&identity), borrowed(labels.as_ref()?)).collect();
                Ok(ScopeLabels { promoted, fixed, origin: self.origin(scope.scope.as_ref(), origin) })
            });
            decode_except(metrics, 2, |metric| self.metric(metric, shared.as_ref().map_err(|fault| *fault)))
        })?;
        let times = || self.output.done.batch.samples[first..].iter().map(|sample| sample.t);
        let Some(range) = times().min().zip(times().max()) else { return Ok(()) };
        match self.target_info(attributes, &identity, range) {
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
        attributes: Vec<Attribute<'a>>,
        identity: &Pairs<'_>,
        (oldest, newest): (i64, i64),
    ) -> Result<(), Fault> {
        let config = &self.how.config;
        let describes = |attribute: &Attribute<'_>| !IDENTIFYING.contains(&attribute.key);
        if config.disable_target_info || !attributes.iter().any(describes) {
            return Ok(());
        }
        let kept =
            attributes.into_iter().filter(|a| config.keep_identifying_resource_attributes || describes(a));
        let fixed = Vec::from_iter(overlay(borrowed(identity), [(METRIC_NAME, TARGET_INFO)]));
        let labels = self.labeller.labels(kept, [&[], &fixed], self.how)?;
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
        self.output.describe(TARGET_INFO, MetricKind::Gauge, "Target metadata", "");
        Ok(())
    }
}
