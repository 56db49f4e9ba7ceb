//! The query frontend of a node: what happens to a query before and after it is evaluated.
//!
//! `frontend` is the entry point. `range_query` takes from the `cache` the steps whose data `version` is unchanged.
//! `execution` estimates the `cost` of the rest, waits for a slot and evaluates it, in parts if `splitting` says so.
//! `metadata` does the same for labels and series. `records` has running queries, logs and statistics. `peers` is what
//! the frontends of a cluster ask of each other. `usage` keeps the record of which metrics are read, and reports the others.
//!
//! Invariant: an answer has the bits and annotations of one plain evaluation. Where that cannot be shown, the query is
//! evaluated plainly. See `docs/internals/decisions/result-cache.md`.

mod cache;
mod caller;
mod cost;
mod engine_metrics;
mod execution;
mod frontend;
mod metadata;
mod metrics;
mod old_blocks;
mod peers;
mod range_query;
mod records;
mod settings;
mod site_service;
mod splitting;
mod steps;
mod usage;
mod version;

pub use cache::config::{CacheConfig, CacheConfigError, RemoteConfig};
pub use caller::Caller;
pub use engine_metrics::EngineMetrics;
pub use frontend::{CacheUse, Frontend, FrontendResponse};
pub use peers::StopOutcome;
pub use settings::FrontendSettings;
pub use site_service::SiteService;
pub use usage::report::UnusedRequest;
