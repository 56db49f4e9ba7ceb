//! Native histograms with integer counts, as they are scraped and stored.
//!
//! Bucket counts are differences to the previous bucket. Queries use `koios_model::histogram::FloatHistogram`. The
//! type does not enforce that its content is valid: code that stores a histogram must call `validate` first.

use std::borrow::Borrow;
use std::sync::Arc;

use koios_model::histogram::{
    BucketSpan, Buckets, CUSTOM_SCHEMA, CounterReset, FloatHistogram, HistogramLayout, InvalidHistogram,
};

/// A native histogram with integer counts.
#[derive(Clone, Debug, Default)]
pub struct IntHistogram {
    /// Counter reset hint. Not compared by `==`.
    pub reset_hint: CounterReset,
    /// Schema: resolution of the buckets, or `CUSTOM_SCHEMA`.
    pub schema: i32,
    /// Half width of the zero bucket.
    pub zero_threshold: f64,
    /// Number of observations in the zero bucket.
    pub zero_count: u64,
    /// Number of all observations.
    pub count: u64,
    /// Sum of the observations. If this is the staleness marker, the whole sample is one.
    pub sum: f64,
    /// Indexes of the positive buckets.
    pub positive_spans: Vec<BucketSpan>,
    /// Positive bucket counts: the first one absolute, then differences.
    pub positive: Vec<i64>,
    /// Indexes of the negative buckets.
    pub negative_spans: Vec<BucketSpan>,
    /// Negative bucket counts, like the positive ones.
    pub negative: Vec<i64>,
    /// Upper bounds with `CUSTOM_SCHEMA`, else empty.
    pub custom_values: Arc<[f64]>,
}

/// Compares all fields except the counter reset hint, the sum by its bits.
impl PartialEq for IntHistogram {
    fn eq(&self, other: &Self) -> bool {
        self.schema == other.schema
            && self.zero_threshold == other.zero_threshold
            && (self.zero_count, self.count) == (other.zero_count, other.count)
            && self.sum.to_bits() == other.sum.to_bits()
            && self.positive_spans == other.positive_spans
            && self.positive == other.positive
            && self.negative_spans == other.negative_spans
            && self.negative == other.negative
            && (self.schema != CUSTOM_SCHEMA || self.custom_values == other.custom_values)
    }
}

impl IntHistogram {
    /// Creates a staleness marker.
    pub fn stale() -> Self {
        Self { sum: koios_model::stale_nan(), ..Self::default() }
    }

    /// Whether this is a staleness marker.
    pub fn is_stale(&self) -> bool {
        koios_model::is_stale(self.sum)
    }

    /// Converts to the form that queries use.
    pub fn to_float(&self) -> FloatHistogram {
        let side = |spans: &[_], deltas: &[i64]| Buckets {
            spans: spans.to_vec(),
            counts: absolute(deltas).map(|c| c as f64).collect(),
        };
        FloatHistogram {
            reset_hint: self.reset_hint,
            schema: self.schema,
            zero_threshold: self.zero_threshold,
            zero_count: self.zero_count as f64,
            count: self.count as f64,
            sum: self.sum,
            positive: side(&self.positive_spans, &self.positive),
            negative: side(&self.negative_spans, &self.negative),
            custom_values: self.custom_values.clone(),
        }
    }

    /// Checks that the spans match the buckets and that the schema is supported. A staleness marker is valid.
    ///
    /// # Errors
    /// The first rule that is broken.
    pub fn validate(&self) -> Result<(), InvalidHistogram> {
        if self.is_stale() {
            return Ok(());
        }
        if absolute(&self.positive).chain(absolute(&self.negative)).fold(0, |signs, count| signs | count) < 0
        {
            return Err(InvalidHistogram::NegativeCount);
        }
        self.layout().validate()
    }

    /// All of it but the counts.
    #[inline]
    pub fn layout(&self) -> HistogramLayout<'_> {
        HistogramLayout {
            schema: self.schema,
            zero_threshold: self.zero_threshold,
            spans: [&self.positive_spans, &self.negative_spans],
            buckets: [self.positive.len(), self.negative.len()],
            custom_values: &self.custom_values,
        }
    }

    /// Bytes on the heap.
    pub fn heap_bytes(&self) -> usize {
        8 * (self.positive.len() + self.negative.len())
            + size_of::<BucketSpan>() * (self.positive_spans.len() + self.negative_spans.len())
            + 8 * self.custom_values.len()
    }
}

/// Absolute bucket counts from their differences.
pub(crate) fn absolute(deltas: impl IntoIterator<Item: Borrow<i64>>) -> impl Iterator<Item = i64> {
    let mut sum = 0i64;
    deltas.into_iter().map(move |delta| {
        sum = sum.wrapping_add(*delta.borrow());
        sum
    })
}

/// Differences from absolute bucket counts.
pub(crate) fn deltas(counts: impl IntoIterator<Item: Borrow<i64>>) -> Vec<i64> {
    let mut last = 0i64;
    counts.into_iter().map(|c| c.borrow().wrapping_sub(std::mem::replace(&mut last, *c.borrow()))).collect()
}
