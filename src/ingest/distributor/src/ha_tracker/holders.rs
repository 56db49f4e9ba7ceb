//! Exchanges what this node knows of an HA pair with the nodes that hold its state (`StateRing`).

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures::future::join_all;
use koios_cluster::ClusterView;
use koios_cluster::ownership::state_ring::StateRing;
use koios_model::Clock;
use koios_peer_calls::{PeerClients, WithData};
use koios_remote_api::PushError;
use koios_remote_api::ha_pairs::election::Ballot;
use tokio::sync::watch;

use crate::replica_client::unavailable;

const CALL_TIMEOUT: Duration = Duration::from_secs(2);

/// The hash of a pair, and an `Election::message`.
pub type PairMessage = WithData<(u64, Ballot)>;

koios_peer_calls::peer_call! {
    /// `Election::merge` on another node.
    pub MergePair = Read("ha_pair", PairMessage) -> PairMessage;
}

/// The other holders of the state of pairs.
#[async_trait]
pub trait PairHolders: Send + Sync {
    /// Returns their replies. The message is made only if there are any.
    ///
    /// # Errors
    /// Without a quorum.
    async fn exchange(
        &self,
        pair: u64,
        message: &(dyn Fn() -> PairMessage + Sync),
    ) -> Result<Vec<PairMessage>, PushError>;
}

/// The holders in a cluster.
pub struct ClusterHolders {
    /// Clients of all peers.
    pub peers: Arc<PeerClients>,
    /// The members of the cluster.
    pub views: watch::Receiver<Arc<ClusterView>>,
    /// Source of the current time.
    pub clock: Arc<dyn Clock>,
}

#[async_trait]
impl PairHolders for ClusterHolders {
    async fn exchange(
        &self,
        pair: u64,
        message: &(dyn Fn() -> PairMessage + Sync),
    ) -> Result<Vec<PairMessage>, PushError> {
        let view = self.views.borrow().clone();
        let ring = StateRing::of(&view, self.clock.now_ms());
        let (holders, mut made, mut calls) = (ring.holders(pair), None, Vec::new());
        for node in holders.iter().filter(|node| node.name != view.me) {
            calls.push(self.peers.call::<MergePair>(node, made.get_or_insert_with(message), CALL_TIMEOUT));
        }
        let asked = calls.len();
        let replies = Vec::from_iter(join_all(calls).await.into_iter().flatten());
        let answered = holders.len() - asked + replies.len();
        let why = "no quorum: too few nodes answer to elect the sender of an HA pair. /cluster shows which are missing";
        if ring.is_quorum(answered) { Ok(replies) } else { Err(unavailable(why.to_owned())) }
    }
}
