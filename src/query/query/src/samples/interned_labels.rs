//! Works on labels while they are numbers: makes those that the engine needs, and changes those that a result shows in
//! another way than they are stored.

use std::ops::Range;
use std::sync::Arc;

use hashbrown::HashMap;
use koios_chunk::{InternedList, InternedSeries, SeriesTables};
use koios_model::labels::hash_labels;
use koios_model::labels::table::{LabelTable, NameFinder, PairId};
use koios_model::prefetch::prefetch;
use koios_model::{Labels, ReplicaSlot, cooperative};

/// Most label sets that a `LabelMaker` remembers. A power of two.
const KNOWN_MAX: usize = 1024;
/// Series between two points at which `edit_labels` gives way to other work.
const UNYIELDING: usize = 256;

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
        let finders = &mut self.finders[series.table as usize * self.names..][..self.names];
        out.clear();
        for finder in finders {
            if let Some(id) = finder.find(table, pairs) {
                out.push(id);
            }
        }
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

    /// Calls `visit` with each pair that the labels of a series probably need. Reads no text.
    #[inline]
    pub(super) fn guess_pairs(&self, series: &InternedSeries, visit: impl Fn(&LabelTable, PairId)) {
        let (table, pairs) = self.list.pairs_of(series);
        let Some(NamedPairs { finders, names }) = &self.named else {
            return pairs.iter().for_each(|id| visit(table, *id));
        };
        let finders = &finders[series.table as usize * names..][..*names];
        finders.iter().filter_map(|finder| finder.guess(pairs)).for_each(|id| visit(table, id));
    }

    pub(super) fn labels_of(&mut self, series: &InternedSeries) -> Labels {
        let (table, pairs) = self.list.pairs_of(series);
        let mut make = |pairs: &[PairId]| {
            Labels::from_sorted_with(&mut self.text, pairs.iter().map(|&id| table.text(id)))
        };
        let Some(named) = &mut self.named else { return make(pairs) };
        named.find(self.list, series, &mut self.key);
        self.key.push(series.table);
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

/// What becomes of the series of one table and slot that have the same labels of some names.
struct LabelEdit {
    removed: Vec<PairId>,
    added: Vec<PairId>,
    tag: u32,
}

impl LabelEdit {
    /// Replaces the pairs `found` by `labels`.
    fn new(table: &mut Arc<LabelTable>, found: &[PairId], (labels, tag): (Labels, u32)) -> Self {
        let (mut removed, mut added) = (found.to_vec(), Vec::new());
        for pair in &labels {
            match removed.iter().position(|id| table.text(*id) == pair) {
                Some(at) => _ = removed.remove(at),
                None => added.push(Arc::make_mut(table).copy_pair(pair)),
            }
        }
        Self { removed, added, tag }
    }

    /// The positions of the pairs that stay, if only an end of the list is removed, as the mark of a tenant is.
    #[inline]
    fn kept(&self, pairs: &[PairId]) -> Option<Range<usize>> {
        let is_removed = |id: &&PairId| self.removed.iter().any(|removed| removed == *id);
        let from = pairs.iter().take_while(is_removed).count();
        let kept = from..from + pairs.len() - self.removed.len();
        (self.added.is_empty() && pairs[kept.end..].iter().all(|id| is_removed(&id))).then_some(kept)
    }

    #[inline]
    fn apply(&self, table: &LabelTable, pairs: &[PairId], out: &mut Vec<PairId>) {
        out.clear();
        out.extend_from_slice(pairs);
        self.removed.iter().for_each(|removed| out.retain(|id| id != removed));
        for &added in &self.added {
            out.insert(out.partition_point(|id| table.text(*id).0 < table.text(added).0), added);
        }
    }
}

/// Sets the hashes to those of the labels that the series have now.
pub(crate) fn renew_hashes(list: &mut InternedList) {
    for at in 0..list.series.len() {
        cooperative::yield_now();
        let (table, pairs) = list.pairs_of(&list.series[at]);
        list.series[at].hash = hash_labels(pairs.iter().map(|id| table.text(*id)));
    }
}

/// Changes the labels with some names. `edit` gets those that a series has and its slot, about once for each combination. It
/// returns their replacement and a tag, or `None` to drop the series. Returns the tag of each series. Hashes stay as they are.
pub(crate) fn edit_labels(
    list: &mut InternedList,
    names: &[String],
    edit: &mut dyn FnMut(Labels, ReplicaSlot) -> Option<(Labels, u32)>,
) -> Vec<u32> {
    let (mut named, stored) = (NamedPairs::new(list, names.iter().map(String::as_str)), list.series.len());
    let (mut lists, mut tags) = (LabelTable::default(), Vec::with_capacity(stored));
    let (mut key, mut last_key, mut shown) = (Vec::new(), Vec::new(), Vec::new());
    let (mut edits, mut current) = (HashMap::<Vec<u32>, Option<LabelEdit>>::new(), None);
    let mut tables = Vec::from_iter(list.tables.iter().map(|tables| tables.pairs.clone()));
    for at in 0..stored {
        if at.is_multiple_of(UNYIELDING) {
            cooperative::yield_now();
        }
        list.series.get(at + 8).inspect(|later| prefetch(list.pairs_of(later).1));
        let mut series = list.series[at];
        let table = &mut tables[series.table as usize];
        named.find(list, &series, &mut key);
        key.push(series.table);
        key.push(series.slot.0.into());
        if key.iter().ne(&last_key) {
            let found = &key[..key.len() - 2];
            let new = || edit(table.labels(found), series.slot).map(|new| LabelEdit::new(table, found, new));
            current = edits.entry_ref(&key[..]).or_insert_with(new).as_ref();
            std::mem::swap(&mut key, &mut last_key);
        }
        let Some(edit) = current else { continue };
        let pairs = list.pairs_of(&series).1;
        if let Some(part) = edit.kept(pairs).and_then(|kept| series.labels.part(kept)) {
            series.labels = part;
        } else {
            edit.apply(table, pairs, &mut shown);
            series.labels = lists.add_list(&shown);
            series.table += list.tables.len() as u32;
        }
        list.series[tags.len()] = series;
        tags.push(edit.tag);
    }
    list.series.truncate(tags.len());
    let lists = Arc::new(lists);
    list.tables.extend(tables.into_iter().map(|pairs| SeriesTables { pairs, lists: lists.clone() }));
    tags
}
