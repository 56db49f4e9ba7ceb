//! WalRecovery: turns archived WALs of dead nodes into blocks.
//!
//! A supervised loop. It scans the bucket (`scan_schedule`), and tells queries which WALs have samples that they lack
//! (`koios_placement::archived_wals`). If the node of an archived WAL shows no sign of life,
//! another node takes over the WAL by a record in its chain of decisions (`koios_placement::wal_recovery`
//! decides when). It restores the files in a temporary directory, replays them, writes one block per replica
//! slot and block range, and uploads them with new ids. If two nodes do this, the commit record decides whose
//! blocks are valid. Then their `meta.json` is written and the archived objects are deleted. An archived WAL
//! of this node that is not on its disk is recovered at once, because no other process will continue it.
//! After a panic, unfinished work is in the bucket, and this node or another one finds it at the next checks.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use koios_block::{BlockMeta, BlockMetaExtras};
use koios_cluster::{ClusterId, ClusterView, ranked};
use koios_model::{BlockId, Labels};
use koios_objstore::{BucketAccess, block_transfer};
use koios_placement::archived_wals::{ArchiveCoverage, ListedWal, WalOrigins, writer};
use koios_placement::wal_recovery::{
    ArchivedWalState, RANK_NS, RecoveryAction, RecoveryCommit, RecoveryDecision, RecoveryVerdict,
    RecoveryWatcher, SILENCE_NS, WalId,
};
use koios_runtime::{Tasks, next_tick};
use koios_tsdb::{Shard, ShardOptions, cut_block};
use tokio::sync::Mutex;

use super::block_uploader::derived_block_id;
use super::head_parts::HeadPart;
use super::wal_archive::decisions::{self, RecoveredBlocks, WalDecisions};
use super::wal_archive::restore::ArchiveRestorer;
use super::wal_archive::scan_schedule::{self, Scan, ScanSchedule};
use super::wal_archiver::WalArchiveStats;
use crate::compaction::shared_bucket::delete_series::recorded_deletions;
use crate::compaction::shared_bucket::publish::{BlockOrigin, PublishOutcome, commit_block};
use crate::store::catalogue::SetArchiveCoverage;
use crate::store::{NodeStorage, StorageError, objects};

/// Time between checks whether the bucket should be listed.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// So many of the first candidates for the recovery of a WAL watch it, besides the lister of the bucket.
const WATCHERS: usize = 3;
/// The shards of a WAL are replayed in this many batches, so that a recovery needs a part of a head's memory.
const BATCHES: usize = 4;
const TIMEOUT: Duration = Duration::from_secs(30);

/// The WAL recovery, with its dependencies.
pub struct WalRecovery {
    /// The head and the blocks of this node.
    pub storage: Arc<NodeStorage>,
    /// Generation of this process: the number of the node's start.
    pub generation: u64,
    /// Options for opening a restored shard; the directory is replaced.
    pub shard: ShardOptions,
    /// Time without a sign of life after which a WAL is recovered, nanoseconds.
    pub silence_ns: u64,
    /// The same for a WAL that is needed soon.
    pub urgent_silence_ns: u64,
    /// Whether this node is ready, so that its member list can be trusted.
    pub ready: Arc<dyn Fn() -> bool + Send + Sync>,
    /// The nodes of the cluster.
    pub view: Arc<dyn Fn() -> Arc<ClusterView> + Send + Sync>,
    /// Identity of this node's cluster, once it has one.
    pub cluster: Arc<dyn Fn() -> Option<ClusterId> + Send + Sync>,
    /// The number of this node's current WAL.
    pub shipper: Arc<WalArchiveStats>,
    /// Counters.
    pub stats: Arc<WalRecoveryStats>,
}

/// Counters of the WAL recovery.
#[derive(Debug, Default)]
pub struct WalRecoveryStats {
    /// Number of recovered WALs.
    pub logs: AtomicU64,
    /// Number of blocks written from them.
    pub blocks: AtomicU64,
    /// Number of failed checks.
    pub failures: AtomicU64,
}

