//! Turns archived WALs of dead nodes into blocks.
//!
//! A node scans the bucket (`scan_schedule`), and tells queries which WALs have samples that they lack
//! (`koios_placement::archived_wals`). If the node of an archived WAL shows no sign of life,
//! another node takes over the WAL by a record in its chain of decisions (`koios_placement::wal_recovery`
//! decides when), and makes blocks of it (`make_blocks`). An archived WAL of this node that is not on its disk is
//! recovered at once, because no other process will continue it. A node that fails, or lacks the room, leaves the
//! archive as it is, offers it to its peers and tries again.
//! After a panic, unfinished work is in the bucket, and this node or another one finds it at the next checks.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering::{Relaxed, Release};
use std::time::Duration;

use koios_cluster::{ClusterView, NodeRole, TimeRange, ranked};
use koios_model::Labels;
use koios_node_storage::catalogue_handle::wait_for_peers;
use koios_node_storage::{StorageError, objects};
use koios_placement::archived_wals::{ArchiveCoverage, ListedWal, WalOrigins, writer};
use koios_placement::wal_recovery::{
    ArchivedWalState, RANK_NS, RecoveryAction, RecoveryDecision, RecoveryVerdict, RecoveryWatcher,
    SILENCE_NS, WalId,
};
use koios_store::{BucketIssue, BucketNotice};

use crate::decisions::{self, ArchivedObjects, IncompleteRecovery, RecoveredBlocks, WalDecisions};
use crate::make_blocks::RecoveryOutcome;
use crate::recovery::WalRecovery;
use crate::scan_schedule::{self, Scan, ScanSchedule};

/// So many of the first candidates for the recovery of a WAL watch it, besides the lister of the bucket.
const WATCHERS: usize = 3;
/// The author of a decision by which a node gives a recovery back. No member has this name, so peers take over.
const NOBODY: &str = "";
/// After a failure a recovery pauses for so many times as long as it has run.
const PAUSE_FACTOR: u64 = 4;
const TIMEOUT: Duration = Duration::from_secs(30);
/// Longest wait until the record of this node has a loss. That is published twice a second.
const PUBLISH_TIMEOUT: Duration = Duration::from_secs(3);

/// State between checks.
#[derive(Default)]
pub struct RecoveryState {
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
    /// The WALs with objects at the last scan.
    archived: BTreeSet<WalId>,
    /// Those of nodes that the cluster does not know, with the last time of their samples.
    unknown: BTreeMap<WalId, i64>,
    /// The numbers of those that this node has left behind (`restored_disk`).
    left_behind: Vec<u64>,
    /// For both kinds, the first time of their samples that no block has.
    oldest: BTreeMap<WalId, i64>,
    /// Those of which only a part can be read.
    incomplete: BTreeMap<WalId, IncompleteRecovery>,
    /// Those that this node has failed to recover: why, and the time of the next attempt in monotonic nanoseconds.
    failed: BTreeMap<WalId, (String, u64)>,
}

impl RecoveryState {
    /// The problem for `/cluster`.
    fn notice(&self) -> Option<BucketNotice> {
        if let Some((log, (why, _))) = self.failed.first_key_value() {
            return Some(BucketNotice {
                cause: format!("the archived WAL of {} cannot be recovered: {why}", log.node),
                advice: "remove that cause. The archive is kept, and the node goes on trying".to_owned(),
            });
        }
        self.incomplete.first_key_value().map(|(log, record)| BucketNotice {
            cause: format!("a part of the archived WAL of {} cannot be read: {}", log.node, record.cause),
            advice: format!(
                "restore its objects, or run the version of Koios that wrote them. To give that part up, delete {}/ \
                 in the bucket",
                log.folder()
            ),
        })
    }
}

/// Whether no member stores samples. Such queriers beside a cluster may have the names of its nodes, whose WALs are not
/// theirs.
fn is_only_reading(view: &ClusterView) -> bool {
    let mut roles = view.members.values().map(|m| m.record.roles);
    !view.members.is_empty()
        && !roles.any(|r| r.has(NodeRole::Scrape) || r.has(NodeRole::Receive) || r.has(NodeRole::Rules))
}

