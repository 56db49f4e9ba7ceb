//! A router: it takes remote write and OTLP, and passes each request to a node of its hash ring.
//!
//! It has no disk, is no member of the cluster and does not decode samples. So the nodes apply all rules and limits, and
//! the sender gets their response. `forward` chooses the nodes, and `crate::router_writes` is their side.
//! Bounds: `BODY_BYTES_MAX` for a request, `BYTES_IN_FLIGHT` for all.

mod forward;
pub(crate) mod message;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use actix_web::http::{StatusCode, header};
use actix_web::{HttpRequest, HttpResponse, web};
use futures::TryStreamExt;
use koios_config::HttpClientConfig;
use koios_flags::hashring::HashRings;
use koios_flags::router::RouterFlags;
use koios_http_client::{HttpClient, HttpError};
use koios_model::Clock;
use koios_remote_api::write_response::STORED_HEADERS;
use koios_store::storeapi::snappy::WRITE_MESSAGE_MAX;
use koios_telemetry::{CounterVec, Registry};
use koios_tenant::DEFAULT_TENANT;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, SemaphorePermit};

use self::forward::Outgoing;
use self::message::{RoutedReply, RoutedWrite};
use crate::api::{otlp, remote_write};
use crate::codec::response::plain_text;
use crate::tenants::single_tenant::{MIMIR_HEADER, THANOS_HEADER};

/// Leaves room for the headers in the message.
const BODY_BYTES_MAX: usize = WRITE_MESSAGE_MAX - (256 << 10);
const BYTES_IN_FLIGHT: usize = 256 << 20;
const BODY_TIMEOUT: Duration = Duration::from_secs(60);
const RING_INTERVAL: Duration = Duration::from_secs(1);
/// Time to connect to a node, between pings, and for the answer to one.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(4);

/// The state of a router.
pub struct Router {
    flags: RouterFlags,
    factor: usize,
    rings: Mutex<Arc<HashRings>>,
    /// Nodes of the rings that are asked last.
    failing_until_ns: Mutex<HashMap<String, u64>>,
    client: HttpClient,
    memory: Semaphore,
    clock: Arc<dyn Clock>,
    registry: Arc<Registry>,
    requests: CounterVec,
    forwarded: CounterVec,
}

impl Router {
    /// A router with this replication factor. It has no nodes until `follow_rings` runs.
    ///
    /// # Errors
    /// A certificate cannot be used.
    pub fn new(
        flags: RouterFlags,
        factor: usize,
        registry: Arc<Registry>,
        clock: Arc<dyn Clock>,
    ) -> Result<Self, HttpError> {
        let config = HttpClientConfig {
            tls: flags.tls.clone().unwrap_or_default(),
            follow_redirects: false,
            ..HttpClientConfig::default()
        };
        HttpClient::check(&config)?;
        let client = HttpClient::new(config, clock.clone()).only_http2().with_settings(|builder| {
            builder
                .http2_prior_knowledge()
                .connect_timeout(CONNECTION_TIMEOUT)
                .http2_keep_alive_interval(CONNECTION_TIMEOUT)
                .http2_keep_alive_timeout(CONNECTION_TIMEOUT)
        });
        let help = "Total number of requests of senders to this router, by the status of the response.";
        let requests = registry.counter_vec("koios_router_requests_total", help, &["code"]);
        let help = "Total number of requests of this router to the nodes of its hash ring.";
        let forwarded = registry.counter_vec("thanos_receive_forward_requests_total", help, &["result"]);
        let ((rings, failing_until_ns), memory) = (Default::default(), Semaphore::new(BYTES_IN_FLIGHT));
        Ok(Self {
            flags,
            factor,
            rings,
            failing_until_ns,
            client,
            memory,
            clock,
            registry,
            requests,
            forwarded,
        })
    }

    /// Reads the hash rings again and again.
    pub async fn follow_rings(self: Arc<Self>) {
        loop {
            let read = self.flags.rings.read().map_err(|e| e.to_string());
            // A file that is being written is empty for a moment.
            let read = read.and_then(|rings| {
                if rings.endpoints.is_empty() { Err("they have no endpoints".to_owned()) } else { Ok(rings) }
            });
            koios_telemetry::log_state!(
                read.as_ref().err(),
                "cannot use the hash rings; keeping the last ones"
            );
            if let Ok(rings) = read {
                if rings.endpoints != self.rings.lock().endpoints {
                    tracing::info!(endpoints = rings.endpoints.join(","), "requests go to these nodes");
                }
                self.failing_until_ns.lock().retain(|node, _| rings.endpoints.contains(node));
                *self.rings.lock() = rings.into();
            }
            tokio::time::sleep(RING_INTERVAL).await;
        }
    }

