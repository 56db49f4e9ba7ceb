//! Finds the series of the head that satisfy matchers, in time that follows the most selective one.
//!
//! Equality matchers come first, on postings that are not copied. Each other matcher is applied either by postings or by
//! testing the labels of the series that are left. Postings are tried first, and given up when they have cost as much
//! as the tests would. So a query for a few series does not pay for the values of a label or for other tenants.

use std::borrow::Cow;
use std::ops::Bound;

use koios_block::{DecidingValues, intersect, subtract, union};
use koios_model::labels::table::NameFinder;
use koios_model::regexp::without_prefix;
use koios_model::{MatchType, Matcher};

use super::index::{HeadIndex, PairId};

/// The cost of testing the label of one series, and of testing one value, counted in postings that are read.
const SERIES_COST: usize = 64;
const VALUE_COST: usize = 32;

impl HeadIndex {
    /// Ordinals of the series that satisfy all matchers, ascending. Some may be of removed series.
    pub(crate) fn matching(&self, matchers: &[Matcher]) -> Vec<u32> {
        let (equal, mut others): (Vec<_>, Vec<_>) =
            matchers.iter().partition(|m| m.kind == MatchType::Equal && !m.matches_empty());
        let mut lists = Vec::from_iter(equal.iter().map(|m| self.having(&m.name, &m.value)));
        lists.sort_by_key(|list| list.len());
        let mut found = lists.into_iter().map(Cow::Borrowed).reduce(|a, b| intersect(&a, &b).into());
        others.sort_by_key(|m| m.matches_empty());
        for m in others.into_iter().filter(|m| !m.matches_empty() || self.value_count(&m.name) > 0) {
            found = Some(self.narrow(found.as_deref(), m).into());
        }
        found.map_or_else(|| self.ordinals(None), Cow::into_owned)
    }

    /// The same for any of several selectors.
    pub(crate) fn matching_any(&self, selectors: &[&[Matcher]]) -> Vec<u32> {
        union(selectors.iter().map(|matchers| self.matching(matchers)).collect())
    }

    /// `within`, or else all ordinals.
    fn ordinals(&self, within: Option<&[u32]>) -> Vec<u32> {
        within.map_or_else(|| (0..self.series.len() as u32).collect(), <[u32]>::to_vec)
    }

    /// Those of `ordinals(within)` that satisfy the matcher.
    fn narrow(&self, within: Option<&[u32]>, m: &Matcher) -> Vec<u32> {
        let (cost_max, is_excluded) =
            (within.map_or(self.series.len(), <[u32]>::len) * SERIES_COST, m.matches_empty());
        let having = match DecidingValues::of(m) {
            DecidingValues::Listed(values) => {
                self.having_any(&mut values.iter().map(|v| self.find_pair(&m.name, v)), cost_max)
            }
            DecidingValues::WithPrefix("") if self.value_count(&m.name) * VALUE_COST > cost_max => None,
            DecidingValues::WithPrefix(prefix) => {
                let values = self
                    .values(&m.name, Bound::Included(prefix))
                    .take_while(|(v, _)| without_prefix(v, prefix).is_some());
                self.having_any(
                    &mut values.map(|(v, id)| (m.matches(v) != is_excluded).then_some(id)),
                    cost_max,
                )
            }
        };
        match (having, within) {
            (None, _) => self.test_labels(self.ordinals(within), m),
            (Some(having), _) if is_excluded => subtract(&self.ordinals(within), &having),
            (Some(having), Some(within)) => intersect(within, &having),
            (Some(having), None) => having,
        }
    }

    fn test_labels(&self, mut ordinals: Vec<u32>, m: &Matcher) -> Vec<u32> {
        let (mut finder, mut last) = (NameFinder::new(&m.name), (None, m.matches_empty()));
        ordinals.retain(|&ordinal| {
            let pair = finder.find(&self.pairs, self.pairs_of(&self.series[ordinal as usize]));
            if pair != last.0 {
                last = (pair, m.matches(pair.map_or("", |id| self.pairs.text(id).1)));
            }
            last.1
        });
        ordinals
    }

    /// Ordinals of the series that have any of some values of one label. `tested` has the pair of each value that
    /// passed its test, and `None` for each other. `None` if that costs too much.
    fn having_any(
        &self,
        tested: &mut dyn Iterator<Item = Option<PairId>>,
        mut cost_left: usize,
    ) -> Option<Vec<u32>> {
        let (mut lists, mut count) = (Vec::new(), 0);
        for pair in tested {
            let list = pair.map(|id| self.postings(id));
            let len = list.map_or(0, <[u32]>::len);
            cost_left = cost_left.checked_sub(VALUE_COST + len)?;
            lists.extend(list);
            count += len;
        }
        let words = self.series.len().div_ceil(64);
        // Few ordinals are sorted faster than a bit for each series is read.
        if lists.len() < 2 || count < words {
            let mut all = lists.concat();
            all.sort();
            all.dedup();
            return Some(all);
        }
        let mut bits = vec![0u64; words];
        lists.into_iter().flatten().for_each(|o| bits[*o as usize / 64] |= 1 << (o % 64));
        let mut all = Vec::with_capacity(count);
        for (first, mut word) in (0..).step_by(64).zip(bits) {
            while word != 0 {
                all.push(first + word.trailing_zeros());
                word &= word - 1;
            }
        }
        Some(all)
    }
}