impl WalRecovery {
    fn trigger(&self) -> u64 {
        let of_lister = self.storage.catalogue.role.open_wals_of_lister();
        scan_schedule::trigger(&(self.view)(), of_lister, self.archiver.log.load(Relaxed))
    }

    /// The scan that is due now.
    pub fn due(&self, state: &RecoveryState) -> Option<Scan> {
        let (now_ns, is_lister) = (self.storage.clock.mono_ns(), self.storage.catalogue.role.is_lister());
        // An archive that stays unreadable is not worth a listing every few seconds.
        let is_old = |r: &IncompleteRecovery| {
            self.storage.clock.now_ms().saturating_sub(r.tried_ms) > (SILENCE_NS / 1_000_000) as i64
        };
        let is_urgent = || {
            let view = (self.view)();
            let left_behind = state.unknown.keys().filter(|log| self.is_left_behind(state, log));
            state
                .origins
                .urgent(&view)
                .chain(left_behind)
                .any(|log| !state.incomplete.get(log).is_some_and(is_old))
        };
        state.schedule.due(now_ns, self.silence_ns, self.trigger(), is_lister, is_urgent)
    }

    /// Runs a scan that `due` has returned.
    pub async fn run_scan(&self, scan: Scan, state: &mut RecoveryState) -> Result<(), StorageError> {
        let now_ns = self.storage.clock.mono_ns();
        if scan == Scan::Decisions
            && let Ok(decided) = decisions::list_decisions(&self.storage.bucket).await
            && state.schedule.is_unchanged(now_ns, &decided)
        {
            return Ok(());
        }
        let outcome = self.scan_archives(state).await;
        state.schedule.is_watching |= outcome.is_err();
        outcome
    }

    /// Tells peers of the open WALs, and returns whether this node must watch one.
    fn note_open_wals(&self, states: &[(&WalId, ArchivedObjects, ArchivedWalState)]) -> bool {
        let (view, role) = ((self.view)(), &self.storage.catalogue.role);
        let mut wals = states.iter().map(|(log, _, seen)| (*log, seen));
        role.set_open_wals(scan_schedule::open_wals_digest(&view, wals.clone()));
        wals.any(|(log, seen)| {
            if log.node == self.storage.node {
                log.log != self.archiver.log.load(Relaxed)
                    && (seen.last_segment.is_some() || seen.commit.is_some())
            } else {
                let is_author = seen.last.as_ref().is_some_and(|(_, last)| last.by == self.storage.node);
                scan_schedule::is_open(&view, log, seen)
                    && (is_author || role.is_lister() || self.rank(&view, log) < WATCHERS)
            }
        })
    }

