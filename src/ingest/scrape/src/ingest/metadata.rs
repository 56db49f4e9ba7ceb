//! Metadata of a target's metric families: those of its last page, and those that it exposed in the ten scrapes before.
//! Bound: `FAMILIES_MAX` together.

use std::sync::Arc;

use hashbrown::HashMap;
use koios_model::metadata::MetricMetadata;
use parking_lot::Mutex;

use super::page_families::{FAMILIES_MAX, NamedFamilies, PageFamilies};

/// Number of scrapes after which a family is removed that is no longer exposed.
const KEEP_SCRAPES: u32 = 10;

/// The families of a target, shared by its scrape loop and the API.
pub type SharedFamilies = Arc<Mutex<FamilyTable>>;

/// Metadata of families by name.
#[derive(Debug, Default)]
pub struct FamilyTable {
    page: Arc<PageFamilies>,
    /// The names that `page` lacks, each with the number of pages without it.
    ended: HashMap<String, (NamedFamilies, u32)>,
}

impl FamilyTable {
    /// The families of the last page.
    pub fn page(&self) -> Arc<PageFamilies> {
        self.page.clone()
    }

    /// Takes the families of the next page.
    pub fn update(&mut self, page: Arc<PageFamilies>) {
        if !Arc::ptr_eq(&self.page, &page) {
            let ended = self.page.by_name.iter().filter(|(name, _)| !page.by_name.contains_key(*name));
            self.ended.extend(ended.map(|(name, named)| (name.clone(), (named.clone(), 0))));
        }
        let mut count = page.count;
        self.ended.retain(|name, (named, scrapes)| {
            *scrapes += 1;
            let is_kept = *scrapes <= KEEP_SCRAPES && !page.by_name.contains_key(name);
            count += if is_kept { named.count() } else { 0 };
            is_kept && count <= FAMILIES_MAX
        });
        self.ended.shrink_to_fit();
        self.page = page;
    }

    fn names(&self) -> impl Iterator<Item = (&String, &NamedFamilies)> {
        self.page.by_name.iter().chain(self.ended.iter().map(|(name, (named, _))| (name, named)))
    }

    /// The family with this name, or else all families in arbitrary order. Of two with one name, it is the last.
    pub fn select(&self, name: Option<&str>) -> impl Iterator<Item = (&str, &MetricMetadata)> {
        let ended = |name: &str| self.ended.get_key_value(name).map(|(name, (named, _))| (name, named));
        let one = name.and_then(|name| self.page.by_name.get_key_value(name).or_else(|| ended(name)));
        let all = name.is_none().then(|| self.names()).into_iter().flatten();
        one.into_iter().chain(all).map(|(name, named)| (name.as_str(), &named.last))
    }

    /// A hash of all families that `select` returns. It differs between processes.
    pub fn digest(&self) -> u64 {
        self.ended
            .iter()
            .map(|(name, (named, _))| named.digest(name))
            .fold(self.page.digest, u64::wrapping_add)
    }

    /// All families, also two with one name.
    pub fn all(&self) -> impl Iterator<Item = (&str, &MetricMetadata)> {
        let hidden = self.names().filter_map(|(name, named)| Some((name.as_str(), named.first.as_deref()?)));
        self.select(None).chain(hidden)
    }

    /// Number of families.
    pub fn len(&self) -> usize {
        self.page.count + self.ended.values().map(|(named, _)| named.count()).sum::<usize>()
    }

    /// Whether there are no families.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use koios_model::metadata::MetricKind::{Counter, Gauge};

    use super::super::page_families::tests::families_of;
    use super::*;

    proptest::proptest! {
        #[test]
        fn names_stay_for_ten_scrapes_and_the_digest_changes_exactly_when_the_families_do(
            pages in proptest::collection::vec((proptest::collection::vec((0..4, "[xy]_a", "a?"), 0..4), 1..25), 1..6),
        ) {
            let (mut table, mut before, mut seen) = (FamilyTable::default(), (BTreeMap::new(), 0), BTreeMap::new());
            for (lines, scrape) in pages.iter().flat_map(|(lines, scrapes)| (0..*scrapes).map(move |_| lines)).zip(0..) {
                let page = lines.iter().zip(["", "s 1\n"].iter().cycle()).map(|((form, name, text), sample)| {
                    let forms = [("HELP", &**text), ("UNIT", &**text), ("TYPE", "gauge"), ("TYPE", "counter")];
                    let (word, text) = forms[*form as usize];
                    seen.insert(name.clone(), scrape);
                    format!("# {word} {name} {text}\n{sample}")
                });
                table.update(families_of(&String::from_iter(page)));
                seen.retain(|_, last| scrape - *last <= KEEP_SCRAPES);
                let all = table.select(None).map(|(name, family)| (name.to_owned(), family.clone()));
                let now = (BTreeMap::from_iter(all), table.digest());
                assert!(now.0.keys().eq(seen.keys()) && table.len() == table.all().count());
                assert!(seen.keys().all(|name| table.select(Some(name)).eq([(&**name, &now.0[name])])));
                assert_eq!(now.0 == before.0, now.1 == before.1);
                before = now;
            }
        }
    }

    #[test]
    fn two_families_with_one_name_are_kept_while_both_are_exposed() {
        let mut table = FamilyTable::default();
        for kinds in [&[Counter][..], &[Gauge, Counter], &[Counter, Gauge], &[Gauge], &[]] {
            let lines = kinds.iter().map(|kind| format!("# HELP x {0}\n# TYPE x {0}\nx 1\n", kind.as_str()));
            let page = String::from_iter(lines);
            (0..=KEEP_SCRAPES).for_each(|_| table.update(families_of(&page)));
            let found = Vec::from_iter(table.all().map(|(_, family)| (family.kind, &*family.help)));
            let list =
                Vec::from_iter(table.page.list().map(|(name, family)| (name.to_owned(), family.clone())));
            assert!(PageFamilies::from_list(list).list().eq(table.page.list()));
            assert_eq!(found, Vec::from_iter(kinds.iter().rev().map(|kind| (*kind, kind.as_str()))));
        }
    }

    #[test]
    fn exposed_and_ended_families_have_one_bound() {
        let mut table = FamilyTable::default();
        for (name, count) in [("a", FAMILIES_MAX + 1), ("b", 2)] {
            table
                .update(families_of(&String::from_iter((0..count).map(|n| format!("# HELP {name}{n} x\n")))));
            assert_eq!((table.len(), table.select(Some(&format!("{name}1"))).count()), (FAMILIES_MAX, 1));
        }
    }
}