/// State between checks.
pub(super) struct RecoveryState {
    watch: RecoveryWatcher,
    origins: WalOrigins,
    schedule: ScanSchedule,
    /// Whether the last listing had a WAL with a commit record.
    has_recoveries: bool,
    /// Cached decisions; a decision never changes.
    decisions: BTreeMap<(WalId, u64), RecoveryDecision>,
    /// WALs that had a commit record and still had objects at the last check.
    unfinished: BTreeSet<WalId>,
    /// Recovered WALs, and the time until which their blocks have all acknowledged samples.
    done: BTreeMap<WalId, Option<i64>>,
}

impl RecoveryState {
    pub(super) fn new(silence_ns: u64) -> Self {
        Self {
            watch: RecoveryWatcher::new(silence_ns),
            origins: WalOrigins::default(),
            schedule: ScanSchedule::default(),
            has_recoveries: false,
            decisions: BTreeMap::new(),
            unfinished: BTreeSet::new(),
            done: BTreeMap::new(),
        }
    }
}

/// The WAL of a node is recovered after this time without uploads. The variable exists for tests, which
/// cannot wait ten minutes.
pub fn silence_ns() -> u64 {
    #[cfg(debug_assertions)]
    if let Some(ms) = std::env::var("KOIOS_ADOPT_AFTER_MS").ok().and_then(|ms| ms.parse::<u64>().ok()) {
        return ms * 1_000_000;
    }
    SILENCE_NS
}

/// A block on disk: its directory, its id, its `meta.json`.
type CutBlock = (PathBuf, BlockId, String);

impl WalRecovery {
    /// Starts the checks when the bucket is readable.
    pub fn start(self, tasks: &Tasks) {
        let tasks = tasks.clone();
        self.storage.net.clone().spawn(async move {
            self.storage.bucket.wait_for_access(BucketAccess::Readable).await;
            let state = Arc::new(Mutex::new(RecoveryState::new(self.silence_ns)));
            tasks.supervise("adopter", (Arc::new(self), state), |(this, state)| this.run(state));
        });
    }

    /// A scan is a task that holds the lock. So it is never cut off, and a restarted loop waits for its end.
    async fn run(self: Arc<Self>, state: Arc<Mutex<RecoveryState>>) {
        loop {
            let mut memory = state.clone().lock_owned().await;
            if let Some(scan) = self.due(&memory) {
                let this = self.clone();
                let work = async move { this.run_scan(scan, &mut memory).await };
                let outcome = match self.storage.net.spawn(work).await {
                    Ok(outcome) => outcome,
                    Err(panic) => {
                        *state.lock().await = RecoveryState::new(self.silence_ns);
                        Err(panic.into())
                    }
                };
                if let Err(why) = outcome {
                    self.stats.failures.fetch_add(1, Relaxed);
                    tracing::warn!(err = %why, "could not check for archived WALs of dead nodes, will retry");
                }
            }
            next_tick((self.view)().paced(CHECK_INTERVAL)).await;
        }
    }

    /// Temporary directory for restored files. Its content may be deleted at any time.
    fn scratch(&self) -> PathBuf {
        self.storage.dir.join("adopting")
    }

    fn occasion(&self) -> u64 {
        let of_lister = self.storage.catalogue.role.open_wals_of_lister();
        scan_schedule::occasion(&(self.view)(), of_lister, self.shipper.log.load(Relaxed))
    }

    fn due(&self, memory: &RecoveryState) -> Option<Scan> {
        let (now_ns, is_lister) = (self.storage.clock.mono_ns(), self.storage.catalogue.role.is_lister());
        let is_urgent = || memory.origins.has_urgent(&(self.view)());
        memory.schedule.due(now_ns, self.silence_ns, self.occasion(), is_lister, is_urgent)
    }

    async fn run_scan(&self, scan: Scan, memory: &mut RecoveryState) -> Result<(), StorageError> {
        let now_ns = self.storage.clock.mono_ns();
        if scan == Scan::Decisions
            && let Ok(decided) = decisions::list_decisions(&self.storage.bucket).await
            && memory.schedule.is_unchanged(now_ns, &decided)
        {
            return Ok(());
        }
        let outcome = self.scan_archives(memory).await;
        memory.schedule.is_watching |= outcome.is_err();
        outcome
    }

