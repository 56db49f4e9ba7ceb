//! HTTP server and signal handling.
//!
//! Limit: `open_files::http_connections_max` connections for all workers together, whatever the number of
//! cores.

use std::net::{SocketAddr, TcpListener};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use actix_http::{HttpServiceBuilder, Protocol, Request};
use actix_server::{Server, ServerBuilder};
use actix_service::{Service, ServiceFactory, fn_factory, fn_service, map_config};
use actix_web::dev::{AppConfig, Extensions, ServerHandle};
use actix_web::middleware::from_fn;
use actix_web::{App, web};
use futures::future::LocalBoxFuture;
use futures::{FutureExt, TryFutureExt};
use koios_http::api::remote_write::only_writes;
use koios_http::raw_urls::{RawUrlStream, restore_query};
use koios_http::route_prefix::{RoutePrefix, strip_prefix};
use koios_http::routes::AllowedOrigins;
use koios_http::{ApiState, NodeApi, request_metrics};
use koios_runtime::open_files;
use tokio::net::TcpStream;
use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::node_api::NodeApiHandler;
use crate::settings::Settings;
use koios_security::NodeSecurity;
use koios_security::http::connection::{ClientStream, ConnectionServer, IDLE_TIMEOUT, track_request};
use koios_security::http::{authenticate, authorize};
use koios_security::open_connections::OpenConnections;

/// Seconds that open connections have to finish at shutdown.
const SHUTDOWN_TIMEOUT_S: u64 = 5;
/// How long open connections still take requests after the port has closed. It does not delay the exit, because actix
/// looks for open connections only once a second.
const LAST_REQUESTS_TIMEOUT: Duration = Duration::from_millis(800);

/// Starts the HTTP workers.
///
/// # Errors
/// If the listener cannot be used.
pub fn start(
    listeners: Vec<(TcpListener, bool)>,
    state: web::Data<ApiState>,
    settings: &Settings,
    security: Arc<NodeSecurity>,
) -> Result<ServerHandle, String> {
    let (prefix, origins) = (settings.route_prefix(), settings.args.web_cors_origin.clone());
    let readiness = state.readiness.clone();
    let workers = std::thread::available_parallelism().map_or(1, usize::from);
    let connections_max = open_files::http_connections_max();
    let connections = OpenConnections::new(connections_max);
    let mut server = Server::build()
        .workers(workers)
        .max_concurrent_connections(connections_max.div_ceil(workers))
        .shutdown_timeout(SHUTDOWN_TIMEOUT_S)
        .disable_signals();
    let stopping = stop_signal(&server);
    // What `actix_web::HttpServer` builds, which cannot wrap its sockets.
    let service = move |is_write_port: bool| {
        // As in Thanos, the paths of the port for writes have no prefix.
        let prefix = if is_write_port { RoutePrefix::default() } else { prefix.clone() };
        let stopping = stopping.clone();
        let app = App::new()
            .app_data(AllowedOrigins(origins.clone()))
            .app_data(web::Data::from(security.clone()))
            .app_data(prefix.clone())
            .wrap(from_fn(koios_http::audit::record_changes))
            .wrap(from_fn(koios_http::tenants::separate_tenants))
            .wrap(from_fn(authorize))
            .wrap(from_fn(move |request, next| strip_prefix(prefix.clone(), request, next)))
            .wrap(from_fn(authenticate))
            .wrap(from_fn(koios_http::audit::record_refusals))
            .wrap(from_fn(move |request, next| only_writes(is_write_port, request, next)))
            .wrap(from_fn(restore_query))
            .wrap(from_fn(koios_http::compression::compress))
            .wrap(from_fn(request_metrics::measure))
            .wrap(from_fn(track_request))
            .wrap(from_fn(koios_http::request_ids::identify))
            .configure(|config| koios_http::configure(config, state.clone()));
        let shares = state.shares.clone();
        let http = http1_builder()
            .graceful_shutdown_signal(stopping.clone())
            // If a client disconnects, its query is cancelled.
            .h1_allow_half_closed(false)
            .on_connect_ext(move |stream: &RawUrlStream<ClientStream>, data: &mut Extensions| {
                stream.add_to(data, &shares);
                data.insert(stream.socket.tag.clone());
            })
            .finish(map_config(app, |()| AppConfig::default()));
        socket_service(http, security.clone(), connections.clone(), stopping)
    };
    for (listener, is_write_port) in listeners {
        let service = service.clone();
        server = server
            .listen("http", listener, move || service(is_write_port))
            .map_err(|e| format!("HTTP listener: {e}"))?;
    }
    let server = server.run();
    let handle = server.handle();
    actix::spawn(super::serve_or_exit("HTTP", readiness, server));
    Ok(handle)
}

