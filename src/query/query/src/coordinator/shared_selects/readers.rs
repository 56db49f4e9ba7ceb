//! Which selectors of a union match which of its series. Pure.

use hashbrown::HashMap;
use koios_chunk::InternedList;
use koios_model::Matcher;
use koios_model::labels::table::NameFinder;

// Each selector of a union has a bit.
const _: () = assert!(crate::request::fragment::NEEDED_MAX <= u64::BITS as usize);

/// For each series, a bit for each selector that matches it.
pub(super) fn of_series<'a>(selectors: impl Iterator<Item = &'a [Matcher]>, list: &InternedList) -> Vec<u64> {
    let mut all =
        Vec::from_iter(selectors.zip(0..).flat_map(|(own, at)| own.iter().map(move |m| (m, 1u64 << at))));
    all.sort_by_key(|(m, _)| &m.name);
    let mut readers = vec![u64::MAX; list.series.len()];
    for of_label in all.chunk_by(|a, b| a.0.name == b.0.name) {
        // One lookup answers all matchers that list their values, at most one for each selector.
        let (mut listed, mut listing, mut tested) = (HashMap::<&str, u64>::new(), 0, Vec::new());
        for &(matcher, bit) in of_label {
            match matcher.values().filter(|_| listing & bit == 0) {
                Some(values) => {
                    values.iter().for_each(|value| *listed.entry(value).or_default() |= bit);
                    listing |= bit;
                }
                None => tested.push((matcher, bit)),
            }
        }
        let concerned = of_label.iter().fold(0, |bits, (_, bit)| bits | bit);
        let mut finders = vec![NameFinder::new(&of_label[0].0.name); list.tables.len()];
        for (series, bits) in list.series.iter().zip(&mut readers).filter(|(_, bits)| **bits & concerned != 0)
        {
            let (table, pairs) = list.pairs_of(series);
            let value = finders[series.table as usize].find(table, pairs).map_or("", |id| table.text(id).1);
            *bits &= !listing | listed.get(value).unwrap_or(&0);
            for (matcher, bit) in &tested {
                if *bits & bit != 0 && !matcher.matches(value) {
                    *bits &= !bit;
                }
            }
        }
    }
    readers
}

#[cfg(test)]
mod tests {
    use koios_chunk::SeriesChunks;
    use koios_model::{Labels, MatchType};
    use proptest::collection::{btree_map, vec};
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn each_selector_gets_exactly_its_series(
            selectors in vec(vec((0..4usize, "[abc]", r"[xyz]?|[xy]\|[yz]?|\.\+?"), 1..4), 1..=64),
            series in vec(btree_map("[abc]", "[xyz]", 0..4), 0..40),
        ) {
            let matcher = |(kind, name, value): (usize, _, _)| Matcher::new(MatchType::ALL[kind], name, value).unwrap();
            let selectors = Vec::from_iter(selectors.into_iter().map(|m| Vec::from_iter(m.into_iter().map(matcher))));
            let series = series.iter().map(Labels::from_pairs);
            let copy = |labels| SeriesChunks { labels, slot: Default::default(), chunks: Vec::new() };
            let readers = of_series(selectors.iter().map(Vec::as_slice), &series.clone().map(copy).collect());
            for (labels, bits) in series.zip(readers) {
                for (at, matchers) in selectors.iter().enumerate() {
                    prop_assert_eq!(bits >> at & 1 == 1, matchers.iter().all(|m| m.matches(labels.value(&m.name))));
                }
            }
        }
    }
}
