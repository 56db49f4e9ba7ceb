//! `koios_query_frontend_*`, and Prometheus' metrics of the query log.

use std::sync::atomic::Ordering;

use koios_telemetry::{Counter, MetricWriter};

use crate::frontend::Frontend;

/// Counters of ended queries.
#[derive(Default)]
pub(crate) struct FrontendMetrics {
    pub steps: Counter,
    pub cached_steps: Counter,
    pub parts: Counter,
    pub bypassed: Counter,
    pub fetched_bytes: Counter,
    pub slow: Counter,
}

impl Frontend {
    /// Writes the metrics.
    pub fn export(&self, e: &mut MetricWriter) {
        let (m, sharded) = (&self.metrics, self.querier.coordinator().stats.sharded.load(Ordering::Relaxed));
        for (name, help, value) in [
            ("steps", "Steps of answered range queries.", m.steps.get()),
            ("cached_steps", "Steps of range queries that came from the cache.", m.cached_steps.get()),
            ("parts", "Evaluations for answered range queries.", m.parts.get()),
            ("sharded", "Evaluations that ran in shards.", sharded as f64),
            ("uncached_queries", "Range queries for which the cache could not be used.", m.bypassed.get()),
            (
                "fetched_bytes",
                "Bytes that queries read from heads, blocks and endpoints.",
                m.fetched_bytes.get(),
            ),
            ("slow_queries", "Queries that were logged as slow.", m.slow.get()),
            ("cache_writes", "Results written to the disk, Memcached or Redis.", self.cache.writes.get()),
            ("cache_failures", "Failed uses of the disk, Memcached or Redis.", self.cache.failures.get()),
        ] {
            e.counter(&format!("koios_query_frontend_{name}_total"), help, &[], value);
        }
        for (tier, bytes) in [("disk", self.cache.disk_bytes()), ("memory", self.cache.memory_bytes())] {
            e.gauge(
                "koios_query_frontend_cache_bytes",
                "Size of cached results.",
                &[("tier", tier)],
                bytes as f64,
            );
        }
        let log = &self.query_log;
        e.gauge(
            "prometheus_engine_query_log_enabled",
            "Whether queries are logged.",
            &[],
            log.is_open().into(),
        );
        let help = "Queries that could not be written to the query log.";
        e.counter("prometheus_engine_query_log_failures_total", help, &[], log.failures.get());
    }
}
