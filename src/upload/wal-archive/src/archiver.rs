//! Keeps a copy of this node's WAL in the bucket.
//!
//! An upload is due after the configured interval, when 8 MiB are waiting, or when pushes begin after a pause.
//! The archiver uploads only data that has been synced, in numbered
//! objects created with create-if-absent. It does so only while the last decision about the WAL is this
//! process' own `resumed`. If a peer has recovered the WAL, the archiver leaves the old objects to that peer
//! and starts a new archive with everything that the head still has. It deletes objects that an archived
//! checkpoint replaces. The state file next to the WAL says where the next process continues.

use std::sync::Arc;
use std::sync::atomic::Ordering::{Acquire, Relaxed};
use std::time::Duration;

use koios_block::crc32c;
use koios_cluster::ClusterId;
use koios_cluster::gossip::gossip_keys::{HeadSummary, SKEW_MS};
use koios_config::WalArchiveMode;
use koios_node_storage::{NodeStorage, StorageError};
use koios_objstore::ObjstoreError;
use koios_placement::wal_recovery::{RecoveryDecision, RecoveryVerdict, ResumeAction, WalId, resume_action};
use koios_store::{BucketIssue, BucketNotice};
use koios_tsdb::{WalFile, WalSyncer};

use crate::archive_object::{self, ArchiveObjectIndex, ArchivePart};
use crate::archive_state::{ArchiveState, BUNDLE_BYTES, PendingPart};
use crate::decisions;
use crate::metrics::WalArchiveStats;

const TIMEOUT: Duration = Duration::from_secs(30);
/// If the chain of decisions was read longer ago than this, it is read again before an upload.
const CHAIN_NS: u64 = 60_000_000_000;
/// `/cluster` reports a failure after so many intervals without an upload.
const MISSED_UPLOADS_MAX: u32 = 4;

/// Dependencies of the archiver.
pub struct WalArchiverSetup {
    /// The head and the blocks of this node.
    pub storage: Arc<NodeStorage>,
    /// Generation of this process: the number of the node's start.
    pub generation: u64,
    /// Generation of the first process on this disk. Other nodes take WALs with lower numbers for lost ones.
    pub born: u64,
    /// When to archive the WAL.
    pub mode: WalArchiveMode,
    /// Time between uploads, milliseconds.
    pub interval_ms: i64,
    /// Whether this node is ready, so that its member list can be trusted.
    pub ready: Arc<dyn Fn() -> bool + Send + Sync>,
    /// Identity of this node's cluster, once it has one.
    pub cluster: Arc<dyn Fn() -> Option<ClusterId> + Send + Sync>,
    /// Counters and status.
    pub stats: Arc<WalArchiveStats>,
}

/// State between checks.
#[derive(Default)]
pub struct ArchiverState {
    /// What is archived; `None` before the first check.
    pub ledger: Option<ArchiveState>,
    /// When the last decision in the chain was last found to be this process' own.
    checked_ns: Option<u64>,
    shipped_ns: Option<u64>,
    written: Vec<u64>,
    /// Whether nothing was pushed since the round before the present one.
    is_idle: bool,
}

impl WalArchiverSetup {
    fn log(&self, ledger: &ArchiveState) -> WalId {
        WalId { node: self.storage.node.clone(), log: ledger.log }
    }

