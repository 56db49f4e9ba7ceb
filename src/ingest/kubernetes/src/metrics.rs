//! The metrics `prometheus_sd_kubernetes_*`. They count only what this node asks the API server itself.

use std::collections::BTreeMap;

use koios_telemetry::{Counter, MetricWriter};
use parking_lot::Mutex;

use crate::scope::Resource;

/// Counters of all clients of a node.
#[derive(Default)]
pub struct WatchMetrics {
    pub(crate) failures: Counter,
    /// By status; `None` for a request without a response.
    pub(crate) requests: Mutex<BTreeMap<Option<u16>, u64>>,
    events: Mutex<BTreeMap<(Resource, &'static str), usize>>,
}

impl WatchMetrics {
    pub(crate) fn count_events(&self, resource: Resource, event: &'static str, count: usize) {
        *self.events.lock().entry((resource, event)).or_default() += count;
    }

    /// Writes the metrics.
    pub fn export(&self, e: &mut MetricWriter) {
        let help = "Failed lists and watches.";
        e.counter("prometheus_sd_kubernetes_failures_total", help, &[], self.failures.get());
        for ((resource, event), count) in self.events.lock().iter() {
            let (help, labels) =
                ("Objects that the API server sent.", [("event", *event), ("role", resource.name())]);
            e.counter("prometheus_sd_kubernetes_events_total", help, &labels, *count as f64);
        }
        for (status, count) in self.requests.lock().iter() {
            let status = status.map_or("<error>".to_owned(), |status| status.to_string());
            let (help, labels) = ("Requests to the API server.", [("status_code", status.as_str())]);
            e.counter("prometheus_sd_kubernetes_http_request_total", help, &labels, *count as f64);
        }
    }
}
