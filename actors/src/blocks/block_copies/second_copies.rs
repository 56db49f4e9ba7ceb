//! Gives data that only this node holds a second copy on another node.
//!
//! Works on the time ranges of `UnreplicatedTracker`: the first minutes of a cluster, the moments after a node was lost,
//! and the time of nodes that were removed for good. `copy_plan` decides what is next. The part that is in the head is
//! written to a temporary block without removing anything from the head. When a range has its second copy, it is removed
//! from the tracker on disk, then in gossip, so peers no longer count it as missing when this node is down.
//!
//! Safety: a range is only removed up to the first sample that may have come too late for the copy, and only when the
//! receiving node has published that it holds data of that time.
//!
//! Bounds: one block at a time, at the rate limit of `sender`; copying the head takes at most a fifth of the time.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use koios_block::BlockMeta;
use koios_cluster::removed_nodes::CopyBacklog;
use koios_cluster::{ClusterView, Gossip, Member, TimeRange, UnreplicatedTracker, owners};
use koios_model::{BlockId, Clock, Labels, Reloadable};
use koios_query::coordinator::fragment_plan::block_key;
use koios_tsdb::cut_block;
use parking_lot::Mutex;

use super::copy_plan::{CopyPass, CopyStep, due_ranges, next_step};
use super::placement::Connect;
use super::sender::{BYTES_PER_SECOND, CopyStats, send_block};
use super::{CopyOffer, CopyTarget, file_sizes};
use crate::actix_ext::ComputePool;
use crate::blocks::CatalogueHandle;
use crate::blocks::block_uploader::block_id;
use crate::blocks::head_parts::HeadPart;
use crate::ingest::{HeadViews, ShardRouter};

const LOOK: Duration = Duration::from_secs(1);
/// Pause after an error.
const RETRY: Duration = Duration::from_secs(10);
/// After the head was copied, the pause is this many times as long as the copy took.
const REST_SHARE: u32 = 4;
/// Longest pause while samples come that are too late for each copy.
const LATE_PAUSE_MAX: Duration = Duration::from_secs(600);
/// How long a node may take to publish that it holds a copy.
const PUBLISHED: Duration = Duration::from_secs(10);

/// Dependencies.
pub struct SecondCopiesSetup {
    /// Directory of the bucket.
    pub root: PathBuf,
    /// Directory for blocks that are made for a copy.
    pub out_dir: PathBuf,
    /// Name of this node.
    pub node: String,
    /// External labels of this cluster.
    pub external: Reloadable<Labels>,
    /// Read-only views of all shards.
    pub heads: Arc<HeadViews>,
    /// The shards of the head.
    pub router: ShardRouter,
    /// The list of blocks in the bucket.
    pub catalogue: CatalogueHandle,
    /// Held while the head is written to blocks and truncated.
    pub change_lock: Arc<tokio::sync::Mutex<()>>,
    /// Time ranges of which only this node has a copy.
    pub unreplicated: Arc<Mutex<UnreplicatedTracker>>,
    /// Time ranges of which only this node's zone has a copy.
    pub zone_unreplicated: Arc<Mutex<UnreplicatedTracker>>,
    /// Publishes both at once.
    pub publish: Arc<dyn Fn() + Send + Sync>,
    /// The gossip service.
    pub gossip: Arc<Gossip>,
    /// Connects to a node.
    pub connect: Connect,
    /// Runs the writing of blocks.
    pub pool: ComputePool,
    /// Source of the current time.
    pub clock: Arc<dyn Clock>,
    /// Counters.
    pub stats: Arc<CopyStats>,
    /// How long after its timestamp a scraped sample may be stored, milliseconds: the longest scrape timeout.
    pub late_ms: Arc<dyn Fn() -> i64 + Send + Sync>,
    /// Whether each target is meant to be scraped by several nodes.
    pub shares: bool,
}

/// See the module documentation.
pub struct SecondCopies {
    setup: SecondCopiesSetup,
    pass: CopyPass,
    /// When the samples were settled (`ShardRouter::settle`) that the current pass copies, wall-clock milliseconds.
    settled_ms: Option<i64>,
    /// Time spent on copying the head in this pass.
    spent: Duration,
    /// Pause after a pass whose copy covered nothing.
    late_pause: Duration,
    is_zone_safe: bool,
}

/// Nodes that accept copies, and a connection for each name.
struct Receivers<'a> {
    members: &'a [Arc<Member>],
    targets: BTreeMap<String, Arc<dyn CopyTarget>>,
}

/// Nodes that accept copies.
pub fn receivers(view: &ClusterView) -> Vec<Arc<Member>> {
    let takes = |m: &&Arc<Member>| m.name != view.me && m.is_ready() && m.record.departure.takes_copies();
    view.members.values().filter(takes).cloned().collect()
}

impl SecondCopies {
    /// A copier with these dependencies.
    pub fn new(setup: SecondCopiesSetup) -> Self {
        Self {
            setup,
            pass: CopyPass::default(),
            settled_ms: None,
            spent: Duration::ZERO,
            late_pause: LOOK,
            is_zone_safe: true,
        }
    }

