//! Which requests are traced, and the header `traceparent` (W3C Trace Context, 3.2).

use koios_config::TracingConfig;
use koios_telemetry::requests::{Origin, Tracer, random_number};
use opentelemetry::Context;
use opentelemetry::trace::{SpanContext, SpanId, TraceContextExt, TraceFlags, TraceId, TraceState};
use tracing::Span;
use tracing_opentelemetry::OpenTelemetrySpanExt;

use crate::queue::SpanQueue;

/// `None` if the header is invalid. Later versions may have more parts.
fn read_parent(header: &str) -> Option<SpanContext> {
    let mut parts = header.trim().split('-');
    let mut next = |digits: usize| {
        let part = parts
            .next()
            .filter(|part| part.len() == digits && part.bytes().all(|b| b.is_ascii_hexdigit()))?;
        u128::from_str_radix(part, 16).ok()
    };
    let (version, trace, span, flags) = (next(2)?, next(32)?, next(16)?, next(2)?);
    let flags = TraceFlags::new(flags as u8) & TraceFlags::SAMPLED;
    let parent =
        SpanContext::new(TraceId::from(trace), SpanId::from(span as u64), flags, true, TraceState::NONE);
    (parent.is_valid() && version != 0xff && (version > 0 || parts.next().is_none())).then_some(parent)
}

fn samples(config: &TracingConfig, origin: Origin, parent: Option<&str>) -> bool {
    let parent = parent.and_then(read_parent);
    // As in the SDKs, the end of a trace's id decides, so that all services with one fraction agree.
    let is_chosen = |number: u64| (number >> 1) < (config.sampling_fraction * (1u64 << 63) as f64) as u64;
    match (origin, parent) {
        (Origin::ForcingClient, _) => true,
        (Origin::Peer, parent) => parent.is_some_and(|parent| parent.is_sampled()),
        (Origin::Client, Some(parent)) if config.follows_parent => parent.is_sampled(),
        (Origin::Client, Some(parent)) => is_chosen(u128::from_be_bytes(parent.trace_id().to_bytes()) as u64),
        (Origin::Client, None) => is_chosen(random_number()),
    }
}

impl Tracer for SpanQueue {
    fn samples(&self, origin: Origin, parent: Option<&str>) -> bool {
        self.collector.read().as_ref().is_some_and(|collector| samples(&collector.config, origin, parent))
    }

    fn set_parent(&self, span: &Span, parent: &str) {
        if let Some(parent) = read_parent(parent) {
            // It fails only for a span that is not new.
            let _ = span.set_parent(Context::new().with_remote_span_context(parent));
        }
    }

    fn set_name(&self, span: &Span, name: String) {
        span.context().span().update_name(name);
    }

    fn header(&self, span: &Span) -> Option<String> {
        let context = span.context();
        let span = context.span();
        let ids = span.span_context();
        ids.is_valid().then(|| format!("00-{}-{}-01", ids.trace_id(), ids.span_id()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SAMPLED: &str = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";

    #[test]
    fn invalid_parents_are_ignored() {
        assert_eq!(read_parent(SAMPLED).unwrap().span_id().to_string(), "00f067aa0ba902b7");
        assert!(read_parent(&format!("01{}-more", &SAMPLED[2..])).is_some());
        let zero = SAMPLED.replace("00f067aa0ba902b7", "0000000000000000");
        for header in ["", &SAMPLED[1..], &format!("{SAMPLED}-x"), &format!("ff{}", &SAMPLED[2..]), &zero] {
            assert_eq!(read_parent(header), None, "{header}");
        }
    }

    #[test]
    fn who_decides() {
        let config = |sampling_fraction, follows_parent| {
            let section = koios_config::parse("tracing: {endpoint: 'a:1'}", "").unwrap().tracing.unwrap();
            TracingConfig { sampling_fraction, follows_parent, ..section }
        };
        let unsampled = SAMPLED.replace("-01", "-00");
        let of = |config: TracingConfig, origin| {
            [None, Some(SAMPLED), Some(&*unsampled)].map(|p| samples(&config, origin, p))
        };
        assert_eq!(of(config(0.0, true), Origin::Client), [false, true, false]);
        assert_eq!(of(config(1.0, true), Origin::Client), [true, true, false]);
        assert_eq!(of(config(0.0, false), Origin::Client), [false; 3]);
        assert_eq!(of(config(1.0, false), Origin::Client), [true; 3]);
        assert_eq!(of(config(1.0, false), Origin::Peer), [false, true, false]);
        assert_eq!(of(config(0.0, false), Origin::ForcingClient), [true; 3]);
    }
}
