//! Which blocks a deletion of series applies to: those that existed at its time, and what was made from them. Pure.
//!
//! Blocks that were cut, imported or copied later may have samples in the deleted range that were written after the
//! deletion. A block is known by its sources, which stay the same when it is merged, downsampled or rewritten.

use std::collections::BTreeSet;

use koios_block::BlockMeta;
use serde::{Deserialize, Serialize};

/// Ids of source blocks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeletionScope(pub BTreeSet<String>);

fn sources(meta: &BlockMeta) -> impl Iterator<Item = String> {
    meta.compaction.sources.iter().chain([&meta.ulid]).map(ToString::to_string)
}

impl DeletionScope {
    /// Adds the samples of a block.
    pub fn add(&mut self, meta: &BlockMeta) {
        self.0.extend(sources(meta));
    }

    /// Whether a block has samples of one that was added.
    pub fn contains(&self, meta: &BlockMeta) -> bool {
        sources(meta).any(|id| self.0.contains(&id))
    }
}
