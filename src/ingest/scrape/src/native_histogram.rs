//! Scraped native histograms, integer or float, and their maximum resolution.
//!
//! Owns the job's settings for resolution: the maximum number of buckets, and the minimum factor between bucket bounds.
//! Reducing the resolution merges neighbouring buckets and never loses an observation. The resolution is never reduced
//! below schema -4, and custom buckets are never changed.

use std::sync::Arc;

use koios_chunk::IntHistogram;
use koios_model::histogram::{CUSTOM_SCHEMA, FloatHistogram};

/// Highest schema (finest resolution) that is stored.
const SCHEMA_MAX: i32 = 8;
/// Lowest schema (coarsest resolution).
const SCHEMA_MIN: i32 = -4;

/// A native histogram as scraped.
#[derive(Clone, Debug, PartialEq)]
pub enum NativeHistogram {
    /// With integer counts.
    Int(Arc<IntHistogram>),
    /// With float counts.
    Float(Arc<FloatHistogram>),
}

impl NativeHistogram {
    /// Checks that spans, buckets and counts agree.
    ///
    /// # Errors
    /// What is wrong.
    pub fn validate(&self) -> Result<(), koios_model::InvalidHistogram> {
        match self {
            Self::Int(h) => h.validate(),
            Self::Float(h) => h.validate(),
        }
    }

    fn schema(&self) -> i32 {
        match self {
            Self::Int(h) => h.schema,
            Self::Float(h) => h.schema,
        }
    }

    fn buckets(&self) -> usize {
        match self {
            Self::Int(h) => h.positive.len() + h.negative.len(),
            Self::Float(h) => h.positive.counts.len() + h.negative.counts.len(),
        }
    }

    fn reduced_to(&self, schema: i32) -> Self {
        match self {
            Self::Int(h) => Self::Int(Arc::new(h.reduced_to(schema))),
            Self::Float(h) => {
                let mut coarse = (**h).clone();
                coarse.reduce_to(schema);
                Self::Float(Arc::new(coarse))
            }
        }
    }
}

/// Maximum resolution of a job's histograms.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct HistogramResolution {
    /// Maximum number of buckets per histogram; 0 for no limit.
    buckets_max: u64,
    /// Highest schema whose bucket bounds are at least the minimum factor apart.
    schema_max: i32,
}

impl HistogramResolution {
    /// From the settings `native_histogram_bucket_limit` and `native_histogram_min_bucket_factor`.
    pub fn new(buckets_max: u64, min_factor: f64) -> Self {
        // The factor of schema n is 2^(2^-n).
        let finest = if min_factor > 1.0 { (-min_factor.log2().log2()).floor() } else { f64::INFINITY };
        let schema_max = finest.clamp(f64::from(SCHEMA_MIN), f64::from(SCHEMA_MAX)) as i32;
        Self { buckets_max, schema_max }
    }

    /// Reduces the resolution of a histogram as far as necessary.
    ///
    /// # Errors
    /// When it has too many buckets even at the lowest resolution.
    pub fn apply(&self, h: NativeHistogram) -> Result<NativeHistogram, String> {
        let over = |h: &NativeHistogram| self.buckets_max > 0 && h.buckets() as u64 > self.buckets_max;
        if h.schema() == CUSTOM_SCHEMA {
            return if over(&h) { Err(self.too_many()) } else { Ok(h) };
        }
        let mut h = if h.schema() > self.schema_max { h.reduced_to(self.schema_max) } else { h };
        while over(&h) {
            if h.schema() <= SCHEMA_MIN {
                return Err(self.too_many());
            }
            h = h.reduced_to(h.schema() - 1);
        }
        Ok(h)
    }

    fn too_many(&self) -> String {
        format!("histogram bucket limit exceeded (native_histogram_bucket_limit: {})", self.buckets_max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use koios_chunk::pack_buckets;
    use proptest::prelude::*;

    fn int(schema: i32, counts: &[(i32, i64)]) -> IntHistogram {
        let (positive_spans, positive) = pack_buckets(counts.iter().copied());
        let count = counts.iter().map(|(_, n)| *n as u64).sum();
        IntHistogram { schema, positive_spans, positive, count, ..IntHistogram::default() }
    }

    #[test]
    fn factors_pick_schemas() {
        let schema = |factor| HistogramResolution::new(0, factor).schema_max;
        assert_eq!(
            [0.0, 1.0, 1.00271, 1.1, 2.0, 4.0, 65536.0, 1e30].map(schema),
            [8, 8, 8, 2, 0, -1, -4, -4]
        );
    }

    #[test]
    fn too_many_buckets_make_it_coarser_or_fail() {
        let h = NativeHistogram::Int(Arc::new(int(3, &[(1, 1), (2, 2), (3, 3), (4, 4), (-9, 0)])));
        let NativeHistogram::Int(two) = HistogramResolution::new(2, 0.0).apply(h.clone()).unwrap() else {
            panic!()
        };
        assert_eq!((two.schema, two.count, &two.positive[..]), (2, 10, &[3, 4][..]));
        let far: Vec<(i32, i64)> = (-3..3).map(|i| (i << 20, 1)).collect();
        let spread = NativeHistogram::Int(Arc::new(int(8, &far)));
        let why = HistogramResolution::new(5, 0.0).apply(spread).unwrap_err();
        assert!(why.contains("bucket limit exceeded"), "{why}");
        let mut custom = int(CUSTOM_SCHEMA, &[(0, 1), (1, 1), (2, 1)]);
        custom.custom_values = [1.0, 2.0].into();
        let custom = NativeHistogram::Int(Arc::new(custom));
        assert_eq!(HistogramResolution::new(3, 0.0).apply(custom.clone()).unwrap(), custom);
        assert!(HistogramResolution::new(2, 0.0).apply(custom).is_err());
    }

    proptest! {
        #[test]
        fn integers_reduce_as_floats_do(
            counts in proptest::collection::btree_map(-200i32..200, 1i64..50, 0..40),
            from in -3i32..=8,
            steps in 0i32..6,
        ) {
            let counts: Vec<(i32, i64)> = counts.into_iter().collect();
            let h = int(from, &counts);
            let to = (from - steps).max(SCHEMA_MIN);
            let mut float = h.to_float();
            float.reduce_to(to);
            let reduced = h.reduced_to(to);
            reduced.validate().unwrap();
            prop_assert_eq!(reduced.to_float().positive.indexed(), float.positive.indexed());
        }
    }
}