    /// Lists all archives, publishes what queries lack, and recovers the WALs that are due.
    pub async fn scan_archives(&self, state: &mut RecoveryState) -> Result<(), StorageError> {
        state.schedule.begin_scan(self.storage.clock.mono_ns(), self.trigger());
        if !state.schedule.is_watching {
            // The time since the last scan is no silence: nobody has looked.
            state.watch.retain(|_| false);
        }
        let decided = decisions::list_decisions(&self.storage.bucket).await?;
        state.schedule.record_decisions(&decided);
        let shipped = decisions::list_archived_objects(&self.storage.bucket).await?;
        let is_guest = is_only_reading(&(self.view)());
        if !self.archiver.is_compared.load(Relaxed) {
            state.left_behind = if is_guest { Vec::new() } else { self.compare_with_disk(&shipped).await? };
            self.archiver.is_compared.store(true, Release);
        }
        let known = |log: &WalId| shipped.contains_key(log) || decided.contains_key(log);
        state.has_recoveries = decided.values().any(|d| d.committed);
        state.watch.retain(known);
        state.decisions.retain(|(log, _), _| known(log));
        state.done.retain(|log, _| known(log));
        state.archived = shipped.keys().cloned().collect();
        let is_open =
            |log: &WalId| shipped.contains_key(log) && !decided.get(log).is_some_and(|d| d.committed);
        state.incomplete.retain(|log, _| is_open(log));
        state.failed.retain(|log, _| is_open(log));
        let failed =
            |log: &WalId, e| StorageError::context(format!("archived WAL {} of {}", log.log, log.node), e);
        let (mut states, mut listed, mut outcome) = (Vec::new(), Vec::new(), Ok(()));
        for log in shipped.keys().chain(decided.keys()).collect::<BTreeSet<_>>() {
            let objects = shipped.get(log).cloned().unwrap_or_default();
            let read = self.read_wal_state(state, log, &objects.numbers, decided.get(log)).await;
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
                Ok(seen) => states.push((log, objects, seen)),
                Err(e) => outcome = outcome.and(Err(failed(log, e))),
            }
        }
        self.note_missing_wals(state, &listed).await;
        state.schedule.is_watching = self.note_open_wals(&states) || !state.unknown.is_empty();
        // Before the recoveries, which take long.
        self.publish_coverage(state).await?;
        let current = self.archiver.log.load(Relaxed);
        if !(self.ready)() || current == 0 {
            return outcome;
        }
        state.schedule.has_acted = true;
        if self.storage.bucket.check_writable().is_err() {
            return outcome;
        }
        for (log, objects, seen) in states {
            if log.node != self.storage.node || log.log != current && !is_guest {
                let done = self.check_wal(state, log, &objects, seen).await;
                outcome = outcome.and(done.map_err(|e| failed(log, e)));
            }
        }
        outcome.and(self.publish_coverage(state).await)
    }

    /// Finds the WALs whose samples queries lack, and the times of these.
    async fn note_missing_wals(&self, state: &mut RecoveryState, listed: &[ListedWal]) {
        state.unknown =
            state.origins.update(&(self.view)(), (self.cluster)(), listed, self.storage.clock.now_ms());
        let started_ms = (self.generation / 1_000_000) as i64;
        for wal in listed {
            if self.is_left_behind(state, &wal.log) {
                state.unknown.insert(wal.log.clone(), started_ms);
            }
            if state.unknown.contains_key(&wal.log) && !state.oldest.contains_key(&wal.log) {
                let index = decisions::read_index(&self.storage.bucket, &wal.log, wal.last_segment).await;
                let oldest = index.ok().and_then(|index| index.oldest);
                state.oldest.insert(wal.log.clone(), oldest.unwrap_or(i64::MIN));
            }
        }
        state.oldest.retain(|log, _| state.unknown.contains_key(log));
    }

    fn is_left_behind(&self, state: &RecoveryState, log: &WalId) -> bool {
        log.node == self.storage.node && state.left_behind.contains(&log.log)
    }

    /// Records that the samples from `from` on may be lost which were pushed after the last object of a WAL, unless the cluster
    /// knows what that node held.
    async fn record_lost_pushes(
        &self,
        state: &RecoveryState,
        log: &WalId,
        from: i64,
    ) -> Result<(), StorageError> {
        let Some(until) = state.unknown.get(log) else { return Ok(()) };
        let range = TimeRange { from, until: self.storage.clock.now_ms().min(*until).max(from) };
        // The peers of a restored node have copies, and know for which times they have none.
        let has_copies = self.is_left_behind(state, log)
            && (self.view)().peers().any(|m| m.record.may_hold_from().is_some());
        let storage = self.storage.clone();
        tokio::task::spawn_blocking(move || storage.record_loss(range, has_copies)).await??;
        let is_published = || {
            let has_range = |lost: &TimeRange| lost.from <= range.from && range.until <= lost.until;
            has_copies
                || (self.view)().local_member().is_none_or(|me| me.record.head.lost.iter().any(has_range))
        };
        wait_for_peers(&is_published, PUBLISH_TIMEOUT).await;
        Ok(())
    }

    /// Publishes the result after a refresh of the list of blocks, so that whoever reads it sees the blocks
    /// too.
    async fn publish_coverage(&self, state: &RecoveryState) -> Result<(), StorageError> {
        self.storage.view().status().set(BucketIssue::Recovery, state.notice());
        let mut coverage = ArchiveCoverage::default();
        let open = state.unknown.iter().filter(|(log, _)| !state.done.contains_key(*log));
        for (log, until) in open {
            coverage.oldest.extend(state.oldest.get(log).map(|oldest| (log.clone(), *oldest)));
            coverage.left_behind.extend(self.is_left_behind(state, log).then(|| log.clone()));
            if let Some(incomplete) = state.incomplete.get(log) {
                coverage.unreadable.insert(log.clone(), incomplete.missing);
            } else {
                coverage.unknown.insert(log.clone(), *until);
            }
        }
        for (log, until) in state.done.iter().filter_map(|(log, until)| Some((log, (*until)?))) {
            // The WAL of a later disk says nothing about that of an earlier one.
            let is_open_before = |other: &WalId| {
                other.node == log.node && other.log < log.log && !state.done.contains_key(other)
            };
            if state.archived.iter().any(is_open_before) {
                continue;
            }
            let of_node = coverage.recovered_until.entry(log.node.clone()).or_insert(until);
            *of_node = until.max(*of_node);
        }
        let (catalogue, published) = (&self.storage.catalogue, self.storage.view().archives().clone());
        if *published != coverage {
            // Only a recovery makes blocks that the list may lack.
            if state.has_recoveries || !state.incomplete.is_empty() || !published.unknown.is_empty() {
                catalogue.refresh().await?;
            }
            crate::coverage_file::save(&self.storage.dir, &coverage);
            catalogue.actor.set_coverage(coverage, TIMEOUT).await?;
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
    fn wait_ns(&self, state: &RecoveryState, view: &ClusterView, log: &WalId) -> u64 {
        let rank = self.rank(view, log);
        let is_urgent = state.origins.is_urgent(view, log);
        rank as u64 * RANK_NS + if is_urgent { self.urgent_silence_ns } else { self.silence_ns }
    }

    async fn check_wal(
        &self,
        state: &mut RecoveryState,
        log: &WalId,
        objects: &ArchivedObjects,
        seen: ArchivedWalState,
    ) -> Result<(), StorageError> {
        if seen.commit.is_some() {
            return self.finish(state, log, &objects.numbers).await;
        }
        let (view, me, now_ns) = ((self.view)(), &self.storage.node, self.storage.clock.mono_ns());
        let (author, process) = match &seen.last {
            Some((_, RecoveryDecision { verdict: RecoveryVerdict::Recovered { .. }, by, .. })) => {
                (by.clone(), view.members.get(by).map(|m| &**m))
            }
            _ => (log.node.clone(), writer(&view, log)),
        };
        let own = author == *me || author == NOBODY && (log.node == *me || state.failed.contains_key(log));
        let alive = !own && process.is_some_and(|m| m.is_alive());
        if alive {
            state.failed.remove(log);
        }
        let (wait_ns, term) = (if own { 0 } else { self.wait_ns(state, &view, log) }, seen.next_term());
        let Some(action) = state.watch.update_with_wait(now_ns, log, seen, alive, wait_ns) else {
            return Ok(());
        };
        if state.incomplete.get(log).is_some_and(|r| r.attempts.contains(&objects.attempt()))
            || state.failed.get(log).is_some_and(|(_, next_ns)| now_ns < *next_ns)
        {
            return Ok(());
        }
        // The decision that would give the recovery back, once this node has it.
        let mut release = match action {
            RecoveryAction::FinishRecovery { through } if author == *me => Some((term, through)),
            _ => None,
        };
        let attempt = async {
            self.check_room(objects)?;
            if let RecoveryAction::Recover { term, through } = action {
                if !self.decide(log, term, through, me).await? {
                    return Ok(RecoveryOutcome::ByAnother);
                }
                release = Some((term + 1, through));
                tracing::info!(
                    node = log.node,
                    wal = log.log,
                    through,
                    "recovering the archived WAL of a dead node"
                );
            }
            self.recover(log).await
        };
        let result: Result<_, StorageError> = attempt.await;
        state.failed.remove(log);
        match result {
            Ok(outcome) => self.conclude(state, log, outcome).await,
            Err(why) => {
                let pause_ns = self.storage.clock.mono_ns().saturating_sub(now_ns) * (1 + PAUSE_FACTOR);
                state.failed.insert(log.clone(), (why.to_string(), now_ns + pause_ns));
                if let Some((term, through)) = release {
                    // If this fails too, the next failure repeats it.
                    let _ = self.decide(log, term, through, NOBODY).await;
                }
                Err(why)
            }
        }
    }

    /// Takes the outcome of a recovery. The warning about a whole WAL ends at once, before its objects are deleted.
    async fn conclude(
        &self,
        state: &mut RecoveryState,
        log: &WalId,
        outcome: RecoveryOutcome,
    ) -> Result<(), StorageError> {
        match outcome {
            RecoveryOutcome::ByAnother => {}
            RecoveryOutcome::Incomplete(record) => drop(state.incomplete.insert(log.clone(), record)),
            RecoveryOutcome::Whole { settled, may_lack_pushes, numbers, blocks } => {
                if may_lack_pushes {
                    self.record_lost_pushes(state, log, settled.unwrap_or(0).max(0)).await?;
                }
                state.done.insert(log.clone(), settled);
                state.incomplete.remove(log);
                self.publish_coverage(state).await?;
                self.remove_archive(log, &numbers).await?;
                self.stats.logs.fetch_add(1, Relaxed);
                self.stats.blocks.fetch_add(blocks as u64, Relaxed);
                tracing::info!(
                    node = log.node,
                    wal = log.log,
                    blocks,
                    "recovered the WAL of a dead node into blocks"
                );
            }
        }
        Ok(())
    }

    /// Writes the decision that `by` recovers a WAL. Returns `false` when another node was first.
    async fn decide(&self, log: &WalId, term: u64, through: u64, by: &str) -> Result<bool, StorageError> {
        let (verdict, by) = (RecoveryVerdict::Recovered { through }, by.to_owned());
        let decision = RecoveryDecision { verdict, by, generation: self.generation, cluster: None };
        decisions::create_decision(&self.storage.bucket, log, term, &decision).await
    }

    async fn read_wal_state(
        &self,
        state: &mut RecoveryState,
        log: &WalId,
        numbers: &[u64],
        decided: Option<&WalDecisions>,
    ) -> Result<ArchivedWalState, StorageError> {
        let mut seen =
            ArchivedWalState { last_segment: numbers.last().copied(), ..ArchivedWalState::default() };
        let Some(decided) = decided else { return Ok(seen) };
        if let Some(term) = decided.last {
            let key = (log.clone(), term);
            if !state.decisions.contains_key(&key)
                && let Some(decision) = decisions::read_decision(&self.storage.bucket, log, term).await?
            {
                state.decisions.insert(key.clone(), decision);
            }
            seen.last = state.decisions.get(&key).map(|d| (term, d.clone()));
        }
        if decided.is_incomplete && !decided.committed && !numbers.is_empty() {
            let record = objects::read_json(&self.storage.bucket, &IncompleteRecovery::key(log)).await?;
            state.incomplete.extend(record.map(|record| (log.clone(), record)));
        }
        if decided.committed && numbers.is_empty() && state.done.contains_key(log) {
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
        state: &mut RecoveryState,
        log: &WalId,
        numbers: &[u64],
    ) -> Result<(), StorageError> {
        if numbers.is_empty() {
            state.unfinished.remove(log);
            // The objects were deleted after all `meta.json` files had been written.
            if !state.done.contains_key(log)
                && let Some(committed) = decisions::read_recovered_blocks(&self.storage.bucket, log).await?
            {
                state.done.insert(log.clone(), committed.settled);
            }
            // For a lost disk, the commit record tells every node that its data is not missing.
            return if log.node == self.storage.node && writer(&(self.view)(), log).is_some() {
                decisions::remove_decisions(&self.storage.bucket, log).await
            } else {
                Ok(())
            };
        }
        if state.unfinished.insert(log.clone()) {
            return Ok(());
        }
        let Some(committed) = decisions::read_recovered_blocks(&self.storage.bucket, log).await? else {
            return Ok(());
        };
        self.publish(&committed).await?;
        self.remove_archive(log, numbers).await
    }
}
