//! Peers that are listed with `--cluster.static-peer`, for networks without UDP.
//!
//! Every gossip interval, each peer is asked for its record over the authenticated RPC between nodes. The
//! response goes into the same view as gossip (`koios_cluster::gossip::peer_record`). If an address does not respond,
//! its name is looked up again. The list may contain this node itself, which is recognized by its name.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use koios_cluster::gossip::peer_record;
use koios_cluster::{Gossip, Liveness, Member, NodeRecord, join};
use koios_peer_calls::{CallError, PeerClients};
use koios_runtime::Tasks;

use crate::join::Record;

/// Timeout for one response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of static peers.
const PEERS_MAX: usize = 256;

/// Requests the records of the static peers.
#[derive(Clone)]
pub struct StaticPeers {
    /// Their gRPC addresses, as configured.
    pub addresses: Vec<String>,
    /// Time between two requests to a peer.
    pub interval: Duration,
    /// Takes the records.
    pub gossip: Arc<Gossip>,
    /// Connections to the peers.
    pub peers: Arc<PeerClients>,
}

impl StaticPeers {
    /// Starts the loop, if there are static peers.
    pub fn start(self, tasks: &Tasks) {
        if !self.addresses.is_empty() {
            tasks.supervise("static-peers", self, Self::run);
        }
    }

    /// Each peer has its own pace, so that a slow lookup does not make the records of the others old.
    async fn run(self) {
        futures::future::join_all(self.addresses.iter().take(PEERS_MAX).map(|peer| self.follow(peer))).await;
    }

    async fn follow(&self, peer: &str) {
        let mut known = None;
        let mut ticker = tokio::time::interval(self.interval);
        ticker.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            ticker.tick().await;
            let found = self.find_record(peer, known.take()).await;
            koios_telemetry::log_state!(found.as_ref().err(), "static peer does not respond", peer = peer);
            if let Ok((address, peer_record)) = found {
                known = Some(address);
                self.gossip.add_peer_record(peer_record);
            }
        }
    }

    /// From the first address of the peer that responds.
    async fn find_record(
        &self,
        peer: &str,
        known: Option<SocketAddr>,
    ) -> Result<(SocketAddr, peer_record::PeerRecord), String> {
        let addresses = match known {
            Some(address) => vec![address],
            None => join::resolve(peer).await.map_err(|e| e.to_string())?,
        };
        let mut failure = None;
        for address in addresses {
            match request_record(peer, address, &self.peers).await {
                Ok(record) => return Ok((address, record)),
                Err(why) => failure = failure.or(Some(why.to_string())),
            }
        }
        Err(failure.unwrap_or_default())
    }
}

/// The record of the node at a gRPC address. `peer` is its name in messages.
///
/// # Errors
/// Why there is none.
pub async fn request_record(
    peer: &str,
    address: SocketAddr,
    peers: &PeerClients,
) -> Result<peer_record::PeerRecord, CallError> {
    // Only its address is known.
    let unknown = Member {
        name: peer.to_owned(),
        generation: 0,
        gossip: address,
        liveness: Liveness::Alive,
        record: NodeRecord::new("", address, address),
    };
    let response = peers.call::<Record>(&unknown, &(), RESPONSE_TIMEOUT).await?;
    peer_record::decode(response).map_err(|e| CallError::Malformed(e.to_string()))
}
