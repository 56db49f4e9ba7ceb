//! Everything that queries need on this node: its own data, its peers, and endpoints outside the cluster.

use std::sync::Arc;
use std::time::Duration;

use koios_actors::query::{ActiveQueryTracker, QueryCompute, TrackerAdmission};
use koios_cluster::{Gossip, NodeProblems, Reachability};
use koios_frontend::EngineMetrics;
use koios_model::Reloadable;
use koios_peer_calls::peer_connector::PeerConnector;
use koios_peer_calls::{CallStreams, PeerClients, health_calls, peer_auth};
use koios_promql::EvalLimits;
use koios_query::leaf::query_server::REQUESTS_MAX;
use koios_query::{
    Coordinator, FragmentLimits, Hedger, LocalQuerier, OldSamples, Querier, QuerierLimits, ServedStats,
};
use koios_remote_api::read::client::ReadResponseLimits;
use koios_remote_query::remote_reads::{RemoteReads, oldest_own_sample};
use koios_scheduler::Work;
use koios_scheduler::request_admission::RequestAdmission;
use koios_sidecar::{Sidecar, SidecarSetup};
use koios_status::self_check;
use koios_store::endpoints::sidecars::ClusterPeer;
use koios_store::endpoints::{EndpointSet, NO_CLUSTER};
use koios_store::storeapi::PeerAccess;

use super::runtime::NodeRuntime;
use super::{BlockComponents, NodeComponents};
use crate::settings::Settings;

/// Queries of this node, and requests from other nodes.
pub struct QueryComponents {
    pub runtime: Arc<NodeRuntime>,
    connector: Arc<dyn PeerConnector>,
    /// Statistics of the fragments that this node served.
    pub served: Arc<ServedStats>,
    head_states: Arc<koios_query::HeadStates>,
    /// Endpoints outside the cluster.
    pub endpoints: Arc<EndpointSet>,
    /// Requests of other nodes that are served or wait.
    pub peer_requests: Arc<RequestAdmission>,
    /// What goes wrong on this node.
    pub problems: Arc<NodeProblems>,
    pub metrics: Arc<EngineMetrics>,
    /// `evaluation_interval`, the step of a subquery without one. Milliseconds.
    pub subquery_step_ms: Reloadable<i64>,
}

impl QueryComponents {
    /// Creates the components with the configured endpoints.
    pub fn open(settings: &Settings, runtime: Arc<NodeRuntime>, connector: Arc<dyn PeerConnector>) -> Self {
        let (ring, files) = (settings.ring.clone(), settings.args.store_sd_files.clone());
        let cluster =
            Arc::new(move || ring.membership().cluster().map_or(NO_CLUSTER.to_owned(), |id| id.to_string()));
        let endpoints = EndpointSet::new(cluster, settings.endpoints.clone(), files, runtime.clock.clone())
            // With an object store the rules select blocks, and may need their ids.
            .with_selector(settings.own_bucket.then(|| settings.selector.clone()))
            .with_config_file(crate::settings::storage::endpoint_config_file(&settings.args))
            .with_state_file(settings.args.storage_path.join("cluster").join("endpoints.json"))
            .with_default_tls(crate::settings::storage::endpoint_tls(&settings.args));
        let (ring, now) = (settings.ring.clone(), runtime.clock.clone());
        endpoints.set_peer_access(PeerAccess {
            connector: connector.clone(),
            signer: Arc::new(move |metadata| peer_auth::sign(&ring, now.now_ms(), metadata)),
        });
        let peer_requests = RequestAdmission::new(REQUESTS_MAX, super::cores(), runtime.clock.clone());
        Self {
            connector,
            served: Arc::default(),
            head_states: Arc::default(),
            endpoints: Arc::new(endpoints),
            peer_requests,
            problems: Arc::default(),
            metrics: EngineMetrics::new(settings.query_concurrency, runtime.clock.clone()),
            subquery_step_ms: settings
                .args
                .subquery_step_or(settings.config.global.evaluation_interval_ms)
                .into(),
            runtime,
        }
    }

    /// Adds the Prometheus of this node to the endpoints, if the node is a sidecar.
    ///
    /// # Errors
    /// The flag, the error, and how to fix it.
    pub fn open_sidecar(
        &self,
        settings: &Settings,
        blocks: &BlockComponents,
        me: ClusterPeer,
    ) -> Result<(), String> {
        let opened = Sidecar::open(SidecarSetup {
            args: &settings.args.sidecar,
            limits: ReadResponseLimits {
                series: settings.config.koios.query.max_series,
                bytes: settings.config.koios.query.max_bytes,
            },
            bucket: &blocks.storage.bucket,
            catalogue: &blocks.storage.catalogue.view,
            storage: &settings.args.storage_path,
            cluster_labels: &blocks.storage.external,
            replica_labels: &settings.replica_labels().names,
            clock: &self.runtime.clock,
        });
        if let Some(sidecar) = opened.map_err(|e| e.to_string())? {
            koios_actors::upload::sidecar::start(
                &self.runtime,
                &sidecar,
                blocks.storage.catalogue.role.clone(),
                self.problems.clone(),
            );
            self.endpoints.set_local_sidecar(me, sidecar.source);
        }
        Ok(())
    }

