//! Runs promqltest scripts.
//!
//! Owns the script language (reference: `promql/promqltest` of Prometheus): `load`, `load_with_nhcb`, `clear`,
//! `eval instant`, `eval range` and all expectations. Every instant evaluation is repeated with `@` at other times
//! and as the middle step of a range query, like in Prometheus. Series are in memory.

mod compare;
mod parse;
mod run;
mod series;
mod store;
mod values;

pub use run::{ScriptFailure, ScriptReport, run_script};
pub use series::{NotationError, read_histogram, read_metric, read_series};
