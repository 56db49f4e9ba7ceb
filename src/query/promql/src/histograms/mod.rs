//! Statistics of histograms: classic ones (lists of cumulative buckets) and native ones.
//!
//! Pure functions of one histogram. Interpolation is linear in classic, custom and zero buckets, and logarithmic in
//! exponential ones. The callers add annotations.

mod classic;
mod moments;
mod native;
mod trim;

pub(crate) use classic::{ClassicBuckets, classic_fraction, classic_quantile, nearly_equal};
pub(crate) use moments::variance;
pub(crate) use native::{NanEffect, fraction, quantile};
pub(crate) use trim::trim;
