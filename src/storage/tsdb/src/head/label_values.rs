//! Lists the label names and values of the head.
//!
//! The index has them in order, so a list takes time by the number of values. With matchers, a value counts if its
//! postings have a matching series; only when few series match are their labels read instead. As in Prometheus, a series
//! counts for as long as it is in the index, whatever the times of its samples.

use std::ops::Bound;

use hashbrown::HashSet;
use koios_model::labels::table::{LabelTable, NameFinder, PairList};
use koios_model::prefetch::{look_ahead, prefetch};
use koios_model::{Matcher, TextSet, cooperative};

use super::index::{HeadIndex, PairId};
use super::view::{HeadView, PIECE, Renumbered};

/// Reading the labels of one series costs about as much as reading this many postings.
const POSTINGS_PER_SERIES: usize = 32;

/// The series that satisfy some matchers, as one bit for each ordinal.
struct MatchingSeries {
    epoch: u64,
    bits: Vec<u64>,
}

impl MatchingSeries {
    fn new(index: &HeadIndex, ordinals: &[u32]) -> Self {
        let mut bits = vec![0u64; index.series.len().div_ceil(64)];
        ordinals.iter().for_each(|o| bits[*o as usize / 64] |= 1 << (o % 64));
        Self { epoch: index.epoch, bits }
    }

    /// Whether one of them has the pair. Gaps do not count: while postings are pruned, one may seem to satisfy any matcher.
    fn has(&self, index: &HeadIndex, pair: PairId) -> bool {
        let is_matching =
            |o: u32| self.bits.get(o as usize / 64).is_some_and(|word| word >> (o % 64) & 1 == 1);
        index.postings(pair).iter().any(|&o| is_matching(o) && !index.is_gap(o))
    }
}

impl HeadView {
    /// Label names of the series that satisfy all matchers, sorted.
    pub fn label_names(&self, matchers: &[Matcher]) -> Vec<String> {
        self.names_or_values(None, matchers).to_vec()
    }

    /// Values of a label among the series that satisfy all matchers, sorted.
    pub fn label_values(&self, name: &str, matchers: &[Matcher]) -> Vec<String> {
        self.names_or_values(Some(name), matchers).to_vec()
    }

    /// `label_values`, or without a name `label_names`.
    pub fn names_or_values(&self, name: Option<&str>, matchers: &[Matcher]) -> TextSet {
        Matcher::compile_all(matchers);
        loop {
            if let Ok(found) = self.list_texts(name, matchers) {
                return found;
            }
        }
    }

    fn list_texts(&self, name: Option<&str>, matchers: &[Matcher]) -> Result<TextSet, Renumbered> {
        let index = self.index.read();
        let values = name.map(|name| index.value_count(name));
        if values == Some(0) {
            return Ok(TextSet::default());
        }
        let found = (!matchers.is_empty()).then(|| index.matching(matchers));
        let few = values.unwrap_or(0) / 2 + index.series.len() / POSTINGS_PER_SERIES;
        if let Some(found) = found.as_ref().filter(|found| found.len() <= few) {
            let lists = Vec::from_iter(found.iter().map(|o| index.series[*o as usize].run));
            let table = index.pairs.clone();
            drop(index);
            return Ok(name.map_or_else(|| names_in(&table, &lists), |name| values_in(&table, &lists, name)));
        }
        let among = found.map(|found| MatchingSeries::new(&index, &found));
        let names: TextSet = if name.is_none() { index.names().collect() } else { TextSet::default() };
        drop(index);
        match (name, among) {
            (Some(name), among) => self.first_values(name, among.as_ref(), usize::MAX),
            (None, None) => Ok(names),
            (None, Some(among)) => names.iter().try_fold(TextSet::default(), |mut used, name| {
                if !self.first_values(name, Some(&among), 1)?.is_empty() {
                    used.push(name);
                }
                Ok(used)
            }),
        }
    }

    /// At most `most` values of a label. Releases the index lock now and then.
    fn first_values(
        &self,
        name: &str,
        among: Option<&MatchingSeries>,
        most: usize,
    ) -> Result<TextSet, Renumbered> {
        let (mut found, mut last) = (TextSet::default(), None::<String>);
        loop {
            cooperative::yield_now();
            let index = self.index.read();
            if among.is_some_and(|among| among.epoch != index.epoch) {
                return Err(Renumbered);
            }
            let from = last.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
            let mut piece = Vec::with_capacity(PIECE);
            piece.extend(index.values(name, from).take(PIECE));
            last = piece.get(PIECE - 1).map(|(value, _)| (*value).to_owned());
            if let Some(among) = among {
                let has = |(_, id): &(&str, PairId)| among.has(&index, *id);
                piece = piece.into_iter().filter(has).take(most - found.len()).collect();
            }
            let values = piece.iter().take(most - found.len()).map(|(value, _)| *value);
            look_ahead(values, 16, prefetch).for_each(|value| found.push(value));
            if last.is_none() || found.len() == most {
                return Ok(found);
            }
        }
    }
}

fn names_in(table: &LabelTable, lists: &[PairList]) -> TextSet {
    let (mut is_seen, mut names) = (vec![false; table.len()], HashSet::new());
    for piece in lists.chunks(PIECE) {
        cooperative::yield_now();
        let pairs = piece.iter().flat_map(|list| table.list(*list));
        let new = pairs.filter(|&&id| !std::mem::replace(&mut is_seen[id as usize], true));
        names.extend(new.map(|&id| table.text(id).0));
    }
    names.into_iter().collect()
}

fn values_in(table: &LabelTable, lists: &[PairList], name: &str) -> TextSet {
    let (mut finder, mut pairs) = (NameFinder::new(name), Vec::new());
    for piece in lists.chunks(PIECE) {
        cooperative::yield_now();
        pairs.extend(piece.iter().filter_map(|list| finder.find(table, table.list(*list))));
    }
    pairs.sort_unstable();
    pairs.dedup();
    pairs.into_iter().map(|id| table.text(id).1).collect()
}
