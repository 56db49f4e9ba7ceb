//! Runs the compaction rounds of a node: finds pending steps, takes free leases, and starts the work.
//!
//! A round looks for steps in the node's catalogue, without a request. Work begins only from a scan of the bucket, so
//! the node scans before it takes a lease. It also scans after its own work, and now and then for what the catalogue
//! does not show.
//!
//! Each group with pending steps is processed by one node, the holder of its lease. `rank` gives the nodes
//! different waiting times, so that they do not all try to take the same lease at once. The work on a group
//! runs in parallel to the rounds, for at most `at_once` groups at a time. Those that have waited longest come first.
//! Bounds: those of the catalogue.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::{StreamExt, stream};
use koios_block::BlockMeta;
use koios_cluster::{Gossip, NodeRole, ranked};
use koios_compact::bucket_plan::{BlockState, CompactionPolicy, CompactionStep};
use koios_compact::coordination::lease::{self, LeaseWatcher};
use koios_compact::coordination::thanos_streams::ThanosStreams;
use koios_model::{BlockId, Labels};
use koios_node_storage::{CatalogueHandle, StorageError};
use koios_peer_calls::api_calls::CompactionJob;
use koios_status::overview::compaction::{self as shown, Backlog, GroupList};
use koios_store::installations::{BlockOwner, BlockOwners};
use koios_store::{BucketIssue, OwnBlocks};
use tokio::sync::OwnedSemaphorePermit;

use super::block_merger::WorkerContext;
use super::bucket_scanner::{BucketScanner, BucketSnapshot};
use super::cleanup::remove_partial_uploads;
use super::group_runs::{GroupPermit, RunningWork, run_group};
use super::leases::LeaseManager;
use super::stats::{CompactionStats, shown_group};
use crate::REQUESTS_AT_ONCE;
use crate::activity::{Run, backlog, shared_group};
use crate::group_worker::GroupWorker;

/// Lease group of the cleanup of partial uploads.
const CLEANUP_GROUP: &str = "uploads";
/// Names of the scans and of the cleanup among the failures.
const SCANS: &str = "the bucket";
const CLEANUP: &str = "partial uploads";
/// Time between two cleanups: one hour, in nanoseconds.
const CLEANUP_INTERVAL_NS: u64 = 3_600_000_000_000;
/// Rounds between two scans without a pending step.
const SCAN_ROUNDS: u64 = 10;

/// How many times as long a node of this rank waits between regular scans and cleanups as the first one. So all nodes
/// together do a third more than that one, and the work is done also where compaction is off on it.
fn pause_factor(rank: usize) -> u64 {
    4u64.saturating_pow(rank as u32)
}

/// Compaction settings of a bucket.
#[derive(Clone, Debug)]
pub struct CompactionConfig {
    /// Policy for Koios' own blocks.
    pub own: CompactionPolicy,
    /// Policy for blocks of other producers; `None` leaves them unchanged, and also own blocks in streams that a
    /// Thanos compactor works on.
    pub others: Option<CompactionPolicy>,
    /// Number of groups that this node works on at a time.
    pub at_once: usize,
    /// How long an upload may make no progress before it counts as abandoned, milliseconds.
    pub abandoned_ms: i64,
    /// Blocks that it does not match are left alone.
    pub selector: Option<koios_store::BlockSelector>,
}

/// Number of nodes that should try to take the lease of a group before this one.
pub type LeaderRank = Arc<dyn Fn(&str) -> usize + Send + Sync>;

/// Rank of this node among the nodes that may compact a group.
pub fn leader_rank(gossip: &Arc<Gossip>) -> LeaderRank {
    let gossip = gossip.clone();
    Arc::new(move |group| {
        let view = gossip.view();
        let Some(me) = view.local_member() else { return 0 };
        let mut able = view.ready_members(NodeRole::Compact);
        able.retain(|m| m.record.bucket == me.record.bucket);
        let key = Labels::from_pairs([("group", group)]).hash64();
        ranked(&able, key).iter().position(|m| m.name == me.name).unwrap_or(able.len())
    })
}

/// Dependencies of the shared compactor.
pub struct SharedCompactorSetup {
    /// What the work on each group uses.
    pub worker: WorkerContext,
    /// The blocks and marks that this node knows.
    pub catalogue: CatalogueHandle,
    /// Says which blocks belong to other installations; `None` to compact them too.
    pub own_blocks: Option<OwnBlocks>,
    /// Takes the leases over groups.
    pub leases: Arc<LeaseManager>,
    /// The policies.
    pub config: CompactionConfig,
    /// Spaces out the nodes that try to take a lease.
    pub rank: LeaderRank,
    /// Receives status and counters.
    pub stats: Arc<CompactionStats>,
    /// Length of a block that is cut from the head, milliseconds.
    pub block_range_ms: i64,
    /// Age that a block must have before it is compacted, milliseconds.
    pub consistency_delay_ms: i64,
    /// Whether this is the only node that compacts, so that it needs no conditional writes.
    pub is_only_node: bool,
}

