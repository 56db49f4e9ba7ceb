//! What a node that stops does with its blocks: it has them repaired at once, and does not count as their holder if it leaves.
//!
//! This is needed only if the bucket belongs to this node alone, because all nodes can read the blocks of a shared bucket.
//! A node that will restart with its data directory still counts, so only its unreplicated times are repaired.
//! The newest blocks go first: after an interruption the missing ones are old, and more likely to exist elsewhere.
//! Bound: `BLOCKS_AT_ONCE` blocks at a time.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::StreamExt as _;
use koios_block::BlockMeta;
use koios_bucket_compaction::LocalBucket;
use koios_cluster::view::departure::Departure;
use koios_cluster::{Member, TimeRange};
use koios_ledger::repair::receivers;
use koios_ledger::{Event, Scope};
use koios_store::BucketIssue;

use crate::departure::DepartureState;
use crate::error::CopyError;
use crate::placement::CopyPlacement;
use crate::second_copies::local_member;

const BLOCKS_AT_ONCE: usize = 3;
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
                state.repair(true).await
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

    /// Repairs the finished blocks: all of them if the node `leaves`, otherwise the unreplicated ones. What was copied before is
    /// not sent again. Compaction stops, because it would create blocks without a copy.
    async fn repair(&self, leaves: bool) -> Result<(), CopyError> {
        let Some(local) = &self.setup.local else { return Ok(()) };
        local.stop();
        for _ in 1..ATTEMPTS {
            if self.repair_once(local, leaves).await.is_ok() {
                return Ok(());
            }
            tokio::time::sleep(ATTEMPT_INTERVAL).await;
        }
        self.repair_once(local, leaves).await
    }

    async fn repair_once(&self, local: &LocalBucket, leaves: bool) -> Result<(), CopyError> {
        let (copies, storage) = (&self.setup.copies, &self.setup.storage);
        let catalogue = storage.catalogue.refresh().await?;
        storage.follow_blocks();
        let revision = storage.ledger.lock().revision();
        let ranges = if leaves { vec![TimeRange::EVER] } else { storage.ledger.lock().unreplicated().node };
        let is_due = |from, until| ranges.iter().any(|range| from <= range.until && range.from < until);
        let sound = catalogue.active_blocks().filter(|m| !catalogue.damaged_blocks().contains_key(&m.ulid));
        let mut blocks = Vec::from_iter(sound.filter(|m| is_due(m.min_time, m.max_time)).cloned());
        blocks.sort_by_key(|meta| std::cmp::Reverse(meta.max_time));

        let view = self.setup.gossip.view();
        let (nodes, total) = (receivers(&view), blocks.len() as u64);
        if nodes.is_empty() && total > 0 {
            return Err(CopyError::refused("no remaining node accepts copies"));
        }
        let stays = if leaves { None } else { Some(&**local_member(&view)?) };
        koios_runtime::disk::remove_dir(&copies.placement.out_dir);
        let to = &CopyPlacement::new(copies.placement.clone(), nodes);
        let repair = |meta: Arc<BlockMeta>| async move {
            let dir = local.root.join(meta.ulid.to_string());
            copies.repair_block(to, &dir, &meta, stays).await.map(|placed| (meta, placed))
        };
        let mut results = futures::stream::iter(blocks).map(repair).buffer_unordered(BLOCKS_AT_ONCE);
        let (mut placed, mut failed) = (Vec::new(), Vec::new());
        loop {
            if leaves {
                self.publish(Departure::Copies { done: placed.len() as u64, total });
            }
            match results.next().await {
                Some(Ok(block)) => placed.push(block),
                Some(Err(why)) => failed.push(why.to_string()),
                None => break,
            }
            tracing::info!(done = placed.len(), total, "blocks copied to the remaining nodes");
        }
        if leaves {
            to.tell_holders(&placed).await?;
        } else {
            for (meta, block) in &placed {
                storage.ledger.apply(Event::BlockCompared {
                    meta,
                    revision,
                    is_zone_safe: block.is_zone_safe,
                });
            }
        }
        let damaged = catalogue.irreplaceable_damage().filter(|(_, (from, until), _)| is_due(*from, *until));
        failed.extend(damaged.map(|(id, _, why)| format!("{id}: {why}")));
        let blocks = failed.len();
        failed.into_iter().next().map_or(Ok(()), |first| Err(CopyError::NotPlaced { blocks, first }))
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
        let (leaves, storage) = (self.copies_blocks(), &self.setup.storage);
        if !leaves {
            storage.catalogue.refresh().await?;
            storage.follow_blocks();
            // The ranges were copied during the shutdown, so the head may have stayed on the disk.
            if storage.ledger.lock().unreplicated().node.is_empty() {
                return Ok(());
            }
        }
        // Asked first, because a block that arrives from a former bucket during the copying is not copied.
        let former = storage.view().status().first_notice(&[BucketIssue::Former, BucketIssue::Moving]);
        let repaired = tokio::time::timeout(limit, self.repair(leaves)).await;
        repaired.map_err(|_| CopyError::TimedOut(limit.as_secs()))??;
        self.check_head_is_cut()?;
        if !leaves {
            return self.record_hand_over(Scope::Node).await;
        }
        if let Some(notice) = former {
            return Err(CopyError::Refused(notice.cause));
        }
        self.setup.warmup_state.held_by_others.store(true, Ordering::Release);
        tracing::info!("the remaining nodes have all data of this node");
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
