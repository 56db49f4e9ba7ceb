//! Compares each block of this node's own bucket with the other nodes, and sends them what they lack.
//!
//! `block_ledger` says which blocks wait for that. Those with one copy come first, the newest first. One whose copy is
//! expected waits until all nodes are there and can tell what they have, because it would be copied in vain otherwise.
//! Bounds: one block at a time; those whose copy is expected take at most a fifth of the time.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use koios_block::BlockMeta;
use koios_block_copies::lost_blocks::{LossesOfPeers, LostBlocksReport};
use koios_block_copies::protocol::file_sizes;
use koios_block_copies::second_copies::{REST_SHARE, receivers};
use koios_block_copies::sender::BYTES_PER_SECOND;
use koios_block_copies::{CopyError, CopyPlacement, SecondCopiesSetup};
use koios_cluster::view::removed_nodes::CopyBacklog;
use koios_cluster::{ClusterView, TimeRange};
use koios_model::BlockId;
use koios_node_storage::block_ledger::BlockCopies;
use koios_runtime::{Backoff, next_tick};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Pauses before a block is tried again.
const RETRY: Backoff = Backoff::new(Duration::from_secs(2), Duration::from_secs(300));

/// The loop that compares blocks.
pub(super) struct BlockComparison {
    setup: SecondCopiesSetup,
    losses: LossesOfPeers,
    /// The blocks whose last attempt failed, and when they are tried again, by `now`.
    failed: BTreeMap<BlockId, (Duration, Backoff)>,
    /// The ready nodes when they failed. A change may have removed the cause.
    ring_hash: u64,
    /// No block with an expected copy is compared before this.
    rest_until: Duration,
    sizes: BTreeMap<BlockId, u64>,
}

impl BlockComparison {
    pub(super) async fn run(mut setup: SecondCopiesSetup) {
        setup.placement.out_dir = setup.placement.storage.dir.join("block-parts");
        koios_runtime::disk::remove_dir(&setup.placement.out_dir);
        let (losses, failed, sizes) = Default::default();
        let mut me = Self { setup, losses, failed, ring_hash: 0, rest_until: Duration::ZERO, sizes };
        loop {
            let (lost_holders, view) = (me.setup.unreplicated.lost_holders(), me.setup.gossip.view());
            match me.next_block(&view) {
                Some((meta, copies)) => me.attempt(&view, &meta, copies, lost_holders).await,
                None => next_tick(view.paced(CHECK_INTERVAL)).await,
            }
        }
    }

    /// The time of the monotonic clock.
    fn now(&self) -> Duration {
        Duration::from_nanos(self.setup.placement.storage.clock.mono_ns())
    }

    /// Updates the ledger and what is published of it. Returns the block to compare now.
    fn next_block(&mut self, view: &ClusterView) -> Option<(Arc<BlockMeta>, BlockCopies)> {
        let (s, declared) = (&self.setup, self.setup.unreplicated.declared());
        s.unreplicated.follow_blocks(&s.placement.storage.view(), s.placement.storage.clock.now_ms());
        let is_declared = |m: &BlockMeta| declared.node.iter().any(|r| m.overlaps(r.from, r.until));
        let blocks = {
            let mut ledger = s.unreplicated.blocks.lock();
            self.losses.new_ones(view, &s.reports).into_iter().for_each(|times| ledger.compare_again(times));
            let lost = ledger.lost();
            s.reports.publish((!lost.is_empty()).then(|| LostBlocksReport(lost.to_vec())).as_ref());
            let open =
                ledger.blocks().filter(|(m, copies)| *copies != BlockCopies::Compared || is_declared(m));
            Vec::from_iter(open.map(|(m, copies)| (m.clone(), copies)))
        };
        let single = blocks.iter().filter(|(m, copies)| *copies == BlockCopies::Single || is_declared(m));
        self.publish_backlog(single.map(|(m, _)| m.ulid).collect());

        if std::mem::replace(&mut self.ring_hash, view.ring_hash()) != view.ring_hash() {
            (self.failed, self.rest_until) = Default::default();
        }
        let ids = BTreeSet::from_iter(blocks.iter().map(|(m, _)| m.ulid));
        self.failed.retain(|id, _| ids.contains(id));
        let nodes = receivers(view);
        view.local_member()
            .filter(|me| me.is_ready() && me.record.departure.takes_copies() && !nodes.is_empty())?;
        let holders = view.peers().filter(|m| m.record.may_hold_from().is_some());
        let are_all_here = holders.clone().all(|m| nodes.iter().any(|node| node.name == m.name));
        let is_calm = self.setup.shares && are_all_here && self.rest_until <= self.now();
        let is_due = |(m, copies): &(Arc<BlockMeta>, BlockCopies)| {
            // `SecondCopies` compares the blocks of declared times.
            let is_expected = *copies == BlockCopies::Expected && is_calm && !is_declared(m);
            (*copies == BlockCopies::Single || is_expected)
                && self.failed.get(&m.ulid).is_none_or(|(next, _)| *next <= self.now())
        };
        blocks.into_iter().filter(is_due).min_by_key(|(m, copies)| (*copies, std::cmp::Reverse(m.max_time)))
    }

