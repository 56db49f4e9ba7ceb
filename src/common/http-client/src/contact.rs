//! Tells a server that cannot be reached from one that is slow, while the request is still running.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use futures::future::BoxFuture;
use futures::{FutureExt, TryFutureExt};
use reqwest::ClientBuilder;
use tower::Service;

tokio::task_local! {
    /// That of the request which is being polled. The client begins to connect within its future.
    static CURRENT: Contact;
}

/// Whether a request has a connection to its server. Clones share the state, which is `false` at first.
#[derive(Clone, Debug, Default)]
pub struct Contact(Arc<AtomicBool>);

impl Contact {
    /// The state.
    pub fn is_connected(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }

    /// Sets the state.
    pub fn set_connected(&self, is_connected: bool) {
        self.0.store(is_connected, Ordering::Relaxed);
    }

    /// Runs a request of a client with `report_contact`. The state is `false` while that connects, and `true` afterwards.
    pub async fn watch<T>(&self, request: impl Future<Output = T>) -> T {
        CURRENT.scope(self.clone(), request).await
    }
}

/// Has a client report to `Contact::watch`. On Linux, a connection ends with a timeout when its packets are not
/// acknowledged within `silence_max`.
pub fn report_contact(builder: ClientBuilder, silence_max: Duration) -> ClientBuilder {
    #[cfg(target_os = "linux")]
    let builder = builder.tcp_user_timeout(silence_max);
    #[cfg(not(target_os = "linux"))]
    let _ = silence_max;
    builder.connector_layer(tower::layer::layer_fn(ReportingConnector))
}

#[derive(Clone)]
struct ReportingConnector<S>(S);

impl<R, S: Service<R, Future: Send + 'static>> Service<R> for ReportingConnector<S> {
    type Response = S::Response;
    type Error = S::Error;
    type Future = BoxFuture<'static, Result<S::Response, S::Error>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.0.poll_ready(cx)
    }

    fn call(&mut self, destination: R) -> Self::Future {
        let contact = CURRENT.try_with(Contact::clone).unwrap_or_default();
        contact.set_connected(false);
        self.0.call(destination).inspect_ok(move |_| contact.set_connected(true)).boxed()
    }
}
