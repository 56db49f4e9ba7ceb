//! Gives data that only this node holds a second copy, for which another node can answer.
//!
//! Works on the time ranges of `UnreplicatedTracker`: the first minutes of a cluster, the moments after a node was lost,
//! and the time of nodes that were removed for good. `copy_plan` decides what is next. The part that is in the head is
//! written to a temporary block without removing anything from the head. The copy goes to the bucket if another node
//! reads that, otherwise to another node. When a range has its second copy, it is removed from the tracker on disk,
//! then in gossip, so peers no longer count it as missing when this node is down.
//!
//! Safety: a range is only removed up to the first sample that may have come too late for the copy, and only when the
//! receiving node has published that it holds data of that time, or this node which block in the bucket has it.
//!
//! Bounds: one block at a time, at the rate limit of `sender`; writing the head takes at most a fifth of the time.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use koios_block::BlockMeta;
use koios_cluster::view::removed_nodes::CopyBacklog;
use koios_cluster::{ClusterView, Gossip, Member, TimeRange};
use koios_model::timestamp::rfc3339;
use koios_objstore::block_transfer::fetch_block;
use koios_runtime::{Backoff, Tasks, until_tick};
use koios_store::{BucketIssue, CatalogueView};
use koios_tsdb::cut_block;

use super::CopyError;
use super::copy_plan::{CopyPass, CopyStep, due_ranges, next_step, split_at_blocks};
use super::file_sizes;
use super::placement::{CopyPlacement, PlacementSetup};
use super::sender::BYTES_PER_SECOND;
use super::shared_copies::upload_copy;
use crate::cluster::UnreplicatedRanges;
use crate::cluster::membership::peers_have_catalogue_now;
use crate::store::NodeStorage;
use crate::upload::block_uploader::block_id;
use crate::upload::block_uploader::wait_for_peers;
use crate::upload::head_parts::HeadPart;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Pause after an error.
const RETRY: Duration = Duration::from_secs(10);
/// After the head was copied, the pause is this many times as long as writing its blocks took.
const REST_SHARE: u32 = 4;
/// Longest pause while samples come that are too late for each copy.
const LATE_PAUSE_MAX: Duration = Duration::from_secs(600);
/// How long a node may take to publish that it holds a copy, or sees it in the bucket.
const PUBLISHED: Duration = Duration::from_secs(10);
/// Of a shared bucket that no other node reads, only blocks this young go to other nodes, milliseconds. That is
/// enough to change the bucket node by node, and does not fill their disks with its history.
const LONE_BUCKET_AGE_MS: i64 = 6 * 3_600_000;

/// Dependencies of `SecondCopies`.
#[derive(Clone)]
pub struct SecondCopiesSetup {
    /// Sends copies to other nodes.
    pub placement: PlacementSetup,
    /// Time ranges of which only this node or its zone has a copy.
    pub unreplicated: UnreplicatedRanges,
    /// The gossip service.
    pub gossip: Arc<Gossip>,
    /// How long after its timestamp a scraped sample may be stored, milliseconds: the longest scrape timeout.
    pub late_ms: Arc<dyn Fn() -> i64 + Send + Sync>,
    /// Whether each target is meant to be scraped by several nodes.
    pub shares: bool,
}

/// The loop that makes second copies, with the progress of its current pass.
pub struct SecondCopies {
    storage: Arc<NodeStorage>,
    setup: SecondCopiesSetup,
    pass: CopyPass,
    /// When the samples were settled (`ShardRouter::settle`) that the current pass copies, wall-clock milliseconds.
    settled_ms: Option<i64>,
    /// Time spent on writing the head to blocks in this pass.
    spent: Duration,
    /// Pauses after passes whose copy covered nothing.
    late_backoff: Backoff,
    is_zone_safe: bool,
    /// Whether the current pass copies to the bucket.
    is_to_bucket: bool,
}

/// Where copies go.
enum Destination {
    /// To the shared bucket, which another node reads.
    Bucket,
    /// To other nodes.
    Nodes(CopyPlacement),
}

/// Nodes that accept copies.
pub fn receivers(view: &ClusterView) -> Vec<Arc<Member>> {
    let takes = |m: &&Arc<Member>| m.name != view.me && m.is_ready() && m.record.departure.takes_copies();
    view.members.values().filter(takes).cloned().collect()
}

impl SecondCopies {
    /// Starts the loop. After a panic it begins a new pass over the ranges that are left.
    pub fn start(setup: SecondCopiesSetup, tasks: &Tasks) {
        tasks.supervise("second-copies", setup, |setup| Self::new(setup).run());
    }

