//! Peers that are listed with `--cluster.static-peer`, for networks without UDP.
//!
//! Every gossip interval, each peer is asked for its record over the authenticated RPC between nodes. The
//! response goes into the same view as gossip (`koios_cluster::gossip::peer_record`). If an address does not respond,
//! its name is looked up again. The list may contain this node itself, which is recognized by its name.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use koios_cluster::gossip::peer_record;
use koios_cluster::{Gossip, Liveness, Member, NodeRecord};
use koios_peer::PeerClients;
use koios_runtime::Tasks;

use super::join::Record;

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

    async fn run(self) {
        let Self { addresses, interval, gossip, peers } = self;
        let mut found: HashMap<String, SocketAddr> = HashMap::new();
        let mut faults: HashMap<String, String> = HashMap::new();
        let mut ticker = tokio::time::interval(interval);
        ticker.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            ticker.tick().await;
            let requests = addresses
                .iter()
                .take(PEERS_MAX)
                .map(|peer| request_record(peer, found.get(peer).copied(), &peers));
            for (peer, response) in addresses.iter().zip(futures::future::join_all(requests).await) {
                match response {
                    Ok((address, peer_record)) => {
                        found.insert(peer.clone(), address);
                        if faults.remove(peer).is_some() {
                            tracing::info!(peer, node = peer_record.name, "static peer responds");
                        }
                        gossip.add_peer_record(peer_record);
                    }
                    Err(why) => {
                        found.remove(peer);
                        if faults.get(peer) != Some(&why) {
                            tracing::warn!(peer, err = why, "static peer does not respond");
                            faults.insert(peer.clone(), why);
                        }
                    }
                }
            }
        }
    }
}

async fn request_record(
    peer: &str,
    known: Option<SocketAddr>,
    peers: &PeerClients,
) -> Result<(SocketAddr, peer_record::PeerRecord), String> {
    let address = match known {
        Some(address) => address,
        None => {
            let found = tokio::time::timeout(RESPONSE_TIMEOUT, tokio::net::lookup_host(peer)).await;
            let found = found.map_err(|_| "the name lookup timed out".to_owned())?;
            found.map_err(|e| e.to_string())?.next().ok_or("the host name does not resolve")?
        }
    };
    // Only its address is known.
    let unknown = Member {
        name: peer.to_owned(),
        generation: 0,
        gossip: address,
        liveness: Liveness::Alive,
        record: NodeRecord::new("", address, address),
    };
    let response =
        peers.call::<Record>(&unknown, &(), RESPONSE_TIMEOUT).await.map_err(|e| e.message().to_owned())?;
    Ok((address, peer_record::decode(&response.0).map_err(|e| e.to_string())?))
}