    /// Tells peers of the open WALs, and returns whether this node must watch one.
    fn note_open_wals(&self, states: &[(&WalId, Vec<u64>, ArchivedWalState)]) -> bool {
        let (view, role) = ((self.view)(), &self.storage.catalogue.role);
        let mut wals = states.iter().map(|(log, _, seen)| (*log, seen));
        role.set_open_wals(scan_schedule::open_wals_digest(&view, wals.clone()));
        wals.any(|(log, seen)| {
            if log.node == self.storage.node {
                log.log != self.shipper.log.load(Relaxed)
                    && (seen.last_segment.is_some() || seen.commit.is_some())
            } else {
                scan_schedule::is_open(&view, log, seen)
                    && (role.is_lister() || self.rank(&view, log) < WATCHERS)
            }
        })
    }

    pub(super) async fn scan_archives(&self, memory: &mut RecoveryState) -> Result<(), StorageError> {
        memory.schedule.begin_scan(self.storage.clock.mono_ns(), self.occasion());
        if !memory.schedule.is_watching {
            // The time since the last scan is no silence: nobody has looked.
            memory.watch.retain(|_| false);
        }
        let decided = decisions::list_decisions(&self.storage.bucket).await?;
        memory.schedule.record_decisions(&decided);
        let shipped = decisions::list_archived_objects(&self.storage.bucket).await?;
        let known = |log: &WalId| shipped.contains_key(log) || decided.contains_key(log);
        memory.has_recoveries = decided.values().any(|d| d.committed);
        memory.watch.retain(known);
        memory.decisions.retain(|(log, _), _| known(log));
        memory.done.retain(|log, _| known(log));
        let failed =
            |log: &WalId, e| StorageError::context(format!("archived WAL {} of {}", log.log, log.node), e);
        let (mut states, mut listed, mut outcome) = (Vec::new(), Vec::new(), Ok(()));
        for log in shipped.keys().chain(decided.keys()).collect::<BTreeSet<_>>() {
            let objects = shipped.get(log).cloned().unwrap_or_default();
            let read = self.read_wal_state(memory, log, &objects.numbers, decided.get(log)).await;
            if let Some(&last_segment) = objects.numbers.last() {
                let cluster = read.as_ref().ok().and_then(|seen| seen.last.as_ref()?.1.cluster);
                listed.push(ListedWal {
                    log: log.clone(),
                    last_segment,
                    written_ms: objects.written_ms,
                    cluster,
                });
            }
            match read {
                Ok(seen) => states.push((log, objects.numbers, seen)),
                Err(e) => outcome = outcome.and(Err(failed(log, e))),
            }
        }
        let unknown =
            memory.origins.update(&(self.view)(), (self.cluster)(), &listed, self.storage.clock.now_ms());
        memory.schedule.is_watching = self.note_open_wals(&states) || !unknown.is_empty();
        // Before the recoveries, which take long.
        self.publish_coverage(memory, &unknown).await?;
        let current = self.shipper.log.load(Relaxed);
        if !(self.ready)() || current == 0 {
            return outcome;
        }
        memory.schedule.has_acted = true;
        // Without conditional writes, two nodes could recover the same WAL.
        if self.storage.bucket.check_writable().is_err() || !self.storage.bucket.is_conditional() {
            return outcome;
        }
        for (log, numbers, seen) in states {
            if log.node != self.storage.node || log.log != current {
                let done = self.check_wal(memory, log, &numbers, seen).await;
                outcome = outcome.and(done.map_err(|e| failed(log, e)));
            }
        }
        outcome.and(self.publish_coverage(memory, &unknown).await)
    }

    /// Publishes the result after a refresh of the list of blocks, so that whoever reads it sees the blocks
    /// too.
    async fn publish_coverage(
        &self,
        memory: &RecoveryState,
        unknown: &BTreeMap<WalId, i64>,
    ) -> Result<(), StorageError> {
        let mut coverage = ArchiveCoverage::default();
        if self.storage.bucket.is_conditional() {
            coverage.unknown.clone_from(unknown);
        }
        for (log, until) in memory.done.iter().filter_map(|(log, until)| Some((log, (*until)?))) {
            let of_node = coverage.recovered_until.entry(log.node.clone()).or_insert(until);
            *of_node = until.max(*of_node);
        }
        let (catalogue, published) = (&self.storage.catalogue, self.storage.view().archives().clone());
        if *published != coverage {
            // Only a recovery makes blocks that the list may lack.
            if memory.has_recoveries || !published.unknown.is_empty() {
                catalogue.refresh().await?;
            }
            catalogue.mailbox.ask(SetArchiveCoverage(Arc::new(coverage)), TIMEOUT).await?;
        }
        Ok(())
    }

