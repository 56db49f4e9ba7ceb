//! Peers that are listed with `--cluster.static-peer`, for networks without UDP.
//!
//! Every gossip interval, each peer is asked for its record over the authenticated RPC between nodes. The
//! response goes into the same view as gossip (`koios_cluster::gossip::peer_record`). If an address does not respond,
//! its name is looked up again. The list may contain this node itself, which is recognized by its name. The
//! task ends with the gossip service.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use koios_cluster::gossip::peer_record;
use koios_cluster::{Gossip, Liveness, Member, NodeRecord};
use koios_peer::PeerClients;
use tokio::runtime::Handle;

/// Timeout for one response.
const PATIENCE: Duration = Duration::from_secs(2);
/// Maximum number of static peers.
pub const PEERS_MAX: usize = 256;

/// Starts the task.
pub fn follow(
    net: &Handle,
    named: Vec<String>,
    interval: Duration,
    gossip: &Arc<Gossip>,
    peers: &Arc<PeerClients>,
) {
    if named.is_empty() {
        return;
    }
    let (gossip, peers) = (Arc::downgrade(gossip), peers.clone());
    net.spawn(async move {
        let mut found: HashMap<String, SocketAddr> = HashMap::new();
        let mut faults: HashMap<String, String> = HashMap::new();
        let mut ticker = tokio::time::interval(interval);
        ticker.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            ticker.tick().await;
            let Some(gossip) = gossip.upgrade() else { return };
            let asks = named.iter().take(PEERS_MAX).map(|peer| ask(peer, found.get(peer).copied(), &peers));
            for (peer, answer) in named.iter().zip(futures::future::join_all(asks).await) {
                match answer {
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
    });
}

async fn ask(
    peer: &str,
    known: Option<SocketAddr>,
    peers: &PeerClients,
) -> Result<(SocketAddr, peer_record::PeerRecord), String> {
    let address = match known {
        Some(address) => address,
        None => {
            let found = tokio::time::timeout(PATIENCE, tokio::net::lookup_host(peer)).await;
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
    let said = peers
        .report(&unknown, peer_record::RECORD_REPORT, PATIENCE)
        .await
        .map_err(|e| e.message().to_owned())?;
    Ok((address, peer_record::decode(&said)?))
}
