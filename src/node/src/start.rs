//! The start sequence of a node.
//!
//! Settings, lock, identity, listeners (early, so that a port in use is reported first), bucket, gossip with
//! state `starting`, HTTP and gRPC (which report "not ready"), WAL replay, actors, `join_steps`, ready. Then the
//! node waits for signals.

mod join_steps;

use std::net::TcpListener;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use actix_web::dev::ServerHandle;
use actix_web::web;
use koios_actors::cluster::SetState;
use koios_actors::store::endpoints;
use koios_cluster::join::JoinResult;
use koios_cluster::join::duplicate_name::wait_for_duplicate;
use koios_cluster::join::identity::hostname;
use koios_cluster::join::peer_versions::wait_for_too_old_cluster;
use koios_cluster::{NodeState, Protections};
use koios_documents::{Documents, NodeEnvironment};
use koios_http::resource_source::ClusterResourceSource;
use koios_http::{ApiState, NodeInfo, Readiness, RequestMetrics};
use koios_membership::StaticPeers;
use koios_membership::join::{ClusterJoin, wait_for_bucket};
use koios_model::SystemClock;
use koios_node_bucket::NodeBucket;
use koios_peer_calls::{Addressee, PeerService, WRITES_MAX};
use koios_query::QueryServer;
use koios_query::thanos::store_api_source::StoreApiSource;
use koios_scheduler::request_admission::RequestAdmission;
use koios_store::endpoints::sidecars::ClusterPeer;
use koios_store::storeapi::ApiSources;
use koios_telemetry::{LogFormat, Registry, init_logging, install_panic_hook};
use tokio::runtime::Handle;
use tokio::sync::Notify;

use self::join_steps::JoinSteps;
use crate::banner::Banner;
use crate::components::configuration::start_loader;
use crate::components::gossip::{self, GossipStart};
use crate::components::remote_write::{self, WritePath};
use crate::components::rules::RuleComponents;
use crate::components::{DepartureComponents, NodeComponents, Wiring, tenants};
use crate::identity::Identity;
use crate::metrics::MetricSources;
use crate::node_api::NodeApiHandler;
use crate::servers;
use crate::servers::grpc::GrpcServices;
use crate::servers::http::Signals;
use crate::servers::listeners::Listeners;
use crate::settings::Settings;
use crate::settings::cli::RunArgs;
use crate::shutdown::{DrainContext, stop_threads};
use crate::version::{REVISION, VERSION};

const TIMEOUT: Duration = Duration::from_secs(10);

/// Runs a node until it stops.
pub fn run(args: &RunArgs) -> ExitCode {
    let outcome = Settings::read_at_start(args).and_then(|settings| {
        let cores = std::thread::available_parallelism().map_or(2, usize::from);
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(cores.max(2))
            .thread_name(koios_runtime::disk::NET_THREAD)
            .enable_all()
            .build()
            .map_err(|e| format!("network runtime: {e}"))?;
        let net = runtime.handle().clone();
        let result = actix::System::new().block_on(node(settings, net));
        runtime.shutdown_timeout(Duration::from_secs(2));
        result
    });
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(why) => {
            eprintln!("koios: {why}");
            ExitCode::FAILURE
        }
    }
}

