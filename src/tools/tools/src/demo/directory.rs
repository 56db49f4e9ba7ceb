//! The temporary directory of a demo. It is locked while the demo runs, so that the next one can tell which were left.

use std::fs::File;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use tempfile::TempDir;

use crate::ToolResult;

const PREFIX: &str = "koios-demo-";
const LOCK: &str = "demo.lock";

/// Dropping it deletes the directory.
pub(super) struct DemoDirectory {
    directory: TempDir,
    _lock: File,
}

impl DemoDirectory {
    /// Also deletes the directories of this user's demos that were killed.
    pub fn create() -> ToolResult<Self> {
        let parent = std::path::absolute(std::env::temp_dir())?;
        for entry in std::fs::read_dir(&parent).into_iter().flatten().flatten() {
            let is_own = || {
                entry.metadata().is_ok_and(|m| m.is_dir() && m.uid() == rustix::process::geteuid().as_raw())
            };
            let is_left = || File::open(entry.path().join(LOCK)).is_ok_and(|lock| lock.try_lock().is_ok());
            if entry.file_name().to_string_lossy().starts_with(PREFIX) && is_own() && is_left() {
                let _ = std::fs::remove_dir_all(entry.path());
            }
        }
        let create = || {
            let directory = tempfile::Builder::new().prefix(PREFIX).tempdir_in(&parent)?;
            // The file gets its name only when it is locked.
            let lock = tempfile::NamedTempFile::new_in(&directory)?;
            lock.as_file().lock()?;
            std::io::Result::Ok(Self { _lock: lock.persist(directory.path().join(LOCK))?, directory })
        };
        create().map_err(|e| cannot_write(&parent, &e).into())
    }

    pub fn path(&self) -> &Path {
        self.directory.path()
    }

    pub fn cannot_write(&self, error: &dyn std::error::Error) -> String {
        cannot_write(self.path(), error)
    }
}

fn cannot_write(directory: &Path, error: &dyn std::error::Error) -> String {
    format!("cannot write to {}: {error}. Set TMPDIR to a directory with room", directory.display())
}
