//! Storage for scripts: series in memory, with the counter reset hints that a real storage would return.
//!
//! Prometheus stores these hints per chunk. Only the first histogram of a chunk has the hint "unknown"; all others
//! have "no reset", because a reset starts a new chunk.

use std::collections::BTreeMap;
use std::sync::Arc;

use koios_model::histogram::{Buckets, CUSTOM_SCHEMA};
use koios_model::{
    CounterReset, FloatHistogram, Labels, LabelsBuilder, METRIC_NAME, SampleColumns, is_stale,
};

use crate::api::MemorySeries;

use super::values::SequenceValue;

/// Value, and absolute start timestamp (0 when unknown).
type ScriptSample = (SequenceValue, i64);

/// All series, by labels.
#[derive(Default)]
pub(super) struct ScriptStore {
    raw: BTreeMap<Labels, BTreeMap<i64, ScriptSample>>,
    ready: Vec<Arc<MemorySeries>>,
}

impl ScriptStore {
    pub fn clear(&mut self) {
        *self = Self::default();
    }

    /// Adds samples at multiples of `interval`.
    pub fn add(&mut self, labels: &Labels, interval: i64, values: &[SequenceValue], starts: &[Option<i64>]) {
        let series = self.raw.entry(labels.clone()).or_default();
        for (i, v) in values.iter().enumerate() {
            if matches!(v, SequenceValue::None) {
                continue;
            }
            let t = interval * i as i64;
            let start = starts.get(i).copied().flatten().map_or(0, |s| t + s);
            series.insert(t, (v.clone(), start));
        }
    }

    /// Makes the added samples visible.
    pub fn commit(&mut self) {
        self.ready = self
            .raw
            .iter()
            .map(|(labels, samples)| {
                Arc::new(MemorySeries { labels: labels.clone(), columns: columns(samples) })
            })
            .collect();
    }

    /// The visible series.
    pub fn series(&self) -> &[Arc<MemorySeries>] {
        &self.ready
    }
}

fn columns(samples: &BTreeMap<i64, ScriptSample>) -> SampleColumns {
    let mut out = SampleColumns::default();
    let mut previous: Option<Arc<FloatHistogram>> = None;
    for (t, (value, start)) in samples {
        match value {
            SequenceValue::None => continue,
            SequenceValue::Float(v) => {
                previous = None;
                out.push(*t, *v);
            }
            SequenceValue::Hist(h, _) => {
                let mut stored = h.as_ref().clone();
                if stored.reset_hint != CounterReset::Gauge {
                    let same_chunk = previous.as_ref().is_some_and(|p| appendable(p, h));
                    stored.reset_hint =
                        if same_chunk { CounterReset::NotReset } else { CounterReset::Unknown };
                }
                previous = (!is_stale(h.sum)).then(|| h.clone());
                out.push_histogram(*t, Arc::new(stored));
            }
        }
        out.set_start(*start);
    }
    out
}

/// Whether a counter histogram can be in the same chunk as the previous one.
fn appendable(previous: &FloatHistogram, h: &FloatHistogram) -> bool {
    let compared = FloatHistogram { reset_hint: CounterReset::Unknown, ..h.clone() };
    previous.reset_hint != CounterReset::Gauge
        && h.reset_hint != CounterReset::Reset
        && previous.schema == h.schema
        && previous.zero_threshold == h.zero_threshold
        && previous.custom_values == h.custom_values
        && !compared.detect_reset(previous)
}

/// The series of a classic histogram at one time.
#[derive(Default)]
struct ClassicHistogramParts {
    buckets: Vec<(f64, f64)>,
    count: Option<f64>,
    sum: Option<f64>,
}

/// Converts the classic histograms in `series` into native histograms with custom buckets.
pub(super) fn custom_buckets(series: &[(Labels, Vec<SequenceValue>)]) -> Vec<(Labels, Vec<SequenceValue>)> {
    let mut all: BTreeMap<Labels, BTreeMap<usize, ClassicHistogramParts>> = BTreeMap::new();
    for (labels, values) in series {
        let name = labels.metric_name();
        let Some((base, suffix)) = name.rsplit_once('_') else {
            continue;
        };
        let le = koios_model::format::parse_go_float(labels.value("le"));
        if !matches!(suffix, "bucket" | "count" | "sum") || (suffix == "bucket" && le.is_none()) {
            continue;
        }
        let mut builder = LabelsBuilder::from_labels(labels);
        builder.set(METRIC_NAME, base).del("le");
        let times = all.entry(builder.build()).or_default();
        for (i, value) in values.iter().enumerate() {
            let SequenceValue::Float(v) = value else {
                continue;
            };
            let parts = times.entry(i).or_default();
            match (suffix, le) {
                ("bucket", Some(le)) => parts.buckets.push((le, *v)),
                ("count", _) => parts.count = Some(*v),
                _ => parts.sum = Some(*v),
            }
        }
    }
    all.into_iter().map(|(labels, times)| (labels, sequence(times))).collect()
}

fn sequence(times: BTreeMap<usize, ClassicHistogramParts>) -> Vec<SequenceValue> {
    let n = times.keys().next_back().map_or(0, |i| i + 1);
    let mut out = vec![SequenceValue::None; n];
    for (i, parts) in times {
        out[i] = SequenceValue::Hist(Arc::new(convert(parts)), false);
    }
    out
}

fn convert(mut parts: ClassicHistogramParts) -> FloatHistogram {
    if parts.buckets.iter().chain([&(0.0, parts.sum.unwrap_or(0.0))]).any(|b| is_stale(b.1)) {
        return FloatHistogram { sum: koios_model::stale_nan(), ..FloatHistogram::default() };
    }
    parts.buckets.sort_by(|a, b| a.0.total_cmp(&b.0));
    let highest = parts.buckets.last().map_or(0.0, |b| b.1);
    let count = parts.count.unwrap_or(highest);
    if parts.buckets.last().is_none_or(|b| b.0 != f64::INFINITY) {
        parts.buckets.push((f64::INFINITY, count));
    }
    let mut before = 0.0;
    let mut counts = Vec::new();
    for (i, (_, cumulative)) in parts.buckets.iter().enumerate() {
        counts.push((i as i32, cumulative - before));
        before = *cumulative;
    }
    let bounds: Vec<f64> = parts.buckets.iter().map(|b| b.0).filter(|b| b.is_finite()).collect();
    FloatHistogram {
        schema: CUSTOM_SCHEMA,
        count,
        sum: parts.sum.unwrap_or(0.0),
        positive: Buckets::from_sorted(counts),
        custom_values: bounds.into(),
        ..FloatHistogram::default()
    }
}
