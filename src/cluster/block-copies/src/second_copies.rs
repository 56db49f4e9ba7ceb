//! Compares declared time ranges with the other nodes, and copies what only this node or its zone holds of them.
//!
//! Works on the time ranges of `UnreplicatedTracker`: the first minutes of a cluster, scrapes that a peer lacks, and
//! the time of nodes that were removed for good. `copy_plan` decides what is next. The
//! part that is in the head is written to a temporary block without removing anything from the head. What other nodes
//! lack goes to the bucket if another node reads that, otherwise to another node. When a range has its second copy, it
//! is removed from the tracker on disk, then in gossip, so peers no longer count it as missing when this node is down.
//!
//! Safety: a range is only removed up to the first sample that may have come too late for the copy, and only when the
//! receiving node has published that it holds data of that time, or this node which block in the bucket has it. When a
//! node or a disk is gone for good, all that is still declared is compared again.
//!
//! Bounds: one block at a time, at the rate limit of `sender`; writing the head takes at most a fifth of the time.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use koios_block::BlockMeta;
use koios_cluster::state_writer::PendingWrite;
use koios_cluster::{ClusterView, Gossip, Member, NodeProblems, Problem, TimeRange};
use koios_model::timestamp::rfc3339;
use koios_node_storage::NodeStorage;
use koios_node_storage::block_ids::block_id;
use koios_node_storage::block_ledger::BlockCopies;
use koios_node_storage::catalogue_handle::{peers_have_catalogue_now, wait_for_peers};
use koios_node_storage::head_parts::HeadPart;
use koios_objstore::block_transfer::fetch_block;
use koios_peer_calls::NodeReports;
use koios_runtime::{Backoff, until_tick};
use koios_store::{BucketIssue, CatalogueView};
use koios_tsdb::cut_block;

use crate::copy_plan::{CopyPass, CopyStep, due_ranges, next_step, split_at_blocks};
use crate::error::CopyError;
use crate::lost_blocks::LossesOfPeers;
use crate::placement::{CopyPlacement, PlacedBlock, PlacementSetup};
use crate::scrape_ledger::SingleRanges;
use crate::unreplicated::UnreplicatedRanges;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Pause after an error.
const RETRY: Duration = Duration::from_secs(10);
/// After the head was copied, the pause is this many times as long as writing its blocks took.
pub const REST_SHARE: u32 = 4;
/// Longest pause while samples come that are too late for each copy.
const LATE_PAUSE_MAX: Duration = Duration::from_secs(600);
/// How long a node may take to publish that it holds a copy, or sees it in the bucket.
const PUBLISHED: Duration = Duration::from_secs(10);
/// Of a shared bucket that no other node reads, only blocks this young go to other nodes, milliseconds. That is
/// enough to change the bucket node by node, and does not fill their disks with its history.
const LONE_BUCKET_AGE_MS: i64 = 6 * 3_600_000;

/// Pause before ranges are compared again that got no copy in another zone, milliseconds.
const ZONE_RETRY_MS: i64 = 60_000;
/// The subject in `NodeProblems`.
const REFUSED_COPY: &str = "refused copy";

/// Dependencies of the loops that make second copies.
#[derive(Clone)]
pub struct SecondCopiesSetup {
    /// Sends copies to other nodes.
    pub placement: PlacementSetup,
    /// Time ranges of which only this node or its zone has a copy.
    pub unreplicated: UnreplicatedRanges,
    /// The gossip service.
    pub gossip: Arc<Gossip>,
    /// What the nodes say of themselves.
    pub reports: NodeReports,
    /// Gets the reason while no node takes a copy.
    pub problems: Arc<NodeProblems>,
    /// The longest time from the timestamp of a scrape until it is stored, milliseconds.
    pub scrape_late_ms: Arc<dyn Fn() -> i64 + Send + Sync>,
    /// Whether each target is meant to be stored by several nodes.
    pub shares: bool,
}

impl SecondCopiesSetup {
    /// By how much samples of a scrape may be older than the scrape, milliseconds.
    pub fn scrape_lag_ms(&self) -> i64 {
        let storage = &self.placement.storage;
        storage.shards.scrape_lag().min(storage.heads.stats().map_or(0, |s| s.out_of_order_window_ms))
    }

    /// Checks that another node has each sample of a block, and waits until peers count on that node.
    pub async fn confirm(&self, meta: &BlockMeta, placed: &PlacedBlock) -> Result<(), CopyError> {
        if placed.copies == 0 {
            let why = placed.faults.join("; ");
            self.problems.set(REFUSED_COPY, [Problem::copy_refused(&self.gossip.view().me, &why)]);
            return Err(CopyError::Refused(format!("block {}: {why}", meta.ulid)));
        }
        if !placed.receivers.is_empty() {
            self.problems.set(REFUSED_COPY, None);
        }
        for (node, from) in &placed.receivers {
            wait_until_published(&self.gossip, node, *from).await?;
        }
        Ok(())
    }
}

