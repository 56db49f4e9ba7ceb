//! The actor that runs the rule groups of this node, and their metrics.

pub mod manager;
pub mod metrics;

pub use manager::{RuleManager, RunGroups, RunningGroups};
pub use metrics::RuleMetrics;
