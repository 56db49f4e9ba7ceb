//! One select for the series of several, and which of them needs which series. Pure.

use hashbrown::HashMap;
use koios_chunk::InternedList;
use koios_model::Matcher;
use koios_model::label_table::NameFinder;

use crate::request::fragment::NEEDED_MAX;
use crate::request::fragment_pb::MATCHERS_MAX;

// Each select of a union has a bit.
const _: () = assert!(NEEDED_MAX <= u64::BITS as usize);

/// The matchers of each select, of which there is at least one.
#[derive(Clone, Debug)]
pub(super) struct SelectUnion {
    pub members: Vec<Vec<Matcher>>,
    /// Whether they differ at most in the named values of one label. Then `covering` matches nothing else.
    pub is_exact: bool,
    /// The position of the matcher for that label.
    differing: Option<usize>,
}

impl SelectUnion {
    pub fn new(first: &[Matcher]) -> Self {
        Self { members: vec![first.to_vec()], is_exact: true, differing: None }
    }

    /// Adds a select if it fits, and returns its position.
    pub fn add(&mut self, matchers: &[Matcher], must_be_exact: bool) -> Option<usize> {
        let (first, mut differing) = (&self.members[0], self.differing);
        let is_exact = self.is_exact
            && first.len() == matchers.len()
            && first.iter().zip(matchers).enumerate().filter(|(_, (a, b))| a != b).all(|(at, (a, b))| {
                let are_named = a.name == b.name && a.named_values().is_some() && b.named_values().is_some();
                are_named && *differing.get_or_insert(at) == at
            });
        // The members of an inexact union travel, each with one more matcher for its tenant.
        let sent: usize = self.members.iter().map(Vec::len).chain([matchers.len()]).map(|own| own + 1).sum();
        if self.members.len() == NEEDED_MAX || (!is_exact && (must_be_exact || sent > MATCHERS_MAX)) {
            return None;
        }
        (self.is_exact, self.differing) = (is_exact, differing);
        self.members.push(matchers.to_vec());
        Some(self.members.len() - 1)
    }

    fn is_common(&self, matcher: &Matcher) -> bool {
        self.members.iter().all(|member| member.contains(matcher))
    }

    /// Matchers for the series of all members: those that they have in common, and all values of the labels for which each names some.
    pub fn covering(&self) -> Vec<Matcher> {
        let with_all_values = |name: &str| {
            let mut values = Vec::new();
            for member in &self.members {
                let named = member.iter().filter(|m| m.name == name).find_map(Matcher::named_values)?;
                values.extend(named.iter().map(String::as_str));
            }
            // The pattern is a key of caches.
            values.sort_unstable();
            values.dedup();
            Matcher::one_of(name, &values).ok()
        };
        let covering =
            |m: &Matcher| if self.is_common(m) { Some(m.clone()) } else { with_all_values(&m.name) };
        self.members[0].iter().filter_map(covering).collect()
    }

    /// The matchers that tell the members apart, each with the position of its member.
    pub fn own_matchers(&self) -> impl Iterator<Item = (&Matcher, usize)> {
        let common = Vec::from_iter(self.members[0].iter().filter(|m| self.is_common(m)));
        let all = self.members.iter().zip(0..).flat_map(|(member, at)| member.iter().map(move |m| (m, at)));
        all.filter(move |(m, _)| !common.contains(m))
    }

    /// For each series that `covering` has matched, a bit for each member that matches it.
    pub fn readers(&self, list: &InternedList) -> Vec<u64> {
        let (mut readers, mut own) = (vec![u64::MAX; list.series.len()], Vec::from_iter(self.own_matchers()));
        own.sort_by_key(|(m, _)| &m.name);
        for of_label in own.chunk_by(|a, b| a.0.name == b.0.name) {
            let mut finders = vec![NameFinder::new(&of_label[0].0.name); list.tables.len()];
            let mut refusals = HashMap::with_capacity(readers.len());
            for (series, bits) in list.series.iter().zip(&mut readers) {
                let (table, pairs) = list.pairs_of(series);
                let value =
                    finders[series.table as usize].find(table, pairs).map_or("", |id| table.text(id).1);
                let refusing = of_label.iter().filter(|(m, _)| !m.matches(value));
                *bits &= !*refusals
                    .entry(value)
                    .or_insert_with(|| refusing.fold(0, |all, (_, at)| all | 1u64 << at));
            }
        }
        readers
    }
}

#[cfg(test)]
mod tests {
    use koios_chunk::SeriesChunks;
    use koios_model::{Labels, MatchType};
    use proptest::collection::{btree_map, vec};
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_union_has_no_more_matchers_than_a_peer_accepts() {
        let members = |differing: usize| {
            let select = |n: usize| {
                Vec::from_iter((0..7).map(|at| {
                    Matcher::equal(format!("l{at}"), if at < differing { n } else { 0 }.to_string())
                }))
            };
            let mut union = SelectUnion::new(&select(0));
            1 + (1..100).filter_map(|n| union.add(&select(n), false)).count()
        };
        assert_eq!([1, 2].map(members), [64, 32]);
    }

    proptest! {
        /// As from a node that knows only the covering matchers.
        #[test]
        fn each_member_gets_exactly_its_series(
            members in vec(vec((0..4usize, "[abc]", r"[xyz]?|[xy]\|[yz]?|\.\+?"), 1..4), 1..5),
            series in vec(btree_map("[abc]", "[xyz]", 0..4), 0..40),
        ) {
            let matcher = |(kind, name, value): (usize, _, _)| Matcher::new(MatchType::ALL[kind], name, value).unwrap();
            let members = Vec::from_iter(members.into_iter().map(|m| Vec::from_iter(m.into_iter().map(matcher))));
            let mut union = SelectUnion::new(&members[0]);
            members[1..].iter().for_each(|member| _ = union.add(member, false));
            let matching = |matchers: &[Matcher]| {
                let all = series.iter().map(Labels::from_pairs);
                Vec::from_iter(all.filter(|labels| matchers.iter().all(|m| m.matches(labels.value(&m.name)))))
            };
            let covered = matching(&union.covering());
            let copy = |labels| SeriesChunks { labels, slot: Default::default(), chunks: Vec::new() };
            let readers = union.readers(&covered.iter().cloned().map(copy).collect());
            for (at, member) in members.iter().enumerate() {
                let own = covered.iter().zip(&readers).filter(|(_, bits)| *bits >> at & 1 == 1);
                prop_assert_eq!(Vec::from_iter(own.map(|(labels, _)| labels.clone())), matching(member));
            }
        }
    }
}
