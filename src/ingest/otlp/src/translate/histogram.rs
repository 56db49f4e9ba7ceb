//! A histogram as a list of its buckets that are not empty: the form between OTLP's and the native one, in which deltas are added.

use std::sync::Arc;

use koios_chunk::IntHistogram;
use koios_model::CounterReset;
use koios_model::histogram::{BucketSpan, CUSTOM_SCHEMA, SCHEMA_MAX, SCHEMA_MIN};
use opentelemetry_proto::tonic::metrics::v1::exponential_histogram_data_point::Buckets;
use opentelemetry_proto::tonic::metrics::v1::{ExponentialHistogramDataPoint, HistogramDataPoint};
use serde::{Deserialize, Serialize};

/// Prometheus stores this width of the zero bucket, whatever the data point says.
const ZERO_THRESHOLD: f64 = 1e-128;
/// A gap of more empty buckets begins a new span.
const GAP_MAX: i64 = 2;
/// Most buckets of a data point that becomes a native histogram. The nodes take one of up to 1 MiB from each other.
const BUCKETS_MAX: usize = 16_384;
/// Most buckets on each side of a total, as in the SDKs. A total with more gets a lower scale.
pub(crate) const TOTAL_BUCKETS_MAX: usize = 160;

/// Index as in OTLP and count of each bucket, ascending.
type Side = Vec<(i64, u64)>;

/// See the module documentation. Nodes send it to each other as JSON.
#[derive(Clone, Debug, Default, PartialEq, Hash, Serialize, Deserialize)]
pub(crate) struct SparseHistogram {
    /// OTLP's scale, or `CUSTOM_SCHEMA`.
    schema: i32,
    count: u64,
    /// JSON has no NaN.
    sum_bits: u64,
    zero_count: u64,
    positive: Side,
    negative: Side,
}

fn side(offset: i32, counts: &[u64]) -> Result<Side, String> {
    if counts.len() > BUCKETS_MAX {
        return Err(format!("a histogram has more than {BUCKETS_MAX} buckets"));
    }
    let mut side = Side::with_capacity(counts.iter().filter(|count| **count > 0).count());
    side.extend((i64::from(offset)..).zip(counts.iter().copied()).filter(|(_, count)| *count > 0));
    Ok(side)
}

/// Makes one bucket of neighbours with the same index.
fn merge(side: &mut Side) {
    side.dedup_by(|next, kept| {
        let is_same = next.0 == kept.0;
        kept.1 = kept.1.saturating_add(if is_same { next.1 } else { 0 });
        is_same
    });
}

impl SparseHistogram {
    pub fn exponential(point: &ExponentialHistogramDataPoint) -> Result<Self, String> {
        if point.scale < SCHEMA_MIN {
            return Err(format!(
                "an exponential histogram has the scale {}, below {SCHEMA_MIN}",
                point.scale
            ));
        }
        let of = |buckets: &Option<Buckets>| {
            buckets.as_ref().map_or(Ok(Side::new()), |buckets| side(buckets.offset, &buckets.bucket_counts))
        };
        let mut histogram = Self {
            schema: point.scale,
            count: point.count,
            sum_bits: point.sum.unwrap_or_default().to_bits(),
            zero_count: point.zero_count,
            positive: of(&point.positive)?,
            negative: of(&point.negative)?,
        };
        histogram.reduce_to(SCHEMA_MAX);
        Ok(histogram)
    }

    pub fn explicit(point: &HistogramDataPoint) -> Result<Self, String> {
        if point.explicit_bounds.len() > BUCKETS_MAX {
            return Err(format!("a histogram has more than {BUCKETS_MAX} buckets"));
        }
        // A sender may report only count and sum.
        let has_buckets = !point.bucket_counts.is_empty() || !point.explicit_bounds.is_empty();
        let positive =
            side(0, if has_buckets { &point.bucket_counts } else { std::slice::from_ref(&point.count) })?;
        let sum_bits = point.sum.unwrap_or_default().to_bits();
        Ok(Self { schema: CUSTOM_SCHEMA, count: point.count, sum_bits, positive, ..Self::default() })
    }

    /// The reverse of `to_native`.
    pub fn of_native(native: &IntHistogram) -> Self {
        let side = |spans: &[BucketSpan], differences: &[i64]| {
            let (mut index, mut count) = (-i64::from(native.schema != CUSTOM_SCHEMA), 0i64);
            let (mut differences, mut side) = (differences.iter(), Side::new());
            for span in spans {
                index += i64::from(span.offset);
                for difference in differences.by_ref().take(span.length as usize) {
                    count = count.saturating_add(*difference);
                    side.extend((count > 0).then_some((index, count as u64)));
                    index += 1;
                }
            }
            side
        };
        Self {
            schema: native.schema,
            count: native.count,
            sum_bits: native.sum.to_bits(),
            zero_count: native.zero_count,
            positive: side(&native.positive_spans, &native.positive),
            negative: side(&native.negative_spans, &native.negative),
        }
    }