async fn node(mut settings: Settings, net: Handle) -> Result<(), String> {
    // First, because process 1 of a container never gets a signal for which it has no handler yet.
    let signals = Signals::listen()?;
    if let Some(flags) = settings.args.router.clone() {
        return crate::router::run(settings, flags, signals, net).await;
    }
    let clock = SystemClock::shared();
    let start_ns = clock.mono_ns();
    let me = Identity::acquire(&settings, &*clock)?;
    start_log(&settings, &me.name)?;
    if let Some(given) = settings.node_name.as_ref().filter(|given| **given != me.name) {
        tracing::warn!(
            given,
            "this node keeps its earlier name, because its peers know its data by that one"
        );
    }
    settings.features.apply_float_encoding(&settings.config);
    crate::kubernetes_pod::apply_zone(&mut settings).await?;
    let security = crate::components::security::open(&settings, &me.name, clock.clone())?;
    let listeners = Listeners::open(&settings.args)?;
    // After the checks above, so that the previous release can still use the directory if they end the start.
    koios_migration::migrate(&settings.args.storage_path, clock.now_ms()).map_err(|e| e.to_string())?;
    let opened = Arc::new(crate::components::open_bucket(&settings, &*clock, &net).await?);
    let components =
        Arc::new(NodeComponents::new(&settings, &me, clock.clone(), net, opened.bucket.clone(), security));
    let gossiping = gossip::start(&settings, &me, &components, &opened.bucket, listeners.handshake).await?;
    components.queries.open_sidecar(
        &settings,
        &components.blocks,
        ClusterPeer {
            name: me.name.clone(),
            generation: me.generation.value,
            address: gossiping.rpc.to_string(),
            alive: true,
            label_sets: None,
        },
    )?;
    let mut node = RunningNode { settings, me, components, gossiping, opened, signals };
    let servers = node.start_servers(listeners.web, listeners.grpc)?;
    let drain = node.start_storage(servers.http, &servers.api).await?;
    let joined = node.join(&drain, &servers.api, servers.documents).await?;
    if let Some(joined) = joined {
        let seconds = (node.components.runtime.clock.mono_ns() - start_ns) as f64 / 1e9;
        node.banner(seconds, &joined).print();
        let duplicate = wait_for_duplicate(&node.gossiping.gossip);
        tokio::select! {
            () = node.signals.serve(&servers.api) => {}
            // No normal shutdown: in the bucket, it would change the data of the other process.
            why = duplicate => return Err(why),
        }
    }
    node.drain(drain).await;
    Ok(())
}

/// Starts the log and the traces of the node called `name`.
pub fn start_log(settings: &Settings, name: &str) -> Result<(), String> {
    let format = if settings.args.log_format == "json" { LogFormat::Json } else { LogFormat::Logfmt };
    init_logging(format, settings.log_level(), name, koios_traces::layer()).map_err(|e| e.to_string())?;
    settings.args.tracing.apply(&settings.config);
    install_panic_hook();
    log_unused_settings(settings);
    Ok(())
}

/// Logs the settings that have no effect.
fn log_unused_settings(settings: &Settings) {
    let notes = koios_tools::unsupported_settings(&settings.config);
    settings.features.notes.iter().chain(&notes).for_each(|note| tracing::warn!("{note}"));
    let retention =
        crate::settings::storage::unused_retention(&settings.args, &settings.config, settings.own_bucket);
    settings.args.ignored_flags.iter().chain(&retention).for_each(|note| tracing::info!("{note}"));
    settings.bucket.ignored.iter().for_each(
        |name| tracing::info!(option = %name, "this option of the object store configuration has no meaning for Koios and is ignored"),
    );
}

struct RunningNode {
    settings: Settings,
    me: Identity,
    components: Arc<NodeComponents>,
    gossiping: GossipStart,
    opened: Arc<NodeBucket>,
    signals: Signals,
}

/// The servers of the node.
struct NodeServers {
    http: ServerHandle,
    api: Arc<NodeApiHandler>,
    documents: Arc<Documents>,
}

impl RunningNode {
    /// Starts HTTP and gRPC. Both report "not ready" until the node is ready.
    fn start_servers(&self, web: Vec<(TcpListener, bool)>, grpc: TcpListener) -> Result<NodeServers, String> {
        let (components, settings, gossip) = (&self.components, &self.settings, &self.gossiping.gossip);
        let (querier, peers) = components.queries.open_querier(settings, gossip, components);
        components.ingest.router.keep_promises_of(querier.coordinator());
        let frontend = crate::settings::query_frontend::start(settings, components, &querier)?;
        let registry = Registry::new();
        koios_traces::start(&components.runtime.tasks, &registry, &self.me.name, VERSION);
        components.cluster.security.start(
            &components.runtime.tasks,
            gossip,
            &registry,
            (&components.cluster.calls, &peers),
            &components.queries.problems,
        );
        let (me, peers, querier, frontend) = (&self.me, &peers, &querier, &frontend);
        let documents = &self.open_documents(peers.clone());
        frontend.keep_usage(documents, me.generation.restarted);
        let wiring = Wiring {
            settings,
            me,
            components,
            gossip,
            peers,
            querier,
            frontend,
            registry: &registry,
            documents,
            registers: &documents.follow_peers(),
        };
        let writes = WritePath::start(wiring);
        let rules = RuleComponents::start(wiring, writes.distributor.clone());
        let queues = remote_write::start_queues(wiring);
        let sources = components.ingest.sources(wiring);
        MetricSources::of(components.clone(), wiring, sources.clone(), writes.receiver.clone())
            .register(&registry);
        let departure = DepartureComponents::start(wiring);
        departure.copies.export(&registry);
        let caught_up = departure.admin.deletions.caught_up();
        let discovery = components.ingest.open_discovery(wiring, &sources);
        tenants::register(settings, &components.cluster.calls);
        components.blocks.register_calls(&components.cluster.calls);
        let api = Arc::new(NodeApiHandler {
            ingest: components.ingest.clone(),
            registry: registry.clone(),
            storage: settings.args.storage_path.clone(),
            retention: settings.own_bucket.then(|| components.blocks.retention.clone()),
            gossip: gossip.clone(),
            peers: peers.clone(),
            loader: start_loader(wiring, &rules.rules, &discovery, &queues),
            queues,
            discovery,
            rules,
            history: components.history_import(settings, gossip),
            drain_requested: Notify::new(),
            events: components.events.clone(),
            configuration: settings.configuration.clone(),
            departure,
        });
        self.call_static_peers(peers.clone());
        crate::components::start_backups(wiring, &api)?;
        let state = web::Data::new(self.api_state(wiring, &api, &writes)?);
        koios_http::debug::register(&state);
        components.register_doctor(settings);
        let http = servers::http::start(web, state.clone(), settings, components.cluster.security.clone())?;
        self.start_grpc(grpc, caught_up, writes.replica_writer, &state, &api.registry)?;
        Ok(NodeServers { http, api, documents: documents.clone() })
    }

