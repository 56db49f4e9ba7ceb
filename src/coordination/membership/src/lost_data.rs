//! Lets a person accept the loss of data that had no second copy. Until then, queries and `/cluster` name its time.

use std::sync::Arc;

use futures::future::join_all;
use koios_cluster::Gossip;
use koios_ledger::{Event, SharedLedger};
use koios_model::timestamp::rfc3339;
use koios_peer_calls::{CallRefusal, PeerCalls, PeerClients};

use crate::join::RESPONSE_TIMEOUT;

koios_peer_calls::peer_call! {
    /// Has the called node forget the loss of the node with this name.
    AcknowledgeLoss = Read("acknowledge_loss", String) -> ();
}

/// Why a loss stays in the warnings.
#[derive(Debug, thiserror::Error)]
pub enum AcknowledgeError {
    /// There is nothing to acknowledge.
    #[error(
        "no running node {0:?} has lost data without a second copy. `koios cluster status` says which data is missing"
    )]
    NothingLost(String),
    /// Some nodes still remember it.
    #[error("the loss is not acknowledged on all nodes: {}. Run this again when they answer", .0.join("; "))]
    Unanswered(Vec<String>),
}

/// What remembers losses: the ledger of the node itself, and the peer books of the others.
#[derive(Clone)]
pub struct LostData {
    /// Has the peer book.
    pub gossip: Arc<Gossip>,
    /// Connections to the peers.
    pub peers: Arc<PeerClients>,
    /// The ledger of this node.
    pub ledger: SharedLedger,
}

impl LostData {
    /// Answers the calls of the node that a person has asked.
    pub fn register(&self, calls: &PeerCalls) {
        let me = self.clone();
        calls.register::<AcknowledgeLoss, _>(move |name| {
            let me = me.clone();
            async move { me.forget(name).await }
        });
    }

    async fn forget(&self, name: String) -> Result<(), CallRefusal> {
        if name != self.gossip.view().me {
            self.gossip.acknowledge_loss(name).await;
            return Ok(());
        }
        self.ledger.apply(Event::LossesAcknowledged);
        self.ledger.publish(&self.gossip);
        match self.ledger.save() {
            Some(write) => write.saved().await.map_err(CallRefusal::failed),
            None => Ok(()),
        }
    }

    /// Lets queries answer without what the running node `name` has lost. Returns a sentence that says for which time.
    ///
    /// # Errors
    /// Why they still fail.
    pub async fn acknowledge(&self, name: &str) -> Result<String, AcknowledgeError> {
        let view = self.gossip.view();
        let lost = view.members.get(name).filter(|m| m.is_alive()).map(|m| &m.record.head.lost_unreplicated);
        let Some((first, last)) = lost.and_then(|lost| lost.first().zip(lost.last())) else {
            return Err(AcknowledgeError::NothingLost(name.to_owned()));
        };
        let request = name.to_owned();
        let calls = view.living_peers().map(|peer| async {
            let answer = self.peers.call::<AcknowledgeLoss>(peer, &request, RESPONSE_TIMEOUT).await;
            answer.err().map(|why| format!("{}: {why}", peer.name))
        });
        let mut failures = Vec::from_iter(join_all(Vec::from_iter(calls)).await.into_iter().flatten());
        failures.extend(self.forget(request).await.err().map(|why| format!("{}: {why}", view.me)));
        if !failures.is_empty() {
            return Err(AcknowledgeError::Unanswered(failures));
        }
        let from = rfc3339(first.from);
        let until = rfc3339(last.until);
        tracing::info!(member = name, from, until, "a loss of data is acknowledged");
        Ok(format!("Queries now answer without what {name} has lost between {from} and {until}"))
    }
}
