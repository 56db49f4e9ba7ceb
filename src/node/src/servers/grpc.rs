//! The gRPC server: requests from peers and the Thanos APIs on one port.
//!
//! `koios_security::grpc` makes the handshake of each connection and checks each request.
//!
//! A connection that sends nothing is closed after `FIRST_BYTE_TIMEOUT`. Active connections are checked with
//! keepalive pings every `KEEPALIVE_INTERVAL`. At most `open_files::grpc_connections_max` are open; then the one that was
//! not used for longest is closed.

use std::net::TcpListener;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Duration;

use futures::StreamExt;
use koios_actors::actix_ext::NodeRuntime;
use koios_frontend::{Frontend, SiteService};
use koios_http::Readiness;
use koios_http::grpc_start::RefuseWhileStarting;
use koios_peer_calls::cancelled_calls::accept_cancelled;
use koios_peer_calls::{CoalescingStream, PeerService};
use koios_proto::DESCRIPTORS;
use koios_proto::peer::peer_server::PeerServer;
use koios_query::thanos::thanos_query::QueryService;
use koios_runtime::{next_tick, open_files};
use koios_store::storeapi::ApiSources;
use koios_store::storeapi::api_resources::ApiResourceService;
use koios_store::storeapi::call_metrics::{CallMetrics, CountedService};
use koios_store::storeapi::info::{DescribeSite, InfoService};
use koios_store::storeapi::server::StoreService;
use koios_store::storeapi::snappy::SnappyService;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Server;
use tonic::transport::server::Connected;
use tonic_health::ServingStatus;
use tonic_health::server::HealthReporter;

use koios_security::NodeSecurity;
use koios_security::counted_stream::{CountedStream, PeerBytes, counted};
use koios_security::grpc::{AuthorizedService, GrpcConnection};
use koios_security::open_connections::OpenConnections;
use koios_security::tagged_stream::TaggedStream;

const FIRST_BYTE_TIMEOUT: Duration = Duration::from_secs(5);
/// Idle time of a connection before a ping. Each peer has several connections, so a large cluster has many idle ones.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(60);
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(20);
/// How often the health status is updated.
const HEALTH_INTERVAL: Duration = Duration::from_millis(500);
/// Maximum number of accepted connections that wait to be served.
const BACKLOG: usize = 64;

/// Services with their own health status, and the node as a whole.
const SERVICES: [&str; 9] = [
    "",
    "thanos.Store",
    "thanos.info.Info",
    "thanos.Rules",
    "thanos.Targets",
    "thanos.Metadata",
    "thanos.Exemplars",
    "thanos.Status",
    "thanos.Query",
];

/// The services of the server.
pub struct GrpcServices {
    /// Requests from nodes of this cluster.
    pub peer: PeerServer<PeerService>,
    /// Data of the cluster for other clients, and of the sidecar of this node.
    pub sources: ApiSources,
    /// Evaluates queries of other clients.
    pub frontend: Arc<Frontend>,
    /// Describes the cluster to other Koios clusters.
    pub site: DescribeSite,
    /// Takes the samples of a router of Thanos Receive.
    pub writes: koios_http::router_writes::RouterWrites,
    /// The shares of tenants, which hold for HTTP and gRPC together.
    pub shares: Arc<koios_http::tenants::RequestShares>,
    /// The tenant that calls may name while the cluster has no tenants.
    pub single_tenant: Arc<koios_http::tenants::single_tenant::SingleTenant>,
    /// Takes OpenTelemetry metrics.
    pub otlp: koios_otlp::MetricsService,
    /// Counts the calls to the APIs of Thanos.
    pub metrics: CallMetrics,
}

/// Serves until the runtime ends.
///
/// # Errors
/// If the listener cannot be used.
pub fn start(
    runtime: &NodeRuntime,
    listener: TcpListener,
    services: GrpcServices,
    security: Arc<NodeSecurity>,
    bytes: Arc<PeerBytes>,
) -> Result<(), String> {
    let _entered = runtime.net.enter();
    let listener = tokio::net::TcpListener::from_std(listener).map_err(|e| format!("gRPC listener: {e}"))?;
    let (accepted, incoming) = mpsc::channel(BACKLOG);
    let checking = security.clone();
    let accepting = accept(listener, FIRST_BYTE_TIMEOUT, bytes, move |stream, first| {
        handshake(stream, first, checking.clone(), accepted.clone())
    });
    let (reporter, health) = tonic_health::server::health_reporter();
    runtime.tasks.supervise("grpc-health", (reporter, runtime.readiness.clone()), |(reporter, readiness)| {
        report_health(reporter, readiness)
    });
    let described =
        || tonic_reflection::server::Builder::configure().register_encoded_file_descriptor_set(DESCRIPTORS);
    let wrong = |e: tonic_reflection::server::Error| format!("gRPC reflection: {e}");
    let reflection = described().build_v1().map_err(wrong)?;
    let reflection_alpha = described().build_v1alpha().map_err(wrong)?;
    let resources = ApiResourceService::new(services.sources.clone());
    let store = StoreService::new(services.sources.clone(), runtime.clock.clone());
    let info = InfoService::new(services.sources, services.site);
    let query = QueryService::new(services.frontend.querier().clone());
    let when_started = RefuseWhileStarting(runtime.readiness.clone());
    let shares = services.shares;
    let metrics = services.metrics;
    let server = with_limits(Server::builder())
        .layer(tower::layer::layer_fn(move |inner| CountedService(inner, metrics.clone())))
        .layer(tower::layer::layer_fn(move |inner| AuthorizedService {
            security: security.clone(),
            shares: shares.clone(),
            single_tenant: services.single_tenant.clone(),
            inner,
        }))
        .add_service(services.peer)
        .add_service(services.otlp)
        .add_service(when_started.around(SnappyService(store.into_server())))
        .add_service(when_started.around(SnappyService(info.into_server())))
        .add_service(when_started.around(SnappyService(resources.rules())))
        .add_service(when_started.around(SnappyService(resources.targets())))
        .add_service(when_started.around(SnappyService(resources.metadata())))
        .add_service(when_started.around(SnappyService(resources.exemplars())))
        .add_service(when_started.around(SnappyService(resources.status())))
        .add_service(when_started.around(SnappyService(query.into_server())))
        .add_service(when_started.around(SiteService::server(services.frontend)))
        .add_service(SnappyService(services.writes))
        .add_service(SnappyService(health))
        .add_service(SnappyService(reflection))
        .add_service(SnappyService(reflection_alpha))
        .serve_with_incoming(ReceiverStream::new(incoming).map(Ok::<_, std::io::Error>));
    let serving = async move {
        tokio::select! {
            () = accepting => Ok(()),
            ended = server => ended,
        }
    };
    runtime.net.spawn(super::serve_or_exit("gRPC", runtime.readiness.clone(), serving));
    Ok(())
}

