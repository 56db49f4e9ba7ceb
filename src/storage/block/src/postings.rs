//! What the head and blocks share for evaluating matchers: which postings lists a matcher needs, and set operations on them.
//!
//! Invariant: lists are strictly ascending.

use koios_model::{MatchType, Matcher};

use crate::error::BlockError;

/// Where the values are for which a matcher gives another result than for a missing label. Their series are those that it
/// excludes if it accepts a missing label, and otherwise those that it selects.
pub enum DecidingValues<'a> {
    /// Exactly these.
    Listed(&'a [String]),
    /// Some of those with this prefix.
    WithPrefix(&'a str),
}

impl<'a> DecidingValues<'a> {
    /// Those of a matcher.
    pub fn of(m: &'a Matcher) -> Self {
        let pattern_matches_empty =
            m.matches_empty() == matches!(m.kind, MatchType::Equal | MatchType::Regex);
        match m.regexp() {
            Some(pattern) if pattern.matches_all() => Self::Listed(&[]),
            _ if pattern_matches_empty => Self::WithPrefix(""),
            Some(pattern) => {
                pattern.literal_set().map_or_else(|| Self::WithPrefix(pattern.literal_prefix()), Self::Listed)
            }
            None => Self::Listed(std::slice::from_ref(&m.value)),
        }
    }
}

/// A cache for the series that matchers select in one block.
pub trait PostingsCache: std::fmt::Debug + Send + Sync {
    /// Returns the cached result for these matchers, or calls `work` and caches its result. Errors are not cached.
    ///
    /// # Errors
    /// Errors of `work`.
    fn select(
        &self,
        matchers: &[Matcher],
        work: &mut dyn FnMut() -> Result<Vec<u32>, BlockError>,
    ) -> Result<Vec<u32>, BlockError>;
}

/// `intersect` uses galloping search if the longer list has at least this many times as many elements.
const GALLOP_RATIO: usize = 16;
/// Numbers of two lists that are compared at once.
const RUN: usize = 32;

/// Numbers that are in both lists.
pub fn intersect(a: &[u32], b: &[u32]) -> Vec<u32> {
    let (small, large) = if a.len() <= b.len() { (a, b) } else { (b, a) };
    let mut out = Vec::with_capacity(small.len());
    if small.len() * GALLOP_RATIO < large.len() {
        let mut rest = large;
        for &x in small {
            rest = &rest[gallop(rest, x)..];
            if rest.first() == Some(&x) {
                out.push(x);
            }
        }
        return out;
    }
    let (mut i, mut j) = (0, 0);
    while i < small.len() && j < large.len() {
        if let Some(run) =
            small[i..].first_chunk::<RUN>().filter(|run| Some(*run) == large[j..].first_chunk())
        {
            out.extend_from_slice(run);
            (i, j) = (i + RUN, j + RUN);
            continue;
        }
        for _ in 0..RUN.min(small.len() - i).min(large.len() - j) {
            let (x, y) = (small[i], large[j]);
            if x == y {
                out.push(x);
            }
            i += usize::from(x <= y);
            j += usize::from(y <= x);
        }
    }
    out
}

/// Numbers of `a` that are not in `b`.
pub fn subtract(a: &[u32], b: &[u32]) -> Vec<u32> {
    let mut out = Vec::with_capacity(a.len());
    let mut rest = b;
    for &x in a {
        rest = &rest[gallop(rest, x)..];
        if rest.first() != Some(&x) {
            out.push(x);
        }
    }
    out
}

/// Numbers that are in any of the lists.
pub fn union(mut lists: Vec<Vec<u32>>) -> Vec<u32> {
    match lists.len() {
        0 => Vec::new(),
        1 => lists.swap_remove(0),
        _ => {
            let mut all: Vec<u32> = lists.concat();
            // The lists of one label have no common series and often follow each other. The merge sort detects such
            // sorted runs.
            all.sort();
            all.dedup();
            all
        }
    }
}

/// Position of the first element that is not less than `x`.
#[inline]
fn gallop(list: &[u32], x: u32) -> usize {
    // The series of a job or a tenant have long runs of consecutive numbers.
    let in_run = x.wrapping_sub(list.first().copied().unwrap_or(0)) as usize;
    if list.get(in_run) == Some(&x) {
        return in_run;
    }
    let mut step = 1;
    while step < list.len() && list[step - 1] < x {
        step *= 2;
    }
    let from = step / 2;
    let to = step.min(list.len());
    from + list[from..to].partition_point(|&y| y < x)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeSet;

    proptest! {
        #[test]
        fn set_operations_are_those_of_sets(
            a in proptest::collection::btree_set(0u32..600, 0..40),
            b in proptest::collection::btree_set(0u32..600, 0..500),
            runs in [0u32..600, 0u32..600, 0u32..600, 0u32..600],
        ) {
            let (a, b) = (&a | &(runs[0]..runs[1]).collect(), &b | &(runs[2]..runs[3]).collect());
            let (va, vb): (Vec<_>, Vec<_>) = (a.iter().copied().collect(), b.iter().copied().collect());
            let as_vec = |s: BTreeSet<u32>| s.into_iter().collect::<Vec<_>>();
            prop_assert_eq!(intersect(&va, &vb), as_vec(&a & &b));
            prop_assert_eq!(intersect(&vb, &va), as_vec(&a & &b));
            prop_assert_eq!(subtract(&va, &vb), as_vec(&a - &b));
            prop_assert_eq!(subtract(&vb, &va), as_vec(&b - &a));
            prop_assert_eq!(union(vec![va, vb]), as_vec(&a | &b));
        }
    }
}
