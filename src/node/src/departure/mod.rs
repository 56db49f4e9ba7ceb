//! Leaving the cluster: the permission to stop, and copies of this node's blocks on the remaining nodes.
//!
//! This module has this node's vote on which node may stop (the rules are in
//! `koios_placement::stop_permission`), the departure state that it gossips, and the copies that it sends and
//! receives (`koios_actors::cluster::block_copies`), also while no node leaves (`second_copies`). The order of the shutdown
//! steps is in `shutdown`.

pub mod block_copies;
pub mod copy_messages;
pub mod permission;
pub mod safe_to_stop_command;
pub mod second_copies;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use koios_actors::cluster::block_copies::{CopyDestination, SharedCopies};
use koios_actors::cluster::membership::peers_have_catalogue_now;
use koios_actors::cluster::{CopyReceiver, CopyStats};
use koios_cluster::view::departure::Departure;
use koios_cluster::{Gossip, UnreplicatedTracker};
use koios_peer::PeerClients;
use koios_placement::stop_permission;
use koios_placement::stop_permission::{Vote, VoteRequest, Voter};
use koios_telemetry::Registry;
use parking_lot::Mutex;
use serde_json::Value;

use crate::admin_actions::AdminActions;
use crate::components::NodeComponents;
use crate::settings::Settings;

/// Name of the report that requests a vote.
pub const VOTE: &str = "vote";

/// State of this node's shutdown, and its part in the shutdown of others.
pub struct NodeDeparture {
    pub components: Arc<NodeComponents>,
    pub gossip: Arc<Gossip>,
    admin: Arc<AdminActions>,
    /// Separate connections, so that copying does not delay requests.
    peers: PeerClients,
    generation: u64,
    voter: Mutex<Voter>,
    /// Whether this node was told to stop.
    told: Arc<AtomicBool>,
    /// Whether this node will restart with its data directory.
    returns: AtomicBool,
    /// Whether an operator requested the permission to stop, and not for a restart: the node leaves
    /// permanently.
    leaves: AtomicBool,
    /// Receives copies of blocks.
    receiver: CopyReceiver,
    /// Statistics of copies to other nodes.
    pub copied: Arc<CopyStats>,
}

/// The times of copies that may be surplus. Earlier versions noted none, so without the file all times count.
fn unchecked_copies(s: &Settings, now_ms: i64) -> UnreplicatedTracker {
    let path = s.args.storage_path.join("cluster").join("received.json");
    let mut unchecked = UnreplicatedTracker::open_until(&path, now_ms);
    if !path.exists() {
        unchecked.add_range(i64::MIN, now_ms);
    }
    unchecked
}

impl NodeDeparture {
    /// Creates the state for start `generation` of this node. Gossip must run.
    pub fn open(admin: &Arc<AdminActions>, s: &Settings, generation: u64, gossip: &Arc<Gossip>) -> Arc<Self> {
        let f = &admin.components;
        let told = Arc::new(AtomicBool::new(false));
        let destination = match f.blocks.bucket.local_root().filter(|_| s.own_bucket) {
            Some(root) => CopyDestination::Directory(root.to_path_buf()),
            None => CopyDestination::Shared(SharedCopies {
                bucket: f.blocks.bucket.clone(),
                node: admin.node.clone(),
                catalogue: f.blocks.catalogue.clone(),
                own_blocks: f.blocks.block_pool.own_blocks().clone(),
                peers_see: peers_have_catalogue_now(gossip, &f.blocks.catalogue.view),
            }),
        };
        let receiver = CopyReceiver {
            dir: s.args.storage_path.join("copies"),
            destination,
            catalogue: f.blocks.catalogue.clone(),
            block_pool: f.blocks.block_pool.clone(),
            pool: f.runtime.pool.clone(),
            clock: f.runtime.clock.clone(),
            stops: told.clone(),
            unchecked: Arc::new(Mutex::new(unchecked_copies(s, f.runtime.clock.now_ms()))),
        };
        gossip.update_record(|r| r.departure = Departure::Stays);
        Arc::new(Self {
            components: f.clone(),
            admin: admin.clone(),
            gossip: gossip.clone(),
            peers: f.queries.peer_clients(s),
            generation,
            voter: Mutex::default(),
            told,
            returns: AtomicBool::new(false),
            leaves: AtomicBool::new(false),
            receiver,
            copied: Arc::default(),
        })
    }

    /// The shared bucket; `None` if the bucket belongs to this node alone.
    fn shared_copies(&self) -> Option<&SharedCopies> {
        match &self.receiver.destination {
            CopyDestination::Shared(shared) => Some(shared),
            CopyDestination::Directory(_) => None,
        }
    }

    /// This node's vote on a request of a peer or of itself.
    pub fn vote(&self, ask: &VoteRequest) -> Vote {
        let view = self.gossip.view();
        let stage = |node: &str, generation| stop_permission::stage(&view, node, generation);
        let leaving = stop_permission::leaving_node(&view, &ask.node);
        let now_ns = self.components.runtime.clock.mono_ns();
        let holder = self.voter.lock().answer(now_ns, ask, &stage, leaving);
        Vote { holder, stops: self.told.load(Ordering::Acquire) }
    }

    /// Answers a peer's request for a vote, or for how much of a block this node has.
    pub fn report(&self, word: &str, ask: &Value) -> Option<Value> {
        match word {
            VOTE => {
                let ask: VoteRequest = serde_json::from_value(ask.clone()).ok()?;
                serde_json::to_value(self.vote(&ask)).ok()
            }
            copy_messages::REPORT => {
                let offer = serde_json::from_value(ask.clone()).ok()?;
                serde_json::to_value(self.receiver.offer(&offer)).ok()
            }
            _ => None,
        }
    }

    /// Exports metrics about copies to other nodes.
    pub fn export(self: &Arc<Self>, registry: &Registry) {
        let (copied, me) = (self.copied.clone(), self.clone());
        registry.collector(move |e| {
            let ranges = me.components.cluster.unreplicated.lock().ranges().len();
            let backlog = me.gossip.record().copies.and_then(|c| c.backlog).unwrap_or_default();
            for (name, help, value) in [
                (
                    "koios_single_copy_ranges",
                    "Number of time ranges of which only this node may have a copy.",
                    ranges as u64,
                ),
                (
                    "koios_single_copy_bytes",
                    "Size of the blocks that this node still copies because no other node has them.",
                    backlog.bytes,
                ),
            ] {
                e.gauge(name, help, &[], value as f64);
            }
            for (name, help, counter) in [
                (
                    "koios_block_copies_total",
                    "Total number of copies of blocks that other nodes accepted.",
                    &copied.copies,
                ),
                (
                    "koios_block_copies_failed_total",
                    "Total number of copies of blocks that a node did not accept.",
                    &copied.failed,
                ),
                (
                    "koios_block_copy_bytes_total",
                    "Total bytes of block copies sent to other nodes.",
                    &copied.bytes,
                ),
            ] {
                e.counter(name, help, &[], counter.load(Ordering::Relaxed) as f64);
            }
        });
    }

    /// Gossips the departure state of this node.
    fn publish(&self, departure: Departure) {
        self.gossip.update_record(|r| r.departure = departure);
    }
}
