//! Changes the labels of series in a block.
//!
//! New labels have another order, and a source in an object store can only be read from start to end. So a first pass
//! writes the changed series to temporary blocks, and an ordinary merge joins these with the rest. Memory:
//! `BATCH_BYTES_MAX`, and a tombstone for each changed series.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;

use koios_block::{
    Block, BlockError, BlockMeta, BlockWriter, CREATION_SUFFIX, ChunkRef, Interval, Tombstones,
};
use koios_chunk::Chunk;
use koios_config::{RelabelRule, relabel};
use koios_model::{BlockId, Labels, Matcher};
use koios_tenant::names::stored_labels;
use koios_tenant::{BLOCK_LABEL, STORED_LABEL};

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
    /// They see the external labels, and change neither those nor the tenant.
    pub rules: Vec<RelabelRule>,
    /// Those of the cluster when it began.
    pub external_labels: Labels,
    /// What follows it.
    pub later: LaterChanges,
    /// The blocks to change; `None` for all.
    pub blocks: Option<BTreeSet<BlockId>>,
}

/// The changes after a rewrite. A deletion may have come before the series had the labels that it names, so the rewrite
/// carries it out.
#[derive(Clone, Debug, Default)]
pub struct LaterChanges {
    /// What is deleted before the next rewrite.
    pub deletions: Vec<(Vec<Matcher>, Interval)>,
    /// The next rewrite.
    pub rewrite: Option<Arc<SeriesRewrite>>,
}

fn selects(set: &[Matcher], labels: &Labels) -> bool {
    set.iter().all(|m| m.matches(labels.value(&m.name)))
}

/// The times that both have.
fn common(a: Interval, b: Interval) -> Option<Interval> {
    Some(Interval { mint: a.mint.max(b.mint), maxt: a.maxt.min(b.maxt) })
        .filter(|both| both.mint <= both.maxt)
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

    /// The new labels of a stored series in a block; `None` if it is dropped.
    fn relabel(&self, old: &Labels, meta: &BlockMeta) -> Option<Labels> {
        let of_producer = Labels::from_pairs(meta.external_labels()).without(&[BLOCK_LABEL]);
        let external = if meta.is_from_koios() { &self.external_labels } else { &of_producer };
        let new = Self::relabel_with(&self.rules, &old.without(&[STORED_LABEL]), external)?;
        Some(stored_labels(new, old.get(STORED_LABEL)))
    }

    /// What rules make of a series, when they also see the `external` labels that it lacks. `None` if it is dropped.
    pub fn relabel_with(rules: &[RelabelRule], old: &Labels, external: &Labels) -> Option<Labels> {
        let added = external.filtered(|name| old.get(name).is_none());
        let new = relabel::process(&Labels::from_pairs(old.iter().chain(&added)), rules)?;
        Some(new.filtered(|name| new.get(name) != added.get(name))).filter(|new| !new.is_empty())
    }

    /// The times that later deletions take from a series to which this rewrite has given these labels.
    fn deleted_later(&self, labels: &Labels, meta: &BlockMeta) -> Vec<Interval> {
        let mut parts = vec![(labels.clone(), self.range)];
        let mut deleted = Vec::new();
        let mut later = &self.later;
        let is_selected =
            |set, labels: &Labels| inner_matchers(meta, set).is_some_and(|set| selects(&set, labels));
        loop {
            for (set, range) in &later.deletions {
                let selected = parts.iter().filter(|(labels, _)| is_selected(set, labels));
                deleted.extend(selected.filter_map(|(_, times)| common(*times, *range)));
            }
            let Some(next) = &later.rewrite else { return deleted };
            for (labels, times) in std::mem::take(&mut parts) {
                let moved = match common(times, next.range) {
                    Some(moved) if next.selectors.iter().any(|set| is_selected(set, &labels)) => moved,
                    _ => {
                        parts.push((labels, times));
                        continue;
                    }
                };
                parts.extend(next.relabel(&labels, meta).map(|new| (new, moved)));
                let before = (times.mint < moved.mint).then(|| Interval { maxt: moved.mint - 1, ..times });
                let after = (moved.maxt < times.maxt).then(|| Interval { mint: moved.maxt + 1, ..times });
                parts.extend(before.into_iter().chain(after).map(|rest| (labels.clone(), rest)));
            }
            later = &next.later;
        }
    }

    /// The change of a selected series of a block with these chunks, if there is one.
    pub fn change(&self, old: &Labels, refs: &[ChunkRef], meta: &BlockMeta) -> Option<SeriesChange> {
        refs.iter().find(|at| touches(&self.range, at))?;
        let labels = self.relabel(old, meta);
        // A deletion on a running cluster has found the series that keep their labels.
        let needs_deletions = |new: &&Labels| *new != old || self.blocks.is_some();
        let mut deleted =
            labels.as_ref().filter(needs_deletions).map_or(Vec::new(), |new| self.deleted_later(new, meta));
        deleted.retain(|range| refs.iter().any(|at| touches(range, at)));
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
            let is_selected = sets.iter().any(|set| selects(set, &old));
            let Some(change) = is_selected.then(|| self.change(&old, one.chunk_refs(), meta)).flatten()
            else {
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
