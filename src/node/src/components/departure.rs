//! Wires what keeps data safe while nodes come and go: admin actions and deletions, copies of blocks, the removal of dead
//! nodes, and the departure of this node.

use std::sync::Arc;

use koios_actors::admin::{AdminActions, AdminSetup};
use koios_actors::cluster::block_copies::{
    CopyDestination, CopyExchange, PlacementSetup, SecondCopiesSetup, SharedCopies, SurplusCopies,
};
use koios_actors::cluster::departure::{DepartureHandle, DepartureSetup};
use koios_actors::cluster::membership::{peers_have_catalogue_now, publish_unreplicated_now};
use koios_actors::cluster::{CopyReceiver, NodeRemoval, SecondCopies};
use koios_cluster::Gossip;
use koios_peer::PeerClients;
use parking_lot::Mutex;

use super::NodeComponents;
use crate::identity::Identity;
use crate::settings::Settings;

/// Time between the timestamp of a scrape and its start, and for storing its samples, milliseconds.
const STORING_MS: i64 = 1_000;

/// The handles that the API and the shutdown need.
pub struct DepartureComponents {
    pub admin: Arc<AdminActions>,
    pub copies: Arc<CopyExchange>,
    pub actor: DepartureHandle,
    pub removal: Arc<NodeRemoval>,
}

impl DepartureComponents {
    /// Starts the departure actor, the removal of dead nodes and second copies, and answers the calls of peers.
    pub fn start(
        settings: &Settings,
        me: &Identity,
        components: &NodeComponents,
        gossip: &Arc<Gossip>,
        peers: &Arc<PeerClients>,
    ) -> Self {
        let NodeComponents { runtime, ingest, blocks, cluster, .. } = components;
        let admin = admin_actions(settings, me, components, gossip, peers);
        let copies = Arc::new(CopyExchange {
            receiver: copy_receiver(settings, me, components, gossip),
            peers: Arc::new(components.queries.peer_clients(settings)),
            deletions: admin.deletions.clone(),
            heads: ingest.heads.clone(),
            gossip: gossip.clone(),
            unreplicated: cluster.unreplicated.clone(),
            zone_unreplicated: cluster.zone_unreplicated.clone(),
            stats: Arc::default(),
        });
        let setup = DepartureSetup {
            gossip: gossip.clone(),
            peers: copies.peers.clone(),
            generation: me.generation.value,
            stops: copies.receiver.stops.clone(),
            own_bucket: blocks.bucket.local_root().filter(|_| settings.own_bucket).map(Into::into),
            compactor: blocks.compactor.clone(),
            placement: placement(settings, &copies, "leaving-copies"),
            catalogue: blocks.catalogue.clone(),
            heads: ingest.heads.clone(),
            warmup_state: blocks.warmup_state.clone(),
            unreplicated: cluster.unreplicated.clone(),
            zone_unreplicated: cluster.zone_unreplicated.clone(),
        };
        let actor = DepartureHandle::start(setup, runtime);
        let removal = Arc::new(NodeRemoval {
            gossip: gossip.clone(),
            unreplicated: cluster.unreplicated.clone(),
            state_dir: settings.args.storage_path.join("cluster"),
            after_ms: settings.config.koios.cluster.dead_node_retention_ms,
            clock: runtime.clock.clone(),
        });
        removal.start(&runtime.tasks);
        SecondCopies::start(second_copies(settings, components, &copies), &runtime.tasks);
        let calls = &cluster.calls;
        koios_actors::cluster::join::register(calls, gossip);
        admin.register(calls);
        copies.register(calls);
        actor.register(calls);
        Self { admin, copies, actor, removal }
    }

    /// Starts to remove surplus copies, if the bucket belongs to this node alone. Its compactor must be open.
    pub fn start_surplus_removal(&self, components: &NodeComponents) {
        let Some((_, local)) = components.blocks.compactor.get() else { return };
        let deletions = self.admin.deletions.clone();
        let surplus = SurplusCopies {
            cutting: components.blocks.cutting.clone(),
            is_deleting: Box::new(move || deletions.has_unfinished()),
            local: local.clone(),
            unchecked: self.copies.receiver.unchecked.clone(),
            heads: components.ingest.heads.clone(),
            moved: components.blocks.moved.clone(),
            gossip: self.copies.gossip.clone(),
            connect: self.copies.connector(),
        };
        surplus.start(&components.runtime.tasks);
    }
}

