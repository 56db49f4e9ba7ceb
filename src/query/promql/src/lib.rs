//! PromQL: lexer, parser, printer, planner and engine.
//!
//! Owns the complete language as of Prometheus 3.14, and its evaluation over series that the caller provides. Has
//! no storage, network, clock or threads of its own. A caller parses a query, creates a `QueryPlan`, fetches the
//! series of `QueryPlan::selects` from anywhere, and calls `QueryPlan::evaluate`.
//!
//! Invariants: the result depends only on the plan and the series, not on the order in which series arrive; all
//! memory is counted against `EvalLimits`; `QueryControl` stops a query within 100 ms.

mod aggregates;
pub mod api;
mod binary;
mod deep_recursion;
mod engine;
mod functions;
mod histograms;
mod parse_cost;
mod plan;
pub mod promqltest;
pub mod syntax;

pub use api::*;
pub use engine::{Partitioning, QueryInputs, bare_notes, summarizes_steps};
pub use parse_cost::is_quick_to_parse;
pub use plan::{Evidence, MissingSamples, QueryPlan, Shortfall, StepWindows};
pub use syntax::ast::Expr;
pub use syntax::{
    ParseError, expr_to_json, parse, parse_any_selector, parse_selector, parse_selectors, prettify,
};
