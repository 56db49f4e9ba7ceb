//! Finds the streams (blocks with the same external labels) that a Thanos compactor works on. Pure.
//!
//! Two compactors on one stream write overlapping blocks, which halts that of Thanos, and each may delete the block that
//! the other keeps. A Thanos compactor leaves no other trace than its blocks.

use std::collections::{BTreeMap, HashSet};

use koios_block::BlockMeta;
use koios_model::BlockId;

use crate::merge::COMPACTOR;

/// The blocks that Thanos' compactor wrote, by their labels and by their sources.
#[derive(Debug, Default)]
pub struct ThanosStreams {
    by_labels: BTreeMap<BTreeMap<String, String>, BlockId>,
    by_source: BTreeMap<BlockId, BlockId>,
}

fn stream(meta: &BlockMeta) -> BTreeMap<String, String> {
    let mut labels = meta.external_labels();
    labels.remove(meta.slot_label());
    labels
}

impl ThanosStreams {
    /// Looks at all blocks of a bucket, for the streams of the `own` ones.
    pub fn find<'a>(
        blocks: impl Iterator<Item = &'a BlockMeta>,
        own: impl Iterator<Item = &'a BlockMeta>,
    ) -> Self {
        let wanted: HashSet<_> = own.flat_map(|meta| &meta.compaction.sources).collect();
        let mut found = Self::default();
        for meta in blocks.filter(|m| {
            m.thanos.as_ref().is_some_and(|t| t.source == COMPACTOR) && m.copied_tenant().is_none()
        }) {
            found.by_labels.insert(stream(meta), meta.ulid);
            // Its deduplication may have removed other labels too.
            let sources = meta.compaction.sources.iter().filter(|source| wanted.contains(source));
            found.by_source.extend(sources.map(|source| (*source, meta.ulid)));
        }
        found
    }

    /// A block that Thanos' compactor wrote in the stream of `own`.
    pub fn compacted_block(&self, own: &BlockMeta) -> Option<BlockId> {
        let by_source = || own.compaction.sources.iter().find_map(|source| self.by_source.get(source));
        self.by_labels.get(&stream(own)).or_else(by_source).copied()
    }
}