fn admin_actions(
    settings: &Settings,
    me: &Identity,
    components: &NodeComponents,
    gossip: &Arc<Gossip>,
    peers: &Arc<PeerClients>,
) -> Arc<AdminActions> {
    let NodeComponents { runtime, ingest, blocks, queries, .. } = components;
    AdminActions::open(AdminSetup {
        enabled: settings.args.web_enable_admin_api,
        storage: settings.args.storage_path.clone(),
        born_ms: (me.generation.born / 1_000_000) as i64,
        own_bucket: settings.own_bucket,
        has_tenants: ingest.tenancy.is_some(),
        runtime: runtime.clone(),
        gossip: gossip.clone(),
        peers: peers.clone(),
        problems: queries.problems.clone(),
        heads: ingest.heads.clone(),
        router: ingest.router.clone(),
        pending_copies: ingest.pending_copies.clone(),
        external: blocks.external.clone(),
        bucket: blocks.bucket.clone(),
        catalogue: blocks.catalogue.clone(),
        block_pool: blocks.block_pool.clone(),
        cutting: blocks.cutting.clone(),
        moved: blocks.moved.clone(),
        compactor: blocks.compactor.clone(),
        leases: blocks.leases.clone(),
        shared_compaction: blocks.shared_compaction.clone(),
    })
}

fn copy_receiver(
    settings: &Settings,
    me: &Identity,
    components: &NodeComponents,
    gossip: &Arc<Gossip>,
) -> CopyReceiver {
    let NodeComponents { runtime, blocks, .. } = components;
    let destination = match blocks.bucket.local_root().filter(|_| settings.own_bucket) {
        Some(root) => CopyDestination::Directory(root.to_path_buf()),
        None => CopyDestination::Shared(SharedCopies {
            bucket: blocks.bucket.clone(),
            node: me.name.clone(),
            catalogue: blocks.catalogue.clone(),
            own_blocks: blocks.block_pool.own_blocks().clone(),
            peers_see: peers_have_catalogue_now(gossip, &blocks.catalogue.view),
        }),
    };
    let storage = &settings.args.storage_path;
    let unchecked = SurplusCopies::open_unchecked(&storage.join("cluster"), runtime.clock.now_ms());
    CopyReceiver {
        dir: storage.join("copies"),
        destination,
        catalogue: blocks.catalogue.clone(),
        block_pool: blocks.block_pool.clone(),
        pool: runtime.pool.clone(),
        clock: runtime.clock.clone(),
        stops: Arc::default(),
        unchecked: Arc::new(Mutex::new(unchecked)),
    }
}

/// The dependencies for copies to other nodes, with the directory `out_dir` below the storage path.
fn placement(settings: &Settings, copies: &CopyExchange, out_dir: &str) -> PlacementSetup {
    PlacementSetup {
        out_dir: settings.args.storage_path.join(out_dir),
        connect: copies.connector(),
        pool: copies.receiver.pool.clone(),
        clock: copies.receiver.clock.clone(),
        stats: copies.stats.clone(),
    }
}

fn second_copies(
    settings: &Settings,
    components: &NodeComponents,
    copies: &CopyExchange,
) -> SecondCopiesSetup {
    let NodeComponents { ingest, blocks, cluster, .. } = components;
    let applied = ingest.applied.clone();
    SecondCopiesSetup {
        bucket: blocks.bucket.clone(),
        shared: match &copies.receiver.destination {
            CopyDestination::Shared(shared) => Some(shared.clone()),
            CopyDestination::Directory(_) => None,
        },
        block_range_ms: settings.config.koios.storage.block_range_ms,
        placement: placement(settings, copies, "cut-copies"),
        external: blocks.external.clone(),
        heads: ingest.heads.clone(),
        router: ingest.router.clone(),
        catalogue: blocks.catalogue.clone(),
        change_lock: blocks.cutting.clone(),
        unreplicated: cluster.unreplicated.clone(),
        zone_unreplicated: cluster.zone_unreplicated.clone(),
        publish: publish_unreplicated_now(&copies.gossip, &cluster.unreplicated, &cluster.zone_unreplicated),
        gossip: copies.gossip.clone(),
        late_ms: Arc::new(move || {
            let jobs = applied.lock();
            let longest = jobs.configured.iter().chain(&jobs.own).map(|j| j.scrape_timeout_ms).max();
            longest.unwrap_or(0) + STORING_MS
        }),
        shares: settings.config.koios.scrape.replicas > 1,
    }
}