    /// Number of nodes that should recover a WAL before this one.
    fn rank(&self, view: &ClusterView, log: &WalId) -> usize {
        let ready: Vec<_> = view.members.values().filter(|m| m.is_ready()).cloned().collect();
        let key = Labels::from_pairs([("log", log.folder().as_str())]).hash64();
        ranked(&ready, key).iter().position(|m| m.name == self.storage.node).unwrap_or(ready.len())
    }

    /// How long this node waits for a sign of life before it recovers the WAL of another one, nanoseconds.
    fn wait_ns(&self, memory: &RecoveryState, view: &ClusterView, log: &WalId) -> u64 {
        let rank = self.rank(view, log);
        let is_urgent = memory.origins.is_urgent(view, log);
        rank as u64 * RANK_NS + if is_urgent { self.urgent_silence_ns } else { self.silence_ns }
    }

    async fn check_wal(
        &self,
        memory: &mut RecoveryState,
        log: &WalId,
        numbers: &[u64],
        seen: ArchivedWalState,
    ) -> Result<(), StorageError> {
        if seen.commit.is_some() {
            return self.finish(memory, log, numbers).await;
        }
        let view = (self.view)();
        let (author, process) = match &seen.last {
            Some((_, RecoveryDecision { verdict: RecoveryVerdict::Adopted { .. }, by, .. })) => {
                (by, view.members.get(by).map(|m| &**m))
            }
            _ => (&log.node, writer(&view, log)),
        };
        let own = *author == self.storage.node;
        let alive = !own && process.is_some_and(|m| m.is_alive());
        let wait_ns = if own { 0 } else { self.wait_ns(memory, &view, log) };
        match memory.watch.update_with_wait(self.storage.clock.mono_ns(), log, seen, alive, wait_ns) {
            Some(RecoveryAction::Adopt { term, through }) => {
                let verdict = RecoveryVerdict::Adopted { through };
                let (by, generation) = (self.storage.node.clone(), self.generation);
                let mine = RecoveryDecision { verdict, by, generation, cluster: None };
                if decisions::create_decision(&self.storage.bucket, log, term, &mine).await? {
                    tracing::info!(
                        node = log.node,
                        wal = log.log,
                        through,
                        "recovering the archived WAL of a dead node"
                    );
                    self.adopt(log, through).await?;
                }
                Ok(())
            }
            Some(RecoveryAction::FinishRecovery { through }) => self.adopt(log, through).await,
            None => Ok(()),
        }
    }

    async fn read_wal_state(
        &self,
        memory: &mut RecoveryState,
        log: &WalId,
        numbers: &[u64],
        decided: Option<&WalDecisions>,
    ) -> Result<ArchivedWalState, StorageError> {
        let mut seen =
            ArchivedWalState { last_segment: numbers.last().copied(), ..ArchivedWalState::default() };
        let Some(decided) = decided else { return Ok(seen) };
        if let Some(term) = decided.last {
            let key = (log.clone(), term);
            if !memory.decisions.contains_key(&key)
                && let Some(decision) = decisions::read_decision(&self.storage.bucket, log, term).await?
            {
                memory.decisions.insert(key.clone(), decision);
            }
            seen.last = memory.decisions.get(&key).map(|d| (term, d.clone()));
        }
        if decided.committed && numbers.is_empty() && memory.done.contains_key(log) {
            seen.commit = Some(RecoveredBlocks::new(Vec::new(), "", None).first);
        } else if decided.committed {
            seen.commit = decisions::read_recovered_blocks(&self.storage.bucket, log).await?.map(|c| c.first);
        }
        Ok(seen)
    }

