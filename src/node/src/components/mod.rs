//! The components of a node.
//!
//! Each component has the handles of its actors: ingestion (`ingest`), the bucket and its blocks (`blocks`),
//! the cluster state (`cluster`) and queries (`queries`). All of them run on `runtime`. A component starts
//! its own actors, and gets other components as parameters where it needs them. The logic is in the other
//! crates.

mod blocks;
mod cluster;
mod compaction;
pub mod configuration;
mod departure;
pub mod gossip;
mod ingest;
mod queries;
pub mod remote_write;
pub mod rules;
mod runtime;
pub mod security;
mod status;
mod storage;
pub mod tenants;
mod wal_archive;

use std::sync::Arc;

use koios_cluster::{EventLog, Gossip, NodeRole};
use koios_model::Clock;
use koios_node_bucket::operation_check::OperationCheck;
use koios_notifier::Notifier;
use koios_objstore::Bucket;
use tokio::runtime::Handle;

pub use blocks::BlockComponents;
pub use cluster::ClusterComponents;
pub use departure::{DepartureComponents, start_backups};
pub use ingest::{IngestComponents, shard_options};
pub use queries::QueryComponents;
pub use runtime::NodeRuntime;
pub use storage::open_bucket;

use crate::identity::Identity;
use crate::settings::Settings;
use koios_security::NodeSecurity;

/// Everything that is created before the node joins the cluster.
pub struct NodeComponents {
    pub runtime: Arc<NodeRuntime>,
    pub notifier: Arc<Notifier>,
    pub events: Arc<EventLog>,
    pub ingest: Arc<IngestComponents>,
    pub blocks: BlockComponents,
    pub cluster: ClusterComponents,
    pub queries: QueryComponents,
    /// The section `otlp` in force.
    pub otlp: koios_model::Reloadable<koios_config::OtlpConfig>,
}

/// What the components that start after the querier are built from.
#[derive(Clone, Copy)]
pub struct Wiring<'a> {
    pub settings: &'a Settings,
    pub me: &'a Identity,
    pub components: &'a NodeComponents,
    pub gossip: &'a Arc<Gossip>,
    pub peers: &'a Arc<koios_peer_calls::PeerClients>,
    pub querier: &'a Arc<koios_query::Querier>,
    pub frontend: &'a Arc<koios_frontend::Frontend>,
    pub registry: &'a koios_telemetry::Registry,
    pub documents: &'a Arc<koios_documents::Documents>,
    /// The versions of jobs and rule groups.
    pub registers: &'a Arc<koios_documents::Driver<koios_versions::Registers>>,
}

impl NodeComponents {
    /// Creates the components: shards without a WAL, and a bucket that is not read yet.
    pub fn new(
        settings: &Settings,
        me: &Identity,
        clock: Arc<dyn Clock>,
        net: Handle,
        bucket: Bucket,
        security: Arc<NodeSecurity>,
    ) -> Self {
        let runtime = Arc::new(runtime::open(clock, net, settings.config.koios.node.reserved_memory));
        let (queues, config) = (settings.args.alerting.queue_options(), settings.notifier.clone());
        crate::settings::alerting::check_external_labels(&config, settings.node_name.as_deref());
        let ingest = Arc::new(IngestComponents::open(settings, runtime.clone()));
        let cluster = ClusterComponents::open(settings, runtime.clone(), security.clone());
        Self {
            notifier: Notifier::new(queues, config, runtime.clock.clone(), runtime.tasks.clone()),
            events: EventLog::new(runtime.clock.clone()),
            blocks: BlockComponents::open(settings, me, runtime.clone(), &ingest, &cluster, bucket),
            ingest,
            cluster,
            queries: QueryComponents::open(settings, runtime.clone(), security.peers.clone()),
            otlp: settings.args.otlp.apply(&settings.config.otlp).into(),
            runtime,
        }
    }

    /// Starts to test the operations of the bucket, if this node writes to it.
    pub fn check_bucket(&self, settings: &Settings) {
        let (compact, storage) = (&settings.config.koios.compact, &self.blocks.storage);
        let compacts = compact.enabled && settings.roles.has(NodeRole::Compact);
        let has_compactor = compact.only_node.is_some() || settings.args.overrides.compacts_all_blocks;
        if compacts || settings.stores_samples() {
            let check = OperationCheck {
                bucket: storage.bucket.clone(),
                node: storage.node.clone(),
                compaction_needs_conditions: compacts && !has_compactor,
                problems: self.queries.problems.clone(),
            };
            check.start(&self.runtime.tasks);
        }
    }
}

/// Number of cores. There is one compute thread per core.
fn cores() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}
