//! Series of the head that the engine reads with interned labels, instead of getting a list with the labels of all.
//!
//! The series are sorted, and their copies and replicas are found, by the numbers of their pairs. Labels are made only as
//! far as the engine asks for them, or for series that no other source has. Owns that case; everything else is `merge`.
//! Invariant: the engine reads the same series as from a list, and in the same order as far as it needs one.

use std::cmp::Ordering;
use std::hint::black_box;
use std::ops::Range;

use koios_chunk::replicas::{ReadOptions, Replica, Replicas};
use koios_chunk::{Chunk, ChunkError, InternedList, InternedSeries, LabelOrder, SeriesChunks};
use koios_model::{Labels, METRIC_NAME, MemoryUse, NoMemory, SampleColumns, cooperative};
use koios_promql::{EvalError, SeriesReader, SeriesSet};

use crate::samples::interned_labels::{LabelMaker, hide_labels};
use crate::samples::merge::{ListContent, MergedList, MergedSeries, merge_equal};
use crate::samples::sample_reader::SampleReader;

/// Series that a reader loads into the cache of the processor at a time.
const PRELOADED: usize = 64;

/// Series in the order of the labels that a result shows, each with all its copies and replicas.
#[derive(Debug)]
pub struct HeadSeries {
    list: InternedList,
    order: LabelOrder,
    /// Whether `order` is that of all labels.
    is_ordered: bool,
    /// As `HiddenLabels::replicas`.
    replicas: Vec<u32>,
    options: ReadOptions,
}

impl HeadSeries {
    /// Sorts the series as far as `reader` needs it. Returns them as they are if it has to do more than `hide_labels` can.
    pub(crate) fn new(list: InternedList, reader: &SampleReader) -> Result<Self, InternedList> {
        Self::sorted(list, reader, reader.counted_by.as_deref())
    }

    /// Like `new`, for `merge_into`, which needs the whole order.
    pub(crate) fn for_merge(list: InternedList, reader: &SampleReader) -> Result<Self, InternedList> {
        Self::sorted(list, reader, None)
    }

    fn sorted(
        mut list: InternedList,
        reader: &SampleReader,
        counted_by: Option<&[String]>,
    ) -> Result<Self, InternedList> {
        let Some(hidden) = hide_labels(&mut list, reader) else { return Err(list) };
        let counted_by = counted_by.filter(|_| hidden.hashes_hold);
        let (order, is_ordered) = (LabelOrder::new(&list, counted_by), counted_by.is_none());
        Ok(Self { list, order, is_ordered, replicas: hidden.replicas, options: reader.options.clone() })
    }

    /// What the series are made of.
    pub(crate) fn content(&self) -> ListContent {
        let has_copies = self.order.len() < self.list.series.len();
        let needs_choice = |copies: &[u32]| {
            cooperative::yield_now();
            let mut replicas = Replicas::default();
            copies.iter().for_each(|&position| replicas.add(self.replica(position), Vec::new()));
            replicas.sort();
            replicas.needs_choice()
        };
        let needs_choice =
            has_copies && self.order.iter().filter(|copies| copies.len() > 1).any(needs_choice);
        ListContent { needs_choice, ..ListContent::default() }
    }

    /// Adds the series to those of other sources. Makes labels only for series that these lack, which takes from `memory`.
    pub(crate) fn merge_into(self, merged: &mut MergedList, memory: &MemoryUse) -> Result<(), NoMemory> {
        let mut maker = LabelMaker::new(&self.list, None);
        let mut others = std::mem::take(&mut merged.series).into_iter().peekable();
        merged.series.reserve(others.len().max(self.order.len()));
        for copies in self.order.iter() {
            cooperative::yield_now();
            let (table, pairs) = self.list.pairs_of(self.series(copies[0]));
            let order =
                |other: &MergedSeries| other.labels.iter().cmp(pairs.iter().map(|&id| table.text(id)));
            let mut found = None;
            while let Some(order) = others.peek().map(order).filter(|order| order.is_le()) {
                if order.is_eq() {
                    found = others.next();
                    break;
                }
                merged.series.extend(others.next());
            }
            let mut bytes = copies.iter().map(|&position| size_of_val(self.chunks(position))).sum::<usize>();
            let series = if let Some(mut series) = found {
                series.replicas.append(self.replicas_of(copies));
                series.sort_chunks();
                series
            } else {
                let labels = maker.labels_of(self.series(copies[0]));
                bytes += size_of::<MergedSeries>() + labels.heap_bytes();
                MergedSeries { labels, replicas: self.replicas_of(copies) }
            };
            memory.add(bytes as u64)?;
            merged.series.push(series);
        }
        merged.series.extend(others);
        Ok(())
    }

