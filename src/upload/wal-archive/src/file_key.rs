//! How the archive names a file of a WAL.

use std::path::{Path, PathBuf};

/// Identifies a file of a WAL by shard, kind and number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Serialize, serde::Deserialize)]
pub struct WalFileKey {
    /// Number of the head shard that writes the file.
    pub shard: u16,
    /// Whether it is a checkpoint (otherwise a segment).
    pub checkpoint: bool,
    /// Its number in the WAL of the shard.
    pub number: u64,
}

impl WalFileKey {
    /// The key of a file listed by the storage engine.
    pub fn of(shard: u16, file: &koios_tsdb::WalFile) -> Self {
        let checkpoint = file.kind == koios_tsdb::WalFileKind::Checkpoint;
        Self { shard, checkpoint, number: file.number }
    }

    /// The kind as defined by the storage engine.
    pub fn kind(self) -> koios_tsdb::WalFileKind {
        if self.checkpoint { koios_tsdb::WalFileKind::Checkpoint } else { koios_tsdb::WalFileKind::Segment }
    }

    /// The directory of a shard below that of a head.
    pub fn shard_dir(head_dir: &Path, shard: u16) -> PathBuf {
        head_dir.join(format!("shard-{shard}"))
    }

    /// Whether the checkpoint `number` of the same shard replaces this file.
    pub fn replaced_by(self, number: u64) -> bool {
        self.number < number
    }
}