    /// The saved state of the archive, or that of a new one.
    fn ledger<'a>(&self, state: &'a mut ArchiverState) -> &'a mut ArchiveState {
        if state.ledger.is_none() {
            let ledger =
                ArchiveState::load(&self.storage.head_dir()).filter(|ledger| ledger.log >= self.born);
            let ledger = ledger.unwrap_or_else(|| ArchiveState::new(self.generation));
            self.stats.log.store(ledger.log, Relaxed);
            state.ledger = Some(ledger);
        }
        state.ledger.as_mut().expect("BUG: the state was set above")
    }

    /// Whether the WAL belongs into the bucket now. One without samples would only look like missing data to others.
    fn is_enabled(&self) -> bool {
        match self.mode {
            _ if self.storage.heads.stats().is_some_and(|s| s.min_time > s.max_time) => false,
            WalArchiveMode::Auto | WalArchiveMode::Always => true,
            WalArchiveMode::Never => false,
        }
    }

    /// Call it before the node takes samples: the last process may have left an archive that says that none are pushed.
    pub fn begin(&self) {
        if self.mode != WalArchiveMode::Never {
            self.storage.heads.pushes.pause_if_idle();
        }
    }

    /// Uploads if that is due, or deletes an archive that is not needed. Returns `false` if nothing was due.
    pub async fn archive_if_due(&self, state: &mut ArchiverState) -> Result<bool, StorageError> {
        let pushes = &self.storage.heads.pushes;
        let is_awaited = pushes.take_awaited();
        let outcome = self.run_round(state, is_awaited).await;
        if is_awaited {
            pushes.resume();
        }
        outcome
    }

    async fn run_round(&self, state: &mut ArchiverState, is_awaited: bool) -> Result<bool, StorageError> {
        if !(self.ready)() {
            return Ok(false);
        }
        if !self.stats.is_compared.load(Acquire) {
            if !self.is_enabled() {
                return Ok(false);
            }
            self.stats.current_ns.lock().get_or_insert(self.storage.clock.mono_ns());
            return Err("the archive in the bucket has not been read yet".into());
        }
        self.ledger(state);
        if !self.is_enabled() {
            *self.stats.current_ns.lock() = None;
            return self.remove_archive(state).await.map(|()| true);
        }
        let now = self.storage.clock.mono_ns();
        self.stats.current_ns.lock().get_or_insert(now);
        let syncers = self.storage.shards.wal_syncers(TIMEOUT).await?;
        if is_awaited || self.is_due(state, &syncers, now) {
            state.is_idle = self.storage.heads.pushes.pause_if_idle() && !is_awaited;
            self.archive(state, &syncers).await.map(|()| true)
        } else {
            Ok(false)
        }
    }

    /// Takes the error of the last attempt, and tells `/cluster` if uploads have been failing for a while.
    pub fn report(&self, error: Option<&StorageError>) {
        let lag_max = Duration::from_millis(self.interval_ms.unsigned_abs()) * MISSED_UPLOADS_MAX;
        let is_behind = self.stats.lag(self.storage.clock.mono_ns()) > lag_max;
        let notice = error.filter(|_| is_behind).map(|why| BucketNotice {
            cause: format!("the WAL of {} is not archived: {why}", self.storage.node),
            advice: "remove that cause. Until then, new samples are only on the disks of the nodes"
                .to_owned(),
        });
        self.storage.view().status().set_unless_away(BucketIssue::Archive, notice);
    }

    /// Deletes the archive if the head is in the bucket, otherwise uploads the rest of the WAL. The node must take no more samples.
    pub async fn finish(&self, state: &mut ArchiverState) -> Result<(), StorageError> {
        if !self.stats.is_compared.load(Acquire) {
            return Ok(());
        }
        state.is_idle = true;
        self.ledger(state);
        if !self.is_enabled() {
            return self.remove_archive(state).await;
        }
        let syncers = self.storage.shards.wal_syncers(TIMEOUT).await?;
        self.archive(state, &syncers).await
    }

    /// Whether an upload is due: after the interval, or when enough was written since the last one.
    fn is_due(&self, state: &ArchiverState, syncers: &[WalSyncer], now: u64) -> bool {
        let interval = self.interval_ms.unsigned_abs() * 1_000_000;
        if state.shipped_ns.is_none_or(|at| now.saturating_sub(at) >= interval) {
            return true;
        }
        let grown = |(i, s): (usize, &WalSyncer)| {
            let (before, written) = (state.written.get(i).copied().unwrap_or(0), s.written().0);
            // A position has the segment number in the upper 32 bits and the offset in the lower 32.
            if before >> 32 == written >> 32 { written - before } else { written & u64::from(u32::MAX) }
        };
        syncers.iter().enumerate().map(grown).sum::<u64>() >= BUNDLE_BYTES
    }

    /// Uploads all that is durable in these WALs, and deletes obsolete objects.
    pub async fn archive(
        &self,
        state: &mut ArchiverState,
        syncers: &[WalSyncer],
    ) -> Result<(), StorageError> {
        let begun = self.storage.clock.mono_ns();
        let head = self.storage.heads.stats();
        let window = head.as_ref().map_or(0, |s| s.out_of_order_window_ms) + SKEW_MS;
        let settled = HeadSummary::min_time_bound(None, self.storage.clock.now_ms(), window, 1);
        let oldest = head.filter(|s| s.min_time <= s.max_time).map(|s| s.min_time.min(settled));
        state.shipped_ns = Some(begun);
        state.written = syncers.iter().map(|s| s.written().0).collect();
        let files = self.files(syncers).await?;
        let is_idle = state.is_idle;
        if self.ledger(state).pending(&files) > 0 || self.ledger(state).idle != is_idle {
            self.confirm_ownership(state, CHAIN_NS).await?;
        }
        loop {
            let todo = self.ledger(state).next_object(&files);
            if todo.is_empty() && self.ledger(state).idle == is_idle {
                break;
            }
            let Some(parts) = self.read(syncers, todo).await? else { return Ok(()) };
            let ledger = self.ledger(state);
            let is_last =
                parts.iter().map(|(_, own)| own.len() as u64).sum::<u64>() == ledger.pending(&files);
            let (settled, idle) = (is_last.then_some(settled), is_last && is_idle);
            let times = ArchiveObjectIndex { settled, oldest, idle, ..Default::default() };
            self.upload(ledger, parts, times).await?;
        }
        *self.stats.current_ns.lock() = Some(begun);
        self.remove(state, ArchiveState::obsolete_objects).await
    }

    async fn files(&self, syncers: &[WalSyncer]) -> Result<Vec<(u16, WalFile)>, StorageError> {
        let syncers = syncers.to_vec();
        let list = move || {
            let mut all = Vec::new();
            for (shard, syncer) in syncers.iter().enumerate() {
                let files = syncer.durable_files()?;
                all.extend(files.into_iter().map(|f| (shard as u16, f)));
            }
            Ok(all)
        };
        self.storage.pool.run(list).await?
    }

    /// Reads the parts from the WAL. `None` when a checkpoint replaced one of the files meanwhile.
    async fn read(
        &self,
        syncers: &[WalSyncer],
        todo: Vec<PendingPart>,
    ) -> Result<Option<Vec<(ArchivePart, Vec<u8>)>>, StorageError> {
        let syncers = syncers.to_vec();
        let read = move || {
            let mut parts = Vec::with_capacity(todo.len());
            for (file, offset, bytes, last) in todo {
                let syncer =
                    syncers.get(usize::from(file.shard)).ok_or("BUG: the file belongs to no shard")?;
                let own = syncer.read_file(file.kind(), file.number, offset, bytes as usize);
                let Some(own) = own? else { return Ok(None) };
                parts.push((ArchivePart { file, offset, bytes, last, crc: crc32c(&own) }, own));
            }
            Ok(Some(parts))
        };
        self.storage.pool.run(read).await?
    }

    async fn upload(
        &self,
        ledger: &mut ArchiveState,
        parts: Vec<(ArchivePart, Vec<u8>)>,
        times: ArchiveObjectIndex,
    ) -> Result<(), StorageError> {
        let (parts, stretches): (Vec<ArchivePart>, Vec<Vec<u8>>) = parts.into_iter().unzip();
        let external = self.storage.external.get();
        let external = external.iter().map(|(n, v)| (n.to_owned(), v.to_owned())).collect();
        let index = ArchiveObjectIndex { external, parts, ..times };
        let object = archive_object::encode(&index, &stretches);
        let (bytes, key) = (object.len() as u64, self.log(ledger).segment_key(ledger.next));
        match self.storage.bucket.create_if_absent(&key, object).await {
            Ok(()) => {
                ledger.record_archived(&index.parts);
                ledger.idle = index.idle;
                self.stats.bytes.fetch_add(bytes, Relaxed);
                self.stats.objects.fetch_add(1, Relaxed);
            }
            // The response to an earlier upload, or its entry in the state file, was lost. The object belongs
            // to this WAL: `restored_disk` has compared them.
            Err(ObjstoreError::Exists(_)) => {
                let there = self.storage.bucket.get(&key).await?;
                let index = archive_object::decode(&there).map(|(index, _)| index).unwrap_or_default();
                ledger.record_archived(&index.parts);
                ledger.idle = index.idle;
            }
            Err(e) => return Err(e.into()),
        }
        ledger.save(&self.storage.head_dir())
    }

    /// Makes sure that the last decision in the chain is this process' own. Starts a new archive if a peer
    /// recovered this one, and from the beginning if objects of it are gone.
    async fn confirm_ownership(&self, state: &mut ArchiverState, fresh_ns: u64) -> Result<(), StorageError> {
        let now = self.storage.clock.mono_ns();
        if state.checked_ns.is_some_and(|at| now.saturating_sub(at) < fresh_ns) {
            return Ok(());
        }
        let log = self.log(self.ledger(state));
        let seen = decisions::read_wal_state(&self.storage.bucket, &log).await?;
        match resume_action(&log, self.generation, &seen) {
            ResumeAction::Continue => {}
            ResumeAction::Resume { term } => self.resume(&log, term).await?,
            ResumeAction::AcceptRecovery { through, .. } => {
                let ledger = ArchiveState::new(self.generation.max(log.log + 1));
                tracing::info!(
                    wal = log.log,
                    through,
                    next = ledger.log,
                    "another node recovered the archived WAL of this node; starting a new upload"
                );
                ledger.save(&self.storage.head_dir())?;
                self.stats.log.store(ledger.log, Relaxed);
                let new = self.log(&ledger);
                state.ledger = Some(ledger);
                let seen = decisions::read_wal_state(&self.storage.bucket, &new).await?;
                self.resume(&new, seen.next_term()).await?;
            }
        }
        let ledger = self.ledger(state);
        if !ledger.is_empty() {
            let present = decisions::list_wal_objects(&self.storage.bucket, &self.log(ledger)).await?;
            if ledger.compare_with_bucket(&present.numbers) {
                tracing::warn!("another program deleted objects of the archived WAL; uploading it again");
                ledger.save(&self.storage.head_dir())?;
            }
        }
        state.checked_ns = Some(now);
        Ok(())
    }

    async fn resume(&self, log: &WalId, term: u64) -> Result<(), StorageError> {
        let mine = RecoveryDecision {
            verdict: RecoveryVerdict::Resumed,
            by: self.storage.node.clone(),
            generation: self.generation,
            cluster: (self.cluster)(),
        };
        if decisions::create_decision(&self.storage.bucket, log, term, &mine).await? {
            Ok(())
        } else {
            Err(format!("another node changed the archived WAL {} at the same time", log.log).into())
        }
    }

    async fn remove_archive(&self, state: &mut ArchiverState) -> Result<(), StorageError> {
        self.remove(state, ArchiveState::object_numbers).await
    }

    /// Deletes the objects that `select` names, unless a peer recovered the WAL: then that peer deletes them.
    async fn remove(
        &self,
        state: &mut ArchiverState,
        select: fn(&ArchiveState) -> Vec<u64>,
    ) -> Result<(), StorageError> {
        if select(self.ledger(state)).is_empty() {
            return Ok(());
        }
        self.confirm_ownership(state, 0).await?;
        let log = self.log(self.ledger(state));
        // The newest first: what an interruption leaves is an earlier state of the archive, without gaps.
        for number in select(self.ledger(state)).into_iter().rev() {
            self.storage.bucket.delete(&log.segment_key(number)).await?;
            self.ledger(state).record_removed(number);
            self.stats.removed.fetch_add(1, Relaxed);
        }
        self.ledger(state).save(&self.storage.head_dir())
    }
}
