//! Stores the copies of samples that peers received, and the samples of the HA pairs that this node owns.

use std::sync::Arc;

use koios_cluster::UnreplicatedTracker;
use koios_model::{Clock, RequestMemory};
use koios_peer::{CallRefusal, ReplicaWriter};
use koios_remote::ha_pairs::Sender;
use koios_remote::{PushOutcome, WriteBackend, replica_messages};
use parking_lot::Mutex;

use super::distributor::declare_unreplicated;
use super::ha_tracker::HaElections;
use super::limits::replica_limits;

/// The receiving side of the writes between nodes.
pub struct LocalReplicaWriter {
    /// This node's shards.
    pub local: Arc<dyn WriteBackend>,
    /// The HA pairs that this node owns.
    pub elections: Arc<HaElections>,
    /// Time ranges of which only this node's zone has a copy.
    pub zone_unreplicated: Arc<Mutex<UnreplicatedTracker>>,
    /// Publishes those ranges to the peers at once.
    pub publish_unreplicated: Arc<dyn Fn() + Send + Sync>,
    /// Source of the current time.
    pub clock: Arc<dyn Clock>,
    /// Memory that requests share.
    pub memory: Arc<RequestMemory>,
}

/// Memory of a decoded batch, as a multiple of its size between nodes.
const DECODED_SIZE_FACTOR: u64 = 4;

impl LocalReplicaWriter {
    async fn store(
        &self,
        message: &[u8],
        one_zone: bool,
    ) -> Result<PushOutcome, Box<dyn std::error::Error + Send + Sync>> {
        self.memory.request().add(DECODED_SIZE_FACTOR * message.len() as u64)?;
        let (sender, batch) = Sender::read_header(message).unzip();
        let batch = Arc::new(replica_messages::read_batch(batch.unwrap_or(message), &replica_limits())?);
        if let Some(sender) = sender {
            return Ok(self.elections.push(&sender, batch).await?);
        }
        if one_zone && declare_unreplicated(&self.zone_unreplicated, &batch, self.clock.now_ms())? {
            (self.publish_unreplicated)();
        }
        Ok(self.local.push(batch).await?)
    }
}

#[async_trait::async_trait]
impl ReplicaWriter for LocalReplicaWriter {
    async fn write(&self, batch: Vec<u8>, one_zone: bool) -> Result<Vec<u8>, CallRefusal> {
        let outcome =
            self.store(&batch, one_zone).await.map_err(|e| CallRefusal::Unavailable(e.to_string()))?;
        Ok(replica_messages::write_outcome(&outcome))
    }
}
