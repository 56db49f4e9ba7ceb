//! Changes the labels of series in a block.
//!
//! New labels have another order, and a source in an object store can only be read from start to end. So a first pass
//! writes the changed series to temporary blocks, and an ordinary merge joins these with the rest. Memory:
//! `BATCH_BYTES_MAX`, and a tombstone for each changed series.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use koios_block::{
    Block, BlockError, BlockMeta, BlockWriter, CREATION_SUFFIX, ChunkRef, Interval, Tombstones,
};
use koios_chunk::Chunk;
use koios_config::{RelabelRule, relabel};
use koios_model::{BlockId, Labels, Matcher};
use koios_tenant::STORED_LABEL;
use koios_tenant::names::stored_labels;

use super::{AppliedChanges, inner_matchers};
use crate::bucket_plan::BlockState;
use crate::merge::{advance, merge_with, output_id, unite_series};
use crate::series_iterator::{SeriesIterator, touches};
use crate::symbol_merge::SymbolMerger;
use crate::{CompactError, MergeOptions};

const BATCH_BYTES_MAX: usize = 64 << 20;
/// What a series in a batch takes beside its labels and chunks, bytes.
const SERIES_BYTES: usize = 256;
/// The temporary directory has the name of an output with this number, so that a start after a crash removes it.
const TEMPORARY_OUTPUT: usize = 0x8000;

/// A change of stored series.
#[derive(Clone, Debug)]
pub struct SeriesRewrite {
    /// Blocks record it.
    pub id: String,
    /// A series must match all matchers of one set.
    pub selectors: Vec<Vec<Matcher>>,
    /// Other samples keep their labels.
    pub range: Interval,
    /// They neither see nor change the tenant and the external labels.
    pub rules: Vec<RelabelRule>,
    /// What is deleted afterwards. As in Thanos, no matcher matches a missing label.
    pub deletions: Vec<(Vec<Matcher>, Interval)>,
    /// The blocks to change; `None` for all.
    pub blocks: Option<BTreeSet<BlockId>>,
}

/// What becomes of a series within the range of a rewrite.
#[derive(Debug)]
pub struct SeriesChange {
    /// `None` if the series is dropped.
    pub labels: Option<Labels>,
    /// Times whose samples it loses.
    pub deleted: Vec<Interval>,
}

impl SeriesRewrite {
    /// Whether a block may still need it.
    pub fn is_pending(&self, state: &BlockState) -> bool {
        let meta = &state.meta;
        self.blocks.as_ref().is_none_or(|ids| ids.contains(&meta.ulid))
            && meta.overlaps(self.range.mint, self.range.maxt)
            && self.selectors.iter().any(|set| inner_matchers(meta, set).is_some())
            && !state.series.has(&self.id)
            && !AppliedChanges::of(meta).rewrites.contains(&self.id)
    }

    /// The change of a selected series with these chunks, if there is one.
    pub fn change(&self, old: &Labels, refs: &[ChunkRef]) -> Option<SeriesChange> {
        refs.iter().find(|at| touches(&self.range, at))?;
        let new = relabel::process(&old.without(&[STORED_LABEL]), &self.rules).filter(|new| !new.is_empty());
        let labels = new.map(|new| stored_labels(new, old.get(STORED_LABEL)));
        let matches = |m: &Matcher| {
            labels.as_ref().and_then(|new| new.get(&m.name)).is_some_and(|value| m.matches(value))
        };
        let deletions = self
            .deletions
            .iter()
            .filter(|(set, range)| set.iter().all(matches) && refs.iter().any(|at| touches(range, at)));
        let deleted = Vec::from_iter(deletions.map(|(_, range)| *range));
        (labels.as_ref() != Some(old) || !deleted.is_empty()).then_some(SeriesChange { labels, deleted })
    }

