//! Native histograms as the query engine uses them: float counts in sparse buckets.
//!
//! Owns the value type, its bucket layout, and the arithmetic, whose results must be the same on every node. Chunk
//! encodings and the integer form belong to the formats that store them.
//!
//! The layout is Prometheus' (docs: native histogram specification). Schemas -4..=8 have a growth factor of
//! 2^(2^-schema). Schema -53 has explicit upper bounds ("custom buckets", NHCB), and an implicit last bucket up to
//! +Inf. Spans give the bucket indexes; a span's offset is relative to the end of the previous span. Invariant: the
//! lengths of the spans of a side add up to the number of its counts.

mod accumulate;
mod arith;
mod bounds;
mod buckets;
mod layout;
mod reset;
mod text;

use std::sync::Arc;

pub use accumulate::HistogramSum;
pub use arith::{CombineResult, IncompatibleBuckets};
pub use bounds::{exponential_bound, go_exp2, go_log2};
pub use buckets::{BucketSpan, Buckets, HistogramBucket};
pub use layout::{HistogramLayout, read_deltas};

/// The schema of histograms with explicit bounds.
pub const CUSTOM_SCHEMA: i32 = -53;
/// Finest exponential schema.
pub const SCHEMA_MAX: i32 = 8;
/// Coarsest exponential schema.
pub const SCHEMA_MIN: i32 = -4;

/// The rule of the layout that a histogram breaks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidHistogram {
    /// Custom bounds are not sorted, or repeat.
    #[error("histogram custom bounds must be in strictly increasing order")]
    UnorderedBounds,
    /// Custom bounds together with negative buckets.
    #[error("histogram with custom bounds must not have negative buckets")]
    NegativeCustomBuckets,
    /// The schema is not supported.
    #[error("histogram has an invalid schema {0}")]
    Schema(i32),
    /// The spans of a side do not match its buckets.
    #[error("{side} side: spans need {need} buckets, have {have} buckets")]
    BucketCount {
        /// `positive` or `negative`.
        side: &'static str,
        /// Sum of the lengths of the spans.
        need: u64,
        /// Number of buckets.
        have: usize,
    },
    /// Spans of this side overlap.
    #[error("{0} side: span with a negative offset after the first one")]
    NegativeOffset(&'static str),
    /// The deltas of an integer histogram lead below zero.
    #[error("histogram has a bucket whose observation count is negative")]
    NegativeCount,
}

impl From<InvalidHistogram> for String {
    fn from(error: InvalidHistogram) -> Self {
        error.to_string()
    }
}

/// Counter reset hint: whether the counter was reset between the previous sample and this histogram.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum CounterReset {
    /// Unknown; compare the buckets.
    #[default]
    Unknown,
    /// There was a reset.
    Reset,
    /// There was no reset.
    NotReset,
    /// The series is a gauge, so resets have no meaning.
    Gauge,
}

impl CounterReset {
    /// The hint with this number in remote write and in WALs, which is also its discriminant. Others are unknown.
    pub fn from_number(number: u64) -> Self {
        match number {
            1 => Self::Reset,
            2 => Self::NotReset,
            3 => Self::Gauge,
            _ => Self::Unknown,
        }
    }
}

/// A native histogram with float counts.
#[derive(Clone, Debug, Default)]
pub struct FloatHistogram {
    /// Counter reset hint. Not compared by `==`.
    pub reset_hint: CounterReset,
    /// Schema: resolution of the buckets, or `CUSTOM_SCHEMA`.
    pub schema: i32,
    /// Half width of the zero bucket.
    pub zero_threshold: f64,
    /// Number of observations in the zero bucket.
    pub zero_count: f64,
    /// Number of all observations.
    pub count: f64,
    /// Sum of the observations. If this is the staleness marker, the whole sample is one.
    pub sum: f64,
    /// Buckets of positive observations. With custom bounds, buckets of all observations.
    pub positive: Buckets,
    /// Buckets of negative observations.
    pub negative: Buckets,
    /// Custom upper bounds, ascending, without +Inf. Empty with other schemas.
    pub custom_values: Arc<[f64]>,
}

impl FloatHistogram {
    /// Whether the bounds are explicit.
    pub fn uses_custom_buckets(&self) -> bool {
        self.schema == CUSTOM_SCHEMA
    }

    /// Whether this sample is a staleness marker.
    pub fn is_stale(&self) -> bool {
        crate::is_stale(self.sum)
    }