/// Requests of one connection that are served or wait. Each select of a query sends one or more to each node.
const REQUESTS_MAX: u32 = 1024;

fn with_limits(server: Server) -> Server {
    accept_cancelled(server)
        .http2_keepalive_interval(Some(KEEPALIVE_INTERVAL))
        .http2_keepalive_timeout(Some(KEEPALIVE_TIMEOUT))
        .max_concurrent_streams(Some(REQUESTS_MAX))
}

async fn handshake(
    stream: CountedStream,
    first: u8,
    security: Arc<NodeSecurity>,
    accepted: mpsc::Sender<TaggedStream<GrpcConnection>>,
) {
    let addresses = stream.stream.connect_info();
    if let Some(TaggedStream { stream, tag }) = security.accept_grpc(Box::new(stream), first, addresses).await
    {
        let _ = accepted.send(TaggedStream { stream: Box::new(CoalescingStream::new(stream)), tag }).await;
    }
}

/// Reports over gRPC what `/-/ready` reports over HTTP, for the node as a whole and for each service.
async fn report_health(reporter: HealthReporter, readiness: Arc<AtomicU8>) {
    let mut shown = None;
    loop {
        let is_ready = readiness.load(Ordering::Acquire) == Readiness::Ready as u8;
        if shown != Some(is_ready) {
            let status = if is_ready { ServingStatus::Serving } else { ServingStatus::NotServing };
            for service in SERVICES {
                reporter.set_service_status(service, status).await;
            }
            shown = Some(is_ready);
        }
        next_tick(HEALTH_INTERVAL).await;
    }
}

/// Accepts connections and passes them on after the client has sent the first byte.
async fn accept<F: Future<Output = ()> + Send>(
    listener: tokio::net::TcpListener,
    timeout: Duration,
    bytes: Arc<PeerBytes>,
    pass_on: impl FnOnce(CountedStream, u8) -> F + Clone + Send + 'static,
) {
    let connections = OpenConnections::new(open_files::grpc_connections_max());
    loop {
        let Ok((stream, _)) = listener.accept().await else {
            tokio::time::sleep(Duration::from_millis(50)).await;
            continue;
        };
        let Ok(guard) = connections.add(&stream) else { continue };
        let (pass_on, bytes) = (pass_on.clone(), bytes.clone());
        tokio::spawn(async move {
            let mut first = [0];
            let peeked = tokio::time::timeout(timeout, stream.peek(&mut first)).await;
            if matches!(peeked, Ok(Ok(n)) if n > 0) && stream.set_nodelay(true).is_ok() {
                pass_on(counted(stream, guard, bytes), first[0]).await;
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use koios_security::tagged_stream::TLS_HANDSHAKE;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpStream;

    #[tokio::test]
    async fn who_says_nothing_is_cut_and_who_speaks_is_served() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap();
        let (accepted, mut incoming) = mpsc::channel(1);
        let pass_on = move |stream, first| async move { drop(accepted.send((stream, first)).await) };
        tokio::spawn(accept(listener, Duration::from_millis(300), Arc::default(), pass_on));
        let mut silent = TcpStream::connect(addr).await.unwrap();
        let mut loud = TcpStream::connect(addr).await.unwrap();
        loud.write_all(b"PRI").await.unwrap();
        let (mut served, _) = incoming.recv().await.unwrap();
        let mut word = [0; 3];
        served.read_exact(&mut word).await.unwrap();
        assert_eq!(&word, b"PRI", "nothing of what it said is lost");
        assert_eq!(silent.read(&mut word).await.unwrap(), 0);
        assert!(incoming.try_recv().is_err());
        let mut secret = TcpStream::connect(addr).await.unwrap();
        secret.write_all(&[TLS_HANDSHAKE, 3, 1]).await.unwrap();
        assert_eq!(incoming.recv().await.unwrap().1, TLS_HANDSHAKE);
    }
}
