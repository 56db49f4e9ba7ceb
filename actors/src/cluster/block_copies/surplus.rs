//! Removes series from this node's own bucket of which other nodes hold enough copies.
//!
//! Surplus comes from copies: a head is copied whole, and a node that was given up may return. So only blocks of such
//! times are checked, when all nodes are ready and the time has left their heads. A series goes if this node is not one of
//! its `FACTOR_MAX` owners among the nodes that hold it. An owner among all holders is an owner among any part of them,
//! so nodes that check at the same time never remove the last copies. Only holders of the same or a lower replica slot
//! count, so the values in answers stay the same. Bound: one block at a time.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use koios_block::BlockMeta;
use koios_cluster::ownership::replica_placement::{FACTOR_MAX, series_key_of_hash};
use koios_cluster::{ClusterView, Gossip, Member, UnreplicatedTracker, owners};
use koios_compact::series_holdings::{SeriesBatch, write_series};
use koios_model::BlockId;
use koios_runtime::Tasks;
use koios_store::CatalogueView;
use parking_lot::Mutex;

use super::CopyError;
use super::holdings::{self, Holdings, is_compared, with_block};
use super::placement::Connect;
use super::second_copies::receivers;
use crate::admin::Deletions;
use crate::compaction::LocalBucket;
use crate::upload::block_uploader::derived_block_id;

/// A block is written again if at least one in this many of its series is surplus.
const SURPLUS_SHARE: usize = 50;

/// The loop that removes surplus copies.
pub struct SurplusCopies {
    /// The node's own bucket.
    pub local: Arc<LocalBucket>,
    /// Time ranges that are still to be checked.
    pub unchecked: Arc<Mutex<UnreplicatedTracker>>,
    /// The gossip service.
    pub gossip: Arc<Gossip>,
    /// Connects to a node.
    pub connect: Connect,
    /// A deletion that has noted its blocks and is not finished would miss a block that got a new id.
    pub deletions: Arc<Deletions>,
}

#[derive(Default)]
struct Progress {
    checked: BTreeSet<BlockId>,
    /// Hashed names of the removed nodes that have returned.
    returned: BTreeSet<u64>,
}

/// Whether `me` need not hold the series with this hash, given the other nodes that do.
fn is_surplus(me: &Arc<Member>, mut holders: Vec<Arc<Member>>, hash: u64) -> bool {
    holders.push(me.clone());
    holders.len() > FACTOR_MAX
        && owners(&holders, series_key_of_hash("", hash), FACTOR_MAX).iter().all(|m| m.name != me.name)
}

impl SurplusCopies {
    /// Reads the times of copies that may be surplus. Earlier versions noted none, so without the file all times count.
    pub fn open_unchecked(state_dir: &Path, now_ms: i64) -> UnreplicatedTracker {
        let path = state_dir.join("received.json");
        let mut unchecked = UnreplicatedTracker::open_until(&path, now_ms);
        if !path.exists() {
            unchecked.add_range(i64::MIN, now_ms);
        }
        unchecked
    }

    /// Starts the loop.
    pub fn start(self, tasks: &Tasks) {
        tasks.supervise("surplus-copies", Arc::new(self), Self::run);
    }

    async fn run(self: Arc<Self>) {
        let mut progress = Progress::default();
        loop {
            tokio::time::sleep(self.local.round_interval().max(Duration::from_secs(5))).await;
            if let Err(why) = self.round(&mut progress).await {
                tracing::warn!(err = why.to_string(), "could not remove surplus copies, will retry");
            }
        }
    }

    async fn round(&self, progress: &mut Progress) -> Result<(), CopyError> {
        let view = self.gossip.view();
        let (Some(me), nodes) = (view.local_member(), receivers(&view)) else { return Ok(()) };
        let is_away = |m: &Arc<Member>| !m.is_ready() && m.record.may_hold_from().is_some();
        if nodes.len() < FACTOR_MAX || view.members.values().any(is_away) {
            return Ok(());
        }
        self.add_returned_nodes(&view, progress);
        let Some(head) = self.local.storage.heads.stats() else { return Ok(()) };
        let (catalogue, s) = (self.local.storage.view(), &self.local.storage);
        // Heads usually keep a time for less than two block ranges.
        let range_ms = s.block_range_ms;
        let cut_until = head.min_time.min(s.clock.now_ms().saturating_sub(2 * range_ms));
        let blocks = self.unchecked_blocks(&catalogue);
        progress.checked.retain(|id| blocks.iter().any(|m| m.ulid == *id));
        let open: Vec<_> = blocks.iter().filter(|m| !progress.checked.contains(&m.ulid)).collect();
        if catalogue.was_read() {
            let end = open.iter().map(|m| m.min_time).fold(cut_until, i64::min);
            let mut unchecked = self.unchecked.lock();
            if unchecked.remove_range(i64::MIN, end.saturating_sub(1)) {
                unchecked.save()?;
            }
        }
        for meta in open.into_iter().filter(|m| m.max_time <= cut_until) {
            progress.checked.extend(self.check(meta, me, &nodes).await?);
        }
        Ok(())
    }

