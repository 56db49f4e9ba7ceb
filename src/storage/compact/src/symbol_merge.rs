//! Merges the symbols of several blocks into one sorted table, and maps the references of each block to it.
//!
//! Labels are compared and written by these common references, so each symbol is read once per block. Memory per block:
//! one bit for each common symbol and two for each of its own. An index of version 1 has unsorted symbols and needs a
//! pointer to each as well.

use koios_block::{Block, BlockError, IndexReader, SequentialReader};
use koios_model::METRIC_NAME;

use crate::error::CompactError;

/// Bytes of each block's symbols that are in memory at a time.
const READ_MAX: usize = 1 << 20;

/// Maps the symbol references of one block to the common ones.
pub(crate) struct SymbolMap<'a> {
    index: &'a IndexReader,
    positions: RankBitmap,
    /// The sorted symbols of an index that does not sort them.
    sorted: Option<Vec<&'a str>>,
}

impl SymbolMap<'_> {
    /// The common reference for the block's reference `name`; 0 is the empty string.
    pub(crate) fn get(&self, name: u64) -> Result<u32, BlockError> {
        let position = match &self.sorted {
            None => usize::try_from(name).ok(),
            Some(sorted) => sorted.binary_search(&self.index.symbol(name)?).ok(),
        };
        position.and_then(|p| self.positions.get(p)).ok_or_else(|| BlockError::Damaged {
            file: "index".to_owned(),
            offset: 0,
            what: "a series names a symbol that does not exist",
        })
    }
}

/// The symbol maps of several blocks.
pub(crate) struct SymbolMaps<'a> {
    /// By block.
    pub(crate) numbers: Vec<SymbolMap<'a>>,
    /// The label of series of `up`, by common numbers; 0 where no block has it.
    pub(crate) up: (u32, u32),
}

/// Iterates over the symbols of several blocks in order, each once, without the empty one, and builds their maps.
pub(crate) struct SymbolMerger<'a> {
    sources: Vec<SymbolSource<'a>>,
    count: u32,
    up: (u32, u32),
    /// Bytes read since the mapped pages of the sources were last released.
    read: usize,
}

struct SymbolSource<'a> {
    block: &'a Block,
    reader: SequentialReader<'a>,
    numbers: SymbolMap<'a>,
    rest: Box<dyn Iterator<Item = Result<&'a str, BlockError>> + 'a>,
    head: Option<&'a str>,
}

impl SymbolSource<'_> {
    fn load(&mut self) -> Result<(), CompactError> {
        let before = self.head.take();
        self.head =
            self.rest.next().transpose().map_err(CompactError::source_error(self.block.meta().ulid))?;
        match (before, self.head) {
            (Some(before), Some(now)) if before >= now => {
                let what = "symbols are not sorted";
                let source = BlockError::Damaged { file: "index".to_owned(), offset: 0, what };
                Err(CompactError::Source { id: self.block.meta().ulid, source })
            }
            _ => Ok(()),
        }
    }
}

impl<'a> SymbolMerger<'a> {
    pub(crate) fn new(blocks: &[&'a Block]) -> Result<Self, CompactError> {
        let mut sources = Vec::with_capacity(blocks.len());
        for &block in blocks {
            let index = block.index();
            let mut sorted = None;
            if !index.has_numbered_symbols() {
                let texts: Result<Vec<&str>, _> = index.symbols().collect();
                let texts = sorted.insert(texts.map_err(CompactError::source_error(block.meta().ulid))?);
                texts.sort_unstable();
                texts.dedup();
            }
            let rest: Box<dyn Iterator<Item = _>> = match &sorted {
                Some(texts) => Box::new(texts.clone().into_iter().map(Ok)),
                None => Box::new(index.symbols()),
            };
            let numbers = SymbolMap { index, positions: RankBitmap::default(), sorted };
            let reader = SequentialReader::new(block, READ_MAX as u64);
            let mut source = SymbolSource { block, reader, numbers, rest, head: None };
            source.load()?;
            if source.head == Some("") {
                source.numbers.positions.push(0);
                source.load()?;
            }
            sources.push(source);
        }
        Ok(Self { sources, count: 0, up: (0, 0), read: 0 })
    }

    /// The next symbol in sorted order.
    pub(crate) fn next(&mut self) -> Result<Option<&'a str>, CompactError> {
        // There are few sources and they share most symbols, so a scan is faster than a heap.
        let Some(text) = self.sources.iter().filter_map(|s| s.head).min() else { return Ok(None) };
        self.count += 1;
        match text {
            METRIC_NAME => self.up.0 = self.count,
            "up" => self.up.1 = self.count,
            _ => {}
        }
        for source in self.sources.iter_mut().filter(|s| s.head == Some(text)) {
            source.numbers.positions.push(self.count);
            source.load()?;
        }
        self.read += text.len();
        if self.read > READ_MAX {
            self.sources.iter().for_each(|s| s.reader.release_pages());
            self.read = 0;
        }
        Ok(Some(text))
    }

    /// Reads the remaining symbols and returns the maps.
    pub(crate) fn into_maps(mut self) -> Result<SymbolMaps<'a>, CompactError> {
        while self.next()?.is_some() {}
        Ok(SymbolMaps { numbers: self.sources.into_iter().map(|s| s.numbers).collect(), up: self.up })
    }
}

/// An ascending list of numbers as a set of bits, with every 16th number beside it.
#[derive(Default)]
struct RankBitmap {
    bits: Vec<u64>,
    samples: Vec<u32>,
    count: usize,
}

const STRIDE: usize = 16;

impl RankBitmap {
    /// Adds a number above all that are there.
    fn push(&mut self, number: u32) {
        if self.count.is_multiple_of(STRIDE) {
            self.samples.push(number);
        }
        self.bits.resize(number as usize / 64 + 1, 0);
        if let Some(word) = self.bits.last_mut() {
            *word |= 1 << (number % 64);
        }
        self.count += 1;
    }

    /// The number at a position, counted from 0.
    fn get(&self, position: usize) -> Option<u32> {
        if position >= self.count {
            return None;
        }
        let start = *self.samples.get(position / STRIDE)? as usize;
        let (mut at, mut left) = (start / 64, (position % STRIDE) as u32);
        let mut word = self.bits[at] >> (start % 64) << (start % 64);
        while word.count_ones() <= left {
            left -= word.count_ones();
            at += 1;
            word = *self.bits.get(at)?;
        }
        (0..left).for_each(|_| word &= word - 1);
        Some(at as u32 * 64 + word.trailing_zeros())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn places_are_a_list(steps in prop::collection::vec(prop_oneof![9 => 1..3u32, 1 => 1..400u32], 0..200)) {
            let numbers: Vec<u32> = steps.iter().scan(0, |n, step| { *n += step; Some(*n - 1) }).collect();
            let mut positions = RankBitmap::default();
            numbers.iter().for_each(|n| positions.push(*n));
            let back: Vec<u32> = (0..).map_while(|p| positions.get(p)).collect();
            prop_assert_eq!(back, numbers);
        }
    }
}
