//! Creates and changes label sets. All texts are in one buffer, because relabelling makes a builder for each target and series.

use std::ops::Range;

use super::{Labels, USUAL_BYTES};

/// Texts that were replaced or removed stay in the buffer until they are half of it, and this many bytes.
const UNUSED_BYTES_MIN: usize = 4096;
/// Usual length of a name and its value.
const LABEL_BYTES: usize = 24;

/// Creates or changes a label set.
#[derive(Clone, Debug, Default)]
pub struct LabelsBuilder {
    text: String,
    /// Name and value in `text`, in ascending name order.
    pairs: Vec<[Range<usize>; 2]>,
    unused_bytes: usize,
}

impl LabelsBuilder {
    /// Starts empty.
    pub fn new() -> Self {
        Self::from_first([])
    }

    /// Starts with an existing set.
    pub fn from_labels(labels: &Labels) -> Self {
        Self::from_first([labels])
    }

    /// Starts with the labels of several sets. A name gets its value from the first that has it.
    pub fn from_first<const N: usize>(sets: [&Labels; N]) -> Self {
        let text =
            String::with_capacity(sets.iter().map(|set| set.packed().len()).sum::<usize>() + USUAL_BYTES);
        let mut builder =
            Self { pairs: Vec::with_capacity(text.capacity() / LABEL_BYTES), text, unused_bytes: 0 };
        let mut sets = sets.map(|set| set.iter().peekable());
        while let Some((name, value)) =
            sets.iter_mut().filter_map(|set| set.peek().copied()).min_by_key(|pair| pair.0)
        {
            sets.iter_mut().for_each(|set| _ = set.next_if(|pair| pair.0 == name));
            builder.insert(builder.pairs.len(), name, value);
        }
        builder
    }

    /// Sets a label; an empty value removes it.
    pub fn set(&mut self, name: &str, value: &str) -> &mut Self {
        let found = self.find(name);
        if let Ok(at) = found {
            self.unused_bytes += name.len() + self.pairs.remove(at)[1].len();
            if self.unused_bytes > UNUSED_BYTES_MIN.max(self.text.len() / 2) {
                *self = Self::from_labels(&self.build());
            }
        }
        if !value.is_empty() {
            self.insert(found.unwrap_or_else(|at| at), name, value);
        }
        self
    }

    /// Removes a label.
    pub fn del(&mut self, name: &str) -> &mut Self {
        self.set(name, "")
    }

    /// The value set so far, empty when absent.
    pub fn get(&self, name: &str) -> &str {
        self.find(name).map_or("", |at| &self.text[self.pairs[at][1].clone()])
    }

    /// Pairs in ascending name order.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        self.pairs.iter().map(|[name, value]| (&self.text[name.clone()], &self.text[value.clone()]))
    }

    /// Returns the finished set.
    pub fn build(&self) -> Labels {
        Labels::from_sorted_with(
            &mut String::with_capacity(self.text.len() + 4 * self.pairs.len()),
            self.iter(),
        )
    }

    fn insert(&mut self, at: usize, name: &str, value: &str) {
        let pair = [name, value].map(|part| {
            self.text.push_str(part);
            self.text.len() - part.len()..self.text.len()
        });
        self.pairs.insert(at, pair);
    }

    fn find(&self, name: &str) -> Result<usize, usize> {
        self.pairs.binary_search_by(|[known, _]| self.text.as_bytes()[known.clone()].cmp(name.as_bytes()))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn the_first_set_wins(sets in proptest::array::uniform3(proptest::collection::btree_map("[a-e]", "[x-z]", 0..5))) {
            let labels = sets.each_ref().map(Labels::from_pairs);
            prop_assert_eq!(LabelsBuilder::from_first(labels.each_ref()).build(), Labels::from_pairs(sets.iter().rev().flatten()));
        }

        #[test]
        fn pairs_are_read_like_a_map(pairs in proptest::collection::vec(("[aé]{0,2}", "x?|y{70}"), 0..4)) {
            let model = BTreeMap::from_iter(pairs.iter().map(|(n, v)| (&**n, &**v)));
            prop_assert!(Labels::from_pairs(pairs.clone()).iter().eq(model.into_iter().filter(|(_, v)| !v.is_empty())));
        }

        #[test]
        fn it_is_a_map_whose_buffer_does_not_grow_with_changes(
            changes in proptest::collection::vec(("[aé]{0,2}", "[xü]?", 1..500usize), 0..200),
        ) {
            let (mut builder, mut model) = (LabelsBuilder::new(), BTreeMap::new());
            for (name, letter, count) in changes {
                let value = letter.repeat(count);
                prop_assert_eq!(builder.set(&name, &value).get(&name), &value);
                model.insert(name, value);
                let built = builder.build();
                prop_assert!(built.iter().eq(model.iter().map(|(n, v)| (&**n, &**v)).filter(|(_, v)| !v.is_empty())));
                prop_assert!(builder.text.len() <= 2 * built.packed().len() + UNUSED_BYTES_MIN);
            }
        }
    }
}