    /// Checks counts, order and sign of the buckets and the zero bucket against the layout rules.
    ///
    /// # Errors
    /// The first rule that is broken.
    pub fn validate(&self) -> Result<(), InvalidHistogram> {
        self.layout().validate()
    }

    /// All of it but the counts.
    #[inline]
    pub fn layout(&self) -> HistogramLayout<'_> {
        HistogramLayout {
            schema: self.schema,
            zero_threshold: self.zero_threshold,
            spans: [&self.positive.spans, &self.negative.spans],
            buckets: [self.positive.counts.len(), self.negative.counts.len()],
            custom_values: &self.custom_values,
        }
    }

    /// Size in memory, bytes.
    pub fn memory_bytes(&self) -> usize {
        size_of::<Self>()
            + 8 * (self.positive.counts.len()
                + self.negative.counts.len()
                + self.positive.spans.len()
                + self.negative.spans.len())
    }

    /// Number of float samples that this histogram counts for in sample limits: one per 16 bytes, as in Prometheus.
    pub fn size_in_samples(&self) -> usize {
        let custom = if self.uses_custom_buckets() { self.custom_values.len() } else { 0 };
        let bytes = 8
            * (5 + self.positive.counts.len()
                + self.negative.counts.len()
                + self.positive.spans.len()
                + self.negative.spans.len()
                + custom)
            + 8;
        bytes.div_ceil(16)
    }

    /// The lower and upper bound of bucket `index` on the positive side.
    pub fn bounds(&self, index: i32) -> (f64, f64) {
        if self.uses_custom_buckets() {
            let at = |i: i32| match usize::try_from(i) {
                Err(_) => f64::NEG_INFINITY,
                Ok(i) => self.custom_values.get(i).copied().unwrap_or(f64::INFINITY),
            };
            return (at(index - 1), at(index));
        }
        (exponential_bound(index - 1, self.schema), exponential_bound(index, self.schema))
    }

    /// Positive buckets by ascending bounds, with empty ones.
    pub fn positive_buckets(&self) -> impl DoubleEndedIterator<Item = HistogramBucket> + '_ {
        let custom = self.uses_custom_buckets();
        self.positive.indexed().into_iter().map(move |(i, count)| {
            let (lower, upper) = self.bounds(i);
            HistogramBucket {
                lower,
                upper,
                count,
                index: i,
                lower_inclusive: custom && lower == f64::NEG_INFINITY,
                upper_inclusive: true,
            }
        })
    }

    /// Negative buckets by descending bounds (away from zero).
    pub fn negative_buckets(&self) -> impl DoubleEndedIterator<Item = HistogramBucket> + '_ {
        self.negative.indexed().into_iter().map(move |(i, count)| {
            let (lower, upper) = self.bounds(i);
            HistogramBucket {
                lower: -upper,
                upper: -lower,
                count,
                index: i,
                lower_inclusive: true,
                upper_inclusive: false,
            }
        })
    }

    /// The bucket from minus to plus the zero threshold.
    pub fn zero_bucket(&self) -> HistogramBucket {
        HistogramBucket {
            lower: -self.zero_threshold,
            upper: self.zero_threshold,
            count: self.zero_count,
            index: 0,
            lower_inclusive: true,
            upper_inclusive: true,
        }
    }

    /// All buckets by ascending bounds. The zero bucket only if it is not empty.
    pub fn all_buckets(&self) -> Vec<HistogramBucket> {
        let mut all: Vec<HistogramBucket> = self.negative_buckets().collect();
        all.reverse();
        if self.zero_count != 0.0 {
            all.push(self.zero_bucket());
        }
        all.extend(self.positive_buckets());
        all
    }
}

/// Compares the contents. Empty buckets and the counter reset hint are ignored, and NaN equals NaN.
impl PartialEq for FloatHistogram {
    fn eq(&self, other: &Self) -> bool {
        let same = |a: f64, b: f64| a == b || (a.is_nan() && b.is_nan());
        self.schema == other.schema
            && same(self.count, other.count)
            && same(self.sum, other.sum)
            && (!self.uses_custom_buckets() || self.custom_values == other.custom_values)
            && self.zero_threshold == other.zero_threshold
            && same(self.zero_count, other.zero_count)
            && self.positive.same_content(&other.positive)
            && self.negative.same_content(&other.negative)
    }
}

#[cfg(test)]
mod tests;
