//! Series of the head that the engine reads with interned labels, instead of getting a list with the labels of all.
//!
//! When all series of a select are in this node's head and none is a copy or a replica of another, nothing has to be
//! merged. Labels are then made only as far as the engine asks for them. Owns that case; everything else is `merge`.
//! Invariant: the engine reads the same series in the same order as from a list.

use std::hint::black_box;
use std::ops::Range;

use koios_chunk::{InternedList, InternedSeries, SeriesChunks};
use koios_model::label_table::PairId;
use koios_model::{Labels, MemoryUse, NoMemory, SampleColumns, cooperative};
use koios_promql::{EvalError, SeriesReader, SeriesSet};

use crate::samples::label_order::sort_by_labels;
use crate::samples::sample_reader::SampleReader;

/// A reader remembers two to the power of this many label sets.
const KNOWN_BITS: u32 = 9;
/// Series that a reader loads into the cache of the processor at a time.
const PRELOADED: usize = 64;

/// Series in label order, each with other labels.
#[derive(Debug)]
pub struct HeadSeries(InternedList);

impl HeadSeries {
    /// Sorts the series. Returns them as they are if `reader` has to merge some or to change their labels. Tenants,
    /// shards and unmerged replicas are for the caller to rule out.
    pub(crate) fn new(mut list: InternedList, reader: &SampleReader) -> Result<Self, InternedList> {
        let names = reader.replica_labels.of_own_series();
        let mut replica_labels = LabelReader::new(&list, Some(names));
        let mut is_replica = |series: &InternedSeries| {
            series.slot.is_foreign() || (!names.is_empty() && !replica_labels.labels_of(series).is_empty())
        };
        let is_plain = list.series.chunks(1 << 12).all(|piece| {
            cooperative::yield_now();
            !piece.iter().any(&mut is_replica)
        });
        if is_plain && sort_by_labels(&mut list, reader.counted_by.as_deref()) {
            Ok(Self(list))
        } else {
            Err(list)
        }
    }

    /// The series with all their labels.
    pub(crate) fn into_list(self) -> Vec<SeriesChunks> {
        self.0.into_series().inspect(|_| cooperative::yield_now()).collect()
    }
}

/// Sorts series and makes all their labels, which takes from `memory`. Sorted lists are cheap to merge.
pub(crate) fn sorted_list(mut list: InternedList, memory: &MemoryUse) -> Result<Vec<SeriesChunks>, NoMemory> {
    sort_by_labels(&mut list, None);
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
        self.0.series.len()
    }

    fn is_sorted(&self) -> bool {
        true
    }

    fn reader<'a>(&'a self, labels: Option<&'a [String]>) -> Box<dyn SeriesReader + 'a> {
        Box::new(LabelReader::new(&self.0, labels))
    }
}

/// Makes label sets that have only some names. Series with the same pairs of these names share one set.
struct LabelReader<'a> {
    list: &'a InternedList,
    /// `None` means all.
    names: Option<&'a [String]>,
    /// A bit for the length of each name, which rules out most other names without a look at their text.
    lengths: u64,
    /// The pairs of the current series that have these names, and then its table.
    key: Vec<PairId>,
    /// Recent keys with their label sets, by the hash of the key. Empty until the first one.
    known: Vec<Option<(Vec<PairId>, Labels)>>,
    /// Positions of the series that were preloaded last.
    preloaded: Range<usize>,
}

fn length_bit(name: &str) -> u64 {
    1 << (name.len() % 64)
}

impl<'a> LabelReader<'a> {
    fn new(list: &'a InternedList, names: Option<&'a [String]>) -> Self {
        let lengths = names.unwrap_or_default().iter().fold(0, |bits, name| bits | length_bit(name));
        Self { list, names, lengths, key: Vec::new(), known: Vec::new(), preloaded: 0..0 }
    }

    /// Touches the chunks and labels of the series from `at` on. In label order they are scattered over memory. The
    /// loads of such short loops overlap, while reading one series after the other would wait for each of them.
    fn preload(&mut self, at: usize) {
        let list = self.list;
        self.preloaded = at..list.series.len().min(at + PRELOADED);
        let series = &list.series[self.preloaded.clone()];
        let mut touched = 0;
        for one in series {
            let (pairs, chunks) = (list.pairs_of(one).1, list.chunks_of(one));
            touched ^= (pairs.first().unwrap_or(&0) ^ pairs.last().unwrap_or(&0)) as usize;
            touched ^= chunks.first().map_or(0, |chunk| chunk.min_time as usize ^ chunk.data.len());
        }
        for data in series.iter().flat_map(|one| list.chunks_of(one)).map(|chunk| &chunk.data[..]) {
            touched ^= usize::from(data.first().unwrap_or(&0) ^ data.last().unwrap_or(&0));
        }
        for (table, pairs) in series.iter().map(|one| list.pairs_of(one)) {
            let values = pairs.iter().map(|&id| table.text(id).1);
            touched = match self.names {
                Some(_) => values.fold(touched, |touched, value| touched ^ value.len()),
                None => values
                    .fold(touched, |touched, value| touched ^ usize::from(value.bytes().next().unwrap_or(0))),
            };
        }
        black_box(touched);
    }

    fn labels_of(&mut self, series: &InternedSeries) -> Labels {
        let (table, pairs) = self.list.pairs_of(series);
        let Some(names) = self.names else { return table.labels(pairs) };
        let is_wanted = |name: &str| self.lengths & length_bit(name) != 0 && names.iter().any(|n| n == name);
        self.key.clear();
        self.key.extend(pairs.iter().filter(|&&id| is_wanted(table.text(id).0)));
        self.key.push(series.table.into());
        let hash = self.key.iter().fold(0u32, |hash, id| (hash ^ id).wrapping_mul(0x9e37_79b9));
        self.known.resize(1 << KNOWN_BITS, None);
        let known = &mut self.known[(hash >> (32 - KNOWN_BITS)) as usize];
        if let Some((_, labels)) = known.as_ref().filter(|(key, _)| key.iter().eq(&self.key)) {
            return labels.clone();
        }
        let labels = table.labels(&self.key[..self.key.len() - 1]);
        // The key that is replaced serves as the next buffer.
        let replaced = known.replace((std::mem::take(&mut self.key), labels.clone()));
        self.key = replaced.map(|(key, _)| key).unwrap_or_default();
        labels
    }
}

impl SeriesReader for LabelReader<'_> {
    fn labels(&mut self, at: usize) -> Result<Labels, EvalError> {
        let list = self.list;
        Ok(self.labels_of(&list.series[at]))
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
        let (list, series) = (self.list, &self.list.series[at]);
        for chunk in list.chunks_of(series).iter().filter(|chunk| chunk.overlaps(mint, maxt)) {
            chunk
                .read(mint, maxt, out)
                .map_err(|e| EvalError::Source(format!("{}: {e}", list.labels_of(series))))?;
        }
        Ok(self.labels_of(series))
    }
}
