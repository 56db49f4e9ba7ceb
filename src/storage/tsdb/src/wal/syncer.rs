//! Makes the WAL durable from another thread.
//!
//! One `sync` covers everything written before it was called, by any number of batches: this is the group commit.
//! Invariant: the position reported as durable is never ahead of what the disk confirmed. After one failure nothing
//! is confirmed any more, because a kernel that failed to write pages may drop them.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

use parking_lot::Mutex;

use super::synced_position::{SyncedPosition, SyncedPositionWriter};
use crate::disk::{Disk, DiskFile};
use crate::error::TsdbError;
use crate::types::Lsn;

#[derive(Default)]
pub(super) struct SyncFiles {
    pub(super) current: Option<Arc<dyn DiskFile>>,
    /// Full segments with bytes that no sync has covered.
    pub(super) retired: Vec<Arc<dyn DiskFile>>,
    /// A segment was created since the directory was last synced.
    pub(super) new_names: bool,
}

/// State shared by the writer and its syncers.
pub(super) struct SyncState {
    pub(super) dir: PathBuf,
    pub(super) disk: Arc<dyn Disk>,
    pub(super) files: Mutex<SyncFiles>,
    written: AtomicU64,
    durable: AtomicU64,
    /// No sample before this time is in the WAL alone.
    oldest: AtomicI64,
    /// Held during a sync, so that confirmations come in order.
    syncing: Mutex<SyncedPositionWriter>,
    poison: Mutex<Option<String>>,
}

impl SyncState {
    pub(super) fn new(dir: PathBuf, disk: Arc<dyn Disk>) -> Self {
        let (files, written, durable, syncing, poison) = Default::default();
        Self { dir, disk, files, written, durable, oldest: AtomicI64::new(i64::MIN), syncing, poison }
    }

    pub(super) fn poison(&self, why: String) {
        self.poison.lock().get_or_insert(why);
    }

    pub(super) fn check(&self) -> Result<(), TsdbError> {
        match &*self.poison.lock() {
            Some(why) => Err(TsdbError::Poisoned(why.clone())),
            None => Ok(()),
        }
    }

    pub(super) fn set_written(&self, lsn: Lsn) {
        self.written.store(lsn.0, Ordering::Release);
    }

    /// Time before which no sample is in the WAL alone.
    pub(super) fn oldest(&self) -> i64 {
        self.oldest.load(Ordering::Relaxed)
    }

    /// Sets `oldest`. The next sync notes it.
    pub(super) fn set_oldest(&self, t: i64) {
        self.oldest.store(t, Ordering::Relaxed);
    }

    /// Notes what is durable, for the next start. A disk that refuses this also refuses samples, and without
    /// the note the next start only knows less about a damaged WAL.
    fn note_synced(&self, notes: &mut SyncedPositionWriter, Lsn(lsn): Lsn) {
        let (segment, offset) = (lsn >> 32, lsn & u64::from(u32::MAX));
        let position = SyncedPosition { segment, offset, oldest: self.oldest() };
        if let Err(e) = notes.write(&self.dir, position) {
            tracing::debug!(dir = %self.dir.display(), err = %e, "could not note up to where the WAL is synced");
        }
    }
}

/// Makes a shard's WAL durable. Can be cloned and used from any thread.
#[derive(Clone)]
pub struct WalSyncer(pub(super) Arc<SyncState>);

impl std::fmt::Debug for WalSyncer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "WalSyncer(durable {:?} of {:?})", self.durable(), self.written())
    }
}

impl WalSyncer {
    /// Syncs everything written so far and returns the position up to which the WAL is durable. Waits for the disk.
    ///
    /// # Errors
    /// `TsdbError::Poisoned` when this or any earlier sync failed. The WAL must be repaired or opened again then.
    pub fn sync(&self) -> Result<Lsn, TsdbError> {
        let mut notes = self.0.syncing.lock();
        self.0.check()?;
        let target = self.written();
        if target == self.durable() {
            return Ok(target);
        }
        let (files, new_names) = {
            let mut files = self.0.files.lock();
            let mut all = std::mem::take(&mut files.retired);
            all.extend(files.current.clone());
            (all, std::mem::take(&mut files.new_names))
        };
        let names = || if new_names { self.0.disk.sync_dir(&self.0.dir) } else { Ok(()) };
        let sync_all = || files.iter().try_for_each(|f| f.sync()).and_then(|()| names());
        // A panic counts as a failure, because no later sync would cover the retired segments.
        let synced = catch_unwind(AssertUnwindSafe(sync_all));
        if let Err(e) = synced.unwrap_or_else(|_| Err(std::io::Error::other("it had a panic"))) {
            self.0.poison(format!("sync of {} failed: {e}", self.0.dir.display()));
            self.0.check()?;
        }
        self.0.durable.store(target.0, Ordering::Release);
        self.0.note_synced(&mut notes, target);
        Ok(target)
    }

    /// Sets the time before which no sample is in the WAL alone. The next sync notes it.
    pub(crate) fn set_oldest(&self, t: i64) {
        self.0.set_oldest(t);
    }

    /// The same, unless it is known to have older ones.
    pub(crate) fn lower_oldest(&self, t: i64) {
        self.0.set_oldest(t.min(self.0.oldest()));
    }

    /// The disk with the WAL.
    pub(crate) fn disk(&self) -> &dyn Disk {
        &*self.0.disk
    }

    /// Whether a sync failed.
    pub(crate) fn is_poisoned(&self) -> bool {
        self.0.check().is_err()
    }

    /// Position up to which the WAL is written.
    pub fn written(&self) -> Lsn {
        Lsn(self.0.written.load(Ordering::Acquire))
    }

    /// Position up to which the WAL is durable.
    pub fn durable(&self) -> Lsn {
        Lsn(self.0.durable.load(Ordering::Acquire))
    }
}