    fn publish_backlog(&mut self, single: Vec<BlockId>) {
        let bucket = &self.setup.placement.storage.bucket;
        let size = |id| file_sizes(&bucket.local_block_dir(id)?).ok().map(|files| files.into_values().sum());
        let known = |id| Some((id, self.sizes.get(&id).copied().or_else(|| size(id))?));
        self.sizes = single.into_iter().filter_map(known).collect();
        let bytes: u64 = self.sizes.values().sum();
        let backlog = (bytes > 0).then(|| CopyBacklog::estimate(bytes, BYTES_PER_SECOND));
        self.setup.gossip.update_record(|r| r.copies.get_or_insert_default().backlog = backlog);
    }

    async fn attempt(
        &mut self,
        view: &ClusterView,
        meta: &BlockMeta,
        copies: BlockCopies,
        lost_holders: u64,
    ) {
        let begun = self.now();
        let done = self.compare(view, meta, copies).await;
        if copies == BlockCopies::Expected {
            self.rest_until = self.now() + self.now().saturating_sub(begun) * REST_SHARE;
        }
        koios_telemetry::log_state!(
            done.as_ref().err(),
            "block has no second copy yet, will retry",
            block = meta.ulid
        );
        if matches!(done, Ok(true)) {
            self.setup.unreplicated.set_compared(meta.ulid, lost_holders);
            return self.setup.unreplicated.publish(&self.setup.gossip);
        }
        let now = self.now();
        let (next, pauses) = self.failed.entry(meta.ulid).or_insert((begun, RETRY));
        *next = now + pauses.next_pause();
        if matches!(done, Ok(false)) {
            // The other blocks would meet the same node.
            self.rest_until = self.rest_until.max(*next);
        }
    }

    /// Returns whether the block has its second copy now, and `false` if a node could not tell.
    async fn compare(
        &self,
        view: &ClusterView,
        meta: &BlockMeta,
        copies: BlockCopies,
    ) -> Result<bool, CopyError> {
        let placement = CopyPlacement::new(self.setup.placement.clone(), receivers(view));
        let dir = self.setup.placement.storage.bucket.local_block_dir(meta.ulid);
        let Some((dir, me)) = dir.zip(view.local_member()) else { return Ok(false) };
        let comparison = placement.compare(&dir, meta, Some(me)).await?;
        if copies == BlockCopies::Expected && !comparison.needy.is_empty() {
            if comparison.errors.iter().any(Option::is_some) {
                return Ok(false);
            }
            if comparison.has_single_copies() {
                self.setup.unreplicated.blocks.lock().set(meta.ulid, BlockCopies::Single);
                self.setup.unreplicated.publish(&self.setup.gossip);
            }
        }
        let placed = placement.send_lacking(&dir, meta, comparison).await;
        self.setup.confirm(meta, &placed).await?;
        if !placed.is_zone_safe {
            self.setup.unreplicated.declare_zone(TimeRange { from: meta.min_time, until: meta.max_time })?;
        }
        Ok(true)
    }
}