    fn new(setup: SecondCopiesSetup) -> Self {
        Self {
            storage: setup.placement.storage.clone(),
            setup,
            pass: CopyPass::default(),
            settled_ms: None,
            spent: Duration::ZERO,
            late_backoff: Backoff::new(2 * CHECK_INTERVAL, LATE_PAUSE_MAX),
            is_zone_safe: true,
            is_to_bucket: false,
        }
    }

    async fn run(mut self) {
        let _ = std::fs::remove_dir_all(&self.setup.placement.out_dir);
        loop {
            let pause = self.round().await;
            tokio::time::sleep(pause).await;
        }
    }

    async fn round(&mut self) -> Duration {
        let s = &self.setup;
        let (view, now) = (s.gossip.view(), self.storage.clock.now_ms());
        let mut due = due_ranges(s.unreplicated.node.lock().ranges(), now, self.late_ms(), s.shares);
        let me = view.local_member().filter(|m| m.is_ready() && !due.is_empty());
        let destination = me.and_then(|me| self.destination(&view, me));
        let is_to_bucket = matches!(destination, Some(Destination::Bucket));
        if !self.storage.own_bucket && !is_to_bucket {
            due.iter_mut().for_each(|r| r.from = r.from.max(now - LONE_BUCKET_AGE_MS));
            due.retain(|r| r.from <= r.until);
        }
        if std::mem::replace(&mut self.is_to_bucket, is_to_bucket) != is_to_bucket {
            self.start_pass();
        }
        let Some((me, to)) = me.zip(destination).filter(|_| !due.is_empty()) else {
            self.start_pass();
            self.pass.blocks.clear();
            self.is_zone_safe = true;
            self.publish_backlog(None);
            return until_tick(CHECK_INTERVAL);
        };
        match self.step(&due, me, &to).await {
            Ok(pause) => pause,
            Err(why) => {
                tracing::warn!(err = why.to_string(), "data of this node has no second copy yet, will retry");
                self.start_pass();
                RETRY
            }
        }
    }

    fn destination(&self, view: &ClusterView, me: &Member) -> Option<Destination> {
        let has_reader = view.members.values().any(|m| m.is_ready() && me.shares_bucket_with(m));
        if has_reader && !self.storage.own_bucket {
            return Some(Destination::Bucket);
        }
        let nodes = receivers(view);
        (!nodes.is_empty())
            .then(|| Destination::Nodes(CopyPlacement::new(self.setup.placement.clone(), nodes)))
    }

    fn start_pass(&mut self) {
        (self.pass.head, self.settled_ms, self.spent) = (None, None, Duration::ZERO);
    }

    /// How long after its timestamp a sample may be stored.
    fn late_ms(&self) -> i64 {
        let window = self.storage.heads.stats().map_or(0, |s| s.out_of_order_window_ms);
        (self.setup.late_ms)() + self.storage.router.scrape_lag().min(window)
    }

    async fn step(
        &mut self,
        due: &[TimeRange],
        me: &Member,
        to: &Destination,
    ) -> Result<Duration, CopyError> {
        if self.settled_ms.is_none() {
            self.settle().await?;
        }
        // The head is read before the list of blocks: samples that leave it are in a block by then.
        let head =
            self.storage.heads.stats().ok_or_else(|| CopyError::refused("the head is not open yet"))?;
        let held = TimeRange { from: head.min_time, until: head.max_time };
        let catalogue = self.storage.view();
        if !catalogue.was_read() {
            return Ok(CHECK_INTERVAL);
        }
        let sound = |m: &&Arc<BlockMeta>| !catalogue.damaged_blocks().contains_key(&m.ulid);
        // The copy of a head is a second copy already, for as long as that head exists.
        let heads: Vec<String> = receivers(&self.setup.gossip.view()).iter().map(|m| m.head_id()).collect();
        let is_single =
            |m: &&Arc<BlockMeta>| m.copied_head().is_none_or(|head| !heads.iter().any(|h| h == head));
        let blocks: Vec<Arc<BlockMeta>> = match to {
            Destination::Bucket => Vec::new(),
            Destination::Nodes(_) => {
                catalogue.active_blocks().filter(sound).filter(is_single).cloned().collect()
            }
        };
        match next_step(due, Some(held).filter(|h| h.from <= h.until), &blocks, &self.pass) {
            CopyStep::Wait => return Ok(CHECK_INTERVAL),
            CopyStep::Head(part) => self.copy_head(part, me, to).await?,
            CopyStep::Block(m) => {
                self.publish_backlog(Some(self.backlog(due, &blocks)));
                if let Destination::Nodes(placement) = to {
                    self.copy_block(&m, me, placement).await?;
                }
                self.pass.blocks.insert(m.ulid);
            }
            // Blocks that are on their way from a former bucket are not in this list yet.
            CopyStep::Covered(range) if is_moving(&catalogue, range) => return Ok(CHECK_INTERVAL),
            CopyStep::Covered(range) => return self.finish(range),
        }
        Ok(Duration::ZERO)
    }