    /// Adds the routes.
    pub fn configure(self: Arc<Self>, config: &mut web::ServiceConfig) {
        let in_api = remote_write::PATHS.iter().chain(&otlp::API_PATHS).map(|path| format!("/api/v1{path}"));
        for path in in_api.chain(otlp::OTHER_PATHS.map(str::to_owned)) {
            let is_otlp = !remote_write::PATHS.iter().any(|end| path.ends_with(end));
            config.service(
                web::resource(path).post(move |router, request, body| handle(router, request, body, is_otlp)),
            );
        }
        let ready = |router: web::Data<Self>| async move {
            match router.rings.lock().endpoints.len() {
                0 => plain_text(StatusCode::SERVICE_UNAVAILABLE, "the hash rings have no endpoints\n"),
                _ => plain_text(StatusCode::OK, "OK\n"),
            }
        };
        let metrics = |router: web::Data<Self>| async move {
            HttpResponse::Ok()
                .content_type("text/plain; version=0.0.4; charset=utf-8")
                .body(router.registry.render_text())
        };
        let other = "this is a router, which takes only pushed samples. Ask a node of its hash ring\n";
        config
            .app_data(web::Data::from(self))
            .route("/-/healthy", web::to(|| async { "OK\n" }))
            .route("/-/ready", web::to(ready))
            .route("/metrics", web::get().to(metrics))
            .default_service(web::to(move || async move { plain_text(StatusCode::NOT_FOUND, other) }));
    }

    async fn collect(&self, mut pieces: web::Payload) -> Result<(Vec<u8>, SemaphorePermit<'_>), RoutedReply> {
        let reserve = |bytes: usize| {
            let full =
                |_| RoutedReply::refusal(503, "too many requests are in progress at the router. Retry later");
            self.memory.try_acquire_many(bytes as u32).map_err(full)
        };
        let (mut body, mut held) = (Vec::new(), reserve(0)?);
        let broken = |e| RoutedReply::refusal(503, &format!("the body ended early: {e}"));
        while let Some(piece) = pieces.try_next().await.map_err(broken)? {
            if body.len() + piece.len() > BODY_BYTES_MAX {
                let why =
                    format!("the body has more than {BODY_BYTES_MAX} bytes. Send fewer samples per request");
                return Err(RoutedReply::refusal(413, &why));
            }
            held.merge(reserve(piece.len())?);
            body.extend_from_slice(&piece);
        }
        Ok((body, held))
    }

    async fn pass_on(&self, request: &HttpRequest, body: Vec<u8>, is_otlp: bool) -> RoutedReply {
        let values = |name: &str| request.headers().get_all(name).map(|value| value.to_str().unwrap_or("?"));
        let text = |name: &str| values(name).next().map(str::to_owned);
        let names = self.flags.tenant_header.as_deref().into_iter().chain([THANOS_HEADER, MIMIR_HEADER]);
        let mut named = names.flat_map(values).filter(|tenant| !tenant.is_empty());
        let tenant = named.next().or(self.flags.default_tenant.as_deref());
        if named.any(|other| Some(other) != tenant) {
            return RoutedReply::refusal(400, "the headers name different tenants. Send only one");
        }
        let write = RoutedWrite {
            is_otlp,
            tenant: tenant.unwrap_or_default().to_owned(),
            content_type: koios_remote_api::negotiate::content_type_at(
                request.path(),
                text("content-type").as_deref(),
            )
            .map(str::to_owned),
            content_encoding: text("content-encoding"),
            vm_version: text("x-victoriametrics-remote-write-version"),
            body: body.into(),
        };
        // No other header of the sender: a node might take it for one of a peer or a trusted proxy.
        let mut headers =
            Vec::from_iter(text("authorization").map(|login| ("authorization".to_owned(), login.into())));
        koios_telemetry::requests::pass_on(|name, value| headers.push((name.to_owned(), value.into())));
        let sender = request.connection_info().realip_remote_addr().unwrap_or_default().to_owned();
        self.forward(&Outgoing::new(write, headers), tenant.unwrap_or(DEFAULT_TENANT), &sender).await
    }
}

async fn handle(
    router: web::Data<Router>,
    request: HttpRequest,
    body: web::Payload,
    is_otlp: bool,
) -> HttpResponse {
    let reply = match tokio::time::timeout(BODY_TIMEOUT, router.collect(body)).await {
        Ok(Ok((body, _held))) => router.pass_on(&request, body, is_otlp).await,
        Ok(Err(refusal)) => refusal,
        Err(_) => RoutedReply::refusal(503, "the body has not arrived in time"),
    };
    let status = StatusCode::from_u16(reply.status as u16).unwrap_or(StatusCode::BAD_GATEWAY);
    router.requests.with(&[status.as_str()]).inc();
    let mut response = HttpResponse::build(status);
    let retry = reply.retry_after_s.map(|seconds| ("retry-after", seconds));
    for pair in STORED_HEADERS.into_iter().zip(reply.written).chain(retry) {
        response.insert_header(pair);
    }
    if !reply.content_type.is_empty() {
        response.content_type(reply.content_type);
    } else if !reply.body.is_empty() {
        response.content_type(header::ContentType::plaintext());
    }
    response.body(reply.body)
}
