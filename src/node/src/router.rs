//! The start of a router (`koios_http::router`). It writes no file and has only the HTTP ports.

use std::sync::Arc;

use actix_server::Server;
use actix_service::map_config;
use actix_web::dev::{AppConfig, Extensions};
use actix_web::middleware::from_fn;
use actix_web::{App, web};
use koios_flags::router::RouterFlags;
use koios_http::api::remote_write::only_writes;
use koios_http::raw_urls::RawUrlStream;
use koios_http::router::Router;
use koios_model::SystemClock;
use koios_runtime::{Tasks, open_files};
use koios_security::NodeSecurity;
use koios_security::http::connection::{ClientStream, track_request};
use koios_security::http::{authenticate, authorize};
use koios_security::open_connections::OpenConnections;
use koios_telemetry::Registry;
use tokio::runtime::Handle;

use crate::servers::http::{Signals, http1_builder, socket_service, stop_signal};
use crate::servers::listeners;
use crate::settings::Settings;
use crate::version::VERSION;

/// Seconds that requests have to finish at shutdown.
const SHUTDOWN_TIMEOUT_S: u64 = 20;

/// Runs until a signal comes.
pub async fn run(
    mut settings: Settings,
    flags: RouterFlags,
    mut signals: Signals,
    net: Handle,
) -> Result<(), String> {
    // A file in the working directory is that of another node.
    settings.config = koios_config::Config::default();
    let name = settings.node_name.clone().unwrap_or_else(koios_cluster::join::identity::hostname);
    crate::start::start_log(&settings, &name)?;
    let (clock, tasks, registry) = (SystemClock::shared(), Tasks::new(net), Registry::new());
    koios_telemetry::process_collector(&registry);
    koios_traces::start(&tasks, &registry, &name, VERSION);
    let security = crate::components::security::open(&settings, &name, clock.clone())?;
    let router = Router::new(flags, settings.args.receive.replication_factor, registry, clock);
    let router = Arc::new(router.map_err(|e| format!("--remote-write.client-tls-*: {e}"))?);
    tasks.supervise("hash-rings", router.clone(), Router::follow_rings);
    let server = serve(&settings, router, security)?;
    let handle = server.handle();
    actix::spawn(async move {
        signals.stop().await;
        handle.stop(true).await;
    });
    tracing::info!(
        version = VERSION,
        "this is a router: it stores nothing, and passes samples to its hash ring"
    );
    server.await.map_err(|e| format!("HTTP server: {e}"))?;
    koios_traces::flush().await;
    tracing::info!("stopped");
    Ok(())
}

fn serve(settings: &Settings, router: Arc<Router>, security: Arc<NodeSecurity>) -> Result<Server, String> {
    let connections = OpenConnections::new(open_files::http_connections_max());
    let mut server = Server::build().shutdown_timeout(SHUTDOWN_TIMEOUT_S).disable_signals();
    let stopping = stop_signal(&server);
    let service = move |is_write_port: bool| {
        let app = App::new()
            .app_data(web::Data::from(security.clone()))
            .wrap(from_fn(authorize))
            .wrap(from_fn(authenticate))
            .wrap(from_fn(move |request, next| only_writes(is_write_port, request, next)))
            .wrap(from_fn(track_request))
            .wrap(from_fn(koios_http::request_ids::identify))
            .configure(|config| router.clone().configure(config));
        let stopping = stopping.clone();
        let http = http1_builder()
            .graceful_shutdown_signal(stopping.clone())
            .on_connect_ext(|stream: &RawUrlStream<ClientStream>, data: &mut Extensions| {
                data.insert(stream.socket.tag.clone());
            })
            .finish(map_config(app, |()| AppConfig::default()));
        socket_service(http, security.clone(), connections.clone(), stopping)
    };
    for (listener, is_write_port) in listeners::open_web(&settings.args)? {
        let service = service.clone();
        server = server
            .listen("http", listener, move || service(is_write_port))
            .map_err(|e| format!("HTTP listener: {e}"))?;
    }
    Ok(server.run())
}
