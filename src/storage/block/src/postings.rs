//! Evaluates matchers on postings: set operations on sorted lists of series numbers.
//!
//! Owns the order of evaluation, for the head and for blocks. Equality matchers and the smallest lists come first.
//! Matchers that accept the empty value are evaluated by subtraction. Regular expressions that are sets or have a
//! prefix do not test every value. A `PostingsSource` provides the lists. Invariant: lists are strictly ascending.

use koios_model::{MatchType, Matcher, Regexp};

use crate::error::BlockError;

/// A test for the values of a label.
pub enum ValueTest<'a> {
    /// Exactly these values.
    Set(&'a [String]),
    /// Values with this prefix for which the function returns true.
    Prefix(&'a str, &'a dyn Fn(&str) -> bool),
    /// All values for which the function returns true.
    Any(&'a dyn Fn(&str) -> bool),
}

/// Provides postings lists.
pub trait PostingsSource {
    /// Error of reading a list.
    type Error;
    /// All series, ascending.
    ///
    /// # Errors
    /// Errors of the source.
    fn all(&self) -> Result<Vec<u32>, Self::Error>;
    /// Series with exactly this label pair, ascending.
    ///
    /// # Errors
    /// Errors of the source.
    fn equal(&self, name: &str, value: &str) -> Result<Vec<u32>, Self::Error>;
    /// Series whose value of `name` passes the test, ascending.
    ///
    /// # Errors
    /// Errors of the source.
    fn any_of(&self, name: &str, test: &ValueTest<'_>) -> Result<Vec<u32>, Self::Error>;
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

/// Series that satisfy all matchers, ascending. Without matchers, all series.
///
/// # Errors
/// Errors of the source.
pub fn select_postings<S: PostingsSource>(source: &S, matchers: &[Matcher]) -> Result<Vec<u32>, S::Error> {
    let (subtracting, mut adding): (Vec<_>, Vec<_>) = matchers.iter().partition(|m| m.matches_empty());
    adding.sort_by_key(|m| m.kind != MatchType::Equal);
    let mut lists = Vec::with_capacity(adding.len());
    for m in adding {
        let list = matching_postings(source, m)?;
        if list.is_empty() {
            return Ok(list);
        }
        lists.push(list);
    }
    lists.sort_by_key(Vec::len);
    let mut lists = lists.into_iter();
    let mut found = match lists.next() {
        Some(first) => lists.fold(first, |a, b| intersect(&a, &b)),
        None => source.all()?,
    };
    for m in subtracting {
        if found.is_empty() {
            break;
        }
        found = subtract(&found, &non_matching_postings(source, m)?);
    }
    Ok(found)
}

/// Requests the lists from `source` that `select_postings` would request, and perhaps some more.
///
/// # Errors
/// Errors of the source.
pub(crate) fn record_postings<S: PostingsSource>(source: &S, matchers: &[Matcher]) -> Result<(), S::Error> {
    let (subtracting, mut adding): (Vec<_>, Vec<_>) = matchers.iter().partition(|m| m.matches_empty());
    adding.sort_by_key(|m| m.kind != MatchType::Equal);
    for m in &adding {
        if matching_postings(source, m)?.is_empty() {
            return Ok(());
        }
    }
    if adding.is_empty() {
        source.all()?;
    }
    subtracting.into_iter().try_for_each(|m| non_matching_postings(source, m).map(drop))
}

/// Series that have the label with a value that the matcher accepts.
fn matching_postings<S: PostingsSource>(source: &S, m: &Matcher) -> Result<Vec<u32>, S::Error> {
    match m.kind {
        MatchType::Equal => source.equal(&m.name, &m.value),
        MatchType::Regex => by_regex(source, m, &|v| m.matches(v)),
        MatchType::NotEqual | MatchType::NotRegex => {
            source.any_of(&m.name, &ValueTest::Any(&|v| m.matches(v)))
        }
    }
}

/// Series that have the label with a value that the matcher refuses.
fn non_matching_postings<S: PostingsSource>(source: &S, m: &Matcher) -> Result<Vec<u32>, S::Error> {
    match m.kind {
        MatchType::NotEqual => source.equal(&m.name, &m.value),
        MatchType::NotRegex => by_regex(source, m, &|v| !m.matches(v)),
        MatchType::Regex if m.regexp().is_some_and(Regexp::matches_all) => Ok(Vec::new()),
        MatchType::Equal | MatchType::Regex => source.any_of(&m.name, &ValueTest::Any(&|v| !m.matches(v))),
    }
}

/// Series whose value passes `fits`. The pattern of `m` reduces the values that must be tested.
fn by_regex<S: PostingsSource>(
    source: &S,
    m: &Matcher,
    fits: &dyn Fn(&str) -> bool,
) -> Result<Vec<u32>, S::Error> {
    let Some(re) = m.regexp() else { unreachable!("BUG: regex matcher without a pattern") };
    if let Some(set) = re.literal_set() {
        return source.any_of(&m.name, &ValueTest::Set(set));
    }
    match re.literal_prefix() {
        "" => source.any_of(&m.name, &ValueTest::Any(fits)),
        prefix => source.any_of(&m.name, &ValueTest::Prefix(prefix, fits)),
    }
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
