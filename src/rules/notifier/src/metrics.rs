//! The metrics `prometheus_notifications_*` of one Alertmanager.

use koios_telemetry::{Counter, Histogram, MetricWriter, Registry, Summary};

const LATENCY_HISTOGRAM: &str = "prometheus_notifications_latency_histogram_seconds";
const LATENCY_HELP: &str = "Duration of successful requests to an Alertmanager.";

pub(crate) struct DeliveryMetrics {
    pub sent: Counter,
    pub errors: Counter,
    pub dropped: Counter,
    latency: Summary,
    histogram: Histogram,
}

impl DeliveryMetrics {
    pub fn new() -> Self {
        // A registry of its own, so that the series ends with the Alertmanager.
        let family =
            Registry::new().histogram_vec(LATENCY_HISTOGRAM, LATENCY_HELP, &[], &[0.01, 0.1, 1.0, 10.0]);
        let (sent, errors, dropped, latency) = Default::default();
        Self { sent, errors, dropped, latency, histogram: family.with(&[]) }
    }

    pub fn record_latency(&self, seconds: f64) {
        self.latency.observe(seconds);
        self.histogram.observe(seconds);
    }

    pub fn export(&self, e: &mut MetricWriter, url: &str, queue_length: usize) {
        let labels = &[("alertmanager", url)];
        for (name, help, counter) in [
            ("prometheus_notifications_sent_total", "Alerts that an Alertmanager accepted.", &self.sent),
            ("prometheus_notifications_errors_total", "Alerts in requests that failed.", &self.errors),
            ("prometheus_notifications_dropped_total", "Alerts that were never delivered.", &self.dropped),
        ] {
            e.counter(name, help, labels, counter.get());
        }
        let help = "Alerts that wait for an Alertmanager.";
        e.gauge("prometheus_notifications_queue_length", help, labels, queue_length as f64);
        let name = "prometheus_notifications_latency_seconds";
        e.summary(name, LATENCY_HELP, labels, &[0.5, 0.9, 0.99], &self.latency);
        e.histogram(LATENCY_HISTOGRAM, LATENCY_HELP, labels, &self.histogram);
    }
}