/// Runs the rounds of one node.
pub struct CompactionScheduler {
    setup: Arc<SharedCompactorSetup>,
    running: Arc<RunningWork>,
    scanner: BucketScanner,
    watches: HashMap<String, LeaseWatcher>,
    /// When each group with pending steps was first seen or last started, monotonic nanoseconds.
    waiting_since_ns: HashMap<String, u64>,
    unscanned_rounds: u64,
    /// Monotonic nanoseconds.
    started_ns: u64,
    cleaned_ns: Option<u64>,
    /// Groups that were left to a Thanos compactor in the last round. Each is logged once.
    left_to_thanos: BTreeSet<String>,
}

/// Where the state of the bucket in a round comes from.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Basis {
    Estimate,
    /// With `clean`, all blocks with deletions are rewritten.
    Scan {
        clean: bool,
    },
}

/// A group with its blocks and its policy.
struct CompactionGroup {
    id: String,
    about: String,
    blocks: BTreeMap<BlockId, BlockState>,
    policy: CompactionPolicy,
}

/// What is shown of a group with pending steps.
struct PendingGroup {
    job: CompactionJob,
    step: CompactionStep,
    backlog: Backlog,
}

impl CompactionConfig {
    /// The groups of a scanned bucket, without the blocks of other installations.
    fn groups(
        &self,
        snapshot: &BucketSnapshot,
        owners: Option<&BlockOwners>,
        now_ms: i64,
    ) -> Vec<CompactionGroup> {
        let may_change = |m: &BlockMeta| match owners.map_or(BlockOwner::Own, |owners| owners.of(m)) {
            BlockOwner::Own => true,
            BlockOwner::Producer => self.others.is_some(),
            BlockOwner::Other => false,
        };
        let of = |policy: &CompactionPolicy, foreign: bool| -> Vec<CompactionGroup> {
            let wanted = |m: &BlockMeta| {
                m.is_foreign() == foreign
                    && may_change(m)
                    && self.selector.as_ref().is_none_or(|s| s.matches(m, now_ms))
            };
            let blocks = snapshot.blocks.values().filter(|s| wanted(&s.meta)).cloned();
            let group = |(family, blocks): (koios_compact::coordination::group::GroupLabels, _)| {
                CompactionGroup { id: family.id(), about: family.text(), blocks, policy: policy.clone() }
            };
            policy.groups(blocks).into_iter().map(group).collect()
        };
        let mut all = of(&self.own, false);
        all.extend(self.others.iter().flat_map(|policy| of(policy, true)));
        all
    }
}

impl CompactionScheduler {
    /// A scheduler that has not scanned the bucket yet.
    pub fn new(setup: Arc<SharedCompactorSetup>, running: Arc<RunningWork>) -> Self {
        let WorkerContext { bucket, clock, .. } = &setup.worker;
        let scanner = BucketScanner::new(bucket.clone(), clock.clone(), setup.consistency_delay_ms);
        Self {
            started_ns: clock.mono_ns(),
            unscanned_rounds: 0,
            setup,
            running,
            scanner,
            watches: HashMap::new(),
            waiting_since_ns: HashMap::new(),
            cleaned_ns: None,
            left_to_thanos: BTreeSet::new(),
        }
    }

    /// Starts the work on groups whose lease this node can take, and reports what fails.
    pub async fn run_round(&mut self) {
        let (running, setup) = (self.running.clone(), self.setup.clone());
        let (_round, rank) = (running.round.lock().await, (setup.rank)(CLEANUP_GROUP));
        running.failures.begin_round();
        let found = self.find_work(rank).await;
        running.failures.set(SCANS, found.as_ref().err());
        if found.is_ok() {
            // The report of a failure ends only with another attempt.
            let cleaned = self.run_cleanup(if running.failures.contains(CLEANUP) { 0 } else { rank }).await;
            if !matches!(cleaned, Ok(false)) {
                running.failures.set(CLEANUP, cleaned.as_ref().err());
            }
        }
        let notice = running.failures.notice(&setup.leases.owner);
        setup.catalogue.view.load().status().set_unless_away(BucketIssue::Compaction, notice);
    }