    /// The first pass. `None` if no series of the block changes.
    ///
    /// # Errors
    /// Those of a merge.
    pub fn extract(
        &self,
        source: &Block,
        merge: &MergeOptions<'_>,
    ) -> Result<Option<ChangedSeries>, CompactError> {
        let (meta, of) = (source.meta(), CompactError::source_error(source.meta().ulid));
        let sets = Vec::from_iter(self.selectors.iter().filter_map(|set| inner_matchers(meta, set)));
        let mut changed = ChangedSeries {
            dir: merge.parent.join(format!("{}{CREATION_SUFFIX}", output_id(merge.id, TEMPORARY_OUTPUT))),
            blocks: Vec::new(),
            stored: source.tombstones().clone(),
            moved: source.tombstones().clone(),
        };
        let (mut batch, mut bytes) = (Batch::new(), 0);
        let mut series = SeriesIterator::new(&[source], SymbolMerger::new(&[source])?.into_maps()?, &[])?;
        while advance(&mut series, merge)?
            && let Some(one) = series.blocks_with_series().next()
        {
            let old = one.label_set().map_err(&of)?;
            let is_selected = sets.iter().any(|set| set.iter().all(|m| m.matches(old.value(&m.name))));
            let Some(change) = is_selected.then(|| self.change(&old, one.chunk_refs())).flatten() else {
                continue;
            };
            changed.moved.add(one.series(), self.range);
            let Some(labels) = change.labels else { continue };
            let chunks = self.kept(one.chunks()?, &change.deleted).map_err(&of)?;
            if !chunks.is_empty() {
                bytes += SERIES_BYTES
                    + labels.heap_bytes()
                    + chunks.iter().map(|c| size_of_val(c) + c.data.len()).sum::<usize>();
                batch.entry(labels).or_default().push(chunks);
            }
            if bytes > BATCH_BYTES_MAX {
                changed.write(std::mem::take(&mut batch), meta)?;
                bytes = 0;
            }
        }
        changed.write(batch, meta)?;
        Ok((changed.moved != changed.stored).then_some(changed))
    }

    /// The samples that get new labels. They are copied, because the source discards what was read.
    fn kept(&self, chunks: Vec<Chunk>, deleted: &[Interval]) -> Result<Vec<Chunk>, BlockError> {
        let mut kept = Vec::new();
        for chunk in chunks.into_iter().filter(|chunk| chunk.overlaps(self.range.mint, self.range.maxt)) {
            let is_inside = self.range.contains(chunk.min_time) && self.range.contains(chunk.max_time);
            if is_inside && !deleted.iter().any(|i| chunk.overlaps(i.mint, i.maxt)) {
                kept.push(Chunk { data: chunk.data.to_vec().into(), ..chunk });
            } else {
                let left = chunk.retain(|t| self.range.contains(t) && !deleted.iter().any(|i| i.contains(t)));
                kept.extend(left.map_err(|source| BlockError::Chunk { reference: 0, source })?);
            }
        }
        Ok(kept)
    }
}

/// For new labels, the chunks of each series that gets them.
type Batch = BTreeMap<Labels, Vec<Vec<Chunk>>>;

/// The result of the first pass. Its files are removed with it.
pub struct ChangedSeries {
    dir: PathBuf,
    blocks: Vec<Block>,
    /// The tombstones of the source, and the same with the samples that were taken out.
    stored: Tombstones,
    moved: Tombstones,
}

impl ChangedSeries {
    fn write(&mut self, batch: Batch, source: &BlockMeta) -> Result<(), CompactError> {
        if batch.is_empty() {
            return Ok(());
        }
        let id = BlockId::from_parts(0, self.blocks.len() as u128);
        let mut writer = BlockWriter::create(&self.dir, id)?;
        for (labels, parts) in batch {
            writer.add_series(&labels, &unite_series(parts, source, labels.metric_name() == "up")?)?;
        }
        let extras = koios_block::BlockMetaExtras { thanos: source.thanos.clone(), ..Default::default() };
        writer.finish(source.min_time, source.max_time, extras)?;
        self.blocks.push(Block::open(&self.dir.join(id.to_string()))?);
        Ok(())
    }

    /// The second pass, which writes and verifies the new block. `source` is opened anew.
    ///
    /// # Errors
    /// Those of a merge; `Stopped` also if series were deleted since the first pass.
    pub fn merge(
        mut self,
        source: &mut Block,
        merge: &MergeOptions<'_>,
    ) -> Result<Vec<BlockMeta>, CompactError> {
        if *source.tombstones() != self.stored {
            return Err(CompactError::Stopped);
        }
        source.set_tombstones(std::mem::take(&mut self.moved));
        let own = source.meta().ulid;
        merge_with(std::slice::from_ref(source), &self.blocks, merge).map_err(|error| match error {
            CompactError::Source { id, source } if id != own => CompactError::Output(source),
            other => other,
        })
    }
}

impl Drop for ChangedSeries {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.dir);
    }
}
