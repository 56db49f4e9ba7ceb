//! Sets of byte ranges: which bytes of a file were fetched.
//!
//! A block in the bucket is not downloaded as a whole. The cache has sparse files of full length, and the ranges
//! that a query needs are fetched into them. Owns the set of fetched ranges; fetching is done elsewhere.
//! Invariants: ranges are disjoint and do not touch; bytes outside of the set are never used, whatever the file
//! contains there.

use std::collections::BTreeMap;
use std::ops::Range;

use parking_lot::RwLock;

/// A set of byte ranges.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ByteRanges {
    /// End of each range, by its start.
    ends: BTreeMap<u64, u64>,
}

impl ByteRanges {
    /// Adds a range, and joins it with those that it overlaps.
    pub fn add(&mut self, range: Range<u64>) {
        if range.is_empty() {
            return;
        }
        let (mut start, mut end) = (range.start, range.end);
        // Merges the ranges that overlap or touch the new one, last one first.
        while let Some((&s, &e)) = self.ends.range(..=end).next_back().filter(|(_, e)| **e >= start) {
            self.ends.remove(&s);
            (start, end) = (start.min(s), end.max(e));
        }
        self.ends.insert(start, end);
    }

    /// Removes a range, which may split another one.
    pub fn remove(&mut self, range: Range<u64>) {
        if range.is_empty() {
            return;
        }
        while let Some((&s, &e)) = self.ends.range(..range.end).next_back().filter(|(_, e)| **e > range.start)
        {
            self.ends.remove(&s);
            if e > range.end {
                self.ends.insert(range.end, e);
            }
            if s < range.start {
                self.ends.insert(s, range.start);
            }
        }
    }

    /// Whether the whole range is in the set.
    pub fn covers(&self, range: Range<u64>) -> bool {
        range.is_empty() || self.end_of(range.start) >= range.end
    }

    /// Whether a byte of the range is in the set.
    pub fn overlaps(&self, range: &Range<u64>) -> bool {
        !range.is_empty()
            && self.ends.range(..range.end).next_back().is_some_and(|(_, end)| *end > range.start)
    }

    /// The first position from `start` on that is not in the set.
    fn end_of(&self, start: u64) -> u64 {
        self.ends.range(..=start).next_back().map_or(start, |(_, end)| start.max(*end))
    }

    /// The parts of a range that are not in the set, ascending.
    pub fn missing(&self, range: Range<u64>) -> Vec<Range<u64>> {
        let mut at = range.start;
        let mut out = Vec::new();
        let first = self.ends.range(..=at).next_back().map_or(at, |(s, _)| *s);
        for (&s, &e) in self.ends.range(first..range.end) {
            if s > at {
                out.push(at..s);
            }
            at = at.max(e);
        }
        if at < range.end {
            out.push(at..range.end);
        }
        out
    }

    /// The ranges, ascending.
    pub fn iter(&self) -> impl Iterator<Item = Range<u64>> {
        self.ends.iter().map(|(s, e)| *s..*e)
    }
}

/// The fetched ranges of one file, shared between the code that fetches and the code that reads.
#[derive(Debug, Default)]
pub struct PresentRanges(RwLock<ByteRanges>);

impl PresentRanges {
    /// Records that a range was fetched and written to the file.
    pub fn add(&self, range: Range<u64>) {
        self.0.write().add(range);
    }

    /// Removes a range because its bytes are damaged.
    pub fn remove(&self, range: Range<u64>) {
        self.0.write().remove(range);
    }

    /// Whether the whole range was fetched.
    pub fn covers(&self, range: Range<u64>) -> bool {
        self.0.read().covers(range)
    }

    /// The range of fetched bytes that begins at `start`; empty if that byte is missing.
    pub fn run_from(&self, start: u64) -> Range<u64> {
        start..self.0.read().end_of(start)
    }

    /// The missing parts of some ranges, in their order.
    pub fn missing(&self, ranges: impl IntoIterator<Item = Range<u64>>) -> Vec<Range<u64>> {
        let extents = self.0.read();
        ranges.into_iter().flat_map(|r| extents.missing(r)).collect()
    }

    /// A copy of the set of fetched ranges.
    pub fn extents(&self) -> ByteRanges {
        self.0.read().clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeSet;

    proptest! {
        #[test]
        fn it_is_a_set_of_bytes(steps in proptest::collection::vec((any::<bool>(), 0u64..60, 0u64..20), 0..30),
                                wanted in (0u64..70, 0u64..20)) {
            let (mut extents, mut bytes) = (ByteRanges::default(), BTreeSet::new());
            for (adds, start, len) in steps {
                let range = start..start + len;
                if adds {
                    extents.add(range.clone());
                    bytes.extend(range);
                } else {
                    extents.remove(range.clone());
                    bytes.retain(|b| !range.contains(b));
                }
            }
            prop_assert_eq!(extents.iter().flatten().collect::<BTreeSet<_>>(), bytes.clone());
            let ranges: Vec<_> = extents.iter().collect();
            prop_assert!(ranges.windows(2).all(|w| w[0].end < w[1].start), "{:?}", ranges);
            let wanted = wanted.0..wanted.0 + wanted.1;
            let missing: Vec<u64> = extents.missing(wanted.clone()).into_iter().flatten().collect();
            let want: Vec<u64> = wanted.clone().filter(|b| !bytes.contains(b)).collect();
            prop_assert_eq!(extents.overlaps(&wanted), wanted.clone().any(|b| bytes.contains(&b)));
            prop_assert_eq!(extents.covers(wanted), want.is_empty());
            prop_assert_eq!(missing, want);
        }
    }
}