    async fn settle(&mut self) -> Result<(), CopyError> {
        let now = self.storage.clock.now_ms();
        self.storage.router.settle().await.map_err(CopyError::storage)?;
        self.settled_ms = Some(now);
        Ok(())
    }

    /// Writes a time range of the head to blocks, one for each replica slot and tenant, and copies them.
    async fn copy_head(&mut self, part: TimeRange, me: &Member, to: &Destination) -> Result<(), CopyError> {
        let (clock, out_dir) = (self.storage.clock.clone(), self.setup.placement.out_dir.clone());
        if let Destination::Bucket = to {
            self.storage.bucket.check_writable()?;
        }
        // Otherwise the head could be truncated while it is read.
        let nothing_is_cut = self.storage.cutting.clone().lock_owned().await;
        self.settle().await?;
        let begun = clock.mono_ns();
        let made = self.cut(part, me).await?;
        self.spent += Duration::from_nanos(clock.mono_ns().saturating_sub(begun));
        tracing::info!(
            from = rfc3339(part.from),
            until = rfc3339(part.until),
            blocks = made.len(),
            "copying a part of the head"
        );
        match to {
            Destination::Bucket => {
                // Deletions of series wait for the lock too, and then find the blocks in the bucket.
                for meta in &made {
                    upload_copy(&self.storage, &out_dir.join(meta.ulid.to_string())).await?;
                    self.setup.placement.stats.copies.fetch_add(1, Ordering::Relaxed);
                }
                drop(nothing_is_cut);
            }
            Destination::Nodes(placement) => {
                drop(nothing_is_cut);
                for meta in &made {
                    self.place(&out_dir.join(meta.ulid.to_string()), meta, me, placement).await?;
                }
            }
        }
        let _ = std::fs::remove_dir_all(&out_dir);
        if let (Destination::Bucket, Some(last)) = (to, made.last()) {
            self.storage.catalogue.refresh().await?;
            wait_for_peers(
                &*peers_have_catalogue_now(&self.setup.gossip, &self.storage.catalogue.view),
                PUBLISHED,
            )
            .await;
            self.setup.gossip.update_record(|r| r.copies.get_or_insert_default().add_upload(last.ulid, part));
        }
        self.pass.head = Some(part);
        Ok(())
    }

    async fn cut(&self, part: TimeRange, me: &Member) -> Result<Vec<BlockMeta>, CopyError> {
        let (storage, out_dir) = (&self.storage, &self.setup.placement.out_dir);
        let _ = std::fs::remove_dir_all(out_dir);
        std::fs::create_dir_all(out_dir).map_err(|e| CopyError::directory(out_dir, e))?;
        let (views, mut made) = (storage.heads.all().map_err(CopyError::storage)?, Vec::new());
        // A later copy of the same range may have more samples, so it must have another id.
        let origin = format!("{}/copy/{}", me.name, storage.clock.now_ms());
        for content in HeadPart::all(&views) {
            for range in split_at_blocks(part, storage.block_range_ms) {
                let (from, end) = (range.from, range.until.saturating_add(1));
                let id = block_id(&content.origin(&origin), content.slot, (from, end), 0);
                let (views, series, dir) = (views.clone(), content.series(), out_dir.clone());
                let mut extras = content.extras(&storage.external.get());
                if let Some(thanos) = &mut extras.thanos {
                    thanos.set_copied_head(&me.head_id());
                }
                let cut = storage.pool.run(move || cut_block(&views, series, from, end, &dir, id, extras));
                made.extend(cut.await?.map_err(CopyError::storage)?);
            }
        }
        Ok(made)
    }

    /// Copies a block of the bucket to other nodes.
    async fn copy_block(
        &mut self,
        meta: &BlockMeta,
        me: &Member,
        to: &CopyPlacement,
    ) -> Result<(), CopyError> {
        if let Some(dir) = self.storage.bucket.local_block_dir(meta.ulid) {
            return self.place(&dir, meta, me, to).await;
        }
        let fetched = fetch_block(&self.storage.bucket, &self.setup.placement.out_dir, meta.ulid).await;
        let dir: PathBuf = fetched?;
        let placed = self.place(&dir, meta, me, to).await;
        let _ = std::fs::remove_dir_all(&dir);
        placed
    }