    /// The series with all their labels.
    pub(crate) fn into_list(self) -> MergedList {
        let series = |copies: &[u32]| {
            cooperative::yield_now();
            MergedSeries {
                labels: self.list.labels_of(self.series(copies[0])),
                replicas: self.replicas_of(copies),
            }
        };
        let mut series = self.order.iter().map(series).collect();
        merge_equal(&mut series);
        MergedList { series, reader: SampleReader { options: self.options, ..SampleReader::default() } }
    }

    #[inline]
    fn series(&self, position: u32) -> &InternedSeries {
        &self.list.series[position as usize]
    }

    /// The first of the series with the labels at a position of the set.
    #[inline]
    fn first_copy(&self, at: usize) -> &InternedSeries {
        self.series(self.order.series_of(at..at + 1)[0])
    }

    #[inline]
    fn chunks(&self, position: u32) -> &[Chunk] {
        self.list.chunks_of(self.series(position))
    }

    fn replica(&self, position: u32) -> Replica {
        let labels_hash = self.replicas.get(position as usize).copied().unwrap_or(0);
        Replica { labels_hash, slot: self.series(position).slot }
    }

    /// The chunks of series with the same labels, sorted.
    fn replicas_of(&self, copies: &[u32]) -> Replicas {
        let mut replicas = Replicas::new(self.replica(copies[0]), self.chunks(copies[0]).to_vec());
        copies[1..]
            .iter()
            .for_each(|&position| replicas.add(self.replica(position), self.chunks(position).to_vec()));
        replicas.sort();
        replicas
    }

    #[inline]
    fn read(&self, copies: &[u32], mint: i64, maxt: i64, out: &mut SampleColumns) -> Result<(), ChunkError> {
        if let [only] = *copies {
            let mut chunks = self.chunks(only).iter().filter(|chunk| chunk.overlaps(mint, maxt));
            return chunks.try_for_each(|chunk| chunk.read(mint, maxt, out));
        }
        let (table, pairs) = self.list.pairs_of(self.series(copies[0]));
        let is_up = pairs.iter().map(|&id| table.text(id)).find(|pair| pair.0 >= METRIC_NAME)
            == Some((METRIC_NAME, "up"));
        self.replicas_of(copies).read(is_up, &self.options, mint, maxt, out)
    }
}

/// Sorts series and makes all their labels, which takes from `memory`. Sorted lists are cheap to merge.
pub(crate) fn sorted_list(mut list: InternedList, memory: &MemoryUse) -> Result<Vec<SeriesChunks>, NoMemory> {
    let order = LabelOrder::new(&list, None);
    list.series =
        order.series_of(0..order.len()).iter().map(|&position| list.series[position as usize]).collect();
    let charged = list.into_series().map(|series| {
        cooperative::yield_now();
        memory.add(
            (size_of::<SeriesChunks>() + series.labels.heap_bytes() + size_of_val(&*series.chunks)) as u64,
        )?;
        Ok(series)
    });
    charged.collect()
}

impl SeriesSet for HeadSeries {
    fn len(&self) -> usize {
        self.order.len()
    }

    fn is_sorted(&self) -> bool {
        true
    }

    fn compare(&self, a: usize, b: usize) -> Ordering {
        if self.is_ordered {
            return a.cmp(&b);
        }
        let ((table_a, a), (table_b, b)) =
            (self.list.pairs_of(self.first_copy(a)), self.list.pairs_of(self.first_copy(b)));
        let is_one_table = std::ptr::eq(table_a, table_b);
        let others = a.iter().zip(b).filter(|(a, b)| !is_one_table || a != b);
        let mut orders = others.map(|(a, b)| table_a.text(*a).cmp(&table_b.text(*b)));
        orders.find(|order| order.is_ne()).unwrap_or(a.len().cmp(&b.len()))
    }

    fn order(&self, positions: &[usize]) -> Vec<usize> {
        let series = positions.iter().map(|&at| *self.first_copy(at)).collect();
        let (tables, lists) = (self.list.tables.clone(), self.list.lists.clone());
        let order = LabelOrder::new(&InternedList { series, tables, lists, ..InternedList::default() }, None);
        order.series_of(0..order.len()).iter().map(|&at| at as usize).collect()
    }

