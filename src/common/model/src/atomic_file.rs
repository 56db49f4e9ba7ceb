//! Replaces a file so that readers, also after a crash, find either the old content or the new.
//!
//! The steps are: write a temporary file, sync it, rename it, sync the directory. The directory must exist, and only
//! one writer at a time may use a temporary path.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use crate::failpoint;

/// A step of an atomic write failed. Unless it was the sync of the directory, the old file is unchanged.
#[derive(Debug, thiserror::Error)]
#[error("{}: {source}", path.display())]
pub struct AtomicWriteError {
    /// The file that was to be replaced.
    pub path: PathBuf,
    /// `create`, `write`, `sync` or `rename`.
    pub step: &'static str,
    /// What the step worked on: the temporary file or the directory.
    pub step_path: PathBuf,
    /// The error of the operating system.
    pub source: io::Error,
}

impl From<AtomicWriteError> for io::Error {
    fn from(error: AtomicWriteError) -> Self {
        error.source
    }
}

/// Replaces a file durably.
///
/// # Errors
/// The step that failed.
pub fn write(path: &Path, bytes: &[u8]) -> Result<(), AtomicWriteError> {
    AtomicFile::new(path).write(bytes)
}

/// Replaces a file durably with one that only its owner can read (mode 0600).
///
/// # Errors
/// The step that failed.
pub fn write_private(path: &Path, bytes: &[u8]) -> Result<(), AtomicWriteError> {
    AtomicFile::new(path).private().write(bytes)
}

/// Replaces a file without any sync, so a power failure may leave it damaged. For caches.
///
/// # Errors
/// The step that failed.
pub fn write_unsynced(path: &Path, bytes: &[u8]) -> Result<(), AtomicWriteError> {
    AtomicFile { synced: false, ..AtomicFile::new(path) }.write(bytes)
}

/// The names of the failpoints of one kind of file.
#[derive(Clone, Copy, Debug)]
pub struct CrashPoints {
    /// In the middle of the write.
    pub write: &'static str,
    /// Before the sync of the temporary file.
    pub sync: &'static str,
    /// Before the rename.
    pub rename: &'static str,
    /// Before the sync of the directory.
    pub directory_sync: &'static str,
}

/// An atomic write with options. Without any, it is durable and goes through `<path>.tmp`.
#[derive(Debug)]
#[must_use]
pub struct AtomicFile<'a> {
    path: &'a Path,
    temporary: PathBuf,
    private: bool,
    keeps_access: bool,
    synced: bool,
    crash_points: Option<CrashPoints>,
}

impl<'a> AtomicFile<'a> {
    /// Prepares to replace or create `path`.
    pub fn new(path: &'a Path) -> Self {
        let mut temporary = path.as_os_str().to_owned();
        temporary.push(".tmp");
        let temporary = temporary.into();
        Self { path, temporary, private: false, keeps_access: false, synced: true, crash_points: None }
    }

    /// Uses another temporary path, which must be on the same file system.
    pub fn temporary(self, temporary: PathBuf) -> Self {
        Self { temporary, ..self }
    }

    /// Creates the file with mode 0600.
    pub fn private(self) -> Self {
        Self { private: true, ..self }
    }

    /// Gives the file the owner, group and mode of the one that it replaces, if the process may set that owner.
    pub fn keep_access(self) -> Self {
        Self { keeps_access: true, ..self }
    }

    /// Adds a failpoint to each step.
    pub fn crash_points(self, names: CrashPoints) -> Self {
        Self { crash_points: Some(names), ..self }
    }

    /// Replaces the file. After a failure the temporary file is removed.
    ///
    /// # Errors
    /// The step that failed.
    pub fn write(self, bytes: &[u8]) -> Result<(), AtomicWriteError> {
        self.write_with(|_| self.write_temporary(bytes))
    }

    /// Like `write`, for content that is written in pieces: `fill` creates, writes and syncs the temporary file.
    ///
    /// # Errors
    /// That of `fill`, or the later step that failed.
    pub fn write_with<T, E: From<AtomicWriteError>>(
        &self,
        fill: impl FnOnce(&Path) -> Result<T, E>,
    ) -> Result<T, E> {
        let renamed = fill(&self.temporary).and_then(|filled| {
            self.crash_point(|names| names.rename);
            fs::rename(&self.temporary, self.path).map_err(|e| self.error("rename", &self.temporary, e))?;
            Ok(filled)
        });
        if renamed.is_err() {
            let _ = fs::remove_file(&self.temporary);
        } else if self.synced {
            let dir = self.path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."));
            self.crash_point(|names| names.directory_sync);
            File::open(dir).and_then(|dir| dir.sync_all()).map_err(|e| self.error("sync", dir, e))?;
        }
        renamed
    }

    fn write_temporary(&self, bytes: &[u8]) -> Result<(), AtomicWriteError> {
        let error = |step, source| self.error(step, &self.temporary, source);
        let mut file = self.create().map_err(|e| error("create", e))?;
        let written = match self.crash_points {
            Some(names) => failpoint::write_with_crash_point(names.write, bytes, |part| file.write_all(part)),
            None => file.write_all(bytes),
        };
        written.map_err(|e| error("write", e))?;
        if self.synced {
            self.crash_point(|names| names.sync);
            file.sync_all().map_err(|e| error("sync", e))?;
        }
        Ok(())
    }

    fn create(&self) -> io::Result<File> {
        let file = if self.private {
            // A file that is left over may have another mode, or be a link.
            let _ = fs::remove_file(&self.temporary);
            File::options().write(true).create_new(true).mode(0o600).open(&self.temporary)?
        } else {
            File::create(&self.temporary)?
        };
        if self.keeps_access
            && let Ok(old) = self.path.metadata()
            && std::os::unix::fs::fchown(&file, Some(old.uid()), Some(old.gid())).is_ok()
        {
            file.set_permissions(old.permissions())?;
        }
        Ok(file)
    }

    fn crash_point(&self, name: fn(CrashPoints) -> &'static str) {
        if let Some(names) = self.crash_points {
            failpoint::crash_point(name(names));
        }
    }

    fn error(&self, step: &'static str, step_path: &Path, source: io::Error) -> AtomicWriteError {
        AtomicWriteError { path: self.path.to_owned(), step, step_path: step_path.to_owned(), source }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn a_file_is_replaced_and_no_temporary_file_stays() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("state.json");
        for (write, text) in [write, write_private, write_unsynced].into_iter().zip(["long", "b", ""]) {
            fs::write(dir.path().join("state.json.tmp"), "left over").unwrap();
            write(&path, text.as_bytes()).unwrap();
            assert_eq!(fs::read_to_string(&path).unwrap(), text);
            assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
        }
    }

    #[test]
    fn a_private_file_keeps_a_wider_mode_only_on_request() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("key");
        fs::write(&path, "old").unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o640)).unwrap();
        AtomicFile::new(&path).private().keep_access().write(b"new").unwrap();
        assert_eq!(path.metadata().unwrap().mode() & 0o777, 0o640);
        write_private(&path, b"newer").unwrap();
        assert_eq!(path.metadata().unwrap().mode() & 0o777, 0o600);
    }

    #[test]
    fn a_failure_names_the_file_and_cleans_up() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("taken");
        fs::create_dir(&path).unwrap();
        let error = write(&path, b"new").unwrap_err();
        assert_eq!(error.step, "rename");
        assert!(error.to_string().starts_with(&format!("{}: ", path.display())));
        assert!(!error.step_path.exists());
    }
}
