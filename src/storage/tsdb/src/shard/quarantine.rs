//! WAL files whose samples could not all be read are kept below `quarantine/`.
//!
//! Invariant: no checkpoint replaces such a file before it is there. Only the operator deletes it, because a repair or
//! another version may read it. The checkpoint after a damage ends that damage, so each one adds at most one WAL.

use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use super::Shard;
use crate::error::TsdbError;

const QUARANTINE_DIR: &str = "quarantine";

impl Shard {
    /// Puts the files that the replay has named into the quarantine, unless that is done.
    pub(super) fn fill_quarantine(&mut self) -> Result<(), TsdbError> {
        if self.to_quarantine.is_empty() {
            return Ok(());
        }
        let dir = self.wal_dir();
        let quarantine = dir.join(QUARANTINE_DIR);
        fs::create_dir_all(&quarantine).map_err(TsdbError::io("create", &quarantine))?;
        for name in &self.to_quarantine {
            let from = dir.join(name);
            keep(&from, &quarantine, name).map_err(TsdbError::io("copy", &from))?;
        }
        koios_block::sync_dir(&quarantine)?;
        self.to_quarantine.clear();
        Ok(())
    }
}

/// Links a file into `dir`, which takes no space, or copies it. Another file of that name stays.
fn keep(from: &Path, dir: &Path, name: &str) -> io::Result<()> {
    let (mut to, mut number) = (dir.join(name), 0);
    loop {
        match fs::hard_link(from, &to) {
            Ok(()) => return Ok(()),
            Err(e) if e.kind() != ErrorKind::AlreadyExists && !to.try_exists()? => break,
            Err(_) if fs::metadata(&to)?.ino() == fs::metadata(from)?.ino() => return Ok(()),
            Err(_) => number += 1,
        }
        to = dir.join(format!("{name}.{number}"));
    }
    let copied = fs::copy(from, &to).and_then(|_| fs::File::open(&to)?.sync_all());
    copied.inspect_err(|_| drop(fs::remove_file(&to)))
}