    fn open_documents(&self, peers: Arc<koios_peer_calls::PeerClients>) -> Arc<Documents> {
        let NodeComponents { runtime, cluster, .. } = &*self.components;
        let environment = NodeEnvironment {
            storage: self.settings.args.storage_path.clone(),
            gossip: self.gossiping.gossip.clone(),
            peers,
            clock: runtime.clock.clone(),
        };
        Documents::new(environment, cluster.calls.clone(), runtime.tasks.clone()).into()
    }

    fn call_static_peers(&self, peers: Arc<koios_peer_calls::PeerClients>) {
        let (addresses, interval) = (self.settings.peers.clone(), gossip::interval(&self.settings));
        let gossip = self.gossiping.gossip.clone();
        StaticPeers { addresses, interval, gossip, peers }.start(&self.components.runtime.tasks);
    }

    fn api_state(
        &self,
        wiring: Wiring<'_>,
        api: &Arc<NodeApiHandler>,
        writes: &WritePath,
    ) -> Result<ApiState, String> {
        let Wiring { settings, components, frontend, .. } = wiring;
        let request_metrics = RequestMetrics::register(&api.registry);
        let connections = koios_runtime::open_files::http_connections_max();
        let shares = koios_http::tenants::RequestShares::new(connections, components.runtime.pool.clone());
        let write_capacities = [writes.memory.clone(), shares.writes.clone()];
        Ok(ApiState {
            querier: frontend.querier().clone(),
            node_reports: components.start_status(wiring, api, &request_metrics, write_capacities),
            audit: components.start_audit(wiring),
            frontend: frontend.clone(),
            downstream: crate::settings::query_frontend::downstream(settings)?,
            node: api.clone(),
            calls: components.cluster.calls.clone(),
            node_info: self.node_info(&hostname(), components.runtime.clock.now_ms()),
            net: components.runtime.net.clone(),
            clock: components.runtime.clock.clone(),
            readiness: components.runtime.readiness.clone(),
            request_metrics,
            lifecycle: settings.args.web_enable_lifecycle,
            reloads: settings.args.web_enable_reload,
            admin: settings.args.web_enable_admin_api,
            is_agent: settings.args.sending.agent,
            pages: crate::settings::pages::state(settings, components, self.gossiping.gossip.record().http),
            events: components.events.clone(),
            replicas: settings.config.koios.scrape.replicas,
            ownership_view: components.cluster.ownership_view.subscribe(),
            receiver: writes.receiver.clone(),
            otlp: writes.otlp.clone(),
            shares: shares.into(),
            single_tenant: settings.args.tenants.single_tenant(wiring),
        })
    }