    async fn find_work(&mut self, rank: usize) -> Result<(), StorageError> {
        let listing = self.setup.catalogue.listing.load_full();
        let clean = self.setup.stats.clean.load(Ordering::Acquire);
        self.unscanned_rounds += 1;
        let is_due = self.running.has_ended.swap(false, Ordering::Relaxed)
            || clean
            || self.unscanned_rounds >= SCAN_ROUNDS.saturating_mul(pause_factor(rank));
        let needs_scan = match listing.as_ref().filter(|_| !is_due) {
            Some(listing) => {
                let estimate = self.scanner.estimate(listing, self.setup.worker.clock.now_ms());
                self.visit_groups(&estimate, Basis::Estimate, None).await?
            }
            None => true,
        };
        if needs_scan {
            listing.iter().for_each(|listing| self.scanner.recall(listing));
            // Before the scan: a group on which another node works from now on has a later term, so that work is not repeated.
            let chains = self.setup.leases.list_terms().await?;
            let snapshot = self.scanner.scan().await?;
            self.unscanned_rounds = 0;
            if clean
                && snapshot
                    .blocks
                    .values()
                    .all(|s| s.deletion_ms.is_some() || s.meta.stats.num_tombstones == 0)
            {
                self.setup.stats.clean.store(false, Ordering::Release);
            }
            self.visit_groups(&snapshot, Basis::Scan { clean }, Some(chains)).await?;
        }
        Ok(())
    }