    /// Has the time of each removed node checked that is back with its disk.
    fn add_returned_nodes(&self, view: &ClusterView, progress: &mut Progress) {
        let removed = self.gossip.record().copies.map(|c| c.removed).unwrap_or_default();
        let is_back = |r: &&koios_cluster::RemovedNode| {
            view.members.values().any(|m| m.is_ready() && r.is_process(&m.name, m.record.born))
        };
        let back: Vec<_> = removed.iter().filter(is_back).collect();
        for r in back.iter().filter(|r| !progress.returned.contains(&r.key)) {
            self.unchecked.lock().add_range(r.from, r.until);
            progress.checked.clear();
        }
        progress.returned = back.iter().map(|r| r.key).collect();
    }

    fn unchecked_blocks(&self, catalogue: &CatalogueView) -> Vec<Arc<BlockMeta>> {
        let ranges = self.unchecked.lock().ranges().to_vec();
        // Downsampled blocks are tied to their raw block by its sources, which a rewritten block no longer has.
        let is_downsampled = |m: &BlockMeta| {
            catalogue.active_blocks().any(|d| d.resolution() > 0 && d.overlaps(m.min_time, m.max_time - 1))
        };
        let counts = |m: &&Arc<BlockMeta>| {
            let is_plain =
                catalogue.marks(m.ulid).is_none_or(|k| k.deletion_ms.is_none() && k.no_compact.is_none());
            let is_sound = is_plain && !catalogue.damaged_blocks().contains_key(&m.ulid);
            ranges.iter().any(|r| m.overlaps(r.from, r.until))
                && is_compared(m)
                && is_sound
                && !is_downsampled(m)
        };
        catalogue.active_blocks().filter(counts).cloned().collect()
    }

    /// Removes the surplus of a block. Returns the id under which the rest is in the bucket, if it is done.
    async fn check(
        &self,
        meta: &BlockMeta,
        me: &Arc<Member>,
        nodes: &[Arc<Member>],
    ) -> Result<Option<BlockId>, CopyError> {
        let (s, slot) = (&self.local.storage, meta.slot().0);
        let dir = self.local.root.join(meta.ulid.to_string());
        let targets: Vec<_> = nodes.iter().map(|m| (self.connect)(m)).collect();
        let (mut kept, mut surplus) = (Vec::new(), 0);
        let sort = |batch: &SeriesBatch, held: &[Holdings]| {
            for (at, (series, number)) in batch.series.iter().zip(&batch.numbers).enumerate() {
                let holders = nodes.iter().zip(held).filter(|(_, h)| h[at].is_some_and(|s| s <= slot));
                if is_surplus(me, holders.map(|(m, _)| m.clone()).collect(), series.0) {
                    surplus += 1;
                } else {
                    kept.push(*number);
                }
            }
        };
        if let Err(why) = holdings::request(&s.pool, &dir, &targets, true, sort).await {
            tracing::debug!(block = %meta.ulid, err = why.to_string(), "cannot compare the block with those of other nodes yet");
            return Ok(None);
        }
        let is_protected = dir.join(koios_store::block_visibility::HOLD_MARK).exists();
        if surplus == 0 || surplus * SURPLUS_SHARE < kept.len() || is_protected {
            return Ok(Some(meta.ulid));
        }
        let _no_deletion = s.cutting.lock().await;
        let _turn = self.local.change_lock.lock().await;
        if self.deletions.has_unfinished()
            || !s.catalogue.refresh().await?.active_blocks().any(|m| m.ulid == meta.ulid)
        {
            return Ok(None);
        }
        let id =
            (!kept.is_empty()).then(|| derived_block_id(s.clock.now_ms(), "kept", &meta.ulid.to_string()));
        if let Some(id) = id {
            let root = self.local.root.clone();
            with_block(&s.pool, &dir, move |block| write_series(block, &kept, &root, id)).await?;
            s.catalogue.refresh().await?;
            s.block_pool.get(id).await.map_err(|e| CopyError::not_opened(id, e))?;
        }
        s.recently_cut.remove(&[&meta.compaction.sources[..], &[meta.ulid]].concat())?;
        self.local.retire(&[meta.ulid]).await?;
        tracing::info!(block = %meta.ulid, series = surplus, "removed series of which other nodes have enough copies");
        Ok(id)
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::member;
    use super::*;

    #[test]
    fn three_holders_in_three_zones_stay_whatever_each_one_sees() {
        let all: Vec<_> = (0..6).map(|n| member(&n.to_string(), &(n % 3).to_string())).collect();
        for hash in 0..50 {
            let others = |me: usize, mask: usize| {
                (0..6).filter(|n| *n != me && mask >> n & 1 == 1).map(|n| all[n].clone()).collect()
            };
            let stays = |me: &usize| (0..64).all(|mask| !is_surplus(&all[*me], others(*me, mask), hash));
            let zones: Vec<usize> = (0..6).filter(stays).map(|n| n % 3).collect();
            assert!(zones.len() == 3 && BTreeSet::from_iter(&zones).len() == 3, "{zones:?}");
        }
    }
}
