//! The id and the trace of a request, as spans of `tracing`. The crate `koios-traces` sends the traces.
//!
//! Each request runs in a span with its id, which log lines get. A request that is sampled has a second span inside that one,
//! with the target `TRACE_TARGET`. Only below such a span does `child_span!` make others, so a request that is not sampled pays
//! for one span, and work outside requests for none. A task that is spawned for a request needs `in_current_span`.

use std::hash::{BuildHasher, RandomState};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, LazyLock, OnceLock};

use tracing::field::Empty;
use tracing::{Span, error_span};

/// The target of the spans of traces.
pub const TRACE_TARGET: &str = "koios_trace";
/// The header with the id of a request, in requests and responses.
pub const REQUEST_ID_HEADER: &str = "x-request-id";
/// The header of a response with the id of its trace, as in Thanos.
const TRACE_ID_HEADER: &str = "x-thanos-trace-id";
/// A request with this header is sampled in any case, as in Thanos.
const FORCE_HEADER: &str = "x-thanos-force-tracing";
/// The header with the caller's span (W3C Trace Context).
const PARENT_HEADER: &str = "traceparent";
/// Longest id that is taken from a client, bytes.
const REQUEST_ID_BYTES_MAX: usize = 128;

/// Like the log, the tracer belongs to the process.
static TRACER: OnceLock<Arc<dyn Tracer>> = OnceLock::new();

/// Who sends a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// A user or another program. The sampler decides.
    Client,
    /// A client that asks for a trace.
    ForcingClient,
    /// A node of the cluster, or a probe. It begins no trace, and its decision holds.
    Peer,
}

/// Decides which requests are traced, and knows the ids of spans.
pub trait Tracer: Send + Sync {
    /// Whether a request with this `traceparent` is traced.
    fn samples(&self, origin: Origin, parent: Option<&str>) -> bool;
    /// Puts a new span below the one that a `traceparent` names.
    fn set_parent(&self, span: &Span, parent: &str);
    /// Renames a span that has begun.
    fn set_name(&self, span: &Span, name: String);
    /// The `traceparent` that names a span.
    fn header(&self, span: &Span) -> Option<String>;
}

/// Sets the tracer of the process. Further calls have no effect.
pub fn set_tracer(tracer: Arc<dyn Tracer>) {
    let _ = TRACER.set(tracer);
}

/// A number that is unlikely to repeat, also on other nodes. It is no secret.
pub fn random_number() -> u64 {
    static STATE: LazyLock<(RandomState, AtomicU64)> = LazyLock::new(Default::default);
    STATE.0.hash_one(STATE.1.fetch_add(1, Ordering::Relaxed))
}

/// Whether the current work is part of a trace.
pub fn is_traced() -> bool {
    Span::current().metadata().is_some_and(|span| span.target() == TRACE_TARGET)
}

/// A span of the current trace, with the arguments of `tracing::span!` from the name on. Without a trace it does nothing, and
/// its fields are not evaluated.
#[macro_export]
macro_rules! child_span {
    ($($span:tt)+) => {
        if $crate::requests::is_traced() {
            // The level of the log does not hide spans of this level.
            ::tracing::error_span!(target: $crate::requests::TRACE_TARGET, $($span)+)
        } else {
            ::tracing::Span::none()
        }
    };
}

/// The first span of a trace for work that nobody has requested, if the sampler wants one.
pub fn begin_trace(name: &'static str) -> Span {
    match TRACER.get() {
        Some(tracer) if tracer.samples(Origin::Client, None) => {
            error_span!(target: TRACE_TARGET, parent: None, "work", otel.name = name)
        }
        _ => Span::none(),
    }
}

/// Calls `set` with each header that another node needs to continue the current request.
pub fn pass_on(mut set: impl FnMut(&'static str, &str)) {
    let span = Span::current();
    if let Some(id) = crate::logging::span_field(&span, "request_id") {
        set(REQUEST_ID_HEADER, &id);
    }
    if let Some(parent) = TRACER.get().filter(|_| is_traced()).and_then(|tracer| tracer.header(&span)) {
        set(PARENT_HEADER, &parent);
    }
}

/// A request that a server is answering.
pub struct ServedRequest {
    /// The handler runs in this span. If it is traced, it has the fields of OpenTelemetry's conventions that `begin` lists.
    pub span: Span,
    id: String,
    trace_id: Option<String>,
}

impl ServedRequest {
    /// Whether a request of a peer is part of a request or of a trace.
    pub fn continues<'a>(header: impl Fn(&'static str) -> Option<&'a str>) -> bool {
        header(REQUEST_ID_HEADER).or_else(|| header(PARENT_HEADER)).is_some()
    }

    /// Begins a request with these headers. It keeps the id that it has, if that is plain text.
    pub fn begin<'a>(header: impl Fn(&'static str) -> Option<&'a str>, mut origin: Origin) -> Self {
        let is_plain = |id: &&str| {
            (1..=REQUEST_ID_BYTES_MAX).contains(&id.len()) && id.bytes().all(|b| b.is_ascii_graphic())
        };
        let id = header(REQUEST_ID_HEADER)
            .filter(is_plain)
            .map_or_else(|| format!("{:016x}", random_number()), str::to_owned);
        let request = error_span!(parent: None, "request", request_id = id, trace_id = Empty);
        if origin == Origin::Client && header(FORCE_HEADER).is_some() {
            origin = Origin::ForcingClient;
        }
        let parent = header(PARENT_HEADER);
        let Some(tracer) = TRACER.get().filter(|tracer| tracer.samples(origin, parent)) else {
            return Self { span: request, id, trace_id: None };
        };
        let span = error_span!(
            target: TRACE_TARGET,
            parent: &request,
            "request",
            otel.kind = "server",
            otel.status_code = Empty,
            request_id = id,
            http.request.method = Empty,
            http.route = Empty,
            http.response.status_code = Empty,
            rpc.method = Empty,
        );
        parent.iter().for_each(|parent| tracer.set_parent(&span, parent));
        let trace_id = tracer.header(&span).and_then(|header| header.split('-').nth(1).map(str::to_owned));
        request.record("trace_id", trace_id.as_deref());
        Self { span, id, trace_id }
    }

    /// Whether it is part of a trace.
    pub fn is_traced(&self) -> bool {
        self.trace_id.is_some()
    }

    /// Names its span in the trace. That of an HTTP request is known only after routing.
    pub fn set_name(&self, name: String) {
        if let Some(tracer) = TRACER.get() {
            tracer.set_name(&self.span, name);
        }
    }

    /// The headers of its response.
    pub fn headers(&self) -> impl Iterator<Item = (&'static str, &str)> {
        [(REQUEST_ID_HEADER, &*self.id)]
            .into_iter()
            .chain(self.trace_id.as_deref().map(|id| (TRACE_ID_HEADER, id)))
    }
}
