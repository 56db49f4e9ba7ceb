//! Writes some samples of a block as a block of a new lineage, to bring them back into a bucket.
//!
//! A bucket may have a successor of the original that lacks these samples, and deletions know blocks by their sources. So
//! all ids are replaced. Blocks of one origin keep their relations, such as that of a raw block to its downsampled one.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use koios_block::{Block, BlockMeta, SeriesExpiry};
use koios_chunk::replicas::window_end;
use koios_model::{BlockId, Labels, Matcher};

use crate::series_changes::AppliedChanges;
use crate::{CompactError, MergeOptions, add_deletions, merge_blocks};

/// Which samples are taken, and for what.
#[derive(Clone, Debug)]
pub struct Extraction {
    /// The same text gives the same ids.
    pub origin: String,
    /// A series must match all matchers of one set, by its stored labels.
    pub selectors: Vec<Vec<Matcher>>,
    /// First and last time, milliseconds.
    pub range: (i64, i64),
    /// The rewrites that must not be applied to the result.
    pub rewrites: BTreeSet<String>,
}

impl Extraction {
    /// Parts of a split block have the same sources, and must not replace each other.
    fn new_id(&self, id: BlockId, part: Option<(u64, u64)>) -> BlockId {
        let text = format!("{} {id} {part:?}", self.origin);
        let hash = |name| u128::from(Labels::from_pairs([(name, &*text)]).hash64());
        BlockId::from_parts(id.timestamp_ms(), hash("extracted") << 64 | hash("again"))
    }

    /// The id of the block that is made of this one.
    pub fn output_id(&self, source: &BlockMeta) -> BlockId {
        self.new_id(source.ulid, source.part())
    }

    /// Hides the other samples of a block.
    ///
    /// # Errors
    /// When the block is damaged.
    pub fn select(&self, source: &mut Block) -> Result<(), CompactError> {
        let (first, last) = self.range;
        let (end, resolution) = (source.meta().max_time, source.meta().resolution());
        if last < end {
            let mut tombstones = source.tombstones().clone();
            let later = (window_end(last, resolution.max(1)).max(last) + 1, end);
            add_deletions(source, &mut tombstones, &self.selectors, later)?;
            source.set_tombstones(tombstones);
        }
        let kept = self.selectors.iter().map(|set| (set.clone(), first));
        let rules = Vec::from_iter(kept.chain([(Vec::new(), i64::MAX)]));
        source.set_expiry(Some(Arc::new(SeriesExpiry(vec![rules]))));
        Ok(())
    }

    /// Writes and verifies the new block below `parent`. `None` if `source` has no such samples.
    ///
    /// # Errors
    /// Those of a merge.
    pub fn write(&self, mut source: Block, parent: &Path) -> Result<Option<BlockMeta>, CompactError> {
        let original = source.meta().clone();
        self.select(&mut source)?;
        let applied = AppliedChanges { rewrites: self.rewrites.clone(), ..AppliedChanges::default() };
        let options = MergeOptions::new(parent, self.output_id(&original), &|| false);
        let made = merge_blocks(&[source], &MergeOptions { applied: Some(&applied), ..options })?;
        let Some(mut meta) = made.into_iter().next() else { return Ok(None) };

        let sources =
            BTreeSet::from_iter(meta.compaction.sources.iter().map(|id| self.new_id(*id, original.part())));
        meta.compaction.sources = Vec::from_iter(sources);
        meta.compaction.revisions.clear();
        meta.compaction.parents.clear();
        meta.compaction.level = original.compaction.level;
        if let (Some(thanos), Some(before)) = (&mut meta.thanos, &original.thanos) {
            thanos.source.clone_from(&before.source);
            thanos.forget_origin();
        }
        meta.write(&parent.join(meta.ulid.to_string()))?;
        Ok(Some(meta))
    }
}
