//! The sum of the native histograms of one group at one step, independent of their order.
//!
//! Histograms with the same bucket bounds are added exactly, bucket by bucket. Usually all have the same. If not, the sums
//! of the different layouts are combined at the end, in the order of the layouts.

use std::cmp::Ordering;

use koios_model::histogram::{Buckets, HistogramSum};
use koios_model::{CounterReset, FloatHistogram};

use super::sums::ExactSums;
use crate::api::{WireReader, WireWriter};
use crate::engine::{Annotations, HistogramOperation};
use crate::syntax::ast::Span;

/// Sums before those of the buckets: the zero bucket, the count and the sum.
const FIELDS: usize = 3;

/// Whether a bucket is a negative one, and its index.
type BucketIndex = (bool, i32);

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
    /// Ascending.
    buckets: Vec<BucketIndex>,
    sums: ExactSums,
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
    pub fn add(&mut self, h: &FloatHistogram, metric: &str) {
        self.count += 1;
        self.hints |= hint_bit(h.reset_hint);
        let own = self.layout_of(h, metric);
        own.sums.add_row(0, &[h.zero_count, h.count, h.sum]);
        own.add_side(false, &h.positive);
        own.add_side(true, &h.negative);
    }

    pub fn merge(&mut self, other: &Self) {
        self.count = self.count.saturating_add(other.count);
        self.hints |= other.hints;
        for more in &other.layouts {
            let own = self.layout_of(&more.layout, &more.metric);
            let positions = own.positions(&more.buckets);
            own.sums.merge(&more.sums, |at| positions[at]);
        }
    }

    fn layout_of(&mut self, h: &FloatHistogram, metric: &str) -> &mut LayoutSums {
        let at = self.layouts.binary_search_by(|own| layout_order(&own.layout, h)).unwrap_or_else(|at| {
            let (schema, zero_threshold, custom_values) =
                (h.schema, h.zero_threshold, h.custom_values.clone());
            let layout =
                FloatHistogram { schema, zero_threshold, custom_values, ..FloatHistogram::default() };
            let sums = ExactSums::new(FIELDS);
            self.layouts
                .insert(at, LayoutSums { layout, metric: metric.to_owned(), buckets: Vec::new(), sums });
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
        let mut parts = self.layouts.iter().map(|own| own.histogram(is_mean.then_some(self.count as f64)));
        let (mut total, mut is_reconciled) = (HistogramSum::new(&parts.next()?), false);
        for part in parts {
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
        Some(FloatHistogram { reset_hint, ..total.finish() })
    }

    pub fn write(&self, w: &mut WireWriter) {
        w.number(self.count);
        w.number(self.hints.into());
        w.list(&self.layouts, |w, own| {
            w.histogram(&own.layout);
            w.bytes(own.metric.as_bytes());
            w.list(&own.buckets, |w, (is_negative, index)| {
                w.number(u64::from(*index as u32) << 1 | u64::from(*is_negative));
            });
            own.sums.write(w);
        });
    }

    /// Reads sums that may only be merged into others, which orders their layouts and buckets.
    pub fn read(r: &mut WireReader<'_>) -> Option<Self> {
        let (count, hints) = (r.number()?, r.number()?);
        let layouts = r.list(|r| {
            let (layout, metric) = (r.histogram()?, r.text()?);
            let buckets = r.list(|r| r.number::<u64>().map(|n| (n & 1 == 1, (n >> 1) as i32)))?;
            let sums = ExactSums::read(r, FIELDS + buckets.len())?;
            Some(LayoutSums { layout, metric, buckets, sums })
        })?;
        Some(Self { count, hints, layouts })
    }
}

impl LayoutSums {
    /// Adds a span at a time. From the first span with a new bucket on, it adds a bucket at a time.
    fn add_side(&mut self, is_negative: bool, side: &Buckets) {
        let (mut at, mut done) = (0, 0);
        for (first, counts) in side.runs() {
            at += self.buckets[at..].iter().take_while(|bucket| **bucket < (is_negative, first)).count();
            let ends = [0, counts.len() - 1];
            if ends
                .iter()
                .any(|n| self.buckets.get(at + n) != Some(&(is_negative, first.wrapping_add(*n as i32))))
            {
                let rest = &side.indexed()[done..];
                let positions =
                    self.positions(&Vec::from_iter(rest.iter().map(|(index, _)| (is_negative, *index))));
                return positions[FIELDS..]
                    .iter()
                    .zip(rest)
                    .for_each(|(at, (_, count))| self.sums.add(*at, *count));
            }
            self.sums.add_row(FIELDS + at, counts);
            (at, done) = (at + counts.len(), done + counts.len());
        }
    }

    /// The positions of the sums of the fields and of these buckets. Adds sums for buckets that are new.
    fn positions(&mut self, buckets: &[BucketIndex]) -> Vec<usize> {
        if let Some(positions) = positions_in(&self.buckets, buckets) {
            return positions;
        }
        let mut all = [&self.buckets[..], buckets].concat();
        all.sort();
        all.dedup();
        let positions = |some| positions_in(&all, some).expect("BUG: a bucket is not in the union");
        let (moved, new) = (positions(&self.buckets), positions(buckets));
        let mut sums = ExactSums::new(FIELDS + all.len());
        sums.merge(&self.sums, |at| moved[at]);
        (self.buckets, self.sums) = (all, sums);
        new
    }

    /// The sum, or with a count the share of these histograms in a mean.
    fn histogram(&self, count: Option<f64>) -> FloatHistogram {
        let value = |at| count.map_or_else(|| self.sums.sum(at), |count| self.sums.mean(at, count));
        let side = |is_negative: bool| {
            let own = (FIELDS..).zip(&self.buckets).filter(|(_, bucket)| bucket.0 == is_negative);
            Buckets::from_sorted(own.map(|(at, bucket)| (bucket.1, value(at))))
        };
        FloatHistogram {
            zero_count: value(0),
            count: value(1),
            sum: value(2),
            positive: side(false),
            negative: side(true),
            ..self.layout.clone()
        }
    }
}

/// The positions of the fields and of `some` buckets, in sums of `all`. `None` if one is missing.
fn positions_in(all: &[BucketIndex], some: &[BucketIndex]) -> Option<Vec<usize>> {
    let (mut positions, mut next) = (Vec::with_capacity(FIELDS + some.len()), 0);
    positions.extend(0..FIELDS);
    for bucket in some {
        let at = if all.get(next) == Some(bucket) { next } else { all.binary_search(bucket).ok()? };
        positions.push(FIELDS + at);
        next = at + 1;
    }
    Some(positions)
}