/// Makes second copies, with the progress of its current pass.
pub struct SecondCopies {
    storage: Arc<NodeStorage>,
    setup: SecondCopiesSetup,
    pass: CopyPass,
    /// `UnreplicatedRanges::lost_holders` before anything in `pass` was compared.
    lost_holders: u64,
    /// When the samples were settled (`ShardRouter::settle`) that the current pass copies, wall-clock milliseconds.
    settled_ms: Option<i64>,
    /// Start of the earliest range of this pass, milliseconds. Late samples before it are not noticed.
    due_from: i64,
    /// Time spent on writing the head to blocks in this pass.
    spent: Duration,
    /// Pauses after passes whose copy covered nothing.
    late_backoff: Backoff,
    is_zone_safe: bool,
    /// Ranges of the zone wait until then, wall-clock milliseconds.
    zone_retry_ms: i64,
    /// Whether the current pass copies to the bucket.
    is_to_bucket: bool,
    /// A time of the head that is compared although it is not declared.
    doubt: Option<TimeRange>,
    losses: LossesOfPeers,
}

/// Nodes that accept copies.
pub fn receivers(view: &ClusterView) -> Vec<Arc<Member>> {
    let takes = |m: &&Arc<Member>| m.name != view.me && m.is_ready() && m.record.departure.takes_copies();
    view.members.values().filter(takes).cloned().collect()
}

impl SecondCopies {
    /// Begins the first pass.
    pub fn new(setup: SecondCopiesSetup) -> Self {
        Self {
            storage: setup.placement.storage.clone(),
            setup,
            pass: CopyPass::default(),
            lost_holders: 0,
            settled_ms: None,
            due_from: i64::MIN,
            spent: Duration::ZERO,
            late_backoff: Backoff::new(2 * CHECK_INTERVAL, LATE_PAUSE_MAX),
            is_zone_safe: true,
            zone_retry_ms: 0,
            is_to_bucket: false,
            doubt: None,
            losses: LossesOfPeers::default(),
        }
    }

    /// Takes the next step. Returns the pause before the one after it.
    pub async fn round(&mut self) -> Duration {
        let lost_holders = self.setup.unreplicated.lost_holders();
        let (view, now) = (self.setup.gossip.view(), self.storage.clock.now_ms());
        self.add_doubts(&view);
        let nodes = receivers(&view);
        let is_reader =
            |m: &Arc<Member>| m.is_ready() && view.local_member().is_some_and(|me| me.shares_bucket_with(m));
        let is_to_bucket = !self.storage.own_bucket && view.members.values().any(is_reader);
        if std::mem::replace(&mut self.is_to_bucket, is_to_bucket) != is_to_bucket {
            self.start_pass();
        }
        let me = view.local_member().filter(|m| m.is_ready() && (is_to_bucket || !nodes.is_empty()));
        if me.is_none_or(|me| me.record.head.unreplicated.is_empty()) {
            self.setup.problems.set(REFUSED_COPY, None);
        }
        let due = me.map(|me| self.due_ranges(me, &nodes, now)).unwrap_or_default();
        if std::mem::replace(&mut self.lost_holders, lost_holders) != lost_holders || due.is_empty() {
            self.start_pass();
            self.pass.blocks.clear();
            self.is_zone_safe = true;
        }
        let late_ms = self.late_ms();
        let doubt = self.doubt.take_if(|r| me.is_some() && r.until.saturating_add(late_ms) <= now);
        let Some(me) = me.filter(|_| doubt.is_some() || !due.is_empty()) else {
            return until_tick(CHECK_INTERVAL);
        };
        let to = CopyPlacement::new(self.setup.placement.clone(), nodes);
        let done = match doubt {
            Some(range) => self.compare_doubt(range, me, &to).await,
            None => self.step(&due, me, &to).await,
        };
        koios_telemetry::log_state!(
            done.as_ref().err(),
            "data of this node has no second copy yet, will retry"
        );
        done.unwrap_or_else(|_| {
            self.start_pass();
            RETRY
        })
    }

