//! Writes the WAL: one positional write per batch, and a new segment when the current one is full.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::segment::{HEADER_BYTES, SegmentKind, header, segment_path};
use super::syncer::{SyncState, WalSyncer};
use crate::disk::{Disk, DiskFile};
use crate::error::TsdbError;
use crate::types::Lsn;

/// The writer of a shard's WAL.
pub(crate) struct Wal {
    shard: u16,
    dir: PathBuf,
    shared: Arc<SyncState>,
    /// `None` while the disk has no room for the first segment.
    file: Option<Arc<dyn DiskFile>>,
    segment: u64,
    offset: u64,
    segment_bytes: u64,
    /// There may be bytes of a failed write after `offset`. They must be removed before anything else is written.
    leftovers: bool,
}

impl Wal {
    /// Starts a WAL with segment `segment`, whose file must not exist. On a full disk the first write that finds room
    /// creates it, so that the shard can be read meanwhile.
    ///
    /// # Errors
    /// `TsdbError::Unavailable`.
    pub(crate) fn start(
        shard: u16,
        dir: &Path,
        disk: Arc<dyn Disk>,
        segment: u64,
        segment_bytes: u64,
    ) -> Result<Self, TsdbError> {
        let shared = Arc::new(SyncState::new(dir.to_path_buf(), disk));
        let (dir, offset) = (dir.to_path_buf(), HEADER_BYTES as u64);
        let mut wal =
            Self { shard, dir, shared, file: None, segment, offset, segment_bytes, leftovers: false };
        match wal.writable_file() {
            Err(e) if !e.is_disk_full() => Err(e),
            _ => Ok(wal),
        }
    }

    /// The position up to which it is written. Without a segment that is the lowest one, which is durable.
    pub(crate) fn lsn(&self) -> Lsn {
        if self.file.is_some() { Lsn::new(self.segment, self.offset) } else { Lsn::default() }
    }

    pub(crate) fn segment(&self) -> u64 {
        self.segment
    }

    pub(crate) fn syncer(&self) -> WalSyncer {
        WalSyncer(self.shared.clone())
    }

    /// Begins a new segment when the current one is full. Call it before encoding a batch, because base values are
    /// reset with each segment.
    ///
    /// # Errors
    /// `TsdbError::Unavailable`, `Poisoned`.
    pub(crate) fn prepare(&mut self) -> Result<(), TsdbError> {
        self.writable_file()?;
        if self.offset < self.segment_bytes { Ok(()) } else { self.rotate() }
    }

    /// Begins a new segment.
    ///
    /// # Errors
    /// `TsdbError::Unavailable`, `Poisoned`; the old segment then stays the current one.
    pub(crate) fn rotate(&mut self) -> Result<(), TsdbError> {
        self.writable_file()?;
        let next = self.segment + 1;
        self.file = Some(create(self.shard, &self.shared, &self.dir, next)?);
        self.segment = next;
        self.offset = HEADER_BYTES as u64;
        self.shared.set_written(self.lsn());
        Ok(())
    }

    /// The current segment, ready for the next write.
    fn writable_file(&mut self) -> Result<Arc<dyn DiskFile>, TsdbError> {
        self.shared.check()?;
        self.truncate_failed_write()?;
        if let Some(file) = &self.file {
            return Ok(file.clone());
        }
        let file = create(self.shard, &self.shared, &self.dir, self.segment)?;
        self.file = Some(file.clone());
        self.shared.set_written(self.lsn());
        Ok(file)
    }

    /// Removes the bytes of a failed write. Repeated before every later write until it succeeds: on a file system
    /// that became read-only, that is when it can be written again.
    fn truncate_failed_write(&mut self) -> Result<(), TsdbError> {
        if let Some(file) = self.file.as_ref().filter(|_| self.leftovers) {
            let cut = file.set_len(self.offset);
            cut.map_err(|source| TsdbError::Unavailable { shard: self.shard, source })?;
            self.leftovers = false;
        }
        Ok(())
    }

    /// Creates a new WAL that continues in a new segment after a failed sync. The contents of the old segments are
    /// unknown and must be written again.
    ///
    /// # Errors
    /// `TsdbError::Unavailable`; nothing was changed then.
    pub(crate) fn restart(&self) -> Result<Self, TsdbError> {
        let disk = self.shared.disk.clone();
        let next = self.segment + u64::from(self.file.is_some());
        let mut wal = Self::start(self.shard, &self.dir, disk, next, self.segment_bytes)?;
        wal.writable_file()?;
        wal.shared.set_oldest(self.shared.oldest());
        Ok(wal)
    }

    /// Appends frames, all or none. The bytes of a failed write are removed, at the latest before the next write.
    ///
    /// # Errors
    /// `TsdbError::Unavailable` when nothing was written, `Poisoned` after a failed sync.
    pub(crate) fn write(&mut self, frames: &[u8]) -> Result<Lsn, TsdbError> {
        if let Err(source) = self.writable_file()?.write_at(frames, self.offset) {
            self.leftovers = true;
            if let Err(e) = self.truncate_failed_write() {
                tracing::warn!(shard = self.shard, err = %e, "could not remove the remains of a failed write from the WAL, will retry");
            }
            return Err(TsdbError::Unavailable { shard: self.shard, source });
        }
        self.offset += frames.len() as u64;
        let lsn = self.lsn();
        self.shared.set_written(lsn);
        Ok(lsn)
    }
}

/// Creates a segment with its header and makes it the one that syncs cover.
fn create(shard: u16, shared: &SyncState, dir: &Path, number: u64) -> Result<Arc<dyn DiskFile>, TsdbError> {
    let path = segment_path(dir, number);
    let unavailable = |source| TsdbError::Unavailable { shard, source };
    let file = shared.disk.create(&path).map_err(unavailable)?;
    if let Err(e) = file.write_at(&header(SegmentKind::Log, number), 0) {
        // The name must be free for the next attempt.
        let _ = std::fs::remove_file(&path);
        return Err(unavailable(e));
    }
    let mut files = shared.files.lock();
    if let Some(full) = files.current.replace(file.clone()) {
        files.retired.push(full);
    }
    files.new_names = true;
    Ok(file)
}