    /// Makes the servers of `remote_read:` endpoints. The result does that again after a reload.
    pub fn open_remote_reads(
        &self,
        settings: &Settings,
        components: &super::NodeComponents,
        gossip: &Arc<Gossip>,
    ) -> RemoteReads {
        let (gossip, catalogue) = (gossip.clone(), components.blocks.storage.catalogue.view.clone());
        let reads = RemoteReads {
            endpoints: self.endpoints.clone(),
            oldest: Arc::new(move || oldest_own_sample(&gossip.view(), &catalogue.load())),
            problems: self.problems.clone(),
            accounts: self.runtime.accounts.clone(),
            bytes_max: settings.config.koios.query.max_bytes,
            clock: self.runtime.clock.clone(),
            relay: components.notifier.relay.clone(),
            applied: Default::default(),
        };
        reads.apply(&settings.config);
        reads
    }

    /// Clients of all peers, with connections of their own.
    pub fn peer_clients(&self, settings: &Settings) -> PeerClients {
        let reach = Arc::new(Reachability::new(self.runtime.clock.clone()));
        PeerClients::new(settings.ring.clone(), self.runtime.clock.clone(), reach)
            .with_connector(self.connector.clone())
    }

    /// The data of this node as queries read it.
    pub fn local_querier(&self, settings: &Settings, components: &NodeComponents) -> LocalQuerier {
        let NodeComponents { ingest, blocks, .. } = components;
        let q = &settings.config.koios.query;
        let limits = FragmentLimits {
            series_max: q.fragment_max_series,
            bytes_max: q.fragment_max_bytes,
            samples_max: q.fragment_max_samples,
            split_series: q.fragment_split_series,
            split_bytes: q.fragment_split_bytes,
        };
        LocalQuerier {
            head: ingest.heads.clone(),
            head_states: self.head_states.clone(),
            block_pool: blocks.storage.block_pool.clone(),
            catalogue: blocks.storage.catalogue.view.clone(),
            pool: Arc::new(QueryCompute(self.runtime.pool.for_work(Work::Query))),
            limits: Arc::new(limits),
            thresholds: Arc::default(),
            served: self.served.clone(),
            memory: self.runtime.memory.clone(),
            peer_requests: self.peer_requests.clone(),
            problems: self.problems.clone(),
            recently_cut_blocks: {
                let storage = blocks.storage.clone();
                Arc::new(move |mint, maxt| storage.recently_cut.recent(mint, maxt))
            },
        }
    }

    /// Creates the querier. Starts the health checks of peers, the self check and the limit on concurrent queries. `local` is
    /// the data of this node.
    pub fn open_querier(
        &self,
        settings: &Settings,
        gossip: &Gossip,
        components: &NodeComponents,
    ) -> (Arc<Querier>, Arc<PeerClients>) {
        let local = self.local_querier(settings, components);
        let peers = Arc::new(self.peer_clients(settings).with_handlers(&components.cluster.calls));
        health_calls::start(&self.runtime.tasks, peers.clone(), gossip.subscribe());
        let slots = ActiveQueryTracker::start(&self.runtime, settings.query_concurrency);
        let k = &settings.config.koios;
        let limit = |flag: Option<u64>, configured| flag.filter(|n| *n > 0).unwrap_or(configured);
        let limits = QuerierLimits {
            timeout_ms: settings.query_timeout_ms,
            lookback_ms: settings.lookback_ms,
            subquery_step_ms: self.subquery_step_ms.clone(),
            fetch_bytes_max: k.query.max_bytes.max(1 << 20),
            fetch_samples_max: limit(settings.args.request_samples, k.query.max_fetched_samples),
            push_down: k.query.push_down,
            engine: EvalLimits {
                samples_max: settings.query_samples_max,
                series_max: limit(settings.args.request_series, k.query.max_series),
                bytes_max: k.query.max_bytes.max(1 << 20),
                ..EvalLimits::default()
            },
            options: settings.features.engine.clone(),
            replica_labels: settings.replica_labels(),
            auto_downsampling: settings.auto_downsampling(),
            partial_response: settings.partial_response(),
        };
        let NodeRuntime { clock, net, .. } = &*self.runtime;
        let coordinator = Coordinator {
            peers: peers.clone(),
            streams: CallStreams::new(peers.clone(), clock.clone(), net.clone()),
            old_samples: OldSamples::new(
                peers.clone(),
                gossip.subscribe(),
                local.head.clone(),
                clock.clone(),
            ),
            target_leases: koios_query::TargetLeases::new(gossip.subscribe(), clock.clone()),
            local_querier: local,
            stats: Arc::default(),
            hedger: Arc::new(Hedger::new(self.runtime.clock.clone(), k.query.hedging)),
            endpoints: self.endpoints.clone(),
        };
        let admission = Arc::new(TrackerAdmission(slots, self.metrics.clone()));
        let querier = Arc::new(
            Querier::new(coordinator, gossip.subscribe(), admission, clock.clone(), limits)
                .with_tenancy(settings.tenancy.clone()),
        );
        if k.query.self_check_interval_ms > 0 {
            let interval = Duration::from_millis(k.query.self_check_interval_ms.unsigned_abs());
            self_check::start(&self.runtime.tasks, querier.clone(), self.runtime.clock.clone(), interval);
        }
        (querier, peers)
    }
}
