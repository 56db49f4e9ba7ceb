//! The sum of the native histograms of one group at one step, independent of their order.
//!
//! Histograms with the same bucket bounds are added exactly, bucket by bucket. Usually all have the same. If not, the sums
//! of the different layouts are combined at the end, in the order of the layouts.

use std::cmp::Ordering;

use koios_model::histogram::HistogramSum;
use koios_model::{CounterReset, FloatHistogram};

use super::bucket_sums::BucketSums;
use crate::api::{WireReader, WireWriter};
use crate::engine::{Annotations, HistogramOperation};
use crate::syntax::ast::Span;

/// Histograms that were added.
#[derive(Clone, Default)]
pub(super) struct HistogramSums {
    count: u64,
    /// A bit for each counter reset hint that was seen.
    hints: u8,
    /// In the order of `layout_order`.
    layouts: Vec<LayoutSums>,
}

/// The sum of histograms with the same bucket bounds.
#[derive(Clone)]
struct LayoutSums {
    /// An empty histogram with these bounds.
    layout: FloatHistogram,
    /// The least name of their metrics, for a warning.
    metric: String,
    sums: BucketSums,
    /// Its size at the last call of `growth`, bytes.
    counted: usize,
}

impl LayoutSums {
    fn growth(&mut self) -> usize {
        let bytes = size_of::<Self>() + self.metric.len() + self.sums.heap_bytes();
        bytes.saturating_sub(std::mem::replace(&mut self.counted, bytes))
    }
}

fn hint_bit(hint: CounterReset) -> u8 {
    1 << hint as u8
}

fn layout_order(a: &FloatHistogram, b: &FloatHistogram) -> Ordering {
    let bounds =
        || a.custom_values.iter().map(|v| v.to_bits()).cmp(b.custom_values.iter().map(|v| v.to_bits()));
    a.schema.cmp(&b.schema).then(a.zero_threshold.total_cmp(&b.zero_threshold)).then_with(bounds)
}

impl HistogramSums {
    /// Returns the bytes by which the sums have grown.
    pub fn add(&mut self, h: &FloatHistogram, metric: &str) -> usize {
        self.count += 1;
        self.hints |= hint_bit(h.reset_hint);
        let own = self.layout_of(h, metric);
        own.sums.add(h);
        own.growth()
    }

    fn layout_of(&mut self, h: &FloatHistogram, metric: &str) -> &mut LayoutSums {
        let at = self.layouts.binary_search_by(|own| layout_order(&own.layout, h)).unwrap_or_else(|at| {
            let (schema, zero_threshold, custom_values) =
                (h.schema, h.zero_threshold, h.custom_values.clone());
            let layout =
                FloatHistogram { schema, zero_threshold, custom_values, ..FloatHistogram::default() };
            self.layouts.reserve_exact(1);
            self.layouts.insert(
                at,
                LayoutSums { layout, metric: metric.to_owned(), sums: BucketSums::new(), counted: 0 },
            );
            at
        });
        let own = &mut self.layouts[at];
        if !own.metric.is_empty() && metric < own.metric.as_str() {
            own.metric = metric.to_owned();
        }
        own
    }

    /// The sum or the mean. `None` if the step has floats too, or both exponential and custom buckets.
    pub fn finish(
        &self,
        is_mean: bool,
        has_floats: bool,
        notes: &Annotations,
        span: Span,
    ) -> Option<FloatHistogram> {
        let first_metric = |is_custom: bool| {
            let of_kind = self.layouts.iter().filter(|own| own.layout.uses_custom_buckets() == is_custom);
            of_kind.map(|own| own.metric.as_str()).min()
        };
        if let (Some(a), Some(b)) = (first_metric(false), first_metric(true)) {
            // Prometheus names the first series that does not fit to those before it.
            notes.mixed_exponential_custom(span, a.max(b));
        }
        if has_floats {
            notes.mixed_floats_histograms_agg(span);
            return None;
        }
        let has = |hint| self.hints & hint_bit(hint) != 0;
        if has(CounterReset::Reset) && has(CounterReset::NotReset) {
            notes.reset_collision(span, HistogramOperation::Agg);
        }
        let mut parts = self
            .layouts
            .iter()
            .map(|own| own.sums.histogram(&own.layout, is_mean.then_some(self.count as f64)));
        let (first, mut total, mut is_reconciled) = (parts.next()?, None, false);
        for part in parts {
            let total = total.get_or_insert_with(|| HistogramSum::new(&first));
            is_reconciled |= total.add(&part, 1.0).ok()?.bounds_reconciled;
        }
        if is_reconciled {
            notes.mismatched_custom(span, HistogramOperation::Agg);
        }
        let reset_hint = match self.hints.count_ones() {
            _ if has(CounterReset::Gauge) => CounterReset::Gauge,
            1 => CounterReset::from_number(self.hints.trailing_zeros().into()),
            _ => CounterReset::Unknown,
        };
        Some(FloatHistogram { reset_hint, ..total.map_or(first, HistogramSum::finish) })
    }

    pub fn write(&self, w: &mut WireWriter) {
        w.number(self.count);
        w.number(self.hints.into());
        w.list(&self.layouts, |w, own| {
            w.histogram(&own.layout);
            w.bytes(own.metric.as_bytes());
            own.sums.write(w);
        });
    }

    /// Like `add`, for what `write` has written. `None` if it is malformed.
    pub fn merge(&mut self, r: &mut WireReader<'_>) -> Option<usize> {
        self.count = self.count.saturating_add(r.number()?);
        self.hints |= r.number::<u8>()?;
        (0..r.number::<u32>()?).try_fold(0, |growth, _| {
            let own = self.layout_of(&r.histogram()?, &r.text()?);
            own.sums.merge(r).map(|()| growth + own.growth())
        })
    }
}
