//! Blocks with labels that Thanos Receive and older versions of Prometheus have stored without a check: not sorted, repeated,
//! empty or not UTF-8.
//!
//! Queries get such a series with sorted and valid labels. A merge also needs the series in the order of these labels, so it reads
//! the block through a new index. Memory for that: the labels and chunk references of all series.

use std::collections::BTreeMap;
use std::path::Path;

use koios_model::Labels;

use crate::index::INDEX_FILE;
use crate::{
    Block, BlockError, CREATION_SUFFIX, ChunkRef, IndexReader, IndexWriter, SequentialReader, Tombstones,
};

/// Bytes of the index that the check keeps in memory.
const CHECKED_BYTES: u64 = 1 << 20;

impl Block {
    /// Whether all labels are valid and all series in order. Reads each series entry, as a merge does.
    ///
    /// # Errors
    /// When the index is damaged.
    pub fn is_regular(&self) -> Result<bool, BlockError> {
        let index = self.index();
        let reader = SequentialReader::new(self, CHECKED_BYTES);
        if index.has_escaped_texts() || !index.has_numbered_symbols() {
            return Ok(!index.has_escaped_texts());
        }
        let empty = index.symbols().next().transpose()?.is_some_and(str::is_empty).then_some(0);
        let mut labels = Vec::new();
        let mut before = Vec::new();
        let mut chunks = Vec::new();
        for (at, number) in index.all_series()?.enumerate() {
            reader.series(number, &mut labels, &mut chunks)?;
            let has_empty = labels.iter().any(|label| [Some(label.0), Some(label.1)].contains(&empty));
            if has_empty || !labels.is_sorted_by(|a, b| a.0 < b.0) || (at > 0 && labels <= before) {
                return Ok(false);
            }
            std::mem::swap(&mut labels, &mut before);
        }
        Ok(true)
    }

    /// Whether `is_regular` has to be asked. Koios checks what it writes, and compactors stop at all faults but invalid text.
    pub fn may_be_irregular(&self) -> bool {
        let is_of_others = self.meta().is_foreign() || self.meta().copied_tenant().is_some();
        self.index().has_escaped_texts() || (is_of_others && self.meta().compaction.level <= 1)
    }

    /// The same block for a merge. If it needs a new index, that is written below `scratch`, and removed when it is mapped.
    ///
    /// # Errors
    /// When the block is damaged, or has two series with the same labels whose samples overlap and differ.
    pub fn for_merge(mut self, scratch: &Path) -> Result<Self, BlockError> {
        if !self.may_be_irregular() || self.is_regular()? {
            return Ok(self);
        }
        let mut all = BTreeMap::<Labels, (Vec<u32>, Vec<ChunkRef>)>::new();
        for number in self.index().all_series()? {
            let entry = self.index().series(number)?;
            let (numbers, chunks) = all.entry(entry.labels).or_default();
            numbers.push(number);
            chunks.extend(entry.chunks);
        }
        let data = |at: &ChunkRef| self.raw_chunk(at).ok().map(|chunk| chunk.data);
        for (_, chunks) in all.values_mut() {
            chunks.sort_by_key(|at| (at.min_time, at.max_time));
            chunks.dedup_by(|a, b| a.min_time == b.min_time && data(a).is_some() && data(a) == data(b));
        }
        let dir = scratch.join(format!("{}-index{CREATION_SUFFIX}", self.meta().ulid));
        let write = || {
            std::fs::create_dir_all(&dir).map_err(BlockError::io("create", &dir))?;
            let mut writer = IndexWriter::create(&dir)?;
            all.iter().try_for_each(|(labels, (_, chunks))| writer.add_series(labels, chunks))?;
            writer.finish()?;
            IndexReader::open_file(&dir.join(INDEX_FILE))
        };
        let index = write();
        let _ = std::fs::remove_dir_all(&dir);
        let index = index?;
        let mut tombstones = Tombstones::default();
        for (new, (numbers, _)) in index.all_series()?.zip(all.values()) {
            let deleted = numbers.iter().flat_map(|old| self.tombstones().get((*old).into()));
            deleted.for_each(|interval| tombstones.add(new.into(), *interval));
        }
        self.set_tombstones(tombstones);
        self.index = index;
        Ok(self)
    }
}
