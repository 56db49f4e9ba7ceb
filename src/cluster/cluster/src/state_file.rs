//! Reads and writes the JSON files in which a node keeps its state.
//!
//! A node starts without a file that it cannot read, and soon writes a new one. So the old one first gets a second name,
//! under which it stays until the operator deletes it. `/cluster` shows it meanwhile.

use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::join::identity::{replace_file, state_error};
use crate::{ClusterError, Problem};

const SUFFIX: &str = "unreadable";

/// The content of a file; `None` if there is none, or if it cannot be read and is set aside.
pub fn read<T: DeserializeOwned>(path: &Path) -> Option<T> {
    read_with(path, |json| serde_json::from_slice(json))
}

/// As `read`, for a file that is not one JSON value.
pub fn read_with<T>(path: &Path, parse: impl FnOnce(&[u8]) -> serde_json::Result<T>) -> Option<T> {
    let error = match fs::read(path).and_then(|bytes| Ok(parse(&bytes)?)) {
        Ok(content) => return Some(content),
        Err(e) if e.kind() == ErrorKind::NotFound => return None,
        Err(e) => e,
    };
    let kept = set_aside(path);
    tracing::error!(file = %path.display(), err = %error, kept = %kept.display(), "cannot read a state file; going on without it");
    None
}

/// Replaces a file, and returns its size in bytes. Blocks. A failure is logged, so a caller that goes on may drop it.
///
/// # Errors
/// When the file cannot be written.
pub fn write(path: &Path, content: &impl Serialize) -> Result<usize, ClusterError> {
    let json = serde_json::to_string(content).map_err(|e| state_error(path, &e.to_string()));
    let written = json.and_then(|json| replace_file(path, &json).map(|()| json.len()));
    log_write(path, written.as_ref().err());
    written
}

pub(crate) fn log_write(path: &Path, error: Option<&impl std::fmt::Display>) {
    koios_telemetry::log_state!(
        advice: "make the storage directory writable. Until then, a restart loses this state",
        error,
        "cannot save a state file",
        file = path.display()
    );
}

/// Returns the second name. The same file always gets the same one. A link needs neither space nor the right to read.
fn set_aside(path: &Path) -> PathBuf {
    let inode = fs::symlink_metadata(path).map_or(0, |file| file.ino());
    let kept = path.with_extension(format!("{inode}.{SUFFIX}"));
    if !kept.exists() && fs::hard_link(path, &kept).is_err() {
        let _ = fs::rename(path, &kept);
    }
    kept
}

/// A note about the files that were set aside in `dir`.
pub fn problem(node: &str, dir: &Path) -> Option<Problem> {
    let files = fs::read_dir(dir).ok()?.flatten().map(|entry| entry.path());
    let first = files.filter(|path| path.extension().is_some_and(|e| e == SUFFIX)).min()?;
    let cause = format!("{node} could not read a state file, and keeps it as {}", first.display());
    let advice = "check the disk. Repair the file and put it back while the node is stopped, or delete it";
    Some(Problem::note(&cause, advice.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_that_cannot_be_read_outlasts_the_next_write_and_is_shown() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("state.json");
        assert_eq!((read::<u8>(&path), problem("a", dir.path())), (None, None));
        for text in ["{half", "\"of a later version\""] {
            replace_file(&path, text).unwrap();
            assert_eq!((read::<u8>(&path), read::<u8>(&path)), (None, None));
        }
        replace_file(&path, "7").unwrap();
        assert_eq!(read::<u8>(&path), Some(7));
        let mut texts = Vec::from_iter(
            fs::read_dir(dir.path()).unwrap().map(|e| fs::read_to_string(e.unwrap().path()).unwrap()),
        );
        texts.sort();
        assert_eq!(texts, ["\"of a later version\"", "7", "{half"]);
        assert!(problem("a", dir.path()).is_some_and(|note| note.cause.ends_with(".unreadable")));
    }
}
