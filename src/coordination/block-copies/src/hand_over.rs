//! Copies the blocks of a node that leaves the cluster to the remaining nodes.
//!
//! This is needed only if the bucket belongs to this node alone, because all nodes can read the blocks of a
//! shared bucket. A node that will restart with its data directory copies only the time since which it alone scrapes
//! some target.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use koios_block::BlockMeta;
use koios_cluster::Member;
use koios_cluster::view::departure::Departure;
use koios_ledger::repair::receivers;
use koios_ledger::{Event, Scope};
use koios_store::BucketIssue;

use crate::departure::{DepartureSetup, DepartureState};
use crate::error::CopyError;
use crate::placement::CopyPlacement;
use crate::second_copies::wait_until_published;

/// Number of attempts. Between two attempts, a missing node may return.
const ATTEMPTS: u32 = 3;
const ATTEMPT_INTERVAL: Duration = Duration::from_secs(1);
/// Enough for a few hundred gigabytes. To stop earlier, the operator can send a second signal.
const PERMANENT_STOP_TIMEOUT: Duration = Duration::from_secs(6 * 3600);
/// A stop without `safe-to-stop` is usually a restart, and the supervisor kills the process after 30 s
/// (Kubernetes) or 90 s (systemd).
const UNANNOUNCED_STOP_TIMEOUT: Duration = Duration::from_secs(10);
/// Enough for the blocks of a head.
const RESTART_TIMEOUT: Duration = Duration::from_secs(300);
/// If the permission is granted within this time, no blocks are copied before the head is written.
const EARLY_COPY_DELAY: Duration = Duration::from_secs(2);

impl DepartureState {
    /// Waits for the permission to stop. Meanwhile copies finished blocks, so that less is missing if the shutdown is
    /// aborted.
    pub async fn wait_to_stop(self: Arc<Self>) -> StopPlan {
        // The set aborts the copying when the wait is over.
        let mut copying = tokio::task::JoinSet::new();
        if self.copies_blocks() {
            let state = self.clone();
            copying.spawn(async move {
                tokio::time::sleep(EARLY_COPY_DELAY).await;
                state.copy_blocks().await
            });
        }
        let has_remaining_node = self.wait_for_permission().await;
        if self.setup.local.is_some() && !self.copies_blocks() {
            // The permission relied on the copy of a range without an end, which may have got one since.
            let has_range = !self.setup.storage.ledger.lock().declared().node.is_empty();
            return StopPlan { copy_limit: (has_remaining_node && has_range).then_some(RESTART_TIMEOUT) };
        }
        let limit = if self.leaves.load(Ordering::Acquire) {
            PERMANENT_STOP_TIMEOUT
        } else {
            UNANNOUNCED_STOP_TIMEOUT
        };
        StopPlan { copy_limit: (has_remaining_node && self.copies_blocks()).then_some(limit) }
    }

    /// Whether the head stays on the disk instead of becoming blocks: the node will be back, and nothing is missing
    /// while it is away. Call it when the node takes no more samples.
    pub fn keeps_head(&self) -> bool {
        let view = self.setup.gossip.view();
        let is_whole = |m: &Member| m.is_ready() && m.record.head.lost.is_empty();
        self.returns.load(Ordering::Acquire)
            && self.setup.storage.ledger.lock().unreplicated().node.is_empty()
            && view.peers().any(|m| m.is_ready())
            && view.peers().all(|m| m.record.may_hold_from().is_none() || is_whole(m))
    }

    /// Whether this node copies its blocks when it stops.
    fn copies_blocks(&self) -> bool {
        self.setup.local.is_some() && !self.returns.load(Ordering::Acquire)
    }

    /// Copies all finished blocks to the remaining nodes. Blocks that were copied before are not sent again.
    /// Compaction stops, because it would create blocks without a copy.
    async fn copy_blocks(self: &Arc<Self>) -> Result<u64, CopyError> {
        let Some(local) = &self.setup.local else { return Ok(0) };
        local.stop();
        let mut failed = Vec::new();
        for attempt in 0..ATTEMPTS {
            if attempt > 0 {
                tokio::time::sleep(ATTEMPT_INTERVAL).await;
            }
            let catalogue = self.setup.storage.catalogue.refresh().await?;
            let sound = |m: &&Arc<BlockMeta>| !catalogue.damaged_blocks().contains_key(&m.ulid);
            let blocks: Vec<Arc<BlockMeta>> = catalogue.active_blocks().filter(sound).cloned().collect();
            let total = blocks.len() as u64;
            let nodes = receivers(&self.setup.gossip.view());
            if nodes.is_empty() && total > 0 {
                failed = vec!["no remaining node accepts copies".to_owned()];
                continue;
            }
            self.publish(Departure::Copies { done: 0, total });
            let state = self.clone();
            let setup = self.setup.placement.clone();
            koios_runtime::disk::remove_dir(&setup.out_dir);
            let placement = CopyPlacement::new(setup, nodes);
            let progress = Arc::new(move |done| {
                tracing::info!(done, total, "blocks copied to the remaining nodes");
                state.publish(Departure::Copies { done, total });
            });
            failed = placement.run(&local.root, blocks, progress).await.failed;
            failed.extend(catalogue.irreplaceable_damage().map(|(id, _, why)| format!("{id}: {why}")));
            if failed.is_empty() {
                return Ok(total);
            }
        }
        Err(CopyError::NotPlaced {
            blocks: failed.len(),
            first: failed.into_iter().next().unwrap_or_default(),
        })
    }

