//! The series of a select as the engine reads them, wherever they came from.
//!
//! They are sorted, and their copies and replicas are found, by the numbers of their pairs. Labels are made only as far as
//! they are asked for. Invariant: the order is that of the shown labels, as far as the engine needs one.

use std::cmp::Ordering;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering::Relaxed};

use koios_chunk::replicas::{ReadOptions, Replica, ReplicaReader, Replicas, is_one_observer, resolution};
use koios_chunk::{Chunk, InternedList, InternedSeries, LabelOrder, SeriesChunks};
use koios_model::labels::table::LabelTable;
use koios_model::prefetch::prefetch;
use koios_model::{Labels, METRIC_NAME, MemoryUse, NoMemory, SampleColumns, cooperative};
use koios_promql::{EvalError, SeriesReader, SeriesSet};

use crate::samples::interned_labels::{LabelMaker, edit_labels};
use crate::samples::merge::{MergedList, MergedSeries, merge_equal};
use crate::samples::replica_labels::unmarked;
use crate::samples::sample_reader::SampleReader;

/// Series in the order of the labels that a result shows, each with all its copies and replicas.
#[derive(Debug, Default)]
pub struct SelectedSeries {
    list: InternedList,
    order: LabelOrder,
    /// Whether `order` is that of all labels.
    is_ordered: bool,
    /// Whether series with different hashes may show the same labels.
    pub(crate) is_ambiguous: bool,
    /// `Replica::labels_hash` of each of `list`. May be empty if all are 0.
    replicas: Vec<u32>,
    options: ReadOptions,
    /// Raised while the series are read.
    pub(crate) overlap: NeededOverlap,
}

/// The greatest `ReplicaReader::overlap_ms` of some series. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct NeededOverlap(Arc<AtomicI64>);

impl NeededOverlap {
    pub(crate) fn raise(&self, ms: i64) {
        self.0.fetch_max(ms, Relaxed);
    }

    /// In milliseconds.
    pub fn get(&self) -> i64 {
        self.0.load(Relaxed)
    }
}

/// What series are made of.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SeriesContent {
    /// The coarsest resolution, milliseconds between samples; 0 if all is raw.
    pub resolution_ms: i64,
    /// Whether another producer wrote some of the series.
    pub has_other_producers: bool,
    /// Whether a replica has to be followed, so that the samples depend on where the query begins.
    pub needs_choice: bool,
}

impl SeriesContent {
    /// What these series and further ones are made of.
    #[must_use]
    pub(crate) fn and(self, other: Self) -> Self {
        Self {
            resolution_ms: self.resolution_ms.max(other.resolution_ms),
            has_other_producers: self.has_other_producers || other.has_other_producers,
            needs_choice: self.needs_choice || other.needs_choice,
        }
    }
}

impl SelectedSeries {
    /// Gives stored series the labels that `reader` shows, and sorts them as far as it needs that. `has_keys`: their hashes
    /// leave out the replica labels.
    pub fn new(mut list: InternedList, reader: &SampleReader, has_keys: bool) -> Self {
        let last_slot = list.series.iter().map(|series| unmarked(series.slot)).max().unwrap_or_default();
        let names = reader.label_names(last_slot);
        let (mut replicas, mut is_ambiguous) = (Vec::new(), false);
        if !names.is_empty() {
            replicas = edit_labels(&mut list, &names, &mut |stored, slot| {
                is_ambiguous |= reader.is_ambiguous(&stored, slot);
                reader
                    .shown_labels(stored, slot)
                    .inspect(|(_, replica)| is_ambiguous |= *replica != 0 && !has_keys)
            });
        }
        if last_slot.is_foreign() {
            list.series.iter_mut().for_each(|series| series.slot = unmarked(series.slot));
        }
        if let Some(shard) = &reader.shard {
            let (mut maker, mut all) =
                (LabelMaker::new(&list, shard.by.then_some(&shard.labels)), replicas.into_iter());
            replicas = Vec::new();
            list = list.filtered(|series| {
                cooperative::yield_now();
                let is_kept = shard.contains(&maker.labels_of(series));
                replicas.extend(all.next().filter(|_| is_kept));
                is_kept
            });
        }
        let counted_by = reader.counted_by.as_deref().filter(|_| !is_ambiguous);
        let (order, is_ordered) = (LabelOrder::new(&list, counted_by), counted_by.is_none());
        let (options, overlap) = (reader.options.clone(), NeededOverlap::default());
        Self { list, order, is_ordered, is_ambiguous, replicas, options, overlap }
    }