    /// Finishes a recovery whose commit record exists but whose objects are still there at a second check:
    /// the other node stopped before it was done.
    async fn finish(
        &self,
        memory: &mut RecoveryState,
        log: &WalId,
        numbers: &[u64],
    ) -> Result<(), StorageError> {
        if numbers.is_empty() {
            memory.unfinished.remove(log);
            // The objects were deleted after all `meta.json` files had been written.
            if !memory.done.contains_key(log)
                && let Some(committed) = decisions::read_recovered_blocks(&self.storage.bucket, log).await?
            {
                memory.done.insert(log.clone(), committed.settled);
            }
            // The node has started another WAL, so the decisions about this one are no longer needed.
            return if log.node == self.storage.node {
                decisions::remove_decisions(&self.storage.bucket, log).await
            } else {
                Ok(())
            };
        }
        if memory.unfinished.insert(log.clone()) {
            return Ok(());
        }
        let Some(committed) = decisions::read_recovered_blocks(&self.storage.bucket, log).await? else {
            return Ok(());
        };
        self.publish(&committed).await?;
        self.remove_archive(log, numbers).await
    }

    /// Turns the objects up to `through` into blocks, unless another node has done so.
    pub(super) async fn adopt(&self, log: &WalId, through: u64) -> Result<(), StorageError> {
        let numbers = decisions::list_object_numbers(&self.storage.bucket, log).await?;
        let (mut assembly, mut damaged) = (ArchiveRestorer::new(&self.scratch())?, false);
        for number in numbers.iter().filter(|n| **n <= through) {
            // An object is missing if the node deleted it because a block has its samples.
            if let Some(object) = objects::read(&self.storage.bucket, &log.segment_key(*number)).await?
                && let Err(why) = assembly.restore_object(&object)
            {
                damaged = true;
                tracing::error!(
                    node = log.node,
                    wal = log.log,
                    number,
                    err = %why,
                    "skipped a corrupted object of an archived WAL"
                );
            }
        }
        let settled = assembly.settled.filter(|_| !damaged);
        let (made, complete) = self.cut_blocks(log, assembly).await?;
        let settled = settled.filter(|_| complete);
        for (dir, id, meta) in &made {
            block_transfer::upload_data(&self.storage.bucket, dir, *id).await?;
            // From here on no node treats the upload as abandoned, however long the rest takes.
            let described = BlockMeta::parse(meta.as_bytes()).map_err(StorageError::other)?;
            let origin = BlockOrigin::of_node(&self.storage.node);
            if commit_block(&self.storage.bucket, &described, &origin).await? != PublishOutcome::Published {
                return Err(
                    format!("another node aborted the upload of block {id}; will upload it again").into()
                );
            }
        }
        let blocks = made.iter().map(|(_, id, meta)| (id.to_string(), meta.clone())).collect();
        let mine = RecoveredBlocks::new(blocks, &self.storage.node, settled);
        let committed = decisions::commit_recovered_blocks(&self.storage.bucket, log, &mine).await?;
        if committed == mine {
            self.publish(&committed).await?;
            self.remove_archive(log, &numbers).await?;
            self.stats.logs.fetch_add(1, Relaxed);
            self.stats.blocks.fetch_add(made.len() as u64, Relaxed);
            tracing::info!(
                node = log.node,
                wal = log.log,
                blocks = made.len(),
                "recovered the WAL of a dead node into blocks"
            );
        } else {
            // Blocks without a `meta.json` are never visible.
            for (_, id, _) in &made {
                block_transfer::delete_block(&self.storage.bucket, *id).await?;
            }
        }
        let _ = std::fs::remove_dir_all(self.scratch());
        Ok(())
    }

