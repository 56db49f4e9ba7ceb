//! The vote of this node on which node may stop, and what an operator has announced of its own stop.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use koios_bucket_compaction::LocalBucket;
use koios_cluster::Gossip;
use koios_cluster::view::departure::Departure;
use koios_node_storage::{NodeStorage, WarmupState};
use koios_peer_calls::PeerClients;
use koios_placement::stop_permission::{self, Vote, VoteRequest, Voter};
use parking_lot::Mutex;

use crate::second_copies::SecondCopies;

koios_peer_calls::peer_call! {
    /// Requests the vote of a node.
    pub VoteCall = Read("vote", VoteRequest) -> Vote;
}

/// Dependencies of the departure actor.
pub struct DepartureSetup {
    /// The head and the blocks of this node.
    pub storage: Arc<NodeStorage>,
    /// The gossip service.
    pub gossip: Arc<Gossip>,
    /// Connections to the peers.
    pub peers: Arc<PeerClients>,
    /// Generation of this process.
    pub generation: u64,
    /// Set when this node was told to stop.
    pub stops: Arc<AtomicBool>,
    /// The bucket, if it belongs to this node alone.
    pub local: Option<Arc<LocalBucket>>,
    /// Repairs its blocks. It has a directory of its own, because the repair of the ledger may still run.
    pub copies: SecondCopies,
    /// Learns that the other nodes have all data of this one.
    pub warmup_state: Arc<WarmupState>,
}

/// What outlives a restart of the actor.
pub struct DepartureState {
    /// Its dependencies.
    pub setup: DepartureSetup,
    voter: Mutex<Voter>,
    /// Whether this node will restart with its data directory.
    pub(crate) returns: AtomicBool,
    /// Whether an operator requested the permission to stop, and not for a restart: the node leaves permanently.
    pub(crate) leaves: AtomicBool,
}

impl DepartureState {
    /// A node that stays and has not voted.
    pub fn new(setup: DepartureSetup) -> Self {
        Self { setup, voter: Mutex::default(), returns: false.into(), leaves: false.into() }
    }

    /// This node's vote on a request of a peer or of itself.
    pub fn vote(&self, request: &VoteRequest) -> Vote {
        let view = self.setup.gossip.view();
        let stage = |node: &str, generation| stop_permission::stage(&view, node, generation);
        let leaving = stop_permission::leaving_node(&view, &request.node);
        let holder = self.voter.lock().answer(self.setup.storage.clock.mono_ns(), request, &stage, leaving);
        Vote { holder, stops: self.setup.stops.load(Ordering::Acquire) }
    }

    /// Gossips the departure state of this node.
    pub fn publish(&self, departure: Departure) {
        self.setup.gossip.update_record(|r| r.departure = departure);
    }
}
