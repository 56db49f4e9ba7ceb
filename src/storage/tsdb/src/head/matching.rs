//! Finds the series of the head that satisfy matchers, in time that follows the most selective one.
//!
//! Equality matchers come first, on postings that are not copied. Each other matcher is applied either by postings or by
//! testing the labels of the series that are left. Postings are tried first, and given up when they have cost as much
//! as the tests would. So a query for a few series does not pay for the values of a label or for other tenants.

use std::borrow::Cow;
use std::cell::Cell;
use std::ops::Bound;

use koios_block::{PostingsSource, ValueTest, intersect, select_postings, union};
use koios_model::label_table::NameFinder;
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
        let cost_left = Cell::new(within.map_or(self.series.len(), <[u32]>::len) * SERIES_COST);
        let postings = BoundedPostings { index: self, within, cost_left };
        match (select_postings(&postings, std::slice::from_ref(m)), within) {
            (Ok(found), Some(within)) if !m.matches_empty() => intersect(within, &found),
            (Ok(found), _) => found,
            (Err(TooCostly), _) => self.test_labels(self.ordinals(within), m),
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
}

/// The postings of an index, for a limited cost.
struct BoundedPostings<'a> {
    index: &'a HeadIndex,
    within: Option<&'a [u32]>,
    cost_left: Cell<usize>,
}

struct TooCostly;

impl BoundedPostings<'_> {
    fn charge(&self, cost: usize) -> Result<(), TooCostly> {
        self.cost_left.set(self.cost_left.get().checked_sub(cost).ok_or(TooCostly)?);
        Ok(())
    }

    /// Ordinals of the series that have any of some values of one label. `tested` has the pair of each value that
    /// passed its test, and `None` for each other.
    fn having_any(&self, tested: &mut dyn Iterator<Item = Option<PairId>>) -> Result<Vec<u32>, TooCostly> {
        let (mut lists, mut count) = (Vec::new(), 0);
        for pair in tested {
            let list = pair.map(|id| self.index.postings(id));
            let len = list.map_or(0, <[u32]>::len);
            self.charge(VALUE_COST + len)?;
            lists.extend(list);
            count += len;
        }
        let words = self.index.series.len().div_ceil(64);
        // Few ordinals are sorted faster than a bit for each series is read.
        if lists.len() < 2 || count < words {
            let mut all = lists.concat();
            all.sort();
            all.dedup();
            return Ok(all);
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
        Ok(all)
    }
}

impl PostingsSource for BoundedPostings<'_> {
    type Error = TooCostly;

    fn all(&self) -> Result<Vec<u32>, TooCostly> {
        Ok(self.index.ordinals(self.within))
    }

    fn equal(&self, name: &str, value: &str) -> Result<Vec<u32>, TooCostly> {
        let list = self.index.having(name, value);
        self.charge(list.len()).map(|()| list.to_vec())
    }

    fn any_of(&self, name: &str, test: &ValueTest<'_>) -> Result<Vec<u32>, TooCostly> {
        let index = self.index;
        let (prefix, fits) = match *test {
            ValueTest::Set(set) => return self.having_any(&mut set.iter().map(|v| index.find_pair(name, v))),
            ValueTest::Prefix(prefix, fits) => (prefix, fits),
            ValueTest::Any(fits) => ("", fits),
        };
        let values = index
            .values(name, Bound::Included(prefix))
            .take_while(|(v, _)| without_prefix(v, prefix).is_some());
        self.having_any(&mut values.map(|(v, id)| fits(v).then_some(id)))
    }
}
