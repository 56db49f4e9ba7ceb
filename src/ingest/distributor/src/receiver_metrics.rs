//! The metrics of the remote write receiver.

use std::sync::atomic::Ordering::Relaxed;

use koios_remote_api::receiver_counters::RequestOutcome;
use koios_remote_api::{PushRejectReason, Receiver, WriteProtocol};
use koios_telemetry::MetricWriter;

/// Exports the metrics of the receiver.
pub fn export(e: &mut MetricWriter, receiver: &Receiver) {
    let c = receiver.counters();
    for message in WriteProtocol::ALL {
        for outcome in RequestOutcome::ALL {
            let labels = [("proto", message.as_str()), ("outcome", outcome.as_str())];
            let n = c.requests(message, outcome) as f64;
            let help = "Total number of remote write requests by result.";
            e.counter("koios_remote_write_requests_total", help, &labels, n);
        }
    }
    for reason in PushRejectReason::ALL {
        e.counter(
            "koios_remote_write_samples_rejected_total",
            "Total number of received samples that were rejected, by reason.",
            &[("reason", reason.as_str())],
            c.rejected(reason) as f64,
        );
    }
    for (kind, counter) in [("float", &c.floats), ("histogram", &c.histograms)] {
        e.counter(
            "koios_remote_write_samples_total",
            "Total number of received samples, rejected ones included.",
            &[("type", kind)],
            counter.load(Relaxed) as f64,
        );
    }
    for (name, help, counter) in [
        (
            "koios_remote_write_unsupported_total",
            "Total number of remote write requests with an unsupported content type or encoding.",
            &c.unsupported,
        ),
        (
            "koios_remote_write_bytes_total",
            "Total size of the received request bodies, before decompression.",
            &c.bytes,
        ),
        (
            "koios_remote_write_exemplars_total",
            "Total number of received exemplars, rejected ones included.",
            &c.exemplars,
        ),
        (
            "koios_remote_write_exemplars_rejected_total",
            "Total number of received exemplars that were rejected.",
            &c.exemplars_rejected,
        ),
        (
            "koios_remote_write_series_dropped_total",
            "Total number of remote write 1.0 series that were dropped because of invalid labels.",
            &c.dropped_series,
        ),
        (
            "prometheus_api_remote_write_invalid_labels_samples_total",
            "Total number of samples in remote write 1.0 series with invalid labels.",
            &c.dropped_samples,
        ),
    ] {
        e.counter(name, help, &[], counter.load(Relaxed) as f64);
    }
    let bytes = receiver.bytes_in_flight() as f64;
    e.gauge(
        "koios_remote_write_bytes_in_flight",
        "Size of the remote write requests that are being processed.",
        &[],
        bytes,
    );
}
