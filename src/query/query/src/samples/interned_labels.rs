//! Works on the labels of the head's series while they are numbers: makes those that the engine needs, and removes those
//! that a result does not show.
//!
//! Invariant: a series shows the labels, and has the replica, that `merge` would give it.

use koios_chunk::{InternedList, InternedSeries};
use koios_model::label_table::{LabelTable, NameFinder, PairId};
use koios_model::labels::hash_labels;
use koios_model::{Labels, cooperative};
use koios_tenant::{STORED_LABEL, TenantScope};

use crate::samples::replica_labels::replica_hash;
use crate::samples::sample_reader::SampleReader;

/// Most label sets that a `LabelMaker` remembers. A power of two.
const KNOWN_MAX: usize = 1024;
/// Series between two points at which a loop gives way to other work.
const UNYIELDING: usize = 1 << 12;

/// Finds the pairs with some names in the series of a list.
struct NamedPairs<'a> {
    /// For each table, a finder for each name, in label order.
    finders: Vec<NameFinder<'a>>,
    names: usize,
}

impl<'a> NamedPairs<'a> {
    fn new(list: &InternedList, names: impl Iterator<Item = &'a str>) -> Self {
        let mut names = Vec::from_iter(names);
        names.sort_unstable();
        names.dedup();
        let finders = list.tables.iter().flat_map(|_| &names).map(|name| NameFinder::new(name)).collect();
        Self { finders, names: names.len() }
    }

    /// Replaces the content of `out` by those pairs of a series, in label order.
    #[inline]
    fn find(&mut self, list: &InternedList, series: &InternedSeries, out: &mut Vec<PairId>) {
        let (table, pairs) = list.pairs_of(series);
        let finders = &mut self.finders[usize::from(series.table) * self.names..][..self.names];
        out.clear();
        out.extend(finders.iter_mut().filter_map(|finder| finder.find(table, pairs)));
    }
}

/// Makes label sets with all names or with some. Series with the same pairs of some names share one set.
pub(super) struct LabelMaker<'a> {
    list: &'a InternedList,
    /// `None` means all.
    named: Option<NamedPairs<'a>>,
    /// The named pairs of the current series, and then its table.
    key: Vec<PairId>,
    /// Recent keys with their label sets, by the hash of the key. Empty until the first one.
    known: Vec<Option<(Vec<PairId>, Labels)>>,
    text: String,
}

impl<'a> LabelMaker<'a> {
    pub(super) fn new(list: &'a InternedList, names: Option<&'a [String]>) -> Self {
        let named = names.map(|names| NamedPairs::new(list, names.iter().map(String::as_str)));
        Self { list, named, key: Vec::new(), known: Vec::new(), text: String::new() }
    }

    /// Loads the texts that the labels of a series probably need into the cache of the processor. The result means nothing.
    #[inline]
    pub(super) fn touch(&self, series: &InternedSeries) -> u8 {
        let (table, pairs) = self.list.pairs_of(series);
        let touch = |touched: u8, id: PairId| touched ^ table.text(id).1.bytes().next().unwrap_or(0);
        let Some(NamedPairs { finders, names }) = &self.named else {
            return pairs.iter().copied().fold(0, touch);
        };
        let finders = &finders[usize::from(series.table) * names..][..*names];
        finders.iter().filter_map(|finder| finder.guess(pairs)).fold(0, touch)
    }