    fn due_ranges(&self, me: &Member, nodes: &[Arc<Member>], now: i64) -> Vec<TimeRange> {
        let SingleRanges { node: mut ranges, zone } = self.setup.unreplicated.declared();
        // While the range of the zone grows, the cluster has too few zones for its loss to be a normal day.
        let can_spread = self.is_to_bucket || nodes.iter().any(|m| m.record.zone != me.record.zone);
        if can_spread && now >= self.zone_retry_ms && zone.iter().all(|r| r.until < i64::MAX) {
            ranges.extend(zone);
        }
        let mut due = due_ranges(&TimeRange::merged(ranges), now, self.late_ms(), self.setup.shares);
        if !self.storage.own_bucket && !self.is_to_bucket {
            due.iter_mut().for_each(|r| r.from = r.from.max(now - LONE_BUCKET_AGE_MS));
            due.retain(|r| r.from <= r.until);
        }
        due
    }

    /// Notes the times of which a peer has lost a block.
    fn add_doubts(&mut self, view: &ClusterView) {
        let doubts = self.losses.new_ones(view, &self.setup.reports);
        let both =
            |a: TimeRange, b: TimeRange| TimeRange { from: a.from.min(b.from), until: a.until.max(b.until) };
        self.doubt = self.doubt.into_iter().chain(doubts).reduce(both);
    }

    /// Copies what peers lack of a time of the head. If that fails, the time is declared.
    async fn compare_doubt(
        &mut self,
        range: TimeRange,
        me: &Member,
        to: &CopyPlacement,
    ) -> Result<Duration, CopyError> {
        let Some(head) = self.storage.heads.stats() else { return Ok(CHECK_INTERVAL) };
        if let Some(part) = range.intersection(TimeRange { from: head.min_time, until: head.max_time }) {
            self.start_pass();
            if let Err(why) = self.copy_head(part, me, to).await {
                self.setup.unreplicated.declare(&SingleRanges { node: vec![part], zone: Vec::new() })?;
                return Err(why);
            }
        }
        Ok(Duration::ZERO)
    }

    fn start_pass(&mut self) {
        (self.pass.head, self.settled_ms, self.spent) = (None, None, Duration::ZERO);
    }

    /// How long after its timestamp a sample may be stored.
    fn late_ms(&self) -> i64 {
        (self.setup.scrape_late_ms)() + self.setup.scrape_lag_ms()
    }

    async fn step(
        &mut self,
        due: &[TimeRange],
        me: &Member,
        to: &CopyPlacement,
    ) -> Result<Duration, CopyError> {
        let from = due.iter().map(|range| range.from).min().unwrap_or(i64::MIN);
        if from < std::mem::replace(&mut self.due_from, from) {
            self.start_pass();
        }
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
        let blocks = self.blocks(&catalogue);
        match next_step(due, Some(held).filter(|h| h.from <= h.until), &blocks, &self.pass) {
            CopyStep::Wait => return Ok(CHECK_INTERVAL),
            CopyStep::Head(part) => {
                self.copy_head(part, me, to).await?;
                self.pass.head = Some(part);
            }
            CopyStep::Block(m) => match self.copy_block(&m, me, to).await {
                Ok(()) => drop(self.pass.blocks.insert(m.ulid)),
                // It would hold up all older blocks. `BlockComparison` tries it again, and says why that fails.
                Err(_) if self.storage.own_bucket => {
                    self.setup.unreplicated.blocks.lock().set(m.ulid, BlockCopies::Single);
                }
                Err(why) => return Err(why),
            },
            // Blocks that are on their way from a former bucket are not in this list yet.
            CopyStep::Covered(range) if is_moving(&catalogue, range) => return Ok(CHECK_INTERVAL),
            CopyStep::Covered(range) => return self.finish(range),
        }
        Ok(Duration::ZERO)
    }

    /// The blocks that a declared range waits for.
    fn blocks(&self, catalogue: &Arc<CatalogueView>) -> Vec<Arc<BlockMeta>> {
        if !self.storage.own_bucket {
            let sound = |m: &&Arc<BlockMeta>| !catalogue.damaged_blocks().contains_key(&m.ulid);
            return catalogue.active_blocks().filter(|_| !self.is_to_bucket).filter(sound).cloned().collect();
        }
        self.setup.unreplicated.follow_blocks(catalogue, self.storage.clock.now_ms());
        // The others are published as having one copy anyway, and `BlockComparison` copies them.
        let ledger = self.setup.unreplicated.blocks.lock();
        ledger.blocks().filter(|(_, copies)| *copies != BlockCopies::Single).map(|(m, _)| m.clone()).collect()
    }

    async fn settle(&mut self) -> Result<(), CopyError> {
        let now = self.storage.clock.now_ms();
        self.storage.shards.settle(self.due_from).await.map_err(CopyError::storage)?;
        self.settled_ms = Some(now);
        Ok(())
    }

