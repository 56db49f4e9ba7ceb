//! Query results.

use std::sync::Arc;

use koios_model::{FloatHistogram, Labels};

use super::FloatPoints;

/// The value of one sample.
#[derive(Clone, Debug)]
pub enum SampleValue {
    /// Any IEEE 754 value, also NaN and the infinities.
    Float(f64),
    /// A native histogram.
    Histogram(Arc<FloatHistogram>),
}

/// One element of an instant vector.
#[derive(Clone, Debug)]
pub struct VectorSample {
    /// Labels of the series.
    pub labels: Labels,
    /// Evaluation time, milliseconds.
    pub t_ms: i64,
    /// A float or a native histogram.
    pub value: SampleValue,
}

/// One series of a matrix. A time is in `floats` or in `histograms`, never in both.
#[derive(Clone, Debug, Default)]
pub struct MatrixSeries {
    /// Labels of the series.
    pub labels: Labels,
    /// Float points, ascending.
    pub floats: FloatPoints,
    /// Histogram points, ascending.
    pub histograms: Vec<(i64, Arc<FloatHistogram>)>,
}

/// A query result of one of the four types.
#[derive(Clone, Debug)]
pub enum QueryValue {
    /// Time in milliseconds, and value.
    Scalar(i64, f64),
    /// Time in milliseconds, and text.
    String(i64, String),
    /// Instant vector. Its order has a meaning only after `sort*`, `topk` and `bottomk`.
    Vector(Vec<VectorSample>),
    /// Points of each series over a time range. Sorted by labels.
    Matrix(Vec<MatrixSeries>),
}

/// Costs of the evaluation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct QueryStats {
    /// Samples read from the inputs.
    pub samples_read: u64,
    /// Samples that selectors passed to functions, added up over all steps.
    pub samples_queryable: u64,
    /// Maximum number of samples in memory at one time.
    pub samples_peak: u64,
    /// Series read by all selects.
    pub series: u64,
}

/// Result of an evaluation.
#[derive(Clone, Debug)]
pub struct QueryOutput {
    /// The result.
    pub value: QueryValue,
    /// Warnings, sorted. Each starts with `PromQL warning: ` and ends with its position `(line:col)`.
    pub warnings: Vec<String>,
    /// Infos, which start with `PromQL info: `, in the same form.
    pub infos: Vec<String>,
    /// Costs.
    pub stats: QueryStats,
    /// Whether `topk` or `bottomk` chose among equal values by an order of rows that depends on the range of the query.
    pub has_unordered_ties: bool,
}
