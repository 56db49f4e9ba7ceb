//! Wires what keeps data safe while nodes come and go: admin actions and deletions, copies of blocks, the removal of dead
//! nodes, and the departure of this node.

use std::sync::Arc;

use koios_actors::cluster::block_copies;
use koios_actors::cluster::departure::DepartureHandle;
use koios_actors::compaction::AdminActions;
use koios_block_copies::departure::DepartureSetup;
use koios_block_copies::{CopyExchange, CopyReceiver, PlacementSetup, SecondCopies};
use koios_deletion::{DeletionSetup, Deletions};
use koios_membership::NodeRemoval;
use koios_membership::lost_data::LostData;
use koios_scheduled_backup::{OwnCluster, ScheduledBackups};

use super::{NodeComponents, Wiring};

/// Time between the timestamp of a scrape and its start, and for storing its samples, milliseconds.
const STORING_MS: i64 = 1_000;

/// The handles that the API and the shutdown need.
pub struct DepartureComponents {
    pub admin: Arc<AdminActions>,
    pub copies: Arc<CopyExchange>,
    pub actor: DepartureHandle,
    pub removal: Arc<NodeRemoval>,
    pub lost_data: LostData,
}

impl DepartureComponents {
    /// Starts the departure actor, the removal of dead nodes and second copies, and answers the calls of peers.
    pub fn start(wiring: Wiring<'_>) -> Self {
        let Wiring { settings, me, components, gossip, peers, .. } = wiring;
        let NodeComponents { runtime, blocks, cluster, .. } = components;
        let (admin, ring) = (admin_actions(wiring), settings.ring.clone());
        let copies = Arc::new(CopyExchange {
            receiver: CopyReceiver {
                storage: blocks.storage.clone(),
                local: blocks.compaction.own().cloned(),
                stops: Arc::default(),
            },
            peers: Arc::new(components.queries.peer_clients(settings)),
            checked_peers: peers.clone(),
            deletions: admin.deletions.clone(),
            gossip: gossip.clone(),
            querier: wiring.querier.clone(),
            cluster: Arc::new(move || {
                ring.membership().cluster().map(|id| id.to_string()).unwrap_or_default()
            }),
            stats: Arc::default(),
        });
        let setup = DepartureSetup {
            gossip: gossip.clone(),
            peers: copies.peers.clone(),
            generation: me.generation.value,
            stops: copies.receiver.stops.clone(),
            storage: blocks.storage.clone(),
            local: blocks.compaction.own().cloned(),
            copies: second_copies(wiring, &copies, "leaving-copies"),
            warmup_state: blocks.warmup_state.clone(),
        };
        let actor = DepartureHandle::start(setup, runtime);
        let removal = Arc::new(NodeRemoval {
            gossip: gossip.clone(),
            ledger: cluster.ledger.clone(),
            catalogue: blocks.storage.catalogue.clone(),
            state_dir: settings.args.storage_path.join("cluster"),
            after_ms: settings.config.koios.cluster.dead_node_retention_ms,
            events: components.events.clone(),
            clock: runtime.clock.clone(),
        });
        removal.start(&runtime.tasks);
        block_copies::start(
            second_copies(wiring, &copies, "cut-copies"),
            wiring.peers.clone(),
            &runtime.tasks,
        );
        let calls = &cluster.calls;
        koios_membership::join::register(calls, gossip);
        admin.register(calls);
        let lost_data =
            LostData { gossip: gossip.clone(), peers: peers.clone(), ledger: cluster.ledger.clone() };
        lost_data.register(calls);
        copies.register(calls);
        actor.register(calls);
        Self { admin, copies, actor, removal, lost_data }
    }
}

/// Starts the backups that `koios.backup` asks for.
pub fn start_backups(wiring: Wiring<'_>, api: &crate::node_api::NodeApiHandler) -> Result<(), String> {
    let Some(section) = &wiring.settings.config.koios.backup else { return Ok(()) };
    let (rules, calls) = (api.rules.rules.clone(), wiring.components.cluster.calls.clone());
    let stored_rules = Box::new(move || rules.stored_groups());
    let cluster = OwnCluster { copies: api.departure.copies.clone(), calls, stored_rules };
    ScheduledBackups::start(section, cluster, wiring.registry).map_err(|why| format!("koios.backup: {why}"))
}

fn admin_actions(wiring: Wiring<'_>) -> Arc<AdminActions> {
    let Wiring { me, components, gossip, peers, .. } = wiring;
    let NodeComponents { runtime, ingest, blocks, queries, .. } = components;
    let setup = DeletionSetup {
        born_ms: (me.generation.born / 1_000_000) as i64,
        has_tenants: ingest.tenancy.is_some(),
        tasks: runtime.tasks.clone(),
        gossip: gossip.clone(),
        peers: peers.clone(),
        problems: queries.problems.clone(),
        pending_copies: ingest.pending_copies.clone(),
        compaction: blocks.compaction.clone(),
        retention: blocks.series_retention.clone(),
    };
    Arc::new(AdminActions {
        storage: blocks.storage.clone(),
        compactor: blocks.compaction.own().map(|_| blocks.local_compactor.clone()),
        shared_compaction: blocks.shared_compaction.clone(),
        deletions: Arc::new(Deletions::open(blocks.storage.clone(), setup, wiring.documents)),
    })
}

/// What makes second copies, with the directory `out_dir` below the storage path.
fn second_copies(wiring: Wiring<'_>, copies: &Arc<CopyExchange>, out_dir: &str) -> SecondCopies {
    let Wiring { settings, components, .. } = wiring;
    let NodeComponents { ingest, cluster, queries, .. } = components;
    let applied = ingest.applied.clone();
    SecondCopies {
        placement: PlacementSetup {
            out_dir: settings.args.storage_path.join(out_dir),
            connect: copies.connector(),
            storage: copies.receiver.storage.clone(),
            stats: copies.stats.clone(),
        },
        gossip: copies.gossip.clone(),
        reports: cluster.calls.reports().clone(),
        problems: queries.problems.clone(),
        scrape_late_ms: Arc::new(move || {
            let jobs = applied.lock();
            let timeouts = jobs.configured.iter().chain(&jobs.own).map(|job| job.scrape_timeout_ms);
            timeouts.max().unwrap_or(0) + STORING_MS
        }),
        shares: settings.config.koios.scrape.replicas > 1,
    }
}
