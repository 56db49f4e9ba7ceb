//! Settings of the query frontend. They do not change while a node runs.

use std::path::PathBuf;

use crate::cache::config::CacheConfig;

/// What the flags of the query frontend say. Durations are milliseconds.
#[derive(Clone, Default)]
pub struct FrontendSettings {
    /// The storage directory of the node.
    pub dir: PathBuf,
    /// Where results are kept.
    pub cache: CacheConfig,
    /// A query that reads only heads, and fewer samples, is not cached.
    pub cache_samples_min: u64,
    /// Limits on estimates, for all tenants and for single ones.
    pub limits: koios_tenant::LimitTable,
    /// Headers that name the tenant; the first one that is set counts.
    pub tenant_headers: Vec<String>,
    /// The tenant of other requests.
    pub default_tenant: String,
    /// The header that names the user.
    pub user_header: String,
    /// Samples that one part of a split query should read.
    pub split_samples: u64,
    /// The shortest part.
    pub split_min_ms: i64,
    /// The longest part. 0 turns splitting off.
    pub split_max_ms: Option<i64>,
    /// Most parts of a query that run at a time.
    pub parallelism: usize,
    /// Shards of an aggregation, if they are not chosen by its cost.
    pub shards: Option<usize>,
    /// Whether start and end are rounded down to multiples of the step.
    pub aligns_ranges: bool,
    /// The longest range of a query.
    pub length_max_ms: Option<i64>,
    /// Whether queries may be answered partly by default, if that differs from the querier.
    pub range_partial: Option<bool>,
    /// The same for labels and series.
    pub labels_partial: Option<bool>,
    /// The range of requests for labels and series that have no start.
    pub labels_range_ms: Option<i64>,
    /// At multiples of which such requests are split, if not by their length. 0 turns it off.
    pub labels_split_ms: Option<i64>,
    /// Queries that take at least this long are logged.
    pub slow_ms: Option<i64>,
}
