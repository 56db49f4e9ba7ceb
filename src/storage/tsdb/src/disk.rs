//! The disk as the WAL sees it. Tests replace it by one that is full or fails.
//!
//! Only operations that must survive faults go through here: creating segments, writing, syncing and cutting
//! them.
//! Invariant: writes are positional, so a failed write does not change where the next one goes.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::Arc;

use koios_model::atomic_file::CrashPoints;
use koios_model::failpoint;

/// The failpoints of writing a checkpoint.
pub(crate) const CHECKPOINT_STEPS: CrashPoints = CrashPoints {
    write: "checkpoint write",
    sync: "checkpoint sync",
    rename: "checkpoint rename",
    directory_sync: "log directory sync",
};

/// An open segment.
pub trait DiskFile: Send + Sync {
    /// Writes all bytes at a position.
    ///
    /// # Errors
    /// The error of the operating system. Some of the bytes may have been written.
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()>;
    /// Makes all earlier writes and the file size durable.
    ///
    /// # Errors
    /// The error of the operating system. It is then unknown whether earlier writes are durable.
    fn sync(&self) -> io::Result<()>;
    /// Truncates or extends the file.
    ///
    /// # Errors
    /// The error of the operating system.
    fn set_len(&self, len: u64) -> io::Result<()>;
}

/// The directory operations for segments.
pub trait Disk: Send + Sync {
    /// Creates a file that must not exist yet.
    ///
    /// # Errors
    /// The error of the operating system.
    fn create(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>>;
    /// Syncs a directory, which makes the names of its files durable.
    ///
    /// # Errors
    /// The error of the operating system.
    fn sync_dir(&self, dir: &Path) -> io::Result<()>;
}

/// The operating system's disk.
#[derive(Clone, Copy, Debug, Default)]
pub struct OsDisk;

/// A real file with hooks that a test sets for writing and syncing.
struct OsFile {
    file: File,
    write: &'static str,
    sync: &'static str,
}

impl Disk for OsDisk {
    fn create(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        failpoint::crash_point("log create");
        let file = OpenOptions::new().write(true).create_new(true).open(path)?;
        let checkpoint = path.extension().is_some_and(|extension| extension == "tmp");
        let (write, sync) = if checkpoint {
            (CHECKPOINT_STEPS.write, CHECKPOINT_STEPS.sync)
        } else {
            ("log write", "log sync")
        };
        Ok(Arc::new(OsFile { file, write, sync }))
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        failpoint::crash_point("log directory sync");
        File::open(dir)?.sync_all()
    }
}

impl DiskFile for OsFile {
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        failpoint::write_with_crash_point(self.write, bytes, |part| self.file.write_all_at(part, offset))
    }

    fn sync(&self) -> io::Result<()> {
        failpoint::crash_point(self.sync);
        self.file.sync_data()
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        failpoint::crash_point("log cut");
        self.file.set_len(len)
    }
}