    /// What the series are made of. A damaged chunk is reported when it is read, not here.
    pub(crate) fn content(&self) -> SeriesContent {
        let chunks = self.list.series.iter().flat_map(|series| self.list.chunks_of(series));
        let differs = |copies: &[u32]| {
            copies[1..].iter().any(|at| !is_one_observer(self.replica(copies[0]), self.replica(*at)))
        };
        let has_other_producers = self.list.series.iter().any(|series| series.slot.is_foreign());
        SeriesContent {
            resolution_ms: chunks.map(|chunk| resolution(chunk).unwrap_or(0)).max().unwrap_or(0),
            has_other_producers,
            needs_choice: (has_other_producers || !self.replicas.is_empty())
                && self.order.iter().any(differs),
        }
    }

    /// Their number, and the size of their chunks in bytes.
    pub(crate) fn size(&self) -> (u64, u64) {
        (self.len() as u64, self.list.chunk_bytes())
    }

    /// Each series with all its labels.
    pub(crate) fn iter(&self) -> impl Iterator<Item = MergedSeries> {
        let mut maker = LabelMaker::new(&self.list, None);
        self.order.iter().map(move |copies| {
            cooperative::yield_now();
            let mut replicas = Replicas::new(self.replica(copies[0]), self.chunks(copies[0]).to_vec());
            copies[1..].iter().for_each(|&at| replicas.add(self.replica(at), self.chunks(at).to_vec()));
            replicas.sort();
            MergedSeries { labels: maker.labels_of(self.series(copies[0])), replicas }
        })
    }

    /// All labels of each series.
    pub(crate) fn labels(&self) -> impl Iterator<Item = Labels> {
        let mut maker = LabelMaker::new(&self.list, None);
        (0..self.len())
            .inspect(|_| cooperative::yield_now())
            .map(move |at| maker.labels_of(self.first_copy(at)))
    }

    /// The series with all their labels, sorted.
    ///
    /// # Errors
    /// When there is no `memory` for them.
    pub fn into_list(self, memory: &MemoryUse) -> Result<MergedList, NoMemory> {
        memory.add((self.len() * size_of::<MergedSeries>() + size_of_val(&*self.list.chunks)) as u64)?;
        let charged = |series: MergedSeries| memory.add(series.labels.heap_bytes() as u64).map(|()| series);
        let mut series = self.iter().map(charged).collect::<Result<_, _>>()?;
        if !self.is_ordered {
            merge_equal(&mut series);
        }
        Ok(MergedList { series, reader: SampleReader { options: self.options, ..SampleReader::default() } })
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
}

impl From<MergedList> for SelectedSeries {
    fn from(MergedList { series, reader }: MergedList) -> Self {
        let mut replicas = Vec::new();
        let copies = series.into_iter().flat_map(|series| -> Vec<SeriesChunks> {
            replicas.extend(series.replicas.parts().map(|(replica, _)| replica.labels_hash));
            series.into_parts()
        });
        let sorted = Self::new(copies.collect(), &SampleReader::default(), false);
        Self { replicas, options: reader.options, ..sorted }
    }
}

impl SeriesSet for SelectedSeries {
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
        let tables = self.list.tables.clone();
        let order = LabelOrder::new(&InternedList { series, tables, ..InternedList::default() }, None);
        order.series_of(0..order.len()).iter().map(|&at| at as usize).collect()
    }

    fn reader<'a>(&'a self, labels: Option<&'a [String]>) -> Box<dyn SeriesReader + 'a> {
        Box::new(SelectedReader {
            set: self,
            maker: LabelMaker::new(&self.list, labels),
            samples: ReplicaReader::default(),
        })
    }
}