    fn reader<'a>(&'a self, labels: Option<&'a [String]>) -> Box<dyn SeriesReader + 'a> {
        Box::new(HeadSeriesReader { set: self, maker: LabelMaker::new(&self.list, labels), preloaded: 0..0 })
    }
}

struct HeadSeriesReader<'a> {
    set: &'a HeadSeries,
    maker: LabelMaker<'a>,
    /// Positions of the series that were preloaded last.
    preloaded: Range<usize>,
}

impl HeadSeriesReader<'_> {
    /// Touches the chunks and labels of the series from `at` on. In label order they are scattered over memory. The
    /// loads of such short loops overlap, while reading one series after the other would wait for each of them.
    fn preload(&mut self, at: usize) {
        let set = self.set;
        self.preloaded = at..set.len().min(at + PRELOADED);
        let positions = set.order.series_of(self.preloaded.clone()).iter().copied();
        let mut touched = 0;
        for position in positions.clone() {
            let (pairs, chunks) = (set.list.pairs_of(set.series(position)).1, set.chunks(position));
            touched ^= (pairs.first().unwrap_or(&0) ^ pairs.last().unwrap_or(&0)) as usize;
            touched ^= chunks.first().map_or(0, |chunk| chunk.min_time as usize ^ chunk.data.len());
        }
        for position in positions {
            let data = set.chunks(position).iter().map(|chunk| &chunk.data[..]);
            let ends =
                data.fold(0u8, |ends, data| ends ^ data.first().unwrap_or(&0) ^ data.last().unwrap_or(&0));
            touched ^= usize::from(ends ^ self.maker.touch(set.series(position)));
        }
        black_box(touched);
    }
}

impl SeriesReader for HeadSeriesReader<'_> {
    fn labels(&mut self, at: usize) -> Result<Labels, EvalError> {
        Ok(self.maker.labels_of(self.set.first_copy(at)))
    }

    fn read(
        &mut self,
        at: usize,
        mint: i64,
        maxt: i64,
        out: &mut SampleColumns,
    ) -> Result<Labels, EvalError> {
        if !self.preloaded.contains(&at) {
            self.preload(at);
        }
        let (set, copies) = (self.set, self.set.order.series_of(at..at + 1));
        let series = set.series(copies[0]);
        set.read(copies, mint, maxt, out)
            .map_err(|e| EvalError::Source(format!("{}: {e}", set.list.labels_of(series))))?;
        Ok(self.maker.labels_of(series))
    }
}

#[cfg(test)]
mod tests {
    use koios_chunk::encode_xor;
    use koios_model::ReplicaSlot;
    use proptest::collection::{btree_map, vec};
    use proptest::prelude::*;

    use super::*;
    use crate::samples::replica_labels::ReplicaLabels;

    proptest! {
        #[test]
        fn the_head_joins_other_sources_as_a_list_does(
            stored in vec((btree_map("[arz]", "[xy]", 0..3), 0..2u8, any::<bool>()), 0..60),
            is_named in any::<bool>(),
        ) {
            let (mut head, mut others) = (Vec::new(), Vec::new());
            for ((labels, slot, is_in_head), t) in stored.into_iter().zip(0..) {
                let mut samples = SampleColumns::default();
                samples.push(t, 1.0);
                let series = SeriesChunks { labels: Labels::from_pairs(labels), slot: ReplicaSlot(slot), chunks: encode_xor(&samples, 9) };
                if is_in_head { head.push(series) } else { others.push(series) }
            }
            let replica_labels = ReplicaLabels { names: ["r".into()].into(), is_named, ..Default::default() };
            let reader = SampleReader { replica_labels, counted_by: Some(Vec::new()), ..SampleReader::default() };
            let interned = || head.iter().cloned().collect::<InternedList>();
            let shown = |list: MergedList| Vec::from_iter(list.series.into_iter().map(|s| (s.labels, s.replicas.into_parts())));
            let listed = |lists| MergedList::new(lists, reader.clone());

            let mut merged = listed(vec![others.clone()]);
            HeadSeries::for_merge(interned(), &reader).unwrap().merge_into(&mut merged, &MemoryUse::default()).unwrap();
            prop_assert_eq!(shown(merged), shown(listed(vec![head.clone(), others])));
            prop_assert_eq!(shown(HeadSeries::new(interned(), &reader).unwrap().into_list()), shown(listed(vec![head.clone()])));
        }
    }
}
