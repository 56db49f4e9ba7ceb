//! Writes an index again without the symbols that none of its series has, so that nothing is left of deleted series.
//!
//! A merge has to announce its symbols before it knows which series stay. Memory: two bits for each symbol.

use std::fs;
use std::path::Path;

use super::tables::Symbols;
use super::{INDEX_FILE, IndexReader, MergeIndexWriter};
use crate::error::BlockError;
use crate::mmap::WINDOW_BYTES;

/// The index with the numbers of all symbols, while the other one is written.
const FIRST_INDEX_FILE: &str = "index.spool";
/// Number of symbols after which their pages are released from memory.
const RELEASE_SYMBOLS: usize = 1 << 14;

/// A set of symbol numbers.
#[derive(Default)]
pub(super) struct SymbolSet {
    bits: Vec<u64>,
    pub count: u64,
}

impl SymbolSet {
    pub fn add(&mut self, symbol: u32) {
        let word = symbol as usize / 64;
        let bit = 1 << (symbol % 64);
        if word >= self.bits.len() {
            self.bits.resize(word + 1, 0);
        }
        self.count += u64::from(self.bits[word] & bit == 0);
        self.bits[word] |= bit;
    }

    fn contains(&self, symbol: usize) -> bool {
        self.bits.get(symbol / 64).is_some_and(|word| word >> (symbol % 64) & 1 == 1)
    }

    /// Gives each member its position, counted from 1.
    fn numbering(&self) -> impl Fn(u64) -> u32 {
        let totals =
            self.bits.iter().scan(0, |sum, word| Some(std::mem::replace(sum, *sum + word.count_ones())));
        let before = Vec::from_iter(totals);
        move |symbol| {
            let word = symbol as usize / 64;
            let in_word = self.bits.get(word).map(|bits| (bits << (63 - symbol % 64)).count_ones());
            in_word.map_or(0, |count| before[word] + count)
        }
    }
}

/// Replaces the index in `dir`. Returns the size of the file and that of its largest series entry, bytes.
pub(super) fn keep_only(used: &SymbolSet, symbols: &Symbols, dir: &Path) -> Result<(u64, u64), BlockError> {
    let first = dir.join(FIRST_INDEX_FILE);
    fs::rename(dir.join(INDEX_FILE), &first).map_err(BlockError::io("rename", &first))?;
    let index = IndexReader::open_file(&first)?;
    fs::remove_file(&first).map_err(BlockError::io("remove", &first))?;
    let texts = symbols.iter().enumerate().filter_map(|(symbol, text)| {
        if symbol % RELEASE_SYMBOLS == 0 {
            symbols.bytes.release_all_pages();
        }
        (used.contains(symbol) || text.is_err()).then_some(text)
    });
    let mut writer = MergeIndexWriter::create(dir, texts)?;
    let new_number = used.numbering();
    let mut old = Vec::new();
    let mut new = Vec::new();
    let mut chunks = Vec::new();
    let mut released = 0;
    for series in index.all_series()? {
        koios_model::cooperative::yield_now();
        index.numbered_series(series, &mut old, &mut chunks)?;
        new.clear();
        new.extend(old.iter().map(|(name, value)| (new_number(*name), new_number(*value))));
        writer.add_series(&new, &chunks)?;
        if index.offset(series) - released > WINDOW_BYTES {
            released = index.offset(series);
            index.release_pages();
        }
    }
    index.release_pages();
    let series_max = writer.series_max;
    Ok((writer.finish()?, series_max))
}