    /// The owners of these blocks. They are derived anew, so that no block is newer than they are.
    fn owners<'a>(&self, blocks: impl Iterator<Item = &'a BlockMeta>) -> Option<BlockOwners> {
        Some(self.setup.own_blocks.as_ref()?.owners_by_records()?.with_blocks(blocks))
    }

    /// Updates the status of the groups with pending steps, and starts those that are due here. Returns true if it
    /// has stopped at such a group, because `snapshot` is an estimate. `chains` are the terms of the leases, if they were listed.
    async fn visit_groups(
        &mut self,
        snapshot: &BucketSnapshot,
        basis: Basis,
        mut chains: Option<BTreeMap<String, Vec<u64>>>,
    ) -> Result<bool, StorageError> {
        let (now_ms, clean) = (self.setup.worker.clock.now_ms(), basis == Basis::Scan { clean: true });
        let owners = self.owners(snapshot.blocks.values().map(|s| &*s.meta));
        let mut groups = self.setup.config.groups(snapshot, owners.as_ref(), now_ms);
        if self.setup.config.others.is_none() {
            self.leave_streams_to_thanos(&mut groups, snapshot, clean);
        }
        let mut pending = Vec::new();
        let mut due = Vec::new();
        let (running, setup) = (self.running.clone(), self.setup.clone());
        let begun_ns = setup.worker.clock.mono_ns();
        let (planned, idle) = self.plan(groups, &snapshot.short, clean, now_ms);
        if chains.is_none() && !planned.is_empty() {
            chains = Some(setup.leases.list_terms().await?);
        }
        let chains = chains.unwrap_or_default();
        let reads = planned.iter().map(|(group, ..)| read_lease(&setup.leases, group.id.clone(), &chains));
        let mut leases = stream::iter(Vec::from_iter(reads)).buffered(REQUESTS_AT_ONCE);
        for (group, step, backlog) in planned {
            let Some(lease) = leases.next().await else { break };
            let mut job = CompactionJob {
                group: group.id.clone(),
                about: group.about.clone(),
                next: step.to_string(),
                waits: "another node will take it".to_owned(),
                ..CompactionJob::default()
            };
            let since_ns = *self.waiting_since_ns.entry(group.id.clone()).or_insert(begun_ns);
            let is_running = running.groups.lock().contains(&group.id);
            match lease.map(|lease| self.free_term(&mut job, lease)) {
                Ok(Some(term)) if !is_running => {
                    if basis == Basis::Estimate && running.permits.available_permits() > 0 {
                        return Ok(true);
                    }
                    "this node is at its limit `koios.compact.concurrency`".clone_into(&mut job.waits);
                    due.push((since_ns, pending.len(), group, term));
                }
                Err(why) if why.is_of_one_object() => {
                    running.failures.set(&shared_group(&group.about), Some(&why))
                }
                term => _ = term?,
            }
            pending.push(PendingGroup { job, step, backlog });
        }
        self.forget_other_groups(&pending);
        due.sort_by_key(|(since_ns, ..)| *since_ns);
        let interval_ms = round_interval_ms(self.setup.block_range_ms, self.setup.leases.ttl_ms);
        let mut end = std::pin::pin!(tokio::time::sleep(Duration::from_millis(interval_ms)));
        self.show(&pending, &idle, now_ms);
        for (_, at, group, term) in due.into_iter().filter(|_| basis != Basis::Estimate) {
            let permit = tokio::select! {
                biased;
                () = &mut end => break,
                Ok(permit) = running.permits.clone().acquire_owned() => permit,
            };
            let (name, job) = (shared_group(&group.about), &mut pending[at].job);
            if let Err(why) = self.start_group(group, snapshot.short.clone(), permit, term, job).await {
                running.failures.set(&name, Some(&why));
            }
            self.show(&pending, &idle, now_ms);
        }
        Ok(false)
    }

    /// The groups with a pending step, and what is shown of the others.
    fn plan(
        &self,
        groups: Vec<CompactionGroup>,
        short: &BTreeSet<BlockId>,
        clean: bool,
        now_ms: i64,
    ) -> (Vec<(CompactionGroup, CompactionStep, Backlog)>, Vec<shown::CompactionGroup>) {
        let mut planned = Vec::new();
        let mut idle = Vec::new();
        for mut group in groups {
            let (name, backlog) = (shared_group(&group.about), backlog(group.blocks.values()));
            group.policy.clean = clean;
            self.running.failures.postpone(&name, &mut group.blocks);
            if let Some(step) = group.policy.next_step(&group.blocks, short, now_ms) {
                planned.push((group, step, backlog));
            } else if backlog.blocks > 0 {
                idle.push(shown::CompactionGroup { name, backlog, ..Default::default() });
            }
        }
        (planned, idle)
    }

    fn forget_other_groups(&mut self, pending: &[PendingGroup]) {
        let ids = BTreeSet::from_iter(pending.iter().map(|p| &p.job.group));
        self.watches.retain(|id, _| id == CLEANUP_GROUP || ids.contains(id));
        self.waiting_since_ns.retain(|id, _| ids.contains(id));
        let names = BTreeSet::from_iter(pending.iter().map(|p| shared_group(&p.job.about)));
        self.running.failures.end(|name| ![SCANS, CLEANUP].contains(&name) && !names.contains(name));
    }

    /// Publishes the groups for `/cluster` and the API.
    fn show(&self, pending: &[PendingGroup], idle: &[shown::CompactionGroup], now_ms: i64) {
        let mut listed = Vec::from_iter(pending.iter().map(|p| shown_group(&p.job, &p.step, p.backlog)));
        listed.extend_from_slice(idle);
        listed.sort_by_key(|group| group.state);
        let omitted = listed.split_off(listed.len().min(shown::GROUPS_MAX)).len();
        *self.setup.stats.groups.lock() = Some(GroupList { at: now_ms, groups: listed, omitted });
        self.setup.stats.jobs.store(Arc::new(pending.iter().map(|p| p.job.clone()).collect()));
    }

    /// Removes the groups that a Thanos compactor works on. With `clean` their blocks with deletions are still
    /// rewritten, because Thanos does not read tombstones.
    fn leave_streams_to_thanos(
        &mut self,
        groups: &mut Vec<CompactionGroup>,
        snapshot: &BucketSnapshot,
        clean: bool,
    ) {
        let own = groups.iter().flat_map(|group| group.blocks.values()).map(|s| &*s.meta);
        let streams = ThanosStreams::find(snapshot.blocks.values().map(|s| &*s.meta), own);
        let logged = std::mem::take(&mut self.left_to_thanos);
        groups.retain_mut(|group| {
            let Some(block) = group.blocks.values().find_map(|s| streams.compacted_block(&s.meta)) else { return true };
            if !logged.contains(&group.id) {
                tracing::warn!(
                    group = group.about,
                    %block,
                    "a Thanos compactor wrote a block of this group, so compaction and retention are left to it. \
                     If it no longer runs, set koios.compact.include_thanos_blocks"
                );
            }
            self.left_to_thanos.insert(group.id.clone());
            group.policy = CompactionPolicy { merge: false, downsample: false, delete_delay_ms: i64::MAX, ..CompactionPolicy::default() };
            clean
        });
    }

    /// The term with which to take the lease of a group, if that is free and this node has waited for its rank. `job` gets
    /// the holder and its progress.
    fn free_term(&mut self, job: &mut CompactionJob, (seen, read_ns): ReadLease) -> Option<u64> {
        if let Some(seen) = &seen {
            let beat = seen.beat.clone().unwrap_or_default();
            job.last_leader.clone_from(&seen.lease.owner);
            if !beat.released {
                job.leader.clone_from(&seen.lease.owner);
            }
            job.percent = (beat.series.1 > 0).then(|| (beat.series.0 * 100 / beat.series.1).min(100));
            job.remaining_ms = beat.remaining_ms();
            (job.term, job.doing, job.samples) = (seen.term, beat.job, beat.samples);
        }
        // The nodes try one after the other, at intervals of a sixth of the lease duration.
        let wait_ns = (self.setup.rank)(&job.group) as u64 * self.setup.leases.ttl_ms * 1_000_000 / 6;
        let watch = self.watches.entry(job.group.clone()).or_default();
        watch.update(read_ns, seen, wait_ns)
    }

    async fn start_group(
        &mut self,
        group: CompactionGroup,
        short: BTreeSet<BlockId>,
        permit: OwnedSemaphorePermit,
        term: u64,
        job: &mut CompactionJob,
    ) -> Result<(), StorageError> {
        if self.setup.worker.stop.load(Ordering::Relaxed) {
            return Ok(());
        }
        self.waiting_since_ns.insert(group.id.clone(), self.setup.worker.clock.mono_ns());
        let Some(guard) = self.setup.leases.try_acquire(&group.id, term, &group.about).await? else {
            return Ok(());
        };
        let run = Run {
            node: self.setup.leases.owner.clone(),
            group: shared_group(&group.about),
            term: Some(term),
        };
        let activity = &self.setup.stats.activity;
        if !job.last_leader.is_empty() && job.last_leader != run.node {
            activity.tell_new_leader(
                &run,
                self.setup.worker.clock.now_ms(),
                &job.last_leader,
                job.leader.is_empty(),
            );
        }
        (job.leader, job.term, job.waits) = (self.setup.leases.owner.clone(), term, String::new());
        let permit = GroupPermit::begin(&self.running, &group.id, permit);
        let work = GroupWorker::new(self.setup.worker.clone(), group.policy, guard, group.blocks, short)?;
        activity.show(&run, &work.progress);
        self.setup.leases.net.spawn(run_group(work, run, self.setup.clone(), permit));
        Ok(())
    }

    /// Deletes partial uploads and old records. The first node in rank does this once per hour. Returns whether it
    /// was due here.
    async fn run_cleanup(&mut self, rank: usize) -> Result<bool, StorageError> {
        let now_ns = self.setup.worker.clock.mono_ns();
        let pause_ns = CLEANUP_INTERVAL_NS.min(self.setup.config.abandoned_ms.max(0) as u64 * 1_000_000);
        let since_ns = self.cleaned_ns.or((rank > 0).then_some(self.started_ns));
        if since_ns.is_some_and(|t| now_ns.saturating_sub(t) < pause_ns.saturating_mul(pause_factor(rank))) {
            return Ok(false);
        }
        let chains = self.setup.leases.list_terms().await?;
        let lease = read_lease(&self.setup.leases, CLEANUP_GROUP.to_owned(), &chains).await?;
        let mut job = CompactionJob { group: CLEANUP_GROUP.to_owned(), ..CompactionJob::default() };
        let Some(term) = self.free_term(&mut job, lease) else { return Ok(false) };
        let guard = self.setup.leases.try_acquire(CLEANUP_GROUP, term, CLEANUP).await?;
        let Some(guard) = guard else { return Ok(false) };
        self.cleaned_ns = Some(now_ns);
        let view = self.setup.catalogue.view.load_full();
        let owners = self.owners(view.newest_of_clusters());
        let removed = remove_partial_uploads(
            &self.setup.leases,
            &self.setup.worker.scratch.join(CLEANUP_GROUP),
            self.setup.config.abandoned_ms,
            owners.as_ref(),
        )
        .await;
        guard.release().await;
        self.setup.stats.cleaned.fetch_add(removed? as u64, Ordering::Relaxed);
        Ok(true)
    }
}

/// The lease of a group, and when it was read, monotonic nanoseconds.
type ReadLease = (Option<lease::LeaseState>, u64);

async fn read_lease(
    leases: &LeaseManager,
    group: String,
    chains: &BTreeMap<String, Vec<u64>>,
) -> Result<ReadLease, StorageError> {
    let terms = chains.get(&group).map_or(&[][..], Vec::as_slice);
    Ok((leases.read_state(&group, terms).await?, leases.clock.mono_ns()))
}

/// Time between rounds, milliseconds: short enough to notice an expired lease and a new short block.
pub fn round_interval_ms(cut_ms: i64, ttl_ms: u64) -> u64 {
    (cut_ms.max(0) as u64 / 4).min(ttl_ms).clamp(250, lease::TTL_MS)
}
