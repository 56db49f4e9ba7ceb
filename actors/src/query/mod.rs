//! Limits on running queries: how many at a time, and on which threads.

pub mod admission;
pub mod compute;
mod engine_metrics;

pub use admission::{ActiveQueryTracker, TrackerAdmission};
pub use compute::QueryCompute;
pub use engine_metrics::EngineMetrics;
