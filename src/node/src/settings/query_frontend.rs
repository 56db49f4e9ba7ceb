//! The flags of the query frontend, and its start. Flags that Thanos has keep their names.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use koios_frontend::{CacheConfig, Frontend, FrontendSettings};
use koios_http::downstream::Downstream;
use koios_model::duration::parse_duration;
use koios_model::size::parse_size;
use koios_query::Querier;
use koios_tenant::LimitTable;

use crate::components::NodeComponents;
use crate::settings::Settings;

#[derive(Clone, Debug, clap::Args)]
pub struct FrontendArgs {
    /// Memory for cached query results. 0 turns the cache off. Default: 128MiB.
    #[arg(long = "query.cache-size", value_name = "SIZE", value_parser = parse_size)]
    result_cache_bytes: Option<u64>,
    /// Disk space for cached query results, which then outlast a restart.
    #[arg(long = "query.cache-disk-size", default_value = "0", value_name = "SIZE", value_parser = parse_size)]
    result_cache_disk_bytes: u64,
    /// Queries that read fewer samples are not cached, because that would cost more than their answer.
    #[arg(long = "query.cache-min-samples", default_value = "2e5", value_name = "N", value_parser = crate::settings::cli::count)]
    cache_samples_min: u64,
    /// File with a response cache in Thanos' format: IN-MEMORY, MEMCACHED or REDIS.
    #[arg(long = "query-range.response-cache-config-file", value_name = "FILE")]
    response_cache_file: Option<PathBuf>,
    /// The same as YAML text instead of a file.
    #[arg(long = "query-range.response-cache-config", value_name = "YAML")]
    response_cache_yaml: Option<String>,
    /// Refuse queries by their estimate: [TENANT:]series=N,samples=N,bytes=SIZE,concurrency=N. Repeatable.
    #[arg(long = "query.limit", value_name = "LIMITS", value_parser = cost_limit)]
    cost_limits: Vec<String>,
    /// Refuse queries over a longer range. 0: no limit.
    #[arg(long = "query-range.max-query-length", default_value = "0", value_name = "DURATION", value_parser = go_duration)]
    query_length_max_ms: i64,
    /// Range queries are split into parts that read about this many samples.
    #[arg(long = "query-range.split-samples", default_value = "2e7", value_name = "N", value_parser = crate::settings::cli::count)]
    split_samples: u64,
    /// Longest part of a range query. 0 turns splitting off. Default: by cost alone.
    #[arg(long = "query-range.split-interval", value_name = "DURATION", value_parser = go_duration)]
    split_interval_ms: Option<i64>,
    /// Replaces --query-range.split-interval unless it is 0.
    #[arg(long = "query-range.max-split-interval", default_value = "0", value_name = "DURATION", value_parser = go_duration)]
    split_max_ms: i64,
    /// Shortest part of a range query that is split by its cost.
    #[arg(long = "query-range.min-split-interval", default_value = "0", value_name = "DURATION", value_parser = go_duration)]
    split_min_ms: i64,
    /// Most parts of one query that run at a time.
    #[arg(long = "query-range.max-query-parallelism", default_value = "14", value_name = "N")]
    split_parallelism: usize,
    /// Shards of an aggregation. Default: by its cost and the free processors.
    #[arg(long = "query-frontend.vertical-shards", value_name = "N")]
    vertical_shards: Option<usize>,
    /// Round start and end down to multiples of the step, so that more queries share cached steps.
    #[arg(long = "query-range.align-range-with-step", value_name = "BOOL", default_missing_value = "true", num_args = 0..=1, require_equals = true)]
    aligns_ranges: Option<bool>,
    /// Replaces --query.partial-response for instant and range queries.
    #[arg(long = "query-range.partial-response", value_name = "BOOL", default_missing_value = "true", num_args = 0..=1, require_equals = true)]
    range_partial: Option<bool>,
    /// Replaces --query.partial-response for labels and series.
    #[arg(long = "labels.partial-response", value_name = "BOOL", default_missing_value = "true", num_args = 0..=1, require_equals = true)]
    labels_partial: Option<bool>,
    /// Range of requests for labels and series that have no start. 0: all times.
    #[arg(long = "labels.default-time-range", default_value = "0", value_name = "DURATION", value_parser = go_duration)]
    labels_range_ms: i64,
    /// Labels and series are cached between multiples of this. 0 turns it off. Default: by the range.
    #[arg(long = "labels.split-interval", value_name = "DURATION", value_parser = go_duration)]
    labels_split_ms: Option<i64>,
    /// Log queries that take longer. 0 logs none, a negative duration all.
    #[arg(long = "query-frontend.log-queries-longer-than", default_value = "10s", value_name = "DURATION", value_parser = go_duration)]
    slow_query_ms: i64,
    /// Header that names the user of a query.
    #[arg(
        long = "query-frontend.slow-query-logs-user-header",
        default_value = "X-Grafana-User",
        value_name = "HEADER"
    )]
    user_header: String,
    /// Header that names the tenant for limits, queue and cache. Only --tenants.enabled keeps data apart.
    #[arg(long = "query-frontend.tenant-header", default_value = "THANOS-TENANT", value_name = "HEADER")]
    frontend_tenant_header: String,
    /// Header that is looked at before that one. Repeatable.
    #[arg(long = "query-frontend.org-id-header", value_name = "HEADER")]
    org_id_headers: Vec<String>,
    /// Tenant of queries without such a header.
    #[arg(
        long = "query-frontend.default-tenant-id",
        default_value = "default-tenant",
        value_name = "TENANT"
    )]
    frontend_default_tenant: String,
    /// With `koios query-frontend` and no data of its own: pass the API on to this server, without a cache.
    #[arg(long = "query-frontend.downstream-url", value_name = "URL")]
    downstream_url: Option<String>,
}

