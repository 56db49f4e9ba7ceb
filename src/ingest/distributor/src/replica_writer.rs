//! Stores the copies of samples that peers received, and the samples of the HA pairs that this node owns.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use koios_heads::LocalPush;
use koios_heads::limits::replica_limits;
use koios_ledger::{Scope, SharedLedger};
use koios_model::{Clock, RequestMemory};
use koios_peer_calls::{CallRefusal, ReplicaWriter};
use koios_remote_api::ha_pairs::Sender;
use koios_remote_api::replica_messages::write_outcome;
use koios_remote_api::replication::ReceivedCopy;
use koios_remote_api::{PushOutcome, WriteBackend};

use crate::declaration::Declaration;
use crate::ha_tracker::HaElections;

/// The receiving side of the writes between nodes.
pub struct LocalReplicaWriter {
    /// This node's shards, behind the limits on series.
    pub local: Arc<dyn WriteBackend>,
    /// The same shards, for series that they have already.
    pub shards: LocalPush,
    /// The HA pairs that this node owns.
    pub elections: Arc<HaElections>,
    /// Gets the times of samples whose copies are in one zone.
    pub ledger: SharedLedger,
    /// Publishes it to the peers at once.
    pub publish_ledger: Arc<dyn Fn() + Send + Sync>,
    /// Source of the current time.
    pub clock: Arc<dyn Clock>,
    /// Set while the WAL does not respond.
    pub disk_hangs: Arc<AtomicBool>,
    /// Memory that requests share.
    pub memory: Arc<RequestMemory>,
}

/// Memory that the decoding of a message begins with, as a multiple of its size.
const DECODED_SIZE_FACTOR: usize = 4;

impl LocalReplicaWriter {
    /// Returns the reply.
    async fn store(
        &self,
        message: &[u8],
        one_zone: bool,
    ) -> Result<Vec<u8>, Box<dyn std::error::Error + Send + Sync>> {
        let (memory, expected) = (self.memory.request(), DECODED_SIZE_FACTOR * message.len());
        memory.add(expected as u64)?;
        let (sender, batch) = Sender::read_header(message).unzip();
        let copy = ReceivedCopy::read(batch.unwrap_or(message), &replica_limits(), &self.shards.cache)?;
        memory.add(copy.memory_bytes().saturating_sub(expected) as u64)?;
        if let Some(sender) = sender {
            if !copy.samples.is_empty() {
                return Err("the samples of an HA pair came without labels".into());
            }
            return Ok(write_outcome(&self.elections.push(&sender, copy.labelled).await?));
        }
        let zone = one_zone.then_some(Scope::Zone);
        let samples = [&*copy.labelled.samples, &copy.samples];
        let declaration = Declaration::new(
            &self.ledger,
            zone.as_slice(),
            &*self.publish_ledger,
            &samples,
            self.clock.now_ms(),
        );
        declaration.record().await?;
        let labelled = async {
            if copy.labelled.is_empty() {
                Ok(PushOutcome::default())
            } else {
                self.local.push(copy.labelled.clone()).await
            }
        };
        let (outcome, numbered) =
            futures::join!(labelled, self.shards.push_numbered(&copy.ids, &copy.samples));
        declaration.record().await?;
        Ok(copy.reply(outcome?, &numbered?, &self.shards.cache))
    }
}

#[async_trait::async_trait]
impl ReplicaWriter for LocalReplicaWriter {
    async fn write(&self, batch: Vec<u8>, one_zone: bool) -> Result<Vec<u8>, CallRefusal> {
        if self.disk_hangs.load(Ordering::Relaxed) {
            // Otherwise each write of the sender would wait for its timeout.
            return Err(CallRefusal::Unavailable("its disk hangs".to_owned()));
        }
        self.store(&batch, one_zone).await.map_err(|e| CallRefusal::Unavailable(e.to_string()))
    }
}
