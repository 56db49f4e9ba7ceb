//! Refuses remote write while this node may be cut off from a cluster that does not know it
//! (`koios_placement::archived_wals::ArchiveCoverage::older_stranger`).

use std::sync::Arc;

use arc_swap::ArcSwap;
use koios_cluster::Gossip;
use koios_remote_api::ha_pairs::Sender;
use koios_remote_api::{PreparedBatch, PushBatch, PushError, PushOutcome, WriteBackend};
use koios_store::CatalogueView;

use crate::replica_client::unavailable;

/// Passes writes on unless this node may be cut off from its cluster.
pub struct PartitionGuard {
    /// Stores the samples that are accepted.
    pub writer: Arc<dyn WriteBackend>,
    /// Has the archived WALs of unknown nodes.
    pub catalogue: Arc<ArcSwap<CatalogueView>>,
    /// The gossip service.
    pub gossip: Arc<Gossip>,
}

#[async_trait::async_trait]
impl WriteBackend for PartitionGuard {
    async fn push(&self, batch: Arc<PushBatch>) -> Result<PushOutcome, PushError> {
        self.writer.push(batch).await
    }

    async fn push_from(&self, sender: &Sender, batch: Arc<PushBatch>) -> Result<PushOutcome, PushError> {
        self.writer.push_from(sender, batch).await
    }

    async fn prepare(&self, batch: Arc<PushBatch>) -> Result<PreparedBatch, PushError> {
        let archives = self.catalogue.load().archives().clone();
        let Some(log) = archives.older_stranger(&self.gossip.view()) else {
            return self.writer.prepare(batch).await;
        };
        let why = format!(
            "the bucket has the WAL of node {}, which has the same seeds and may still run, but is not known here. \
             If it is gone, this ends within two minutes. Otherwise restore the network to it",
            log.node
        );
        Err(unavailable(why))
    }
}
