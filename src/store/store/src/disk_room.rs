//! How much room a file system has for data that can be fetched again.
//!
//! A cache never has the whole disk: a quarter of the file system, at most 8 GiB, stays free for the WAL, the next
//! blocks and everything else that cannot be fetched again. Several nodes on one disk see the same free bytes, so each
//! of them gives way. Copies of blocks may use most of that reserve. Owns only these rules and the writes that are in
//! progress; `disk_cache` removes data.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use rustix::fs::{StatVfsMountFlags, statvfs};

/// This fraction (1/n) of a file system stays free.
const RESERVE_SHARE: u64 = 4;
/// Never more than this, in bytes.
const RESERVE_MAX: u64 = 8 << 30;
/// When a cache gives way, it frees this fraction (1/n) of the reserve in addition, so that it does not do so for each
/// write.
const STEP_SHARE: u64 = 16;
/// Copies of blocks leave this fraction (1/n) of the reserve to the WAL: 5 % of a small disk. If they had to leave more than
/// a cache does, a full cache would stop them.
const WAL_SHARE: u64 = 5;

/// A large file system with less than this is full, in bytes.
const FULL_BYTES: u64 = 16 << 20;

/// The state of a file system.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FileSystemRoom {
    /// Bytes that this process may still write.
    pub free_bytes: u64,
    /// Bytes that must stay free.
    pub reserve_bytes: u64,
}

impl FileSystemRoom {
    /// The file system that holds `path`, which need not exist. A read-only one has no room, and nothing to keep free.
    ///
    /// # Errors
    /// The operating system's.
    pub fn of(path: &Path) -> std::io::Result<Self> {
        let existing = path.ancestors().find(|dir| dir.exists()).unwrap_or(Path::new("."));
        let stat = statvfs(existing)?;
        if stat.f_flag.contains(StatVfsMountFlags::RDONLY) {
            return Ok(Self { free_bytes: 0, reserve_bytes: 0 });
        }
        let free_bytes = stat.f_bavail.saturating_mul(stat.f_frsize);
        let total = stat.f_blocks.saturating_mul(stat.f_frsize);
        Ok(Self { free_bytes, reserve_bytes: (total / RESERVE_SHARE).min(RESERVE_MAX) })
    }

    /// Bytes that may be used without touching the reserve.
    pub fn spare_bytes(&self) -> u64 {
        self.free_bytes.saturating_sub(self.reserve_bytes)
    }

    /// Whether the reserve is in use, so that a cache has to give way.
    pub fn is_short(&self) -> bool {
        self.free_bytes < self.reserve_bytes
    }

    /// Whether so little is free that small files may fail to be written.
    pub fn is_full(&self) -> bool {
        self.free_bytes < (self.reserve_bytes / STEP_SHARE).min(FULL_BYTES)
    }

    /// Checks that a copy of a block with this size may be written below `dir`.
    ///
    /// # Errors
    /// When too little would be left for the WAL.
    pub fn check_copy(&self, dir: &Path, needed_bytes: u64) -> Result<(), NoRoom> {
        let (free_bytes, reserve_bytes) = (self.free_bytes, self.reserve_bytes / WAL_SHARE);
        if needed_bytes.saturating_add(reserve_bytes) > free_bytes {
            return Err(NoRoom { dir: dir.to_owned(), needed_bytes, free_bytes, reserve_bytes });
        }
        Ok(())
    }

    /// Whether a cache that makes room has freed enough.
    pub(crate) fn has_step(&self) -> bool {
        self.spare_bytes() >= self.reserve_bytes / STEP_SHARE
    }
}

/// Returns the current state of a file system.
pub type RoomProbe = Arc<dyn Fn() -> FileSystemRoom + Send + Sync>;

/// The room for fetched data on one file system.
pub(crate) struct DiskRoom {
    probe: RoomProbe,
    /// Bytes that are being written.
    pending: AtomicU64,
}

