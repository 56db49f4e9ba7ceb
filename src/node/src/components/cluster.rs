//! The state of this node in the cluster: time ranges without a copy on another node or in another zone, lost
//! data, and the view on which scrape assignments are based.

use std::sync::Arc;

use koios_actors::actix_ext::Mailbox;
use koios_actors::cluster::membership::Membership;
use koios_cluster::{ClusterView, Gossip};
use koios_ledger::SharedLedger;
use koios_membership::MembershipSetup;
use koios_peer_calls::PeerCalls;
use koios_security::NodeSecurity;
use tokio::sync::watch;

use super::NodeComponents;
use super::runtime::NodeRuntime;
use crate::settings::Settings;

/// The cluster state of this node.
pub struct ClusterComponents {
    pub runtime: Arc<NodeRuntime>,
    pub security: Arc<NodeSecurity>,
    /// The calls of peers that this node answers.
    pub calls: PeerCalls,
    /// Which data of this node is unreplicated or lost.
    pub ledger: SharedLedger,
    /// The view on which scrape assignments are based.
    pub ownership_view: watch::Sender<Arc<ClusterView>>,
    /// Bytes on connections that peers opened.
    pub peer_bytes: Arc<koios_security::counted_stream::PeerBytes>,
}

impl ClusterComponents {
    /// Loads the state of earlier starts.
    pub fn open(settings: &Settings, runtime: Arc<NodeRuntime>, security: Arc<NodeSecurity>) -> Self {
        let state = settings.args.storage_path.join("cluster");
        Self {
            ledger: SharedLedger::open(&state, runtime.clock.now_ms()),
            ownership_view: watch::Sender::default(),
            peer_bytes: Arc::default(),
            calls: PeerCalls::default(),
            security,
            runtime,
        }
    }

    /// Starts the membership actor.
    pub fn open_membership(
        &self,
        settings: &Settings,
        gossip: &Arc<Gossip>,
        components: &NodeComponents,
    ) -> Mailbox<Membership> {
        let NodeComponents { ingest, blocks, .. } = components;
        let retention = blocks.series_retention.clone();
        let setup = MembershipSetup {
            gossip: gossip.clone(),
            heads: ingest.heads.clone(),
            failures: ingest.router.failures.clone(),
            catalogue: blocks.storage.catalogue.clone(),
            ledger: self.ledger.clone(),
            ownership_view: self.ownership_view.clone(),
            longest_retention_ms: Arc::new(move || retention.plan().longest_ms()),
            replicas: settings.config.koios.scrape.replicas,
            warmup_state: blocks.warmup_state.clone(),
            settled_ns: settings.config.koios.store.rebalance_delay_ms.max(0) as u64 * 1_000_000,
            load: {
                let scrape_load = ingest.scrape_load.clone();
                Arc::new(move || scrape_load.gossiped_load())
            },
            clock: self.runtime.clock.clone(),
        };
        Membership::start(&self.runtime, setup)
    }
}
