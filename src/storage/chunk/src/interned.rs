//! The result of a select in the head: series whose labels are still numbers.
//!
//! A series takes 32 bytes beside its chunks, and no allocation. Nothing here refers to the head, so the list stays the
//! same whatever happens there. Invariant: the chunks of a series are in time order and do not overlap.

use std::ops::Range;
use std::sync::Arc;

use koios_model::label_table::{LabelPair, LabelTable, PairId, PairList};
use koios_model::{Labels, ReplicaSlot};

use crate::{Chunk, SeriesChunks};

/// One series of an `InternedList`.
#[derive(Clone, Copy, Debug)]
pub struct InternedSeries {
    /// `Labels::hash64` of its stored labels.
    pub hash: u64,
    /// Its labels in its table.
    pub labels: PairList,
    /// Position of its table in `InternedList::tables`.
    pub table: u16,
    /// The replica slot that wrote it.
    pub slot: ReplicaSlot,
    chunks: (u32, u32),
}

/// Series of some shards.
#[derive(Clone, Debug, Default)]
pub struct InternedList {
    /// The series, in any order. Several may have the same labels.
    pub series: Vec<InternedSeries>,
    /// The labels of each shard.
    pub tables: Vec<Arc<LabelTable>>,
    /// The chunks of all series.
    pub chunks: Vec<Chunk>,
    /// Has the pair lists of all series instead of `tables`, after labels were removed from them.
    pub lists: Option<Arc<LabelTable>>,
}

impl InternedSeries {
    fn chunk_range(&self) -> Range<usize> {
        self.chunks.0 as usize..self.chunks.1 as usize
    }
}

impl InternedList {
    /// Adds a series whose chunks were just added, from position `first_chunk` on.
    #[inline]
    pub fn push(
        &mut self,
        table: &Arc<LabelTable>,
        labels: PairList,
        hash: u64,
        slot: ReplicaSlot,
        first_chunk: usize,
    ) {
        if self.tables.last().is_none_or(|last| !Arc::ptr_eq(last, table)) {
            self.tables.push(table.clone());
        }
        let table = u16::try_from(self.tables.len() - 1).expect("BUG: more tables than a head has shards");
        let chunks = (first_chunk as u32, self.chunks.len() as u32);
        self.series.push(InternedSeries { hash, labels, table, slot, chunks });
    }

    /// The chunks of a series.
    #[inline]
    pub fn chunks_of(&self, series: &InternedSeries) -> &[Chunk] {
        &self.chunks[series.chunk_range()]
    }

    /// The table of a series, and its pairs there in label order.
    #[inline]
    pub fn pairs_of(&self, series: &InternedSeries) -> (&LabelTable, &[PairId]) {
        let table = &*self.tables[usize::from(series.table)];
        (table, self.lists.as_deref().unwrap_or(table).list(series.labels))
    }

    /// All labels of a series.
    pub fn labels_of(&self, series: &InternedSeries) -> Labels {
        let (table, pairs) = self.pairs_of(series);
        table.labels(pairs)
    }

    /// The series in their order, each with labels and chunks of its own.
    pub fn into_series(mut self) -> impl ExactSizeIterator<Item = SeriesChunks> {
        std::mem::take(&mut self.series).into_iter().map(move |series| {
            let take = |chunk: &mut Chunk| Chunk { data: std::mem::take(&mut chunk.data), ..*chunk };
            let chunks = self.chunks[series.chunk_range()].iter_mut().map(take).collect();
            SeriesChunks { labels: self.labels_of(&series), slot: series.slot, chunks }
        })
    }
}

/// For heads without an index. Equal pairs get different numbers.
impl FromIterator<SeriesChunks> for InternedList {
    fn from_iter<I: IntoIterator<Item = SeriesChunks>>(series: I) -> Self {
        let (mut table, mut list) = (LabelTable::default(), Self::default());
        for SeriesChunks { labels, slot, chunks } in series {
            let pair = |(name, value): (&str, &str)| {
                table.push(LabelPair { name: name.into(), value: value.into() })
            };
            let pairs: Vec<PairId> = labels.iter().map(pair).collect();
            let first_chunk = list.chunks.len() as u32;
            list.chunks.extend(chunks);
            let (hash, chunks) = (labels.hash64(), (first_chunk, list.chunks.len() as u32));
            list.series.push(InternedSeries { hash, labels: table.add_list(&pairs), table: 0, slot, chunks });
        }
        list.tables.push(Arc::new(table));
        list
    }
}
