//! The decision key, which commits or aborts the output of a compaction.
//!
//! A node that has uploaded all of a block but `meta.json` creates `_koios/decision/<ULID>` with `commit` and the whole
//! `meta.json`. A node that wants to remove an abandoned upload first creates the same key with `abort`. Only one
//! create succeeds, so a committed block never loses files, and a block that lost files is never committed. After a
//! commit any node can write `meta.json`. Each attempt has a new block id.

use koios_block::BlockMeta;
use koios_model::BlockId;
use serde::{Deserialize, Serialize};

/// Folder of the keys.
pub const FOLDER: &str = "_koios/decision";

/// Path of a block's key.
pub fn key(block: BlockId) -> String {
    format!("{FOLDER}/{block}")
}

/// The block whose key a path is.
pub fn block_of(path: &str) -> Option<BlockId> {
    path.strip_prefix(FOLDER)?.strip_prefix('/')?.parse().ok()
}

/// Content of a decision key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "verdict", rename_all = "lowercase")]
pub enum BlockDecision {
    /// The block is valid.
    Commit {
        /// Its whole meta.json.
        meta: String,
        /// Empty, and not used. The previous release cannot read a key without the field.
        plan: String,
        /// The group of the lease under which it was made.
        group: String,
        /// Number of that lease.
        term: u64,
        /// Name of the node that wrote the block.
        by: String,
    },
    /// The block will never be valid.
    Abort {
        /// Name of the node that aborted it.
        by: String,
    },
}

/// The stored form of a decision is invalid.
#[derive(Debug, thiserror::Error)]
#[error("a decision that cannot be read: {0}")]
pub struct DecisionError(#[source] serde_json::Error);

impl BlockDecision {
    /// Reads the object.
    ///
    /// # Errors
    /// What is wrong with it, as text.
    pub fn parse(bytes: &[u8]) -> Result<Self, DecisionError> {
        serde_json::from_slice(bytes).map_err(DecisionError)
    }

    /// Encodes the content of the key.
    pub fn to_json(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("BUG: a decision is always valid JSON")
    }

    /// The decision without its details.
    pub fn verdict(&self) -> BlockVerdict {
        match self {
            Self::Commit { .. } => BlockVerdict::Commit,
            Self::Abort { .. } => BlockVerdict::Abort,
        }
    }

    /// The metadata of a committed block.
    pub fn meta(&self) -> Option<BlockMeta> {
        match self {
            Self::Commit { meta, .. } => BlockMeta::parse(meta.as_bytes()).ok(),
            Self::Abort { .. } => None,
        }
    }
}

/// A `BlockDecision` without its details.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BlockVerdict {
    /// The block is valid.
    Commit,
    /// The block will never be valid.
    Abort,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_written_is_read() {
        let id = BlockId::from_parts(7, 7);
        assert_eq!(block_of(&key(id)), Some(id));
        for no in ["_koios/decision/wal/n/1", "_koios/decision", "_koios/plan/x", "_koios/decisionX"] {
            assert_eq!(block_of(no), None, "{no}");
        }
        let (meta, plan) = ("{}".to_owned(), "p".to_owned());
        let commit = BlockDecision::Commit { meta, plan, group: "g".to_owned(), term: 3, by: "n".to_owned() };
        let text = r#"{"verdict":"commit","meta":"{}","plan":"p","group":"g","term":3,"by":"n"}"#;
        assert_eq!(String::from_utf8(commit.to_json()).unwrap(), text);
        let abort = BlockDecision::Abort { by: "m".to_owned() };
        for d in [commit, abort] {
            assert_eq!(BlockDecision::parse(&d.to_json()).unwrap(), d.clone());
            assert_eq!(d.meta(), None);
        }
        assert!(BlockDecision::parse(b"{\"verdict\":\"maybe\"}").is_err());
    }
}