    pub(super) fn labels_of(&mut self, series: &InternedSeries) -> Labels {
        let (table, pairs) = self.list.pairs_of(series);
        let mut make = |pairs: &[PairId]| {
            Labels::from_sorted_with(&mut self.text, pairs.iter().map(|&id| table.text(id)))
        };
        let Some(named) = &mut self.named else { return make(pairs) };
        named.find(self.list, series, &mut self.key);
        self.key.push(series.table.into());
        if self.known.is_empty() {
            self.known.resize(self.list.series.len().next_power_of_two().min(KNOWN_MAX), None);
        }
        let hash = self.key.iter().fold(0u32, |hash, id| (hash ^ id).wrapping_mul(0x9e37_79b9));
        let slot = (hash >> (32 - KNOWN_MAX.ilog2())) as usize & (self.known.len() - 1);
        let known = &mut self.known[slot];
        if let Some((_, labels)) = known.as_ref().filter(|(key, _)| key.iter().eq(&self.key)) {
            return labels.clone();
        }
        let labels = make(&self.key[..self.key.len() - 1]);
        // The key that is replaced serves as the next buffer.
        let replaced = known.replace((std::mem::take(&mut self.key), labels.clone()));
        self.key = replaced.map(|(key, _)| key).unwrap_or_default();
        labels
    }
}

/// What `hide_labels` has removed.
pub(super) struct HiddenLabels {
    /// `Replica::labels_hash` of each series. Empty if none had a replica label.
    pub replicas: Vec<u32>,
    /// Whether series whose hashes differ still differ in their labels.
    pub hashes_hold: bool,
}

/// Removes the mark of the tenant and the replica labels from the series. `None`, with the list unchanged, if `reader`
/// has to do more: add labels, drop series, or treat series of other producers.
pub(super) fn hide_labels(list: &mut InternedList, reader: &SampleReader) -> Option<HiddenLabels> {
    let is_foreign = |series: &InternedSeries| series.slot.is_foreign();
    if reader.keep_replicas || reader.plain || reader.shard.is_some() || list.series.iter().any(is_foreign) {
        return None;
    }
    let marked = reader.tenants.as_deref().map_or(Some(0), |scope| count_marked(list, scope))?;
    let names = reader.replica_labels.of_own_series().iter().map(String::as_str);
    let (mut named, mut removed) = (NamedPairs::new(list, names.clone()), Vec::new());
    let has_replicas = named.names > 0
        && list.series.chunks(UNYIELDING).inspect(|_| cooperative::yield_now()).flatten().any(|series| {
            named.find(list, series, &mut removed);
            !removed.is_empty()
        });
    let hashes_hold = !has_replicas && (marked == 0 || marked == list.series.len());
    let mut hidden = HiddenLabels { replicas: Vec::new(), hashes_hold };
    if marked == 0 && !has_replicas {
        return Some(hidden);
    }
    let mark = (marked > 0).then_some(STORED_LABEL);
    let mut named = NamedPairs::new(list, names.chain(mark));
    let (mut lists, mut shown) = (LabelTable::default(), Vec::new());
    for at in 0..list.series.len() {
        if at.is_multiple_of(UNYIELDING) {
            cooperative::yield_now();
        }
        let (table, pairs) = list.pairs_of(&list.series[at]);
        named.find(list, &list.series[at], &mut removed);
        shown.clear();
        shown.extend(pairs.iter().filter(|id| !removed.contains(id)));
        if has_replicas {
            let labels = removed.iter().map(|&id| table.text(id)).filter(|(name, _)| Some(*name) != mark);
            hidden.replicas.push(labels.clone().next().map_or(0, |_| replica_hash(hash_labels(labels))));
        }
        list.series[at].labels = lists.add_list(&shown);
    }
    list.lists = Some(lists.into());
    Some(hidden)
}

/// Number of series with the mark of a tenant. `None` unless all belong to the only tenant of the scope.
fn count_marked(list: &InternedList, scope: &TenantScope) -> Option<usize> {
    scope.single()?;
    let (mut named, mut mark) = (NamedPairs::new(list, std::iter::once(STORED_LABEL)), Vec::new());
    let (mut marked, mut allowed) = (0, None);
    for series in list.series.chunks(UNYIELDING).inspect(|_| cooperative::yield_now()).flatten() {
        named.find(list, series, &mut mark);
        let own = (series.table, mark.first().copied());
        if allowed != Some(own) && !scope.contains(own.1.map(|id| list.pairs_of(series).0.text(id).1)) {
            return None;
        }
        (marked, allowed) = (marked + mark.len(), Some(own));
    }
    Some(marked)
}
