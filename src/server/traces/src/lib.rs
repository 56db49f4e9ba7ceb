//! Sends the traces of this process to an OpenTelemetry collector, for `tracing:`, Thanos' `--tracing.config` and `OTEL_*`.
//!
//! Other crates make spans with `koios_telemetry::requests` and do not know OpenTelemetry. `tracer` decides which requests are
//! traced, `queue` keeps the spans that have ended, and `collector` sends them. Like the log, all this belongs to the process.
//!
//! Invariant: no request waits for the collector.

mod collector;
mod environment;
mod flags;
mod queue;
mod tracer;

use std::sync::{Arc, LazyLock};

use koios_runtime::Tasks;
use koios_telemetry::Registry;
use koios_telemetry::requests::{TRACE_TARGET, set_tracer};
use opentelemetry::trace::TracerProvider;
use opentelemetry_sdk::trace::{Sampler, SdkTracerProvider};
use tracing_subscriber::Layer;
use tracing_subscriber::filter::filter_fn;

pub use flags::TracingArgs;
use queue::{QueueProcessor, SpanQueue};

static QUEUE: LazyLock<Arc<SpanQueue>> = LazyLock::new(Arc::default);

/// The layer that turns spans of traces into those of OpenTelemetry. It gets none until `TracingArgs::apply` names a collector.
pub fn layer() -> koios_telemetry::SpanLayer {
    set_tracer(QUEUE.clone());
    // Only sampled requests have such spans.
    let provider = SdkTracerProvider::builder().with_sampler(Sampler::AlwaysOn);
    let tracer = provider.with_span_processor(QueueProcessor(QUEUE.clone())).build().tracer("koios");
    let layer = tracing_opentelemetry::layer().with_tracer(tracer).with_context_activation(false);
    let layer =
        layer.with_location(false).with_threads(false).with_target(false).with_tracked_inactivity(false);
    layer.with_filter(filter_fn(|metadata| metadata.target() == TRACE_TARGET)).boxed()
}

/// Starts to send spans. They have the name of the node and the version of the program.
pub fn start(tasks: &Tasks, registry: &Registry, node: &str, version: &str) {
    QUEUE.describe(node, version);
    registry.collector(|metrics| QUEUE.export_metrics(metrics));
    tasks.supervise("traces", QUEUE.clone(), SpanQueue::run);
}

/// Sends the spans that wait, before the process ends. Takes at most a few seconds.
pub async fn flush() {
    QUEUE.flush().await;
}