    /// Writes a time range of the head to blocks, one for each replica slot and tenant, and copies what others lack.
    async fn copy_head(&mut self, part: TimeRange, me: &Member, to: &CopyPlacement) -> Result<(), CopyError> {
        let (clock, out_dir) = (self.storage.clock.clone(), self.setup.placement.out_dir.clone());
        if self.is_to_bucket {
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
            "comparing a part of the head"
        );
        // Deletions of series wait for the lock too, and then find the blocks in the bucket.
        let nothing_is_cut = self.is_to_bucket.then_some(nothing_is_cut);
        let mut uploaded = None;
        for meta in &made {
            let dir = out_dir.join(meta.ulid.to_string());
            if self.is_to_bucket {
                uploaded = to.upload_lacking(&dir, meta, me).await?.or(uploaded);
            } else {
                self.place(&dir, meta, me, to).await?;
            }
        }
        drop(nothing_is_cut);
        koios_runtime::disk::remove_dir(&out_dir);
        if let Some(last) = uploaded {
            self.storage.catalogue.refresh().await?;
            wait_for_peers(
                &*peers_have_catalogue_now(&self.setup.gossip, &self.storage.catalogue.view),
                PUBLISHED,
            )
            .await;
            self.setup.gossip.update_record(|r| r.copies.get_or_insert_default().add_upload(last, part));
        }
        Ok(())
    }

    async fn cut(&self, part: TimeRange, me: &Member) -> Result<Vec<BlockMeta>, CopyError> {
        let (storage, out_dir) = (&self.storage, &self.setup.placement.out_dir);
        koios_runtime::disk::remove_dir(out_dir);
        koios_runtime::disk::create_dir(out_dir).map_err(|e| CopyError::directory(out_dir, e))?;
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
        koios_runtime::disk::remove_dir(&dir);
        placed
    }

    /// Makes sure that another node has each sample of a block.
    async fn place(
        &mut self,
        dir: &Path,
        meta: &BlockMeta,
        me: &Member,
        to: &CopyPlacement,
    ) -> Result<(), CopyError> {
        let placed = to.place(dir, meta, Some(me)).await;
        self.setup.confirm(meta, &placed).await?;
        self.is_zone_safe &= placed.is_zone_safe;
        Ok(())
    }

    /// Records that a time range has a second copy.
    fn finish(&mut self, range: TimeRange) -> Result<Duration, CopyError> {
        let settled = self.settled_ms.unwrap_or(i64::MIN);
        let safe = settled
            .saturating_sub(self.late_ms())
            .min(self.storage.shards.oldest_since_settled().saturating_sub(1));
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
        if !self.end_range(range.from, until)? {
            return Ok(Duration::ZERO);
        }
        self.setup.unreplicated.publish(&self.setup.gossip);
        let is_inside = |block: TimeRange| block.from <= until && range.from < block.until;
        if !self.setup.unreplicated.blocks.lock().single_ranges().any(is_inside) {
            tracing::info!(
                from = rfc3339(range.from),
                until = rfc3339(until),
                "data of this node has a second copy now"
            );
        }
        Ok(pause)
    }

    /// Removes a range from the trackers, that of the zone first. Returns `false` if the pass no longer covers it.
    fn end_range(&mut self, from: i64, until: i64) -> Result<bool, CopyError> {
        let (ranges, is_zone_safe) = (&self.setup.unreplicated, self.is_zone_safe || self.is_to_bucket);
        // From now on only the ledger has the blocks that got no copy.
        ranges.save_blocks()?;
        if !is_zone_safe {
            self.zone_retry_ms = self.storage.clock.now_ms() + ZONE_RETRY_MS;
            ranges.declare_zone(TimeRange { from, until })?;
        }
        for tracker in is_zone_safe.then_some(&ranges.zone).into_iter().chain([&ranges.node]) {
            // Under the lock: whoever finds the range declared relies on this check.
            let mut tracker = tracker.lock();
            if ranges.lost_holders() != self.lost_holders
                || self.storage.shards.oldest_since_settled() <= until
            {
                return Ok(false);
            }
            let write = tracker.remove_range(from, until).then(|| tracker.save());
            drop(tracker);
            write.map_or(Ok(()), PendingWrite::wait)?;
        }
        Ok(true)
    }
}

fn is_moving(catalogue: &CatalogueView, range: TimeRange) -> bool {
    let status = catalogue.status();
    status.notices().contains_key(&BucketIssue::Moving)
        && !status.former_ranges(range.from, range.until, koios_store::PREFER_RAW).is_empty()
}

/// Waits until this node sees that `node` may hold data since `from`. Before that, a query that lacks both nodes would
/// not count the copy as missing.
pub(crate) async fn wait_until_published(gossip: &Gossip, node: &str, from: i64) -> Result<(), CopyError> {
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
