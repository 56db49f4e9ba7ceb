//! The scrub: reads all blocks slowly and again and again, so that `/cluster` knows of a bad one before a query does.
//!
//! `BlockPool` reads a block and records the result. This loop decides which block comes next. After a failure it goes on
//! without a pause, because one cause usually hits many blocks. Each node reports its bad blocks, and its peers then
//! check their blocks of that time at once. Bounds: one block at a time, `BYTES_PER_SECOND`, `REPORTED_MAX` blocks in a report.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use koios_block::BlockMeta;
use koios_bucket_compaction::LocalBucket;
use koios_cluster::join::identity::replace_file;
use koios_cluster::{ClusterView, Gossip};
use koios_model::BlockId;
use koios_node_storage::BlockStorage;
use koios_peer_calls::{NodeReports, Report};
use koios_runtime::{Tasks, next_tick};
use serde::{Deserialize, Serialize};

const TICK: Duration = Duration::from_secs(2);
/// Time between two blocks of an object store, and least time between two passes over a directory.
const PAUSE: Duration = Duration::from_secs(30);
const BYTES_PER_SECOND: f64 = (8 << 20) as f64;
/// A pass over a directory is followed by a pause of this many times its length, up to `PAUSE_MAX`.
const REST_FACTOR: u32 = 100;
const PAUSE_MAX: Duration = Duration::from_secs(86_400);
/// Blocks without a new failure after which the scrub of an object store is slow again.
const QUICK_BLOCKS: usize = 8;
/// Blocks that could not be read, and are tried again in one tick.
const RETRIES: usize = 4;
const REPORTED_MAX: usize = 256;

/// Name, start and end of a block.
type BadBlock = (String, i64, i64);

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
struct ScrubReport {
    /// The blocks that are damaged or cannot be read.
    bad: Vec<BadBlock>,
    /// Bad blocks of peers, after whose report this node has checked its own of that time.
    checked: BTreeSet<String>,
}

impl Report for ScrubReport {
    const NAME: &'static str = "scrub";
}

/// Dependencies of the scrub.
#[derive(Clone)]
pub struct ScrubSetup {
    /// The blocks of this node.
    pub storage: Arc<BlockStorage>,
    /// The node's own bucket; `None` if it uses a shared one.
    pub local: Option<Arc<LocalBucket>>,
    /// The members of the cluster.
    pub gossip: Arc<Gossip>,
    /// The reports of all nodes.
    pub reports: NodeReports,
}

impl ScrubSetup {
    /// Starts the scrub, on a thread of its own.
    pub fn start(self, tasks: &Tasks) {
        if let Err(why) = tasks.supervise_on_thread("scrub", self, |setup| Scrub::new(setup).run()) {
            tracing::error!(err = %why, "blocks are not scrubbed");
        }
    }
}

struct Scrub {
    setup: ScrubSetup,
    /// The blocks that the current pass has yet to read, and when it goes on.
    queue: VecDeque<BlockId>,
    due: Duration,
    /// How long the current pass has read.
    busy: Duration,
    /// Blocks that follow without a pause.
    quick: usize,
    /// The block that was last tried again.
    retried: Option<BlockId>,
    report: ScrubReport,
    /// The nodes that have held data since this one has had a bad block, each with the birth of its storage.
    holders: BTreeSet<(String, u64)>,
}

impl Scrub {
    fn new(setup: ScrubSetup) -> Self {
        let (queue, busy, retried, report, holders) = Default::default();
        Self { setup, queue, due: Duration::ZERO, busy, quick: 0, retried, report, holders }
    }

    /// The monotonic time.
    fn now(&self) -> Duration {
        Duration::from_nanos(self.setup.storage.clock.mono_ns())
    }

    async fn run(mut self) {
        let file = self.setup.storage.dir.join("cluster").join("bad-blocks");
        // A pass may take days, so what the last process has found comes first.
        let mut saved = std::fs::read_to_string(&file).unwrap_or_default();
        let mut known = Vec::from_iter(saved.lines().filter_map(|id| id.parse().ok()));
        loop {
            next_tick(TICK).await;
            if !self.setup.storage.view().was_read() {
                continue;
            }
            for id in std::mem::take(&mut known) {
                self.check(id).await;
            }
            let view = self.setup.gossip.view();
            self.retry().await;
            self.check_for_peers(&view).await;
            self.continue_pass().await;
            self.report.bad = self.bad_blocks();
            self.setup.reports.publish(Some(&self.report));
            let names = String::from_iter(self.report.bad.iter().map(|(id, ..)| format!("{id}\n")));
            if names != saved && replace_file(&file, &names).is_ok() {
                saved = names;
            }
            self.set_aside_replaced(&view).await;
        }
    }

    /// Reads a block if it is in use. Returns whether nothing is wrong with it.
    async fn check(&mut self, id: BlockId) -> bool {
        let (storage, begun) = (&self.setup.storage, self.now());
        let (catalogue, pool) = (storage.view(), storage.block_pool.clone());
        if catalogue.blocks().get(&id).is_none_or(|m| m.stats.num_chunks == 0) || catalogue.is_superseded(id)
        {
            return true;
        }
        let is_sound = if storage.bucket.local_root().is_some() {
            let mut unpaid = 0;
            pool.scrub(id, &mut |bytes| {
                unpaid += bytes;
                if unpaid >= 1 << 20 {
                    std::thread::sleep(Duration::from_secs_f64(
                        std::mem::take(&mut unpaid) as f64 / BYTES_PER_SECOND,
                    ));
                }
            })
        } else {
            storage.net.spawn(async move { pool.probe(id).await }).await.unwrap_or(true)
        };
        if storage.block_pool.damaged().contains_key(&id) != catalogue.damaged_blocks().contains_key(&id) {
            let _ = storage.catalogue.refresh().await;
        }
        self.busy += self.now().saturating_sub(begun);
        is_sound
    }