    /// Gives a second copy to the blocks of the times that only this node may hold.
    async fn copy_unreplicated(&self) -> Result<(), CopyError> {
        let DepartureSetup { storage, gossip, placement, local, .. } = &self.setup;
        let view = gossip.view();
        let Some((local, me)) = local.as_ref().zip(view.local_member()) else { return Ok(()) };
        local.stop();
        let catalogue = storage.catalogue.refresh().await?;
        storage.follow_blocks();
        let revision = storage.ledger.lock().revision();
        let ranges = storage.ledger.lock().unreplicated().node;
        // They were copied during the shutdown, so the head may have stayed on the disk.
        if ranges.is_empty() {
            return Ok(());
        }
        let to = CopyPlacement::new(placement.clone(), receivers(&view));
        for meta in catalogue.active_blocks().filter(|m| ranges.iter().any(|r| m.overlaps(r.from, r.until))) {
            let placed = to.place(&local.root.join(meta.ulid.to_string()), meta, Some(me)).await;
            if placed.copies == 0 {
                return Err(CopyError::Refused(format!("block {}: {}", meta.ulid, placed.faults.join("; "))));
            }
            for (node, from) in &placed.receivers {
                wait_until_published(gossip, node, *from).await?;
            }
            storage.ledger.apply(Event::BlockCompared { meta, revision, is_zone_safe: placed.is_zone_safe });
        }
        self.check_head_is_cut()?;
        self.record_hand_over(Scope::Node).await
    }

    async fn record_hand_over(&self, scope: Scope) -> Result<(), CopyError> {
        let ledger = &self.setup.storage.ledger;
        ledger.apply(Event::HandedOver(scope));
        if let Some(write) = ledger.save() {
            write.saved().await?;
        }
        Ok(())
    }

    fn check_head_is_cut(&self) -> Result<(), CopyError> {
        if self.setup.storage.heads.stats().is_some_and(|head| head.min_time <= head.max_time) {
            return Err(CopyError::refused(
                "the head was not written to a block, so its samples are only on this node",
            ));
        }
        Ok(())
    }

    /// Copies the blocks within `limit`, after the head was written to blocks.
    pub async fn hand_over_blocks(self: Arc<Self>, limit: Duration) -> Result<(), CopyError> {
        if !self.copies_blocks() {
            let copied = tokio::time::timeout(limit, self.copy_unreplicated()).await;
            return copied.map_err(|_| CopyError::TimedOut(limit.as_secs()))?;
        }
        // Asked first, because a block that arrives from a former bucket during the copying is not copied.
        let former =
            self.setup.storage.view().status().first_notice(&[BucketIssue::Former, BucketIssue::Moving]);
        let copied = tokio::time::timeout(limit, self.copy_blocks()).await;
        let blocks = copied.map_err(|_| CopyError::TimedOut(limit.as_secs()))??;
        self.check_head_is_cut()?;
        if let Some(notice) = former {
            return Err(CopyError::Refused(notice.cause));
        }
        self.setup.warmup_state.held_by_others.store(true, Ordering::Release);
        tracing::info!(blocks, "the remaining nodes have all data of this node");
        Ok(())
    }

    /// Ends all unreplicated ranges after the head was uploaded to a bucket that another node reads.
    pub async fn end_unreplicated_ranges(&self) -> Result<(), CopyError> {
        let view = self.setup.gossip.view();
        let has_reader =
            view.local_member().is_some_and(|me| view.members.values().any(|m| me.shares_bucket_with(m)));
        if !has_reader || !self.setup.storage.view().status().former().is_empty() {
            return Ok(());
        }
        self.record_hand_over(Scope::Zone).await
    }
}

/// What a node does after its wait for the permission to stop.
pub struct StopPlan {
    /// Time limit for copying its blocks; `None` if it copies none.
    pub copy_limit: Option<Duration>,
}
