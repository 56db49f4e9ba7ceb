//! What a cluster tells `koios backup` and `koios restore`. See `docs/internals/formats/backup.md`.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::block_visibility::TOMBSTONES;

/// The path of the requests of a backup, below `/api/v1`.
pub const BACKUP_PATH: &str = "/admin/tsdb/backup";
/// The same for a restore.
pub const RESTORE_PATH: &str = "/admin/tsdb/restore";
/// Most bytes of a file in one request.
pub const PIECE_BYTES: u64 = 4 << 20;

/// Whether `path` is a valid path of a file in a block.
pub fn is_block_file(path: &str) -> bool {
    let segment =
        path.strip_prefix("chunks/").is_some_and(|n| n.len() == 6 && n.bytes().all(|b| b.is_ascii_digit()));
    segment || ["index", TOMBSTONES, koios_block::meta::META_FILE].contains(&path)
}

/// A block that a node can send.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct HeldBlock {
    /// Its ULID.
    pub id: String,
    /// The node.
    pub node: String,
    /// The size of each file in bytes, by its path in the block.
    pub files: BTreeMap<String, u64>,
}

/// All that a cluster has stored.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct BackupList {
    /// Those that were made of the heads come first.
    pub blocks: Vec<HeldBlock>,
    /// The rule groups that were stored through the API, by namespace.
    pub rules: serde_json::Value,
    /// The external labels of the cluster.
    pub external_labels: BTreeMap<String, String>,
    /// One sentence for each part that is not in the list.
    pub missing: Vec<String>,
}

/// What a restore has to know of the cluster.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct RestoreTarget {
    /// Changes when blocks that were sent earlier may be gone.
    pub storage: String,
    /// Ids of the rewrites in force. Restored series keep their labels.
    pub rewrites: BTreeSet<String>,
}