impl std::fmt::Debug for DiskRoom {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "DiskRoom({:?})", self.now())
    }
}

impl DiskRoom {
    /// The room that this function reports.
    pub fn new(probe: RoomProbe) -> Self {
        Self { probe, pending: AtomicU64::new(0) }
    }

    /// The room below a directory. If it cannot be determined, only failed writes set a limit.
    pub fn below(dir: PathBuf) -> Self {
        let unknown = FileSystemRoom { free_bytes: u64::MAX, reserve_bytes: 0 };
        Self::new(Arc::new(move || FileSystemRoom::of(&dir).unwrap_or(unknown)))
    }

    /// Without a limit, for callers that reserve their room themselves.
    pub fn unlimited() -> Self {
        Self::new(Arc::new(|| FileSystemRoom { free_bytes: u64::MAX, reserve_bytes: 0 }))
    }

    /// The state now.
    pub fn now(&self) -> FileSystemRoom {
        (self.probe)()
    }

    /// Runs a write of this many bytes if there is room for it, otherwise returns `StorageFull`.
    ///
    /// # Errors
    /// `StorageFull`, or that of the write.
    pub fn write(&self, bytes: u64, write: impl FnOnce() -> std::io::Result<()>) -> std::io::Result<()> {
        let pending = self.pending.fetch_add(bytes, Ordering::Relaxed).saturating_add(bytes);
        let written = if pending <= self.now().spare_bytes() {
            write()
        } else {
            Err(std::io::ErrorKind::StorageFull.into())
        };
        self.pending.fetch_sub(bytes, Ordering::Relaxed);
        written
    }
}

/// The disk has too little room for some work, even without fetched data.
#[derive(Debug, thiserror::Error)]
#[error(
    "this needs {} MiB on the disk of {}. {} MiB are free there, of which {} MiB are kept for new samples. Make room, \
     or use a larger disk",
    needed_bytes.div_ceil(1 << 20),
    dir.display(),
    free_bytes.div_ceil(1 << 20),
    reserve_bytes.div_ceil(1 << 20)
)]
pub struct NoRoom {
    pub(crate) dir: std::path::PathBuf,
    pub(crate) needed_bytes: u64,
    pub(crate) free_bytes: u64,
    pub(crate) reserve_bytes: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_quarter_of_the_disk_stays_free() {
        let dir = tempfile::tempdir().unwrap();
        let room = FileSystemRoom::of(&dir.path().join("not/there/yet")).unwrap();
        assert!(room.reserve_bytes > 0 && room.reserve_bytes <= RESERVE_MAX);
        let room = |free_bytes| FileSystemRoom { free_bytes, reserve_bytes: 100 };
        assert_eq!((room(130).spare_bytes(), room(99).spare_bytes()), (30, 0));
        assert!(room(99).is_short() && !room(100).is_short());
    }

    #[test]
    fn a_full_cache_leaves_room_for_copies_and_they_leave_room_for_the_wal() {
        let room = FileSystemRoom { free_bytes: RESERVE_MAX, reserve_bytes: RESERVE_MAX };
        assert!(room.check_copy(Path::new("data"), 6 << 30).is_ok());
        let refusal = room.check_copy(Path::new("data"), 7 << 30).unwrap_err().to_string();
        assert!(refusal.contains("8192 MiB are free there, of which 1639 MiB are kept"), "{refusal}");
    }

    #[test]
    fn writes_use_only_what_is_spare() {
        let disk = DiskRoom::new(Arc::new(|| FileSystemRoom { free_bytes: 130, reserve_bytes: 100 }));
        let inner = || disk.write(20, || Ok(()));
        assert!(disk.write(10, inner).is_ok());
        let e = disk.write(11, inner).unwrap_err();
        assert_eq!(e.kind(), std::io::ErrorKind::StorageFull, "both together are too much");
        assert!(disk.write(30, || Ok(())).is_ok(), "it is given back");
    }
}
