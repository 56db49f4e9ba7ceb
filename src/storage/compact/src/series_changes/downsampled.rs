//! Which blocks have their samples at a coarser resolution too.

use std::collections::BTreeSet;

use koios_block::BlockMeta;
use koios_model::BlockId;

use super::retention::{COARSEST, level_of};

/// See `BlockMeta::part`.
type BlockPart = Option<(u64, u64)>;

/// The sources of some downsampled blocks, each with its level of resolution and its part.
#[derive(Debug, Default)]
pub struct DownsampledSources(BTreeSet<(usize, BlockPart, BlockId)>);

impl DownsampledSources {
    /// Those of these blocks, which must be sound.
    pub fn of<'a>(blocks: impl Iterator<Item = &'a BlockMeta>) -> Self {
        let coarse = blocks.filter(|meta| meta.resolution() > 0);
        Self(
            coarse.flat_map(|m| m.compaction.sources.iter().map(|id| (level_of(m), m.part(), *id))).collect(),
        )
    }

    /// Whether all samples of a block are there at this level.
    pub(super) fn has(&self, meta: &BlockMeta, level: usize) -> bool {
        meta.compaction.sources.iter().all(|id| self.0.contains(&(level, meta.part(), *id)))
    }

    /// The level whose retention applies to a block. It stands in for the coarser ones that do not exist yet.
    pub fn retention_level(&self, meta: &BlockMeta) -> usize {
        (level_of(meta)..COARSEST).find(|level| self.has(meta, level + 1)).unwrap_or(COARSEST)
    }
}
