//! Telemetry: the metrics registry of a node, logging, and the panic hook.
//!
//! Owns counters, gauges, summaries and classic histograms with a limited number of series, their text format for `/metrics`,
//! the `process_*` metrics, the format and level of log lines, the ids of requests, and the panic hook.
//!
//! There is no global registry, because many nodes run in one process in tests, and no label without a limit.
//!
//! Invariants: recording a value takes one or two atomic operations and no lock, except in a summary; a family never has more series
//! than its limit, and all others are counted in one series whose label values are `other`; the text format is
//! sorted, so equal values give equal bytes.

mod lasting_states;
mod log_output;
mod logging;
mod metrics;
mod panics;
mod process;
mod recent_logs;
mod registry;
mod render;
pub mod requests;
mod summary;

pub use lasting_states::{LastingStates, StateChange, lasting_failures};
pub use log_output::dropped_log_lines;
pub use logging::{LogError, LogFormat, SpanLayer, init_logging, log_level, set_log_level};
pub use metrics::{Counter, DURATION_BUCKETS, Gauge, Histogram};
pub use panics::{install_panic_hook, panic_count, take_panic_message};
pub use process::{cpu_seconds, process_collector, resident_bytes};
pub use recent_logs::recent_logs;
pub use registry::{CounterVec, HistogramVec, Registry};
pub use render::MetricWriter;
pub use summary::Summary;
