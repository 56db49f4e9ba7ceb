//! Counts the calls to the APIs of Thanos by their result, under the names that the alerts of Thanos read.

use std::task::{Context, Poll};

use futures::future::BoxFuture;
use futures::{FutureExt, TryFutureExt};
use http_body_util::BodyExt;
use koios_telemetry::{Counter, CounterVec, Registry};
use tonic::Code;
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::codegen::http::{HeaderMap, Request, Response};

/// The counters of one server.
#[derive(Clone)]
pub struct CallMetrics {
    started: Counter,
    handled: CounterVec,
}

impl CallMetrics {
    /// Registers them.
    pub fn new(registry: &Registry) -> Self {
        let started =
            registry.counter("grpc_server_started_total", "Total number of calls to the APIs of Thanos.");
        let help = "Total number of calls to the APIs of Thanos that have ended, by status.";
        let handled = registry.counter_vec("grpc_server_handled_total", help, &["grpc_code"]);
        // An alert on the rate of a code needs its series before the first error.
        for code in ["OK", "Unknown", "ResourceExhausted", "Internal", "Unavailable", "DeadlineExceeded"] {
            handled.with(&[code]);
        }
        Self { started, handled }
    }

    /// The status is in the trailers, or in the headers of a response without messages.
    fn count_status(&self, headers: &HeaderMap) {
        let name = match headers.get("grpc-status").map(|status| Code::from_bytes(status.as_bytes())) {
            None => return,
            Some(Code::Ok) => "OK".to_owned(),
            Some(Code::Cancelled) => "Canceled".to_owned(),
            Some(code) => format!("{code:?}"),
        };
        self.handled.with(&[&name]).inc();
    }
}

/// A service whose calls are counted.
#[derive(Clone)]
pub struct CountedService<S>(pub S, pub CallMetrics);

impl<S> Service<Request<Body>> for CountedService<S>
where
    S: Service<Request<Body>, Response = Response<Body>, Future: Send + 'static, Error: 'static>,
{
    type Response = Response<Body>;
    type Error = S::Error;
    type Future = BoxFuture<'static, Result<Response<Body>, S::Error>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.0.poll_ready(cx)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        if !request.uri().path().starts_with("/thanos.") {
            return self.0.call(request).boxed();
        }
        let metrics = self.1.clone();
        metrics.started.inc();
        let count = move |response: Response<Body>| {
            metrics.count_status(response.headers());
            response.map(|body| {
                Body::new(body.map_frame(move |frame| {
                    frame.trailers_ref().inspect(|trailers| metrics.count_status(trailers));
                    frame
                }))
            })
        };
        self.0.call(request).map_ok(count).boxed()
    }
}
