//! How far a storage directory has come, so that peers notice when it returns as an earlier copy of itself.
//!
//! A process of a cluster notes the time every few seconds. The next one publishes it (`NodeRecord::resumed_ms`). A peer that has
//! heard the node after that time counts the rest as lost.

use std::path::Path;

use super::identity::{read_trimmed, write_state};

const FILE: &str = "position";

/// The last time that the process `generation` has noted. The file may be that of an earlier process.
pub(super) fn read(dir: &Path, generation: u64) -> Option<i64> {
    let text = read_trimmed(&dir.join(FILE)).ok()??;
    text.strip_prefix(&format!("{generation} "))?.parse().ok()
}

/// Notes the time and waits for the disk. If that fails, or the clock is wrong (`None`), the position is unknown instead of old.
pub fn save(dir: &Path, generation: u64, now_ms: Option<i64>) {
    let path = dir.join(FILE);
    let written = now_ms.map(|now_ms| write_state(&path, &format!("{generation} {now_ms}")));
    crate::state_file::log_write(&path, written.as_ref().and_then(|written| written.as_ref().err()));
    if !matches!(written, Some(Ok(()))) {
        let _ = std::fs::remove_file(path);
    }
}