    /// Writes the blocks. The second value says whether all WALs could be read completely.
    async fn cut_blocks(
        &self,
        log: &WalId,
        assembly: ArchiveRestorer,
    ) -> Result<(Vec<CutBlock>, bool), StorageError> {
        let pairs = assembly.external.iter().map(|(n, v)| (n.as_str(), v.as_str()));
        let (external, shards) = (Labels::from_pairs(pairs), assembly.finish()?);
        let (clock, options, out) =
            (self.storage.clock.clone(), self.shard.clone(), self.scratch().join("blocks"));
        let attempt =
            format!("{}\n{}\n{}\n{}", log.folder(), self.storage.node, self.generation, clock.mono_ns());
        // The dead node did not hear of the last ones.
        let deletions = recorded_deletions(&self.storage.bucket).await?;
        let (own, view) = (self.storage.own_blocks().clone(), self.storage.view());
        let describe = move |part: &HeadPart, id| {
            let mut extras = part.extras(&external);
            own.name_slot(extras.thanos.get_or_insert_default(), id, view.blocks());
            extras
        };
        let work = move || {
            let open = |(shard, dir)| {
                let options = ShardOptions { dir, shard, ..options.clone() };
                let (mut shard, report) = Shard::open(options, clock.clone())?;
                for deletion in &deletions {
                    shard.apply_deletion(deletion)?;
                }
                for d in &report.damaged {
                    tracing::error!(
                        file = d.file,
                        offset = d.offset,
                        problem = d.what,
                        bytes = d.bytes,
                        "a part of an archived WAL is corrupted and skipped"
                    );
                }
                Ok((shard, !report.lost_data()))
            };
            let (mut made, mut is_complete) = (Vec::new(), true);
            for (n, batch) in shards.chunks(shards.len().div_ceil(BATCHES).max(1)).enumerate() {
                let opened =
                    batch.iter().cloned().map(&open).collect::<Result<Vec<(Shard, bool)>, StorageError>>()?;
                is_complete &= opened.iter().all(|(_, complete)| *complete);
                let shards = opened.into_iter().map(|(shard, _)| shard).collect();
                made.extend(cut_all(
                    shards,
                    options.block_range_ms,
                    &out,
                    &describe,
                    &format!("{attempt}\n{n}"),
                )?);
            }
            Ok((made, is_complete))
        };
        self.storage.pool.run(work).await?
    }

    /// Writes the missing `meta.json` files of committed blocks and waits until this node sees the blocks.
    async fn publish(&self, committed: &RecoveredBlocks) -> Result<(), StorageError> {
        let blocks = committed.all().filter_map(|c: &RecoveryCommit| Some((c.block_id()?, &c.meta)));
        for (id, meta) in blocks {
            if !self.storage.view().contains_samples_of(id) {
                let path = format!("{id}/{}", block_transfer::META);
                objects::create(&self.storage.bucket, &path, meta.clone().into_bytes()).await?;
            }
        }
        self.storage.catalogue.refresh().await.map(drop)
    }

    async fn remove_archive(&self, log: &WalId, numbers: &[u64]) -> Result<(), StorageError> {
        for number in numbers {
            self.storage.bucket.delete(&log.segment_key(*number)).await?;
        }
        Ok(())
    }
}

/// Writes a block per part and range and removes each range from memory, so that periods without samples cost
/// nothing.
fn cut_all(
    mut shards: Vec<Shard>,
    range_ms: i64,
    out: &Path,
    describe: &dyn Fn(&HeadPart, BlockId) -> BlockMetaExtras,
    attempt: &str,
) -> Result<Vec<CutBlock>, StorageError> {
    let (mut made, mut next) = (Vec::new(), i64::MIN);
    let views: Vec<_> = shards.iter().map(Shard::view).collect();
    let parts = HeadPart::all(&views);
    loop {
        let stats = views.iter().map(|v| v.stats()).filter(|s| s.min_time <= s.max_time);
        let Some(oldest) = stats.map(|s| s.min_time).min() else { return Ok(made) };
        let start = (oldest.div_euclid(range_ms) * range_ms).max(next);
        let end = start.saturating_add(range_ms);
        for part in &parts {
            let id =
                derived_block_id(end, "adopted", &part.origin(&format!("{attempt}\n{}\n{start}", part.slot)));
            let cut = cut_block(&views, part.series(), start, end, out, id, describe(part, id));
            if let Some(meta) = cut? {
                made.push(new_cut_block(out, id, &meta));
            }
        }
        for shard in &mut shards {
            shard.truncate_memory(end)?;
        }
        if end == i64::MAX {
            return Ok(made);
        }
        next = end;
    }
}

fn new_cut_block(out: &Path, id: BlockId, meta: &BlockMeta) -> CutBlock {
    (out.join(id.to_string()), id, String::from_utf8_lossy(&meta.to_json()).into_owned())
}
