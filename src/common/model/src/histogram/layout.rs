//! Where the buckets of a histogram lie, whether its counts are integers or floats.

use std::sync::Arc;

use super::{BucketSpan, CUSTOM_SCHEMA, InvalidHistogram, SCHEMA_MAX, SCHEMA_MIN};
use crate::protobuf::{FieldValue, ProtobufError, each_uint, unzigzag};

/// A histogram without its counts. Pairs have the positive side first.
#[derive(Clone, Copy, Debug)]
pub struct HistogramLayout<'a> {
    /// Resolution of the buckets, or `CUSTOM_SCHEMA`.
    pub schema: i32,
    /// Half width of the zero bucket.
    pub zero_threshold: f64,
    /// Indexes of the buckets.
    pub spans: [&'a [BucketSpan]; 2],
    /// How many counts there are.
    pub buckets: [usize; 2],
    /// Upper bounds with `CUSTOM_SCHEMA`, else empty.
    pub custom_values: &'a Arc<[f64]>,
}

impl HistogramLayout<'_> {
    /// Checks the schema, the bounds, and that the spans match the counts.
    ///
    /// # Errors
    /// The first rule that is broken.
    pub fn validate(&self) -> Result<(), InvalidHistogram> {
        if self.schema == CUSTOM_SCHEMA {
            if self.custom_values.windows(2).any(|w| w[0] >= w[1]) {
                return Err(InvalidHistogram::UnorderedBounds);
            }
            if self.buckets[1] > 0 {
                return Err(InvalidHistogram::NegativeCustomBuckets);
            }
        } else if !(SCHEMA_MIN..=SCHEMA_MAX).contains(&self.schema) {
            return Err(InvalidHistogram::Schema(self.schema));
        }
        for (at, side) in ["positive", "negative"].into_iter().enumerate() {
            let (need, have) =
                (self.spans[at].iter().map(|s| u64::from(s.length)).sum::<u64>(), self.buckets[at]);
            if need != have as u64 {
                return Err(InvalidHistogram::BucketCount { side, need, have });
            }
            if self.spans[at].iter().skip(1).any(|s| s.offset < 0) {
                return Err(InvalidHistogram::NegativeOffset(side));
            }
        }
        Ok(())
    }
}

/// Appends the differences between bucket counts that a field of a protobuf message has. Memory is allocated only for
/// those that are there, not for what the spans claim.
///
/// # Errors
/// When the field has another wire type or is cut off.
#[inline]
pub fn read_deltas(field: FieldValue<'_>, deltas: &mut Vec<i64>) -> Result<(), ProtobufError> {
    if let FieldValue::Bytes(packed) = field {
        deltas.reserve(packed.iter().filter(|byte| **byte < 0x80).count());
    }
    each_uint(field, |v| deltas.push(unzigzag(v)))
}
