//! Reads the series of a block without making their labels.
//!
//! A label is a pair of symbols in the index. The text of each distinct pair is looked up once, and a series is a list
//! of positions among these pairs. `symbol_series` merges such lists. Invariant: a list has the series, the chunks and
//! the checks of `FragmentReader::read_block`.

use std::cmp::Ordering;
use std::ops::Range;

use hashbrown::HashMap;
use koios_block::{Block, BlockError, ChunkRef};
use koios_chunk::{Chunk, SeriesChunks};
use koios_model::{Labels, ReplicaSlot, cooperative};
use koios_store::served_block::override_external_labels;

/// The symbols of a name and a value.
type Symbols = (u64, u64);

/// Names and values of labels in one string, by position.
#[derive(Clone, Debug, Default)]
pub(super) struct PairTexts {
    text: String,
    /// Where the name and the value of each pair are.
    pub spans: Vec<(Range<usize>, Range<usize>)>,
}

impl PairTexts {
    /// Adds a pair. It shares its name with the pair before, if that has the same.
    pub fn push(&mut self, (name, value): (&str, &str)) {
        let same = self.spans.last().map(|last| last.0.clone()).filter(|at| self.text[at.clone()] == *name);
        let mut add = |part: &str| {
            self.text.push_str(part);
            self.text.len() - part.len()..self.text.len()
        };
        self.spans.push((same.unwrap_or_else(|| add(name)), add(value)));
    }

    pub fn get(&self, id: u32) -> (&str, &str) {
        let (name, value) = self.spans[id as usize].clone();
        (&self.text[name], &self.text[value])
    }

    pub fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        (0..self.spans.len() as u32).map(|id| self.get(id))
    }

    /// The positions of the pairs with this name. The pairs must be sorted.
    pub fn with_name(&self, name: &str) -> Range<u32> {
        let from = self.spans.partition_point(|(at, _)| self.text[at.clone()] < *name);
        let until = self.spans.partition_point(|(at, _)| self.text[at.clone()] <= *name);
        from as u32..until as u32
    }

    /// Compares a label set with that of pairs that are in label order.
    pub fn compare(&self, labels: &Labels, ids: &[u32]) -> Ordering {
        labels.iter().cmp(ids.iter().map(|id| self.get(*id)))
    }

    /// The label set of pairs that are in label order.
    pub fn labels(&self, ids: &[u32]) -> Labels {
        Labels::from_sorted(ids.iter().map(|id| self.get(*id)))
    }
}

/// Series of one block.
#[derive(Clone, Debug, Default)]
pub struct SymbolList {
    pub(super) slot: ReplicaSlot,
    /// Labels that all series get in addition. They replace stored ones of the same name.
    pub(super) external: Labels,
    /// The stored labels, in the order of their symbols.
    pub(super) pairs: PairTexts,
    /// The labels of all series, as positions in `pairs`.
    pub(super) ids: Vec<u32>,
    /// For each series, its part of `ids` and its chunks.
    pub(super) series: Vec<(Range<usize>, Vec<Chunk>)>,
}

impl SymbolList {
    /// The chunks of each series.
    pub(crate) fn chunks(&self) -> impl Iterator<Item = &[Chunk]> {
        self.series.iter().map(|(_, chunks)| &chunks[..])
    }

    /// Memory of the labels, bytes.
    pub(crate) fn label_bytes(&self) -> u64 {
        (self.pairs.text.len() + size_of_val(&*self.pairs.spans) + size_of_val(&*self.ids)) as u64
    }

    /// The series with all their labels.
    pub(crate) fn into_list(self) -> Vec<SeriesChunks> {
        let with_labels = |(at, chunks): (Range<usize>, _)| {
            cooperative::yield_now();
            let labels = override_external_labels(&self.external, self.pairs.labels(&self.ids[at]));
            SeriesChunks { labels, slot: self.slot, chunks }
        };
        self.series.into_iter().map(with_labels).collect()
    }
}

/// Makes a `SymbolList`, series by series.
pub(crate) struct SymbolReader<'a> {
    block: &'a Block,
    /// Until `finish`, its `ids` count the pairs in the order in which they appeared.
    list: SymbolList,
    ids: HashMap<Symbols, u32>,
    /// The labels of the series before. Neighbours share many.
    previous: Vec<(Symbols, u32)>,
    symbols: Vec<Symbols>,
    refs: Vec<ChunkRef>,
}

impl<'a> SymbolReader<'a> {
    pub fn new(block: &'a Block, external: Labels) -> Self {
        let list = SymbolList { slot: block.slot(), external, ..SymbolList::default() };
        Self { block, list, ids: HashMap::new(), previous: Vec::new(), symbols: Vec::new(), refs: Vec::new() }
    }

    /// Adds a series if it has chunks in the inclusive range, and returns these.
    pub fn add(&mut self, number: u32, (mint, maxt): (i64, i64)) -> Result<Option<&[Chunk]>, BlockError> {
        self.block.index().numbered_series(number, &mut self.symbols, &mut self.refs)?;
        self.refs.retain(|at| at.min_time <= maxt && mint <= at.max_time);
        let chunks = self.block.read_chunks(number, &self.refs)?;
        if chunks.is_empty() {
            return Ok(None);
        }
        let from = self.list.ids.len();
        for (i, &symbols) in self.symbols.iter().enumerate() {
            if self.previous.get(i).is_none_or(|known| known.0 != symbols) {
                let next = self.ids.len() as u32;
                let known = (symbols, *self.ids.entry(symbols).or_insert(next));
                match self.previous.get_mut(i) {
                    Some(pair_index) => *pair_index = known,
                    None => self.previous.push(known),
                }
            }
            self.list.ids.push(self.previous[i].1);
        }
        self.list.series.push((from..self.list.ids.len(), chunks));
        Ok(self.list.series.last().map(|(_, chunks)| &chunks[..]))
    }

    /// Looks up the symbols, and checks the labels of all series.
    pub fn finish(self) -> Result<SymbolList, BlockError> {
        let (index, mut list) = (self.block.index(), self.list);
        let damaged = || BlockError::Damaged {
            file: "index".to_owned(),
            offset: index.series_section().start,
            what: "labels of a series are not sorted or have an empty value",
        };
        let mut distinct = Vec::from_iter(self.ids);
        distinct.sort_unstable();
        let of_names = distinct.chunk_by(|a, b| a.0.0 == b.0.0);
        let of_names = of_names.map(|pairs| Ok((index.symbol(pairs[0].0.0)?, pairs)));
        let mut of_names = of_names.collect::<Result<Vec<_>, BlockError>>()?;
        of_names.sort_by_key(|(name, _)| *name);
        // For each pair: the rank of its name, and its position.
        let mut spans = vec![(0, 0); distinct.len()];
        for (name, pairs) in &of_names {
            let rank = of_names.partition_point(|(other, _)| other < name);
            for ((_, value), id) in *pairs {
                cooperative::yield_now();
                spans[*id as usize] = (rank, list.pairs.spans.len() as u32);
                let value = Some(index.symbol(*value)?).filter(|value| !value.is_empty());
                list.pairs.push((name, value.ok_or_else(damaged)?));
            }
        }
        for (at, _) in &list.series {
            let ids = &mut list.ids[at.clone()];
            if !ids.is_sorted_by(|a, b| spans[*a as usize].0 < spans[*b as usize].0) {
                return Err(damaged());
            }
            ids.iter_mut().for_each(|id| *id = spans[*id as usize].1);
        }
        Ok(list)
    }
}
