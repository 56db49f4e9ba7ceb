//! Copies the blocks of a node that leaves the cluster to the remaining nodes.
//!
//! This is needed only if the bucket belongs to this node alone, because all nodes can read the blocks of a
//! shared bucket. A node that will restart with its data directory copies nothing.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use koios_actors::cluster::CopyPlacement;
use koios_actors::cluster::block_copies::second_copies::receivers;
use koios_block::BlockMeta;
use koios_cluster::Member;
use koios_cluster::view::departure::Departure;

use super::NodeDeparture;

/// Number of attempts. Between two attempts, a missing node may return.
const ATTEMPTS: u32 = 3;
const PAUSE: Duration = Duration::from_secs(1);
/// Enough for a few hundred gigabytes. To stop earlier, the operator can send a second signal.
const FOR_GOOD: Duration = Duration::from_secs(6 * 3600);
/// A stop without `safe-to-stop` is usually a restart, and the supervisor kills the process after 30 s
/// (Kubernetes) or 90 s (systemd).
const UNANNOUNCED: Duration = Duration::from_secs(10);

impl NodeDeparture {
    /// Whether this node copies its blocks when it stops.
    pub fn copies_blocks(&self) -> bool {
        self.shared_copies().is_none() && !self.returns.load(Ordering::Acquire)
    }

    /// Time limit for copying at shutdown.
    pub fn copy_limit(&self) -> Duration {
        if self.leaves.load(Ordering::Acquire) { FOR_GOOD } else { UNANNOUNCED }
    }

    /// Copies all finished blocks to the remaining nodes. Blocks that were copied before are not sent again.
    /// Compaction stops, because it would create blocks without a copy.
    ///
    /// # Errors
    /// How many blocks could not be copied, and why.
    pub async fn copy_blocks(self: &Arc<Self>) -> Result<u64, String> {
        let f = &self.components;
        let Some((root, (_, local))) = f.blocks.bucket.local_root().zip(f.blocks.compactor.get()) else {
            return Ok(0);
        };
        local.stop();
        let mut failed = Vec::new();
        for attempt in 0..ATTEMPTS {
            if attempt > 0 {
                tokio::time::sleep(PAUSE).await;
            }
            let catalogue = f.blocks.catalogue.refresh().await?;
            let sound = |m: &&Arc<BlockMeta>| !catalogue.damaged_blocks().contains_key(&m.ulid);
            let blocks: Vec<Arc<BlockMeta>> = catalogue.active_blocks().filter(sound).cloned().collect();
            let total = blocks.len() as u64;
            let nodes = self.copy_targets();
            if nodes.is_empty() && total > 0 {
                failed = vec!["no remaining node accepts copies".to_owned()];
                continue;
            }
            self.publish(Departure::Copies { done: 0, total });
            let me = self.clone();
            let setup = self.placement("leaving-copies");
            let _ = std::fs::remove_dir_all(&setup.out_dir);
            let spread = CopyPlacement::new(setup, nodes);
            let told = Arc::new(move |done| {
                tracing::info!(done, total, "blocks copied to the remaining nodes");
                me.publish(Departure::Copies { done, total });
            });
            let report = spread.run(root, blocks, told).await;
            if report.failed.is_empty() {
                return Ok(total);
            }
            failed = report.failed;
        }
        Err(format!(
            "{} blocks are only on this node: {}. Restart it with its data directory if query results are \
             incomplete",
            failed.len(),
            failed.first().map_or("", String::as_str)
        ))
    }

    /// Remaining nodes that accept copies.
    fn copy_targets(&self) -> Vec<Arc<Member>> {
        receivers(&self.gossip.view())
    }

    /// Copies all blocks after the head was written to blocks. Then the other nodes know that this node has
    /// no data that they lack.
    ///
    /// # Errors
    /// Why data may exist only on this node.
    pub async fn hand_over_blocks(self: &Arc<Self>) -> Result<(), String> {
        let limit = self.copy_limit();
        let copied = tokio::time::timeout(limit, self.copy_blocks()).await;
        let blocks = copied.map_err(|_| {
            format!(
                "not all blocks were copied within {} s. No data is lost if this node is started again with \
                 its data directory. Before a permanent stop, run `koios cluster safe-to-stop`",
                limit.as_secs()
            )
        })??;
        let f = &self.components;
        if f.ingest.heads.stats().is_some_and(|s| s.min_time <= s.max_time) {
            return Err(
                "the head was not written to a block, so its samples are only on this node".to_owned()
            );
        }
        f.blocks.warmup_state.held_by_others.store(true, Ordering::Release);
        tracing::info!(blocks, "the remaining nodes have all data of this node");
        Ok(())
    }
}