    /// Starts gRPC, for peers and for clients of the Thanos APIs.
    fn start_grpc(
        &self,
        grpc: TcpListener,
        caught_up: tokio::sync::watch::Receiver<bool>,
        replica_writer: Option<Arc<dyn koios_peer_calls::ReplicaWriter>>,
        state: &ApiState,
        registry: &Registry,
    ) -> Result<(), String> {
        let (components, settings) = (&self.components, &self.settings);
        let addressee = Addressee { node: self.me.name.clone(), generation: self.me.generation.value };
        let (parts, calls) =
            (components.queries.local_querier(settings, components), components.cluster.calls.clone());
        let queries = QueryServer::new(addressee.clone(), parts, caught_up, &calls);
        state.querier.coordinator().target_leases.register(&calls);
        queries.register_small_selects(&calls, state.querier.coordinator().old_samples.clone());
        state.frontend.register(&calls, queries.clone());
        let service = PeerService {
            addressee,
            ring: settings.ring.clone(),
            clock: components.runtime.clock.clone(),
            queries,
            calls,
            replica_writer,
            writes: RequestAdmission::new(WRITES_MAX, 1, components.runtime.clock.clone()),
        };
        let services = GrpcServices {
            peer: service.into_server(),
            sources: ApiSources {
                cluster: Arc::new(StoreApiSource {
                    querier: state.querier.clone(),
                    own: components.blocks.storage.external.clone(),
                    slots: settings.config.koios.scrape.replicas.max(1),
                    tenants: None,
                    has_seen_slot_label: Arc::default(),
                }),
                facts: Arc::new(ClusterResourceSource(state.api_resources())),
                sidecar: components.queries.endpoints.local_sidecar(),
            },
            frontend: state.frontend.clone(),
            site: koios_status::sites::describe(
                state.querier.clone(),
                state.clock.clone(),
                state.pages.external_url.clone(),
            ),
            writes: koios_http::router_writes::RouterWrites::new(state),
            shares: state.shares.clone(),
            single_tenant: state.single_tenant.clone(),
            otlp: koios_otlp::MetricsService(state.otlp.clone()),
            metrics: koios_store::storeapi::call_metrics::CallMetrics::new(registry),
        };
        let security = components.cluster.security.clone();
        servers::grpc::start(
            &components.runtime,
            grpc,
            services,
            security,
            components.cluster.peer_bytes.clone(),
        )?;
        endpoints::start(&components.runtime.tasks, &state.querier, &self.gossiping.gossip);
        let set = components.queries.endpoints.clone();
        components.cluster.security.watch_client_certificate(move || set.client_certificate());
        Ok(())
    }

    /// Replays the WAL and starts the actors that store samples and write blocks.
    async fn start_storage(
        &self,
        http: ServerHandle,
        api: &Arc<NodeApiHandler>,
    ) -> Result<DrainContext, String> {
        let (components, settings, gossip) = (&self.components, &self.settings, &self.gossiping.gossip);
        components.blocks.import_prometheus(settings).await?;
        components.ingest.apply_budgets(&components.blocks.storage, gossip);
        components.ingest.open_shards(settings, &components.blocks.storage, &components.cluster).await?;
        components
            .blocks
            .open_former_buckets(settings, self.opened.former(), gossip, api.peers.reports())
            .await;
        components.blocks.open_catalogue(settings);
        self.opened.follow(&components.runtime.tasks, gossip, &components.blocks.storage.catalogue);
        components.check_bucket(settings);
        tenants::start(settings, components, gossip, &api.peers, &api.registry);
        components.blocks.open_store(&components.cluster, gossip, &api.peers);
        Ok(DrainContext {
            runtime: components.runtime.clone(),
            router: components.ingest.router.clone(),
            notifier: components.notifier.clone(),
            gossip: gossip.clone(),
            gossip_interval: gossip::interval(settings),
            membership: components.cluster.open_membership(settings, gossip, components),
            discovery: api.discovery.clone(),
            queues: api.queues.clone(),
            uploader: components.blocks.open_uploader(&self.me.log_id(settings)?, gossip, &components.ingest),
            archiver: components.blocks.open_wal_archive(settings, &self.me, gossip),
            shared_compaction: components.blocks.start_compaction(settings, gossip),
            http,
            events: api.events.clone(),
            departure: api.departure.actor.clone(),
            copies: api.departure.copies.clone(),
        })
    }

