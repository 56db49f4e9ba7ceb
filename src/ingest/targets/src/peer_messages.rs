//! What the calls between scraping nodes share: hashes in hexadecimal, and messages that need no response.

use std::sync::Arc;
use std::time::Duration;

use koios_cluster::Gossip;
use koios_peer_calls::{PeerCall, PeerClients};
use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use tokio::runtime::Handle;

/// Timeout of a call to another node.
pub(crate) const CALL_TIMEOUT: Duration = Duration::from_secs(5);

/// A hash, in JSON as 16 hexadecimal digits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct HexKey(pub u64);

impl Serialize for HexKey {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(&format_args!("{:016x}", self.0))
    }
}

impl<'de> Deserialize<'de> for HexKey {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        u64::from_str_radix(&String::deserialize(deserializer)?, 16).map(Self).map_err(D::Error::custom)
    }
}

/// Sends messages to peers without waiting for their arrival.
#[derive(Clone)]
pub struct PeerNotifier {
    /// The members of the cluster.
    pub gossip: Arc<Gossip>,
    /// Calls the other nodes.
    pub peers: Arc<PeerClients>,
    /// Runtime for the calls.
    pub net: Handle,
}

impl PeerNotifier {
    /// Sends `message` to the node with this name, if that node is alive.
    pub fn send<C: PeerCall<Response = ()>>(&self, node: &str, message: C::Request) {
        let Some(member) = self.gossip.view().members.get(node).filter(|m| m.is_alive()).cloned() else {
            return;
        };
        let peers = self.peers.clone();
        self.net.spawn(async move {
            if let Err(e) = peers.call::<C>(&member, &message, CALL_TIMEOUT).await {
                tracing::debug!(
                    node = member.name,
                    err = e.message(),
                    "could not notify a peer; it will notice the change by itself"
                );
            }
        });
    }
}