struct SelectedReader<'a> {
    set: &'a SelectedSeries,
    maker: LabelMaker<'a>,
    samples: ReplicaReader<'a>,
}

impl SelectedReader<'_> {
    /// Prefetches the series after `at`, which are scattered over memory. Each step reads what the one before has fetched.
    #[inline]
    fn prefetch_after(&self, at: usize) {
        let set = self.set;
        let copies = |at: usize| if at < set.len() { set.order.series_of(at..at + 1) } else { &[] };
        let first = |at: usize| copies(at).first().map(|position| set.series(*position));
        for &position in copies(at + 4) {
            prefetch(set.series(position));
            set.replicas.get(position as usize).inspect(|replica| prefetch(*replica));
        }
        first(at + 3).inspect(|series| prefetch(set.list.pairs_of(series).1));
        first(at + 2).inspect(|series| self.maker.guess_pairs(series, LabelTable::prefetch_entry));
        first(at + 1).inspect(|series| self.maker.guess_pairs(series, LabelTable::prefetch_value));
        copies(at + 2).iter().for_each(|position| prefetch(set.chunks(*position)));
        let chunks = copies(at + 1).iter().filter_map(|position| set.chunks(*position).first());
        chunks.for_each(|chunk| prefetch(&*chunk.data));
    }
}

impl SeriesReader for SelectedReader<'_> {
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
        self.prefetch_after(at);
        let (set, copies) = (self.set, self.set.order.series_of(at..at + 1));
        let series = set.series(copies[0]);
        let is_up = || {
            let (table, pairs) = set.list.pairs_of(series);
            pairs.iter().map(|&id| table.text(id)).find(|pair| pair.0 >= METRIC_NAME)
                == Some((METRIC_NAME, "up"))
        };
        let copies = copies.iter().map(|&position| (set.replica(position), set.chunks(position)));
        self.samples
            .read(copies, is_up, &set.options, mint, maxt, out)
            .map_err(|e| EvalError::Source(format!("{}: {e}", set.list.labels_of(series))))?;
        if self.samples.overlap_ms() > set.overlap.get() {
            set.overlap.raise(self.samples.overlap_ms());
        }
        Ok(self.maker.labels_of(series))
    }
}

#[cfg(test)]
mod tests {
    use koios_model::ReplicaSlot;

    use super::*;
    use crate::samples::replica_labels::{ReplicaLabels, marked};

    #[test]
    fn own_series_lose_only_labels_that_were_named_and_never_get_one_overwritten() {
        let series = |name: &str, replica: &str, slot| SeriesChunks {
            labels: Labels::from_pairs([("__name__", name), ("replica", replica)]),
            slot,
            chunks: Vec::new(),
        };
        let (own, other, foreign) = (ReplicaSlot(0), ReplicaSlot(1), ReplicaSlot::FOREIGN);
        let stored = InternedList::from_iter([
            series("pushed", "a", own),
            series("pushed", "b", own),
            series("pushed", "b", other),
            series("scraped", "", other),
            series("thanos", "a", foreign),
            series("thanos", "b", foreign),
            series("wide", "a", marked(foreign)),
            series("wide", "b", marked(ReplicaSlot::LIVE)),
        ]);
        let shown = |is_named, keep_replicas| {
            let replica_labels =
                ReplicaLabels { names: ["replica".into()].into(), is_named, ..Default::default() };
            let reader = SampleReader { replica_labels, keep_replicas, ..SampleReader::default() };
            let list = SelectedSeries::new(stored.clone(), &reader, false);
            Vec::from_iter(list.iter().map(|s| s.labels.to_string().replace('"', ""))).join(" ")
        };
        assert_eq!(
            shown(false, false),
            "pushed{replica=a} pushed{replica=b} scraped thanos wide{replica=a} wide{replica=b}"
        );
        assert_eq!(shown(true, false), "pushed scraped thanos wide");
        let apart = "pushed{replica=a} pushed{replica=b} scraped{replica=1} thanos{replica=a} thanos{replica=b} \
            wide{replica=a} wide{replica=b}";
        assert_eq!(shown(true, true), apart);
    }
}