    /// Runs until the task is aborted.
    pub async fn run(mut self) {
        let _ = std::fs::remove_dir_all(&self.setup.out_dir);
        loop {
            let pause = self.round().await;
            tokio::time::sleep(pause).await;
        }
    }

    async fn round(&mut self) -> Duration {
        let s = &self.setup;
        let (view, now) = (s.gossip.view(), s.clock.now_ms());
        let due = due_ranges(s.unreplicated.lock().ranges(), now, self.late_ms(), s.shares);
        let nodes = receivers(&view);
        let is_ready = view.local_member().is_some_and(|m| m.is_ready());
        if due.is_empty() || nodes.is_empty() || !is_ready {
            self.start_pass();
            self.pass.blocks.clear();
            self.is_zone_safe = true;
            self.publish_backlog(None);
            return LOOK;
        }
        let targets = nodes.iter().map(|m| (m.name.clone(), (s.connect)(m))).collect();
        match self.step(&due, &Receivers { members: &nodes, targets }).await {
            Ok(pause) => pause,
            Err(why) => {
                tracing::warn!(err = why, "data of this node has no second copy yet, will retry");
                self.start_pass();
                RETRY
            }
        }
    }

    fn start_pass(&mut self) {
        (self.pass.head, self.settled_ms, self.spent) = (None, None, Duration::ZERO);
    }

    /// How long after its timestamp a sample may be stored.
    fn late_ms(&self) -> i64 {
        let window = self.setup.heads.stats().map_or(0, |s| s.out_of_order_window_ms);
        (self.setup.late_ms)() + self.setup.router.scrape_lag().min(window)
    }

    async fn step(&mut self, due: &[TimeRange], nodes: &Receivers<'_>) -> Result<Duration, String> {
        if self.settled_ms.is_none() {
            self.settle().await?;
        }
        // The head is read before the list of blocks: samples that leave it are in a block by then.
        let head = self.setup.heads.stats().ok_or("the head is not open yet")?;
        let held = TimeRange { from: head.min_time, until: head.max_time };
        let catalogue = self.setup.catalogue.view.load_full();
        if !catalogue.was_read() {
            return Ok(LOOK);
        }
        let sound = |m: &&Arc<BlockMeta>| !catalogue.damaged_blocks().contains_key(&m.ulid);
        let blocks: Vec<Arc<BlockMeta>> = catalogue.active_blocks().filter(sound).cloned().collect();
        match next_step(due, Some(held).filter(|h| h.from <= h.until), &blocks, &self.pass) {
            CopyStep::Wait => return Ok(LOOK),
            CopyStep::Head(part) => self.copy_head(part, nodes).await?,
            CopyStep::Block(m) => {
                self.publish_backlog(Some(self.backlog(due, &blocks)));
                let dir = self.setup.root.join(m.ulid.to_string());
                self.place(&dir, m.ulid, m.min_time, nodes).await?;
                self.pass.blocks.insert(m.ulid);
            }
            CopyStep::Covered(range) => return self.finish(range),
        }
        Ok(Duration::ZERO)
    }

    async fn settle(&mut self) -> Result<(), String> {
        let now = self.setup.clock.now_ms();
        self.setup.router.settle().await?;
        self.settled_ms = Some(now);
        Ok(())
    }

    /// Writes a time range of the head to blocks, one for each replica slot and tenant, and copies them.
    async fn copy_head(&mut self, part: TimeRange, nodes: &Receivers<'_>) -> Result<(), String> {
        let begun = self.setup.clock.mono_ns();
        let made = {
            // Otherwise the head could be truncated while it is read.
            let lock = self.setup.change_lock.clone();
            let _nothing_is_cut = lock.lock().await;
            self.settle().await?;
            self.cut(part).await?
        };
        tracing::info!(
            from = part.from,
            until = part.until,
            blocks = made.len(),
            "copying a part of the head"
        );
        for id in made {
            let dir = self.setup.out_dir.join(id.to_string());
            self.place(&dir, id, part.from, nodes).await?;
            let _ = std::fs::remove_dir_all(&dir);
        }
        self.pass.head = Some(part);
        self.spent += Duration::from_nanos(self.setup.clock.mono_ns().saturating_sub(begun));
        Ok(())
    }

    async fn cut(&self, part: TimeRange) -> Result<Vec<BlockId>, String> {
        let s = &self.setup;
        let _ = std::fs::remove_dir_all(&s.out_dir);
        std::fs::create_dir_all(&s.out_dir).map_err(|e| format!("{}: {e}", s.out_dir.display()))?;
        let (views, end) = (s.heads.all()?, part.until.saturating_add(1));
        let mut made = Vec::new();
        for content in HeadPart::all(&views) {
            // A later copy of the same range may have more samples, so it must have another id.
            let origin = format!("{}/copy/{}", s.node, s.clock.now_ms());
            let id = block_id(&content.origin(&origin), content.slot, (part.from, end), 0);
            let (views, dir) = (views.clone(), s.out_dir.clone());
            let mut extras = content.extras(&s.external.get());
            if let (Some(thanos), Some(me)) = (&mut extras.thanos, s.gossip.view().local_member()) {
                thanos.set_copied_head(&me.head_id());
            }
            let cut = s
                .pool
                .run(move || cut_block(&views, content.series(), part.from, end, &dir, id, extras))
                .await;
            if cut.map_err(|e| e.to_string())?.map_err(|e| e.to_string())?.is_some() {
                made.push(id);
            }
        }
        Ok(made)
    }

