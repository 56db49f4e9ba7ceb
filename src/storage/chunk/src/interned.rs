//! The series of a select, from heads, blocks and peers alike: their labels are numbers into tables.
//!
//! A series takes 32 bytes beside its chunks, and no allocation. Nothing here refers to a head, so the list stays the
//! same whatever happens there.

use std::ops::Range;
use std::sync::Arc;

use koios_model::labels::table::{LabelTable, PairId, PairList};
use koios_model::{Labels, ReplicaSlot};

use crate::{Chunk, SeriesChunks};

/// One series of an `InternedList`.
#[derive(Clone, Copy, Debug)]
pub struct InternedSeries {
    /// `Labels::hash64` of its stored labels. In a pushdown, `key_of` them.
    pub hash: u64,
    /// Its labels in its table.
    pub labels: PairList,
    /// Position of its table in `InternedList::tables`.
    pub table: u32,
    /// The replica slot that wrote it.
    pub slot: ReplicaSlot,
    chunks: (u32, u32),
}

/// Where the labels of some series are.
#[derive(Clone, Debug)]
pub struct SeriesTables {
    /// Has their pairs.
    pub pairs: Arc<LabelTable>,
    /// Has their lists. It is the same table until labels are changed.
    pub lists: Arc<LabelTable>,
}

/// Copies of series.
#[derive(Clone, Debug, Default)]
pub struct InternedList {
    /// The series, in any order. Several may have the same labels.
    pub series: Vec<InternedSeries>,
    /// The labels of each shard, block or message.
    pub tables: Vec<SeriesTables>,
    /// The chunks of all series.
    pub chunks: Vec<Chunk>,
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
        if self.tables.last().is_none_or(|last| !Arc::ptr_eq(&last.lists, table)) {
            self.tables.push(SeriesTables { pairs: table.clone(), lists: table.clone() });
        }
        let table = self.tables.len() as u32 - 1;
        let chunks = (first_chunk as u32, self.chunks.len() as u32);
        self.series.push(InternedSeries { hash, labels, table, slot, chunks });
    }

    /// The series that `next` returns until it has none. It adds their labels to the table and their chunks to the list, and
    /// returns labels, hash and slot.
    pub fn build(
        mut next: impl FnMut(&mut LabelTable, &mut Vec<Chunk>) -> Option<(PairList, u64, ReplicaSlot)>,
    ) -> Self {
        let (mut table, mut list, mut chunks) = (LabelTable::default(), Self::default(), (0, 0));
        while let Some((labels, hash, slot)) = next(&mut table, &mut list.chunks) {
            chunks = (chunks.1, list.chunks.len() as u32);
            list.series.push(InternedSeries { hash, labels, table: 0, slot, chunks });
        }
        let table = Arc::new(table);
        list.tables.push(SeriesTables { pairs: table.clone(), lists: table });
        list
    }

    /// Adds all series of another list.
    pub fn append(&mut self, mut other: Self) {
        if self.series.is_empty() {
            *self = other;
            return;
        }
        let (tables, chunks) = (self.tables.len() as u32, self.chunks.len() as u32);
        self.series.extend(other.series.iter().map(|series| InternedSeries {
            table: tables + series.table,
            chunks: (chunks + series.chunks.0, chunks + series.chunks.1),
            ..*series
        }));
        self.tables.append(&mut other.tables);
        self.chunks.append(&mut other.chunks);
    }

    /// The series for which `keep` is true.
    #[must_use]
    pub fn filtered(&self, mut keep: impl FnMut(&InternedSeries) -> bool) -> Self {
        let mut list = Self { tables: self.tables.clone(), ..Self::default() };
        for series in self.series.iter().filter(|series| keep(series)) {
            let first = list.chunks.len() as u32;
            list.chunks.extend_from_slice(self.chunks_of(series));
            list.series.push(InternedSeries { chunks: (first, list.chunks.len() as u32), ..*series });
        }
        list
    }

    /// Those of some series that have chunks in `[mint, maxt]`, with only these chunks and their own tables.
    #[must_use]
    pub fn within<'a>(&self, series: impl Iterator<Item = &'a InternedSeries>, mint: i64, maxt: i64) -> Self {
        let (mut list, mut last_table) = (Self::default(), None);
        for series in series {
            let first = list.chunks.len() as u32;
            list.chunks
                .extend(self.chunks_of(series).iter().filter(|chunk| chunk.overlaps(mint, maxt)).cloned());
            let chunks = (first, list.chunks.len() as u32);
            if chunks.0 < chunks.1 {
                if last_table.replace(series.table) != Some(series.table) {
                    list.tables.push(self.tables[series.table as usize].clone());
                }
                list.series.push(InternedSeries { table: list.tables.len() as u32 - 1, chunks, ..*series });
            }
        }
        list
    }

    /// Size of the data of all chunks, bytes.
    pub fn chunk_bytes(&self) -> u64 {
        self.chunks.iter().map(|chunk| chunk.data.len() as u64).sum()
    }

    /// The chunks of a series.
    #[inline]
    pub fn chunks_of(&self, series: &InternedSeries) -> &[Chunk] {
        &self.chunks[series.chunk_range()]
    }

    /// The table of a series, and its pairs there in label order.
    #[inline]
    pub fn pairs_of(&self, series: &InternedSeries) -> (&LabelTable, &[PairId]) {
        let tables = &self.tables[series.table as usize];
        (&tables.pairs, tables.lists.list(series.labels))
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

/// For sources that send labels as text. Only neighbours share the numbers of equal pairs.
impl FromIterator<SeriesChunks> for InternedList {
    fn from_iter<I: IntoIterator<Item = SeriesChunks>>(series: I) -> Self {
        let (mut series, mut pairs, mut before) = (series.into_iter(), Vec::new(), Vec::new());
        Self::build(|table, all_chunks| {
            let SeriesChunks { labels, slot, chunks } = series.next()?;
            std::mem::swap(&mut pairs, &mut before);
            pairs.clear();
            for (at, pair) in labels.iter().enumerate() {
                let known = before.get(at).copied().filter(|id| table.text(*id) == pair);
                pairs.push(known.unwrap_or_else(|| table.copy_pair(pair)));
            }
            all_chunks.extend(chunks);
            Some((table.add_list(&pairs), labels.hash64(), slot))
        })
    }
}