/// Tells each connection when to close. That is a moment after the server stops, because a request may be on its way, and
/// clients and load balancers do not repeat the first request of a connection.
pub fn stop_signal(
    server: &ServerBuilder,
) -> impl Fn() -> LocalBoxFuture<'static, ()> + Clone + Send + use<> {
    let shutdown = server.graceful_shutdown_signal();
    move || {
        let shutdown = shutdown.clone();
        Box::pin(async move {
            shutdown.notified().await;
            tokio::time::sleep(LAST_REQUESTS_TIMEOUT).await;
        })
    }
}

/// The settings of HTTP/1 that nodes and routers share.
pub fn http1_builder<S>() -> HttpServiceBuilder<RawUrlStream<ClientStream>, S>
where
    S: ServiceFactory<Request, Config = (), Error = actix_web::Error, InitError = ()> + 'static,
{
    HttpServiceBuilder::default()
        .keep_alive(IDLE_TIMEOUT)
        // `ConnectionServer` has this timeout. That of actix also expires in a pause of this process, and answers 408,
        // after which senders drop their samples.
        .client_request_timeout(Duration::ZERO)
        .client_disconnect_timeout(Duration::from_secs(1))
}

/// Puts TLS and HTTP/2 in front of actix' service for HTTP/1.
pub fn socket_service(
    http: impl ServiceFactory<(RawUrlStream<ClientStream>, Protocol, Option<SocketAddr>), Config = ()> + 'static,
    security: Arc<NodeSecurity>,
    connections: Arc<OpenConnections>,
    stopping: impl Fn() -> LocalBoxFuture<'static, ()> + Clone + 'static,
) -> impl ServiceFactory<TcpStream, Config = ()> {
    fn_factory(move || {
        let (security, connections, stopping) =
            (security.clone(), connections.clone(), Box::new(stopping.clone()));
        http.new_service(()).map_ok(move |http| {
            let http1 = Box::new(move |stream: ClientStream| {
                let address = stream.tag.address;
                http.call((RawUrlStream::new(stream), Protocol::Http1, address)).map(drop).boxed_local()
            });
            let server = Rc::new(ConnectionServer { security, connections, http1, stopping });
            fn_service(move |socket: TcpStream| server.clone().serve(socket).map(Ok::<(), ()>))
        })
    })
}

/// The signals that a node handles.
pub struct Signals {
    term: Signal,
    int: Signal,
    hup: Signal,
}

impl Signals {
    /// Registers the signal handlers.
    ///
    /// # Errors
    /// If the system rejects a handler.
    pub fn listen() -> Result<Self, String> {
        let on = |kind| signal(kind).map_err(|e| format!("signals: {e}"));
        Ok(Self {
            term: on(SignalKind::terminate())?,
            int: on(SignalKind::interrupt())?,
            hup: on(SignalKind::hangup())?,
        })
    }

    /// Waits for a signal that ends the process.
    pub async fn stop(&mut self) {
        tokio::select! {
            _ = self.term.recv() => {}
            _ = self.int.recv() => {}
        }
    }

    /// Reloads the configuration on SIGHUP. Returns on a signal or an HTTP request to stop.
    pub async fn serve(&mut self, api: &Arc<NodeApiHandler>) {
        loop {
            tokio::select! {
                _ = self.term.recv() => return api.events.audit("drain", "signal", "SIGTERM", None),
                _ = self.int.recv() => return api.events.audit("drain", "signal", "SIGINT", None),
                () = api.drain_requested.notified() => return,
                _ = self.hup.recv() => {
                    // The result is logged and shown on /api/v1/status/runtimeinfo.
                    api.events.audit("reload", "signal", "SIGHUP", api.reload().await.err().map(|e| e.message));
                }
            }
        }
    }
}