    /// Number of buckets that are not empty.
    pub fn buckets(&self) -> usize {
        self.positive.len() + self.negative.len()
    }

    fn reduce_to(&mut self, schema: i32) {
        let steps = self.schema.saturating_sub(schema).clamp(0, 63);
        self.schema = self.schema.min(schema);
        for side in [&mut self.positive, &mut self.negative] {
            side.iter_mut().for_each(|(index, _)| *index >>= steps);
            merge(side);
        }
    }

    /// Adds a histogram of the same kind, and with the same bounds if it has any.
    pub fn add(&mut self, mut other: Self) {
        // The scale of a histogram without buckets means nothing, and some senders leave it out.
        if other.buckets() > 0 {
            self.schema = if self.buckets() == 0 { other.schema } else { self.schema };
            self.reduce_to(other.schema);
            other.reduce_to(self.schema);
        }
        self.count = self.count.saturating_add(other.count);
        self.zero_count = self.zero_count.saturating_add(other.zero_count);
        self.sum_bits = (f64::from_bits(self.sum_bits) + f64::from_bits(other.sum_bits)).to_bits();
        for (side, more) in [(&mut self.positive, other.positive), (&mut self.negative, other.negative)] {
            side.extend(more);
            side.sort_by_key(|(index, _)| *index);
            merge(side);
            side.shrink_to_fit();
        }
        while self.schema > SCHEMA_MIN && self.positive.len().max(self.negative.len()) > TOTAL_BUCKETS_MAX {
            self.reduce_to(self.schema - 1);
        }
    }

    /// The checked native histogram. `bounds` are those of a histogram with explicit buckets.
    pub fn to_native(&self, bounds: Arc<[f64]>, reset_hint: CounterReset) -> Result<IntHistogram, String> {
        let is_custom = self.schema == CUSTOM_SCHEMA;
        // An exponential bucket has its index from the lower bound in OTLP, and from the upper bound in Prometheus.
        let spans = |side| {
            to_spans(side, i64::from(!is_custom)).ok_or("a bucket has an index or a count out of range")
        };
        let ((positive_spans, positive), (negative_spans, negative)) =
            (spans(&self.positive)?, spans(&self.negative)?);
        let histogram = IntHistogram {
            reset_hint,
            schema: self.schema,
            zero_threshold: if is_custom { 0.0 } else { ZERO_THRESHOLD },
            zero_count: self.zero_count,
            count: self.count,
            sum: f64::from_bits(self.sum_bits),
            positive_spans,
            positive,
            negative_spans,
            negative,
            custom_values: bounds,
        };
        koios_remote_api::check_histogram(&histogram).map_err(|why| format!("invalid histogram: {why}"))?;
        Ok(histogram)
    }
}

/// Spans, and the differences between the counts of their buckets.
fn to_spans(side: &[(i64, u64)], shift: i64) -> Option<(Vec<BucketSpan>, Vec<i64>)> {
    let (mut spans, mut differences) = (Vec::<BucketSpan>::new(), Vec::with_capacity(side.len()));
    let (mut end, mut last) = (0, 0);
    for &(index, count) in side {
        let gap = index + shift - end;
        let empty = if spans.is_empty() || gap > GAP_MAX { 0 } else { gap };
        if empty != gap || spans.is_empty() {
            spans.push(BucketSpan { offset: gap.try_into().ok()?, length: 0 });
        }
        let mut push = |count: i64| differences.push(count - std::mem::replace(&mut last, count));
        (0..empty).for_each(|_| push(0));
        push(count.try_into().ok()?);
        spans.last_mut()?.length += empty as u32 + 1;
        end = index + shift + 1;
    }
    Some((spans, differences))
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    /// The histogram of observations that are given by their bucket at scale 10.
    fn observed(indexes: &[i32], scale: i32) -> SparseHistogram {
        let (offset, mut bucket_counts) = (-2000 >> (10 - scale), vec![0; 4000]);
        indexes.iter().for_each(|index| bucket_counts[((index >> (10 - scale)) - offset) as usize] += 1);
        let (count, positive) = (indexes.len() as u64, Some(Buckets { offset, bucket_counts }));
        let point = ExponentialHistogramDataPoint { scale, count, positive, ..Default::default() };
        SparseHistogram::exponential(&point).unwrap()
    }

    proptest! {
        #[test]
        fn a_total_is_the_histogram_of_all_observations(deltas in vec((vec(-2000..2000, 1..200), -4..=10), 2..6)) {
            let mut total = observed(&deltas[0].0, deltas[0].1);
            deltas[1..].iter().for_each(|(indexes, scale)| total.add(observed(indexes, *scale)));
            let all = Vec::from_iter(deltas.iter().flat_map(|(indexes, _)| indexes.clone()));
            prop_assert_eq!(&total, &observed(&all, total.schema));
            prop_assert!(total.buckets() <= TOTAL_BUCKETS_MAX);
            let native = total.to_native(Arc::default(), CounterReset::default()).unwrap();
            prop_assert_eq!(SparseHistogram::of_native(&native), total);
        }
    }
}
