//! Writes a part of a batch to one node.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use koios_cluster::Member;
use koios_peer_calls::{CallError, PeerClients};
use koios_remote_api::replication::{CopySource, PeerProcess};
use koios_remote_api::{PushBatch, PushError, PushOutcome, WriteBackend};

/// Timeout of a request to a node. A sender waits 30 s, so there is time to try another node.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(8);
/// `Retry-After` for the sender when there is no quorum: nodes usually come back, or are recognized as dead,
/// in seconds.
const RETRY: Duration = Duration::from_secs(5);
/// Largest request to a peer, bytes. Larger ones are split.
const REQUEST_BYTES_MAX: usize = 8 << 20;

const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

koios_peer_calls::peer_call! {
    /// No node knows this call, so each one answers it at once.
    Probe = Action("probe", ()) -> ();
}

/// Sends writes to other nodes.
#[async_trait]
pub trait ReplicaClient: Send + Sync {
    /// Sends an encoded batch to a node and returns its response. `one_zone`: all copies of the batch may be
    /// in one zone.
    ///
    /// # Errors
    /// Why there is no response.
    async fn write(&self, node: &Member, batch: Vec<u8>, one_zone: bool) -> Result<Vec<u8>, PushError>;

    /// Whether a recent request to the node failed, so that other nodes are preferred.
    fn is_ejected(&self, node: &Member) -> bool;

    /// Whether the node can be reached now, even if it stores nothing.
    async fn answers(&self, node: &Member) -> bool;
}

#[async_trait]
impl ReplicaClient for PeerClients {
    async fn write(&self, node: &Member, batch: Vec<u8>, one_zone: bool) -> Result<Vec<u8>, PushError> {
        let response = self
            .write(node, batch, one_zone, TIMEOUT)
            .await
            .map_err(|e| unavailable(e.message().to_owned()))?;
        response.map_err(|why| unavailable(format!("{}: {why}", node.name)))
    }

    fn is_ejected(&self, node: &Member) -> bool {
        self.reachability().is_ejected(&node.name, node.generation)
    }

    async fn answers(&self, node: &Member) -> bool {
        matches!(self.call::<Probe>(node, &(), PROBE_TIMEOUT).await, Ok(()) | Err(CallError::Unknown(_)))
    }
}

/// Stores what `PushBatch::subset` selects. The outcome has the sample numbers of the whole batch.
pub(crate) async fn push_part(
    backend: &dyn WriteBackend,
    batch: &Arc<PushBatch>,
    samples: &[u32],
    bare: &[u32],
) -> Result<PushOutcome, PushError> {
    let is_whole = samples.len() == batch.samples.len();
    let part = if is_whole { batch.clone() } else { Arc::new(batch.subset(samples, bare)) };
    Ok(backend.push(part).await?.renumbered(samples))
}

/// Like `push_part`, on another node. Samples whose numbers it no longer knows are sent again with their labels.
pub async fn to_peer(
    peers: &dyn ReplicaClient,
    node: &Member,
    source: &CopySource,
    samples: &[u32],
    bare: &[u32],
    one_zone: bool,
) -> Result<PushOutcome, PushError> {
    PeerWrite { peers, node, source, one_zone }.send(samples, bare, false).await
}

/// The copy of a batch for one peer.
struct PeerWrite<'a> {
    peers: &'a dyn ReplicaClient,
    node: &'a Member,
    source: &'a CopySource,
    one_zone: bool,
}

impl PeerWrite<'_> {
    async fn send(&self, samples: &[u32], bare: &[u32], is_resend: bool) -> Result<PushOutcome, PushError> {
        let peer = PeerProcess { name: &self.node.name, generation: self.node.generation };
        let (message, sent) = self.source.encode(peer, samples, bare, is_resend);
        if sent.size > REQUEST_BYTES_MAX && samples.len() > 1 {
            drop((message, sent));
            let (first, second) = samples.split_at(samples.len() / 2);
            let outcome = Box::pin(self.send(first, bare, is_resend)).await?;
            return Ok(outcome.merged(Box::pin(self.send(second, &[], is_resend)).await?));
        }
        let reply = self.peers.write(self.node, message, self.one_zone).await?;
        let (outcome, unknown) = self
            .source
            .read_reply(peer, &sent, &reply)
            .map_err(|e| unavailable(format!("{}: {e}", peer.name)))?;
        if unknown.is_empty() {
            return Ok(outcome);
        }
        // A resend has no numbers, so none can be unknown.
        Ok(outcome.merged(Box::pin(self.send(&unknown, &[], true)).await?))
    }
}

pub(crate) fn unavailable(why: String) -> PushError {
    PushError::Unavailable { why, retry_after: RETRY }
}
