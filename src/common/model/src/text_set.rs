//! Sorted sets of label names or values.
//!
//! All texts of a set follow each other in one string, so a set of a million takes two allocations and is read in the
//! order of memory. Invariant: the texts ascend strictly by bytes.

use std::cmp::Ordering;
use std::collections::VecDeque;
use std::fmt;

use crate::cooperative;

/// Texts that a union writes between two points at which it gives way to other work.
const UNYIELDING: usize = 1 << 12;

/// Different texts in ascending order.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct TextSet {
    text: String,
    /// Where each text ends.
    ends: Vec<usize>,
}

impl TextSet {
    /// Number of texts.
    pub fn len(&self) -> usize {
        self.ends.len()
    }

    /// Whether there is no text.
    pub fn is_empty(&self) -> bool {
        self.ends.is_empty()
    }

    /// Length of all texts together, bytes.
    pub fn bytes(&self) -> usize {
        self.text.len()
    }

    /// Adds a text that is greater than all others.
    #[inline]
    pub fn push(&mut self, text: &str) {
        debug_assert!(self.iter().next_back().is_none_or(|last| last < text), "BUG: texts do not ascend");
        self.text.push_str(text);
        self.ends.push(self.text.len());
    }

    /// The texts in ascending order.
    #[inline]
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = &str> + ExactSizeIterator {
        (0..self.len()).map(|at| self.get(at))
    }

    /// The texts, each in a string of its own.
    pub fn to_vec(&self) -> Vec<String> {
        self.iter().map(str::to_owned).collect()
    }

    /// Keeps only the texts that `is_kept` accepts.
    pub fn retain(&mut self, is_kept: impl Fn(&str) -> bool) {
        let all = std::mem::take(self);
        all.iter().filter(|text| is_kept(text)).for_each(|text| self.push(text));
    }

    /// The texts that are in any of the sets. Each is copied once for each doubling of the number of sets.
    pub fn union_of(sets: impl IntoIterator<Item = Self>) -> Self {
        let mut sets: VecDeque<Self> = sets.into_iter().filter(|set| !set.is_empty()).collect();
        loop {
            match (sets.pop_front(), sets.pop_front()) {
                (Some(a), Some(b)) => sets.push_back(a.union(&b)),
                (all, _) => return all.unwrap_or_default(),
            }
        }
    }

    fn union(&self, other: &Self) -> Self {
        let text = String::with_capacity(self.bytes() + other.bytes());
        let mut all = Self { text, ends: Vec::with_capacity(self.len() + other.len()) };
        let (mut i, mut j) = (0, 0);
        while i < self.len() && j < other.len() {
            let (a, b) = (self.get(i), other.get(j));
            let order = a.cmp(b);
            all.push(if order == Ordering::Greater { b } else { a });
            (i, j) = (i + usize::from(order.is_le()), j + usize::from(order.is_ge()));
            if all.len().is_multiple_of(UNYIELDING) {
                cooperative::yield_now();
            }
        }
        (i..self.len()).for_each(|at| all.push(self.get(at)));
        (j..other.len()).for_each(|at| all.push(other.get(at)));
        all
    }

    #[inline]
    fn get(&self, at: usize) -> &str {
        &self.text[at.checked_sub(1).map_or(0, |before| self.ends[before])..self.ends[at]]
    }
}

/// From texts in any order, which may repeat.
impl<S: AsRef<str>> FromIterator<S> for TextSet {
    fn from_iter<I: IntoIterator<Item = S>>(texts: I) -> Self {
        let (mut texts, mut set) = (Vec::from_iter(texts), Self::default());
        texts.sort_unstable_by(|a, b| a.as_ref().cmp(b.as_ref()));
        texts.dedup_by(|a, b| a.as_ref() == b.as_ref());
        texts.iter().for_each(|text| set.push(text.as_ref()));
        set
    }
}

impl Extend<String> for TextSet {
    fn extend<I: IntoIterator<Item = String>>(&mut self, texts: I) {
        *self = Self::union_of([std::mem::take(self), Self::from_iter(texts)]);
    }
}

impl fmt::Debug for TextSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.iter()).finish()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn behaves_like_a_set_of_strings(lists in vec(vec("[abé]{0,3}", 0..12), 0..6)) {
            let mut model: BTreeSet<String> = lists.concat().into_iter().collect();
            let mut set = TextSet::union_of(lists.iter().map(TextSet::from_iter));
            prop_assert_eq!(set.to_vec(), Vec::from_iter(model.clone()));
            set.retain(|text| !text.starts_with('a'));
            model.retain(|text| !text.starts_with('a'));
            set.extend(["b".to_owned()]);
            model.insert("b".to_owned());
            prop_assert_eq!(set.to_vec(), Vec::from_iter(model));
        }
    }
}