    /// Tries some of the blocks again that could not be read, and all of them while that works.
    async fn retry(&mut self) {
        let mut ids = Vec::from_iter(self.setup.storage.block_pool.silent().into_keys());
        let first = ids.partition_point(|id| Some(*id) <= self.retried);
        ids.rotate_left(first);
        let mut failures = 0;
        for id in ids {
            self.retried = Some(id);
            failures += usize::from(!self.check(id).await);
            if failures == RETRIES {
                break;
            }
        }
    }

    async fn continue_pass(&mut self) {
        let is_directory = self.setup.storage.bucket.local_root().is_some();
        let until = self.now() + TICK;
        while (self.quick > 0 || self.due <= self.now()) && self.now() < until {
            if self.queue.is_empty() {
                let catalogue = self.setup.storage.view();
                self.queue = catalogue.active_blocks().map(|m| m.ulid).collect();
                // A node that restarts often would otherwise never get to the last blocks.
                let first = catalogue.read_ms().unsigned_abs() as usize % self.queue.len().max(1);
                self.queue.rotate_left(if is_directory { first } else { 0 });
                self.busy = Duration::ZERO;
            }
            let Some(id) = self.queue.pop_front() else { return };
            let is_known = self.setup.storage.block_pool.silent().contains_key(&id);
            let has_failed =
                !self.check(id).await && self.setup.storage.block_pool.silent().contains_key(&id);
            let is_news = has_failed && !is_known && !is_directory;
            self.quick = if is_news { QUICK_BLOCKS } else { self.quick.saturating_sub(1) };
            if self.queue.is_empty() {
                let rest = if is_directory { self.busy * REST_FACTOR } else { PAUSE };
                self.due = self.now() + rest.clamp(PAUSE, PAUSE_MAX);
            } else if !is_directory {
                self.due = self.now() + PAUSE;
            }
        }
    }

    fn reports_of_peers(&self, view: &ClusterView) -> BTreeMap<String, ScrubReport> {
        view.living_peers().filter_map(|m| Some((m.name.clone(), self.setup.reports.get(m)?))).collect()
    }

    /// Checks the blocks for the times in which peers have newly found a bad one.
    async fn check_for_peers(&mut self, view: &ClusterView) {
        let bad = Vec::from_iter(self.reports_of_peers(view).into_values().flat_map(|report| report.bad));
        let is_new = |(name, ..): &&BadBlock| !self.report.checked.contains(name);
        let is_own = self.setup.local.is_some();
        let is_meant = |m: &&Arc<BlockMeta>| {
            let mut new = bad.iter().filter(is_new);
            new.any(
                |(name, from, until)| {
                    if is_own { m.overlaps(*from, until - 1) } else { *name == m.ulid.to_string() }
                },
            )
        };
        for id in Vec::from_iter(self.setup.storage.view().active_blocks().filter(is_meant).map(|m| m.ulid)) {
            self.check(id).await;
        }
        self.report.checked = bad.into_iter().map(|(name, ..)| name).collect();
    }

    fn bad_blocks(&self) -> Vec<BadBlock> {
        let (catalogue, silent) = (self.setup.storage.view(), self.setup.storage.block_pool.silent());
        let damaged = self.setup.storage.block_pool.damaged();
        let ids = BTreeSet::from_iter(damaged.keys().chain(silent.keys()));
        let bad = ids
            .into_iter()
            .filter(|id| !catalogue.is_superseded(**id))
            .filter_map(|id| catalogue.blocks().get(id));
        let ledger = self.setup.storage.ledger.lock();
        let without_meta = catalogue.blocks_without_meta(i64::MIN).map(|(id, until, _)| {
            let (from, until) =
                ledger.blocks().times_of_copy(id).map_or((i64::MIN, until), |t| (t.from, t.until));
            (id.to_string(), from, until)
        });
        bad.map(|m| (m.ulid.to_string(), m.min_time, m.max_time))
            .chain(without_meta)
            .take(REPORTED_MAX)
            .collect()
    }

    /// Sets aside the damaged blocks of the own bucket whose samples are safe: they had a second copy, and all nodes have
    /// found their blocks of that time sound. These nodes make a new second copy.
    async fn set_aside_replaced(&mut self, view: &ClusterView) {
        let Some(local) = self.setup.local.as_ref().filter(|_| !self.report.bad.is_empty()) else {
            return self.holders.clear();
        };
        let (catalogue, reports) = (self.setup.storage.view(), self.reports_of_peers(view));
        let holders = view.peers().filter(|m| m.record.may_hold_from().is_some());
        self.holders.extend(holders.map(|m| (m.name.clone(), m.record.born)));
        // A node that is gone, or has lost its disk, may have had the second copy.
        let is_present =
            |(name, born): &(String, u64)| view.members.get(name).is_some_and(|m| m.record.born == *born);
        if self.holders.is_empty() || !self.holders.iter().all(is_present) {
            return;
        }
        for &id in catalogue.damaged_blocks().keys().filter(|id| !catalogue.is_superseded(**id)) {
            let Some(times) = self.setup.storage.ledger.lock().blocks().times_of_copy(id) else { continue };
            let is_sound = |report: &ScrubReport| {
                let mut bad = report.bad.iter();
                report.checked.contains(&id.to_string())
                    && !bad.any(|(_, from, until)| times.from < *until && *from < times.until)
            };
            if self.holders.iter().all(|(name, _)| reports.get(name).is_some_and(is_sound)) {
                let moved = local.set_aside(id).await;
                koios_telemetry::log_state!(
                    moved.err(),
                    "cannot set the damaged block aside, will retry",
                    block = id
                );
            }
        }
    }
}