fn cost_limit(text: &str) -> Result<String, koios_tenant::LimitsError> {
    LimitTable::default().add_flag(text).map(|()| text.to_owned())
}

/// Milliseconds of a duration that may also be written as Go does: `-1s`, `1.5h`, `1ns`.
fn go_duration(text: &str) -> Result<i64, String> {
    let (sign, rest) = text.strip_prefix('-').map_or((1, text), |rest| (-1, rest));
    let units = [("ns", 1e-6), ("us", 1e-3), ("ms", 1.0), ("s", 1e3), ("m", 6e4), ("h", 3.6e6)];
    let fraction =
        |(unit, ms): (&str, f64)| Some((rest.strip_suffix(unit)?.parse::<f64>().ok()? * ms).ceil() as i64);
    let ms = parse_duration(rest).ok().or_else(|| units.into_iter().find_map(fraction));
    ms.map(|ms| ms.saturating_mul(sign)).ok_or_else(|| "write a duration, e.g. 30s or 24h".to_owned())
}

impl FrontendArgs {
    /// The headers that name the tenant.
    pub fn tenant_headers(&self) -> Vec<String> {
        self.org_id_headers.iter().chain([&self.frontend_tenant_header]).cloned().collect()
    }

    /// The settings of the result cache.
    pub fn cache(&self) -> Result<CacheConfig, String> {
        let (source, yaml) = match &self.response_cache_file {
            Some(file) => {
                let text = koios_model::read_text(file).map_err(String::from);
                (format!("--query-range.response-cache-config-file={}", file.display()), text)
            }
            None => (
                "--query-range.response-cache-config".to_owned(),
                Ok(self.response_cache_yaml.clone().unwrap_or_default()),
            ),
        };
        let mut cache = CacheConfig { disk_bytes: self.result_cache_disk_bytes, ..CacheConfig::default() };
        let expand = |yaml: String| {
            koios_objstore::config::expand(&yaml, &|name| std::env::var(name).ok()).map_err(|e| e.to_string())
        };
        let ignored = yaml
            .and_then(expand)
            .and_then(|yaml| cache.apply_yaml(&yaml).map_err(|e| e.to_string()))
            .map_err(|why| format!("{source}: {why}"))?;
        if !ignored.is_empty() {
            tracing::info!(fields = ignored.join(","), "these fields of {source} have no effect");
        }
        cache.memory_bytes = self.result_cache_bytes.unwrap_or(cache.memory_bytes);
        Ok(cache)
    }
}

/// Starts the query frontend.
///
/// # Errors
/// What is wrong with the YAML of the cache.
pub fn start(
    settings: &Settings,
    components: &NodeComponents,
    querier: &Arc<Querier>,
) -> Result<Arc<Frontend>, String> {
    let args = &settings.args.frontend;
    let runtime = &components.runtime;
    let positive = |ms: i64| (ms > 0).then_some(ms);
    let mut limits = LimitTable::default();
    args.cost_limits.iter().try_for_each(|text| limits.add_flag(text)).map_err(|e| e.to_string())?;
    let options = FrontendSettings {
        dir: settings.args.storage_path.clone(),
        cache: args.cache()?,
        cache_samples_min: args.cache_samples_min,
        limits,
        tenant_headers: args.tenant_headers(),
        default_tenant: args.frontend_default_tenant.clone(),
        user_header: args.user_header.clone(),
        split_samples: args.split_samples,
        split_min_ms: args.split_min_ms,
        split_max_ms: positive(args.split_max_ms).or(args.split_interval_ms),
        parallelism: args.split_parallelism,
        shards: args.vertical_shards,
        aligns_ranges: args.aligns_ranges.unwrap_or(false),
        length_max_ms: positive(args.query_length_max_ms),
        range_partial: args.range_partial,
        labels_partial: args.labels_partial,
        labels_range_ms: positive(args.labels_range_ms),
        labels_split_ms: args.labels_split_ms,
        slow_ms: Some(args.slow_query_ms).filter(|ms| *ms != 0),
    };
    let problems = components.queries.problems.clone();
    let frontend = Frontend::start(querier.clone(), options, runtime.clock.clone(), &runtime.tasks, problems);
    frontend.set_query_log(settings.config.global.query_log_file.as_deref());
    Ok(frontend)
}

/// The server to which the API is passed on.
///
/// # Errors
/// If its URL is invalid.
pub fn downstream(settings: &Settings) -> Result<Option<Downstream>, String> {
    let Some(url) = &settings.args.frontend.downstream_url else { return Ok(None) };
    let args = &settings.args;
    let has_bucket = args.objstore_config.is_some() || args.objstore_config_file.is_some();
    let has_sources =
        [settings.join.len(), settings.peers.len(), settings.endpoints.len(), args.store_sd_files.len()]
            != [0; 4]
            || args.endpoint_sd_config_file.is_some();
    if !args.replaces_thanos || has_bucket || has_sources {
        tracing::info!(
            "--query-frontend.downstream-url has no effect here, because this node answers queries itself"
        );
        return Ok(None);
    }
    if settings.tenancy.is_some() {
        return Err("--tenants.enabled does not hold for what --query-frontend.downstream-url answers. Give it to that server".to_owned());
    }
    tracing::warn!(
        "queries are passed on to --query-frontend.downstream-url without cache, splitting and limits. For these, let \
         this node answer them itself: add --join, --endpoint or --objstore.config-file"
    );
    Downstream::new(url, Duration::from_millis(settings.query_timeout_ms))
        .map(Some)
        .map_err(|e| e.to_string())
}