    /// Joins the cluster and becomes ready. Returns `None` if a signal came first.
    async fn join(
        &mut self,
        drain: &DrainContext,
        api: &Arc<NodeApiHandler>,
        documents: Arc<Documents>,
    ) -> Result<Option<JoinResult>, String> {
        let set = |state| drain.membership.ask(SetState(state), TIMEOUT);
        let (gossip, storage) = (&self.gossiping.gossip, &self.components.blocks.storage);
        if self.settings.own_bucket {
            // Peers ask a node that joins for all its data.
            wait_for_bucket(&storage.bucket, &storage.catalogue).await;
        }
        set(NodeState::Joining).await.map_err(|e| e.to_string())?;
        let join = ClusterJoin {
            joiner: self.gossiping.joiner.clone(),
            contacts: self.gossiping.contacts.clone(),
            restarted: self.me.generation.restarted,
            has_running_peers: self.gossiping.has_running_peers,
            state_dir: self.settings.args.storage_path.join("cluster"),
            gossip: gossip.clone(),
            peers: api.peers.clone(),
            ledger: self.components.cluster.ledger.clone(),
            clock: self.components.runtime.clock.clone(),
        };
        let installation =
            self.components.installation(&self.settings, self.me.generation.born, gossip, &self.opened);
        let steps = JoinSteps {
            join,
            components: self.components.clone(),
            api: api.clone(),
            installation,
            documents,
        };
        let duplicate = wait_for_duplicate(&self.gossiping.gossip);
        tokio::select! {
            why = duplicate => Err(why),
            why = wait_for_too_old_cluster(&self.gossiping.gossip) => Err(format!("cannot join: {why}")),
            joined = self.components.runtime.net.spawn(steps.run()) => {
                let joined = joined.map_err(|e| e.to_string())??;
                // After the deletions that the node has missed, which are not meant for these blocks.
                self.components.blocks.start_backfill(&self.settings).await;
                let has_tenants = self.components.blocks.storage.has_data_of_tenants();
                self.components.cluster.security.required.add(Protections::TENANTS.when(has_tenants));
                set(NodeState::Ready).await.map_err(|e| e.to_string())?;
                self.components.runtime.readiness.store(Readiness::Ready as u8, Ordering::Release);
                Ok(Some(joined))
            }
            () = self.signals.stop() => Ok(None),
        }
    }

    async fn drain(&mut self, drain: DrainContext) {
        tracing::info!("shutting down. Send the signal again to exit immediately");
        tokio::select! {
            () = async { drain.run().await; koios_traces::flush().await } => {}
            () = self.signals.stop() => tracing::warn!("second signal received: exiting without a clean shutdown"),
        }
        stop_threads(&self.components.runtime).await;
        tracing::info!("stopped");
    }

    fn node_info(&self, hostname: &str, start_ms: i64) -> NodeInfo {
        NodeInfo {
            node: self.me.name.clone(),
            version: VERSION.to_owned(),
            revision: REVISION.to_owned(),
            rustc: "rustc".to_owned(),
            start_ms,
            flags: self.settings.flags(),
            changed_flags: self.settings.args.changed_flags.clone(),
            hostname: hostname.to_owned(),
            cwd: std::env::current_dir().map(|p| p.display().to_string()).unwrap_or_default(),
            external: self.components.blocks.storage.external.clone(),
        }
    }

    fn banner(&self, seconds: f64, joined: &JoinResult) -> Banner {
        let view = self.gossiping.gossip.view();
        let mut warnings = self.gossiping.warnings.clone();
        let args = &self.settings.args;
        warnings.extend(self.components.cluster.security.start_warnings(&args.security, &args.web_listen));
        match joined {
            // The first node has no seed, but after a restart it knows its peers.
            JoinResult::Alone if view.members.len() > 1 => {}
            JoinResult::Alone => warnings.push(
                "this is the only node, so data has no second copy. Start more nodes with --join".to_owned(),
            ),
            JoinResult::Rejoining => warnings.push("no seed responded; only local data is served".to_owned()),
            JoinResult::Met => {}
        }
        Banner {
            version: VERSION,
            seconds,
            cluster: view.cluster.clone(),
            node: self.me.name.clone(),
            zone: self.settings.zone.clone(),
            http: self.settings.url(self.gossiping.gossip.record().http),
            join: koios_cluster::join::command(&self.settings.ring, self.gossiping.gossip.advertised()),
            ready_nodes: view.members.values().filter(|m| m.is_ready()).count().max(1),
            receives: remote_write::is_receiver(&self.settings),
            receives_otlp: remote_write::is_otlp_receiver(&self.settings),
            data: self.settings.args.storage_path.display().to_string(),
            config: Some(self.settings.configuration.described()),
            warnings,
        }
    }
}
