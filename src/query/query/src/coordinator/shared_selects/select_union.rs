//! Which selects are fetched as one. Pure.

use std::cmp::Reverse;

use koios_model::Matcher;
use koios_tenant::STORED_LABEL;

use crate::request::fragment::NEEDED_MAX;
use crate::request::fragment_pb::MATCHERS_MAX;

/// Largest size of a union with all its copies, bytes. The part of one head then fits into a small call.
pub(super) const SIZE_MAX: u64 = 512 << 10;
/// The range of a union is at most twice that of each selector, and this much longer: less than a usual chunk. Milliseconds.
const FURTHER_MS: u64 = 600_000;

/// A select at the last evaluation of its query.
#[derive(Clone, Copy, Debug)]
pub(super) struct LastFetch {
    pub size: u64,
    /// Identifies its rule group if it was slow.
    pub slow_group: Option<usize>,
}

/// A select that may be shared.
pub(super) struct SmallSelect<'a> {
    pub matchers: &'a [Matcher],
    /// Inclusive.
    pub range: (i64, i64),
    pub last: LastFetch,
    /// A select without blocks must not wait for a bucket.
    pub has_blocks: bool,
}

/// Where a select finds its series.
#[derive(Clone, Copy, Debug)]
pub(super) struct Place {
    pub union: usize,
    pub selector: usize,
}

/// One select for the series of several.
#[derive(Debug, Default)]
pub(super) struct SelectUnion {
    /// Inclusive.
    pub range: (i64, i64),
    selectors: Vec<Vec<Matcher>>,
    has_blocks: bool,
    slow_group: Option<usize>,
    size: u64,
    /// Number of its selects, and of the matchers in its request.
    selects: usize,
    matchers: usize,
}

impl SelectUnion {
    pub fn selectors(&self) -> impl Iterator<Item = &[Matcher]> {
        self.selectors.iter().map(Vec::as_slice)
    }

    /// Adds a select if it fits, and returns the position of its selector. No earlier one may have a shorter range.
    fn add(&mut self, select: &SmallSelect<'_>) -> Option<usize> {
        let (own, length) = (select.range, |range: (i64, i64)| range.1.abs_diff(range.0));
        let range = (self.range.0.min(own.0), self.range.1.max(own.1));
        let waits_alike = (self.has_blocks, self.slow_group) == (select.has_blocks, select.last.slow_group);
        // Between two ranges there may be blocks.
        if !waits_alike || own.0 > self.range.1 || own.1 < self.range.0 {
            return None;
        }
        let is_similar = length(range) - length(own) <= length(own).saturating_add(FURTHER_MS);
        // Each selector gets one more matcher for its tenant.
        let (size, matchers) = (self.size + select.last.size, self.matchers + select.matchers.len() + 1);
        let has_room = size <= SIZE_MAX && matchers <= MATCHERS_MAX && self.selectors.len() < NEEDED_MAX;
        let known = self.selectors().position(|known| known.iter().rev().eq(select.matchers.iter().rev()));
        match known {
            Some(_) if is_similar || range == self.range => {}
            None if is_similar && has_room => {
                (self.size, self.matchers) = (size, matchers);
                self.selectors.push(select.matchers.to_vec());
            }
            _ => return None,
        }
        (self.range, self.selects) = (range, self.selects + 1);
        known.or(Some(self.selectors.len() - 1))
    }
}

/// The unions, and the place of each select that shares one with another.
pub(super) fn plan(selects: &[SmallSelect<'_>]) -> (Vec<SelectUnion>, Vec<Option<Place>>) {
    let (mut unions, mut places) = (Vec::<SelectUnion>::new(), vec![None; selects.len()]);
    let mut order = Vec::from_iter(selects.iter().zip(&mut places));
    // Such a matcher changes those that are added for the tenant.
    order.retain(|(select, _)| select.matchers.iter().all(|m| m.name != STORED_LABEL));
    order.sort_by_key(|(select, _)| Reverse(select.range.1.abs_diff(select.range.0)));
    for (select, place) in order {
        unions.push(SelectUnion {
            range: select.range,
            has_blocks: select.has_blocks,
            slow_group: select.last.slow_group,
            ..SelectUnion::default()
        });
        *place =
            (0..unions.len()).find_map(|union| Some(Place { union, selector: unions[union].add(select)? }));
        unions.pop_if(|new| new.selects == 0);
    }
    places.iter_mut().for_each(|place| *place = place.filter(|place| unions[place.union].selects > 1));
    (unions, places)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The union of each select, from its metric, its minutes before now, and its size. Blocks end 100 minutes ago.
    fn planned(selects: &[(u32, (i64, i64), u64)], matchers: usize) -> Vec<Option<usize>> {
        let all =
            Vec::from_iter(selects.iter().map(|s| vec![Matcher::equal("a", s.0.to_string()); matchers]));
        let selects =
            Vec::from_iter(selects.iter().zip(&all).map(|(&(_, (from, until), size), matchers)| {
                SmallSelect {
                    matchers,
                    range: (-from * 60_000, -until * 60_000),
                    last: LastFetch { size, slow_group: None },
                    has_blocks: from > 100,
                }
            }));
        plan(&selects).1.into_iter().map(|place| Some(place?.union)).collect()
    }

    #[test]
    fn a_select_joins_if_little_more_is_read_and_waits_for_no_block_that_it_does_not_need() {
        let (first, second) = (Some(0), Some(1));
        let windows = [5, 60, 360, 4320].map(|minutes| (1, (minutes, 0), SIZE_MAX));
        assert_eq!(planned(&windows, 1), [second, second, first, first]);
        let others = [(1, (1, 0), 0), (2, (6, 1), 0), (3, (60, 0), 0), (4, (8, 7), 0)];
        assert_eq!(planned(&others, 1), [second, second, None, None]);
    }

    #[test]
    fn a_slow_select_delays_only_its_own_group() {
        let select = |slow_group| SmallSelect {
            matchers: &[],
            range: (0, 1),
            last: LastFetch { size: 0, slow_group },
            has_blocks: false,
        };
        let (_, places) = plan(&[None, Some(1), None, Some(1), Some(2)].map(select));
        assert!(places.into_iter().map(|place| Some(place?.union)).eq([
            Some(0),
            Some(1),
            Some(0),
            Some(1),
            None
        ]));
    }

    #[test]
    fn a_union_is_no_larger_than_a_peer_accepts() {
        let members = |(matchers, size)| {
            let selects = Vec::from_iter((0..100).map(|n| (n, (5, 0), size)));
            planned(&selects, matchers).into_iter().filter(|union| *union == Some(0)).count()
        };
        assert_eq!([(1, 0), (7, 0), (300, 0), (1, SIZE_MAX / 3)].map(members), [64, 32, 0, 3]);
    }
}
