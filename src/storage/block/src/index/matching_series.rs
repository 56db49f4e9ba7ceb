//! Finds the series of a block that satisfy matchers, in time that follows the most selective one.
//!
//! A matcher is applied either by its postings lists, or by testing the entries of the series that are left. The lists of a matcher
//! such as `container!=""` are about as long as the block has series, and the entries are mostly needed anyway. Invariant: the choice
//! depends only on the header of the index, not on the order of the matchers, so all lists can be fetched at once.

use std::ops::Range;

use hashbrown::HashMap;
use koios_model::regexp::without_prefix;
use koios_model::{METRIC_NAME, Matcher};

use super::IndexReader;
use crate::error::BlockError;
use crate::postings::{DecidingValues, intersect, subtract, union};

/// Size of a number in a postings list.
const NUMBER_BYTES: u64 = 4;
/// Costs are bytes that are read. Testing a value in the postings table counts as this many.
const VALUE_COST: u64 = 64;
/// Lists of up to this cost are always read: fetching them takes no longer than a round trip.
const SMALL_COST: u64 = 16 << 10;

/// The estimated byte ranges of some postings lists.
type Lists = Vec<Range<u64>>;

fn bytes_of(lists: &Lists) -> u64 {
    lists.iter().map(|list| list.end - list.start).fold(0, u64::saturating_add)
}

/// How the matchers of a select are applied to an index.
pub(crate) struct MatchPlan<'a> {
    index: &'a IndexReader,
    /// The lists of each matcher, after whether their series are excluded. The first is not, and is the smallest of those.
    by_postings: Vec<(bool, Lists)>,
    by_entries: Vec<&'a Matcher>,
}

impl<'a> MatchPlan<'a> {
    pub(crate) fn new(index: &'a IndexReader, matchers: &'a [Matcher]) -> Result<Self, BlockError> {
        let (mut by_postings, mut by_entries) = (Vec::new(), Vec::new());
        let (naming, others): (Vec<_>, Vec<_>) = matchers.iter().partition(|m| m.named_values().is_some());
        let named = naming.iter().map(|m| index.lists(m, u64::MAX)).collect::<Result<Vec<_>, _>>()?;
        // The entries of one metric are neighbours. Others would take a request each. Version 1 does not tell the sizes of lists.
        let may_test = naming.iter().any(|m| m.name == METRIC_NAME) && index.has_numbered_symbols();
        let cost_max = match named.iter().flatten().map(bytes_of).min() {
            Some(bytes) if may_test => {
                (bytes / NUMBER_BYTES).saturating_mul(index.entry_bytes()?).max(SMALL_COST)
            }
            _ => u64::MAX,
        };
        let lists = named.into_iter().map(Ok).chain(others.iter().map(|m| index.lists(m, cost_max)));
        for (m, lists) in naming.iter().chain(&others).zip(lists) {
            match lists?.filter(|lists| bytes_of(lists) <= cost_max || m.name == METRIC_NAME) {
                Some(lists) if lists.is_empty() && !m.matches_empty() => {
                    return Ok(Self { index, by_postings: vec![(false, lists)], by_entries: Vec::new() });
                }
                Some(lists) => by_postings.push((m.matches_empty(), lists)),
                None => by_entries.push(*m),
            }
        }
        if by_postings.iter().all(|(is_excluded, _)| *is_excluded) {
            by_postings.push((false, Vec::from_iter(index.table.all()?)));
        }
        by_postings.sort_by_cached_key(|(is_excluded, lists)| (*is_excluded, bytes_of(lists)));
        Ok(Self { index, by_postings, by_entries })
    }

    /// The postings lists that may be read.
    pub(crate) fn into_lists(self) -> Lists {
        self.by_postings.into_iter().flat_map(|(_, lists)| lists).collect()
    }

    /// The series whose entries are read.
    pub(crate) fn tested_series(&self) -> Result<Vec<u32>, BlockError> {
        if self.by_entries.is_empty() { Ok(Vec::new()) } else { self.apply_postings() }
    }

    /// The series that satisfy all matchers, ascending.
    pub(super) fn series(&self) -> Result<Vec<u32>, BlockError> {
        let found = self.apply_postings()?;
        if self.by_entries.is_empty() { Ok(found) } else { self.test_entries(&found) }
    }

