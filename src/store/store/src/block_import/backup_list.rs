//! What a cluster tells `koios backup` and `koios restore`. See `docs/internals/formats/backup.md`.

use std::collections::{BTreeMap, BTreeSet};

use koios_block::BlockMeta;
use koios_compact::series_holdings::{Lacking, SeriesBatch};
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
    /// The identity of the cluster; empty if it has none. `None` unless `missing` has all that queries would miss.
    #[serde(default)]
    pub cluster: Option<String>,
    /// The deletions and rewrites that hold, by their ids.
    #[serde(default)]
    pub changes: BTreeMap<String, IntendedChange>,
}

/// Samples that a user has taken from their series.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct IntendedChange {
    /// One must match.
    pub selectors: Vec<String>,
    /// First and last time, milliseconds.
    pub range: (i64, i64),
    /// A rewrite goes on after its request, and a deletion does not.
    pub is_rewrite: bool,
}

/// What a restore has to know of the cluster.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct RestoreTarget {
    /// The node that takes the blocks, whichever gets the requests.
    pub node: String,
    /// Ids of the rewrites in force. Restored series keep their labels.
    pub rewrites: BTreeSet<String>,
}

/// Asks a cluster which samples of a block it lacks.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct CompareRequest {
    /// Says whose samples they are, and their resolution.
    pub block: BlockMeta,
    /// The first request for a block has none.
    pub batch: Option<SeriesBatch>,
}

/// The answer of a cluster, or of a part of it.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct CompareResponse {
    /// For each series of the batch.
    pub lacking: Vec<Lacking>,
    /// Whether it has any such samples in the time of the block.
    pub has_time: bool,
    /// Whether the retention keeps nothing of the block.
    pub has_expired: bool,
    /// Whether it does not keep all of it.
    pub is_expiring: bool,
}