    /// Makes sure that another node has each series of a block.
    async fn place(
        &mut self,
        dir: &Path,
        meta: &BlockMeta,
        me: &Member,
        to: &CopyPlacement,
    ) -> Result<(), CopyError> {
        let placed = to.place(dir, meta, Some(me)).await;
        if placed.copies == 0 {
            return Err(CopyError::Refused(format!("block {}: {}", meta.ulid, placed.faults.join("; "))));
        }
        self.is_zone_safe &= placed.is_zone_safe;
        for node in &placed.receivers {
            wait_until_published(&self.setup.gossip, node, meta.min_time).await?;
        }
        Ok(())
    }

    /// Records that a time range has a second copy.
    fn finish(&mut self, range: TimeRange) -> Result<Duration, CopyError> {
        let settled = self.settled_ms.unwrap_or(i64::MIN);
        let safe = settled
            .saturating_sub(self.late_ms())
            .min(self.storage.router.oldest_since_settled().saturating_sub(1));
        let until = range.until.min(safe);
        if let Some(copied) =
            self.pass.head.as_mut().filter(|c| (c.from..c.until.min(range.from)).contains(&safe))
        {
            // Only the end of the copy came too early. The rest is used before the head is copied again.
            copied.until = safe;
            return Ok(Duration::ZERO);
        }
        let pause = (self.spent * REST_SHARE).max(if self.pass.head.is_some() {
            CHECK_INTERVAL
        } else {
            Duration::ZERO
        });
        self.spent = Duration::ZERO;
        if until < range.until {
            // What came too late needs another copy.
            self.start_pass();
        }
        if until < range.from {
            return Ok(self.late_backoff.next_pause());
        }
        self.late_backoff.reset();
        {
            let mut zone = self.setup.unreplicated.zone.lock();
            let changed = if self.is_zone_safe || self.is_to_bucket {
                zone.remove_range(range.from, until)
            } else {
                zone.add_range(range.from, until)
            };
            if changed {
                zone.save()?;
            }
        }
        {
            let mut tracker = self.setup.unreplicated.node.lock();
            tracker.remove_range(range.from, until);
            tracker.save()?;
        }
        self.setup.unreplicated.publish(&self.setup.gossip);
        tracing::info!(
            from = rfc3339(range.from),
            until = rfc3339(until),
            "data of this node has a second copy now"
        );
        Ok(pause)
    }

    fn backlog(&self, due: &[TimeRange], blocks: &[Arc<BlockMeta>]) -> CopyBacklog {
        let overlaps = |m: &&Arc<BlockMeta>| due.iter().any(|r| m.min_time <= r.until && m.max_time > r.from);
        let left = blocks.iter().filter(overlaps).filter(|m| !self.pass.has(m));
        let size = |m: &Arc<BlockMeta>| file_sizes(&self.storage.bucket.local_block_dir(m.ulid)?).ok();
        let bytes: u64 = left.filter_map(size).flat_map(|files| files.into_values()).sum();
        CopyBacklog::estimate(bytes, BYTES_PER_SECOND)
    }

    fn publish_backlog(&self, backlog: Option<CopyBacklog>) {
        self.setup.gossip.update_record(|r| r.copies.get_or_insert_default().backlog = backlog);
    }
}

fn is_moving(catalogue: &CatalogueView, range: TimeRange) -> bool {
    let status = catalogue.status();
    status.notices().contains_key(&BucketIssue::Moving)
        && !status.former_ranges(range.from, range.until, koios_store::PREFER_RAW).is_empty()
}

/// Waits until this node sees that `node` may hold data since `from`. Before that, a query that lacks both nodes would
/// not count the copy as missing.
async fn wait_until_published(gossip: &Gossip, node: &str, from: i64) -> Result<(), CopyError> {
    let mut views = gossip.subscribe();
    let holds = |v: &Arc<ClusterView>| {
        // A copy in a bucket that other nodes read does not depend on its receiver.
        let is_shared = |m: &Member| v.members.values().any(|other| m.shares_bucket_with(other));
        v.members
            .get(node)
            .is_some_and(|m| is_shared(m) || m.record.may_hold_from().is_some_and(|t| t <= from))
    };
    match tokio::time::timeout(PUBLISHED, views.wait_for(holds)).await {
        Ok(_) => Ok(()),
        Err(_) => Err(CopyError::Refused(format!(
            "{node} has a copy but does not publish that it holds data of that time"
        ))),
    }
}