    fn apply_postings(&self) -> Result<Vec<u32>, BlockError> {
        let read = |list: &Range<u64>, first: u32, last: u32| -> Result<Vec<u32>, BlockError> {
            let words = self.index.postings_list(list.start)?;
            let words = &words[words.partition_point(|word| u32::from_be_bytes(*word) < first)..];
            let words = &words[..words.partition_point(|word| u32::from_be_bytes(*word) <= last)];
            Ok(words.iter().map(|word| u32::from_be_bytes(*word)).collect())
        };
        let smallest = self.by_postings[0].1.iter().map(|list| read(list, 0, u32::MAX));
        let mut found = union(smallest.collect::<Result<_, _>>()?);
        for (is_excluded, lists) in &self.by_postings[1..] {
            let Some((first, last)) = found.first().zip(found.last()) else { break };
            let common =
                lists.iter().map(|list| read(list, *first, *last).map(|list| intersect(&found, &list)));
            let common = union(common.collect::<Result<_, _>>()?);
            found = if *is_excluded { subtract(&found, &common) } else { common };
        }
        Ok(found)
    }

    fn test_entries(&self, numbers: &[u32]) -> Result<Vec<u32>, BlockError> {
        let on = |name: &'a str| self.by_entries.iter().filter(move |m| m.name == name);
        let without_labels = self.by_entries.iter().filter(|m| !m.matches_empty()).count() as i64;
        // By symbols: each name if it has matchers, and how a pair changes the number of matchers that fail.
        let (mut names, mut changes, mut found) = (HashMap::new(), HashMap::new(), Vec::new());
        for &number in numbers {
            let (mut entry, mut failing) = (self.index.entry(number)?, without_labels);
            for _ in 0..entry.uvarint()? {
                let pair = (entry.uvarint()?, entry.uvarint()?);
                let name = match names.get(&pair.0) {
                    Some(name) => *name,
                    None => {
                        let name = self.index.symbol(pair.0)?;
                        *names.entry(pair.0).or_insert(on(name).next().map(|_| name))
                    }
                };
                let Some(name) = name else { continue };
                failing += match changes.get(&pair) {
                    Some(change) => *change,
                    None => {
                        let value = self.index.symbol(pair.1)?;
                        let change =
                            on(name).map(|m| i64::from(m.matches_empty()) - i64::from(m.matches(value)));
                        *changes.entry(pair).or_insert(change.sum::<i64>())
                    }
                };
            }
            found.extend((failing == 0).then_some(number));
        }
        Ok(found)
    }
}

impl IndexReader {
    /// About how many series there are. Reads no list.
    pub(super) fn series_estimate(&self) -> Result<u64, BlockError> {
        Ok(self.table.all()?.map_or(0, |list| (list.end - list.start) / NUMBER_BYTES))
    }

    /// The mean size of an entry.
    fn entry_bytes(&self) -> Result<u64, BlockError> {
        let section = self.series_section();
        Ok(section.end.saturating_sub(section.start) / self.series_estimate()?.max(1))
    }

    /// The lists of the `DecidingValues` of a matcher. `None` if the search for them was given up at this cost.
    fn lists(&self, m: &Matcher, cost_max: u64) -> Result<Option<Lists>, BlockError> {
        let prefix = match DecidingValues::of(m) {
            DecidingValues::Listed(values) => {
                let lists = values.iter().filter_map(|value| self.table.find(&m.name, value).transpose());
                return lists.collect::<Result<_, _>>().map(Some);
            }
            DecidingValues::WithPrefix("") if self.value_count(&m.name) as u64 * VALUE_COST > cost_max => {
                return Ok(None);
            }
            DecidingValues::WithPrefix(prefix) => prefix,
        };
        let (mut lists, mut cost, matches_empty) = (Vec::new(), 0u64, m.matches_empty());
        self.table.scan(&m.name, prefix, |value, list| {
            let is_inside = without_prefix(value, prefix).is_some();
            cost = cost.saturating_add(VALUE_COST);
            if is_inside && m.matches(value) != matches_empty {
                cost = cost.saturating_add(list.end - list.start);
                lists.push(list);
            }
            is_inside && cost <= cost_max
        })?;
        Ok((cost <= cost_max).then_some(lists))
    }
}
