//! `prometheus_engine_*`: the queries that this node coordinates.

use std::sync::Arc;

use koios_model::Clock;
use koios_telemetry::{Counter, Gauge, MetricWriter, Summary};

/// See the module documentation.
pub struct EngineMetrics {
    clock: Arc<dyn Clock>,
    concurrent_max: usize,
    queries: Gauge,
    begun: Counter,
    samples: Counter,
    queue: Summary,
    prepare: Summary,
    eval: Summary,
}

/// A query that waits or runs. It counts until it is dropped.
pub struct CountedQuery {
    metrics: Arc<EngineMetrics>,
    since_ns: u64,
}

impl CountedQuery {
    /// Records the time that the query has waited for a slot.
    pub fn end_waiting(&self) {
        self.metrics.queue.observe(self.metrics.clock.mono_ns().saturating_sub(self.since_ns) as f64 / 1e9);
    }
}

impl Drop for CountedQuery {
    fn drop(&mut self) {
        self.metrics.queries.dec();
    }
}

impl EngineMetrics {
    /// The metrics of a node that runs at most `concurrent_max` queries at a time.
    pub fn new(concurrent_max: usize, clock: Arc<dyn Clock>) -> Arc<Self> {
        let (queries, begun, samples, queue, prepare, eval) = Default::default();
        Arc::new(Self { clock, concurrent_max, queries, begun, samples, queue, prepare, eval })
    }

    /// Counts a query until the result is dropped.
    pub fn begin_query(self: &Arc<Self>) -> CountedQuery {
        self.queries.inc();
        self.begun.inc();
        CountedQuery { metrics: self.clone(), since_ns: self.clock.mono_ns() }
    }

    /// Number of queries that have begun, and of those that run or wait now.
    pub fn query_counts(&self) -> (f64, f64) {
        (self.begun.get(), self.queries.get())
    }

    /// Records the stages of an answered query.
    pub fn record_answer(&self, fetch_ns: u64, eval_ns: u64, samples: u64) {
        self.prepare.observe(fetch_ns as f64 / 1e9);
        self.eval.observe(eval_ns as f64 / 1e9);
        self.samples.inc_by(samples);
    }

    /// Writes the metrics. Sorting is part of the evaluation, so there is no slice `result_sort`.
    pub fn export(&self, e: &mut MetricWriter) {
        e.gauge("prometheus_engine_queries", "Queries that run or wait.", &[], self.queries.get());
        let help = "Limit on queries that run at the same time.";
        e.gauge("prometheus_engine_queries_concurrent_max", help, &[], self.concurrent_max as f64);
        let help = "Samples that answered queries have loaded.";
        e.counter("prometheus_engine_query_samples_total", help, &[], self.samples.get());
        let (name, help) = ("prometheus_engine_query_duration_seconds", "Duration of the stages of queries.");
        for (slice, summary) in
            [("inner_eval", &self.eval), ("prepare_time", &self.prepare), ("queue_time", &self.queue)]
        {
            e.summary(name, help, &[("slice", slice)], &[0.5, 0.9, 0.99], summary);
        }
    }
}