    /// Makes sure that another node has a block: one that has it already, else one of another zone, else any.
    async fn place(
        &mut self,
        dir: &Path,
        id: BlockId,
        from: i64,
        nodes: &Receivers<'_>,
    ) -> Result<(), String> {
        let s = &self.setup;
        let zone = s.gossip.record().zone;
        let offer = CopyOffer { block: id, bytes: file_sizes(dir)?.values().sum() };
        let asked = owners(nodes.members, block_key(id), nodes.members.len()).into_iter().map(|m| {
            let (target, offer) = (&nodes.targets[&m.name], &offer);
            async move { (target.offer(offer).await.is_ok_and(|state| state.held), m) }
        });
        let mut order = futures::future::join_all(asked).await;
        order.sort_by_key(|(held, m)| (!held, m.record.zone == zone));
        let mut faults = Vec::new();
        for (_, m) in order {
            match send_block(dir, id, &*nodes.targets[&m.name], &*s.clock, &s.stats).await {
                Ok(()) => {
                    s.stats.copies.fetch_add(1, Ordering::Relaxed);
                    self.is_zone_safe &= m.record.zone != zone;
                    return wait_until_published(&s.gossip, &m.name, from).await;
                }
                Err(why) => {
                    s.stats.failed.fetch_add(1, Ordering::Relaxed);
                    faults.push(format!("{}: {why}", m.name));
                }
            }
        }
        Err(format!("no node accepted a copy of block {id}: {}", faults.join("; ")))
    }

    /// Records that a time range has a second copy.
    fn finish(&mut self, range: TimeRange) -> Result<Duration, String> {
        let s = &self.setup;
        let settled = self.settled_ms.unwrap_or(i64::MIN);
        let safe =
            settled.saturating_sub(self.late_ms()).min(s.router.oldest_since_settled().saturating_sub(1));
        let until = range.until.min(safe);
        let pause =
            (self.spent * REST_SHARE).max(if self.pass.head.is_some() { LOOK } else { Duration::ZERO });
        self.spent = Duration::ZERO;
        if until < range.until {
            // What came too late needs another copy.
            self.start_pass();
        }
        if until < range.from {
            self.late_pause = (self.late_pause * 2).min(LATE_PAUSE_MAX);
            return Ok(self.late_pause);
        }
        self.late_pause = LOOK;
        {
            let mut zone = self.setup.zone_unreplicated.lock();
            let changed = match self.is_zone_safe {
                true => zone.remove_range(range.from, until),
                false => zone.add_range(range.from, until),
            };
            if changed {
                zone.save().map_err(|e| e.to_string())?;
            }
        }
        {
            let mut tracker = self.setup.unreplicated.lock();
            tracker.remove_range(range.from, until);
            tracker.save().map_err(|e| e.to_string())?;
        }
        (self.setup.publish)();
        tracing::info!(from = range.from, until, "data of this node has a second copy now");
        Ok(pause)
    }

    fn backlog(&self, due: &[TimeRange], blocks: &[Arc<BlockMeta>]) -> CopyBacklog {
        let overlaps = |m: &&Arc<BlockMeta>| due.iter().any(|r| m.min_time <= r.until && m.max_time > r.from);
        let left = blocks.iter().filter(overlaps).filter(|m| !self.pass.has(m));
        let size = |m: &Arc<BlockMeta>| file_sizes(&self.setup.root.join(m.ulid.to_string())).ok();
        let bytes: u64 = left.filter_map(size).flat_map(|files| files.into_values()).sum();
        CopyBacklog::estimate(bytes, BYTES_PER_SECOND)
    }

    fn publish_backlog(&self, backlog: Option<CopyBacklog>) {
        self.setup.gossip.update_record(|r| r.copies.get_or_insert_default().backlog = backlog);
    }
}

/// Waits until this node sees that `node` may hold data since `from`. Before that, a query that lacks both nodes would
/// not count the copy as missing.
async fn wait_until_published(gossip: &Gossip, node: &str, from: i64) -> Result<(), String> {
    let mut views = gossip.subscribe();
    let holds = |v: &Arc<ClusterView>| {
        v.members.get(node).and_then(|m| m.record.may_hold_from()).is_some_and(|first| first <= from)
    };
    match tokio::time::timeout(PUBLISHED, views.wait_for(holds)).await {
        Ok(_) => Ok(()),
        Err(_) => Err(format!("{node} has a copy but does not publish that it holds data of that time")),
    }
}
