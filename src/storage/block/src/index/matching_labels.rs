//! The label names and values of some series, without making their labels.
//!
//! They are collected as symbols from the entries of the series. If the series are many and spread over the index, the
//! postings lists of a label are fewer bytes to read: a value occurs if its list has one of the series. Invariant: both
//! ways give the same values, and the choice depends only on the header of the index and the numbers of the series.

use std::ops::Range;

use super::IndexReader;
use crate::error::BlockError;

/// Reading an entry takes about as long as looking at this many numbers in postings lists.
const NUMBERS_PER_ENTRY: u64 = 64;
/// The lists of a label have at most this size for each series, which they have if no two series share a value.
const LIST_BYTES_MAX: u64 = 16;

/// The values of a label, each with the estimated byte range of its postings list.
type ValueLists<'a> = Vec<(&'a str, Range<u64>)>;

impl IndexReader {
    /// The lists in which `values_of` looks; `None` if it reads the entries of the series instead.
    pub(crate) fn value_lists(
        &self,
        name: &str,
        numbers: &[u32],
    ) -> Result<Option<ValueLists<'_>>, BlockError> {
        let mut lists = Vec::new();
        let Some((first, last)) = numbers.first().zip(numbers.last()).filter(|_| self.has_label(name)) else {
            return Ok(Some(lists));
        };
        let all = self.series_estimate()?;
        let entries = self.offset(*first)..self.offset(*last);
        let is_cheaper = numbers.len() as u64 * NUMBERS_PER_ENTRY >= all
            && entries.end - entries.start > all.saturating_mul(LIST_BYTES_MAX);
        // Version 1 tells nothing about the sizes of lists. A number beyond the file is reported with its entry.
        if !is_cheaper || !self.has_numbered_symbols() || entries.end >= self.byte_len() {
            return Ok(None);
        }
        self.table.scan(name, "", |value, list| {
            lists.push((value, list));
            true
        })?;
        Ok(Some(lists))
    }

    /// The values of a label in the series with these ascending numbers, sorted.
    pub(crate) fn values_of(&self, name: &str, numbers: &[u32]) -> Result<Vec<String>, BlockError> {
        let Some(lists) = self.value_lists(name, numbers)? else {
            return self.texts_in_entries(Some(name), numbers);
        };
        let mut bits = Vec::new();
        for &number in numbers.iter().rev().filter(|_| !lists.is_empty()) {
            bits.resize(bits.len().max(number as usize / 64 + 1), 0u64);
            bits[number as usize / 64] |= 1 << (number % 64);
        }
        let is_selected =
            |number: u32| bits.get(number as usize / 64).is_some_and(|b| b >> (number % 64) & 1 == 1);
        let mut values = Vec::new();
        for (value, list) in lists {
            if self.postings_list(list.start)?.iter().any(|word| is_selected(u32::from_be_bytes(*word))) {
                values.push(value.to_owned());
            }
        }
        Ok(values)
    }

    /// The values of a label, or without one the label names, in the entries of some series, sorted.
    pub(crate) fn texts_in_entries(
        &self,
        label: Option<&str>,
        numbers: &[u32],
    ) -> Result<Vec<String>, BlockError> {
        // The names of the series before, and whether each is that of the label.
        let (mut names, mut found) = (Vec::<(u64, bool)>::new(), Vec::new());
        for &number in numbers {
            let mut entry = self.entry(number)?;
            for i in 0..entry.uvarint()? as usize {
                let (name, value) = (entry.uvarint()?, entry.uvarint()?);
                if names.get(i).is_none_or(|known| known.0 != name) {
                    names.truncate(i);
                    names.push((name, label == Some(self.symbol(name)?)));
                    found.extend(label.is_none().then_some(name));
                }
                if names[i].1 {
                    found.extend((found.last() != Some(&value)).then_some(value));
                    break;
                }
            }
        }
        found.sort_unstable();
        found.dedup();
        let texts = found.into_iter().map(|symbol| self.symbol(symbol).map(str::to_owned));
        let mut texts = texts.collect::<Result<Vec<_>, _>>()?;
        // Symbols of version 1 have no order.
        texts.sort();
        Ok(texts)
    }
}
