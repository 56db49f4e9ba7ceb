//! `/api/v1/status`.

pub mod buildinfo;
pub mod config;
pub mod flags;
pub mod retention_preview;
pub mod runtimeinfo;
pub mod self_metrics;
pub mod tsdb;
pub mod unused_metrics;
pub mod walreplay;
