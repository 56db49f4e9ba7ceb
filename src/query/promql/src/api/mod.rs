//! The interface between the engine and its callers.
//!
//! Owns query parameters, the traits that provide series, results, errors, and the control of running queries
//! (cancelling, deadline, limits). There is no evaluation here, and nothing here reads a clock or storage.

mod error;
mod float_points;
mod floats;
mod helper_threads;
mod output;
mod params;
mod pushdown;
mod query_control;
mod series_source;
mod wire;

pub use error::EvalError;
pub(crate) use float_points::ABSENT_BITS;
pub use float_points::FloatPoints;
pub use floats::Floats;
pub use helper_threads::{HelperTask, HelperThreads};
pub use output::{MatrixSeries, QueryOutput, QueryStats, QueryValue, SampleValue, VectorSample};
pub use params::{EngineOptions, EvalLimits, QueryParams, Select, SelectHints};
pub use pushdown::{PushdownParts, PushdownRow, PushdownRows};
pub use query_control::{MemoryCharge, QueryControl, QueryMemory};
pub use series_source::{MemorySeries, MemorySet, SeriesReader, SeriesSet};
pub use wire::{WireReader, WireWriter};
