//! The HTTP server that plays the targets of the demo, each at a path of its own, and its Alertmanager.

use std::collections::BTreeSet;
use std::sync::Arc;

use http_body_util::{BodyExt as _, Limited};
use hyper::body::Incoming;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use koios_model::SystemClock;
use koios_model::timestamp::parse_time;
use parking_lot::Mutex;
use serde_json::Value;
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use super::shop::{INSTANCES, Shop};
use crate::output::printable;

const BODY_BYTES_MAX: usize = 1 << 20;
/// Most alerts that are remembered, and most messages that wait.
const ALERTS_MAX: usize = 256;

struct DemoServer {
    shop: Shop,
    firing: Mutex<BTreeSet<String>>,
    messages: mpsc::Sender<String>,
}

/// Serves until the set is dropped. The receiver gets a line when an alert begins or ends.
pub(super) fn start(listener: TcpListener, shop: Shop) -> (JoinSet<()>, mpsc::Receiver<String>) {
    let (messages, receiver) = mpsc::channel(ALERTS_MAX);
    let (server, mut task) =
        (Arc::new(DemoServer { shop, firing: Mutex::default(), messages }), JoinSet::new());
    task.spawn(async move {
        loop {
            let Ok((stream, _)) = listener.accept().await else {
                tokio::time::sleep(super::POLL_INTERVAL).await;
                continue;
            };
            let server = server.clone();
            let service = hyper::service::service_fn(move |request| server.clone().respond(request));
            tokio::spawn(
                hyper::server::conn::http1::Builder::new().serve_connection(TokioIo::new(stream), service),
            );
        }
    });
    (task, receiver)
}

impl DemoServer {
    async fn respond(self: Arc<Self>, request: Request<Incoming>) -> hyper::http::Result<Response<String>> {
        let (path, now_ms) = (request.uri().path().trim_start_matches('/'), SystemClock::shared().now_ms());
        let response = Response::builder().header("Content-Type", "text/plain; version=0.0.4");
        if let Some(instance) = INSTANCES.iter().position(|instance| *instance == path) {
            return response.body(self.shop.page(instance, now_ms));
        }
        if path != "api/v2/alerts" {
            return response.status(404).body("The demo has no real Alertmanager.\n".to_owned());
        }
        let body = Limited::new(request.into_body(), BODY_BYTES_MAX).collect().await;
        let alerts: Vec<Value> =
            body.ok().and_then(|b| serde_json::from_slice(&b.to_bytes()).ok()).unwrap_or_default();
        alerts.iter().for_each(|alert| self.note(alert, now_ms));
        response.body(String::new())
    }

    fn note(&self, alert: &Value, now_ms: i64) {
        let text = |pointer| printable(alert.pointer(pointer).and_then(Value::as_str).unwrap_or_default());
        let (name, mut firing) =
            (format!("{} for {}", text("/labels/alertname"), text("/labels/instance")), self.firing.lock());
        let message = if parse_time(&text("/endsAt")).is_some_and(|end_ms| end_ms <= now_ms) {
            firing.remove(&name).then(|| format!("The alert {name} is resolved."))
        } else {
            let is_new = firing.len() < ALERTS_MAX && firing.insert(name.clone());
            is_new.then(|| format!("The alert {name} fires: {}.", text("/annotations/summary")))
        };
        let _ = message.map(|message| self.messages.try_send(message));
    }
}
