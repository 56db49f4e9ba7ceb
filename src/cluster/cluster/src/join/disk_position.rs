//! How far a storage directory has come, so that peers notice when it returns as an earlier copy of itself.
//!
//! A process of a cluster notes the time every few seconds. The next one publishes it (`NodeRecord::resumed_ms`). A peer that has
//! heard the node after that time counts the rest as lost.

use std::path::Path;

use super::identity::{read_trimmed, write_state};

const FILE: &str = "position";

/// The last time that the process `generation` has noted. A version without this file leaves that of an earlier process.
pub(super) fn read(dir: &Path, generation: u64) -> Option<i64> {
    let text = read_trimmed(&dir.join(FILE)).ok()??;
    text.strip_prefix(&format!("{generation} "))?.parse().ok()
}

/// Notes the time and waits for the disk. If that fails, the position is unknown instead of old.
pub fn save(dir: &Path, generation: u64, now_ms: i64) {
    if write_state(&dir.join(FILE), &format!("{generation} {now_ms}")).is_err() {
        let _ = std::fs::remove_file(dir.join(FILE));
    }
}
