//! Makes the labels of a series from attributes and from the labels that many series share.

use std::borrow::Cow;
use std::rc::Rc;

use hashbrown::HashMap;
use koios_model::Labels;

use super::attributes::{Attribute, Pairs, name_of};
use super::output::Fault;
use crate::settings::Translation;

/// Most keys whose names are remembered.
const NAMES_MAX: usize = 4096;

type Label<'a> = (&'a str, &'a str);

/// Works for one request.
#[derive(Default)]
pub(super) struct Labeller<'a> {
    /// Label names by the keys of attributes.
    names: HashMap<&'a str, Rc<str>>,
    /// Name, key and value of the current attributes.
    own: Vec<(Rc<str>, &'a str, Cow<'a, str>)>,
    scratch: String,
}

pub(super) fn borrowed<'p>(pairs: &'p Pairs<'_>) -> impl Iterator<Item = Label<'p>> {
    pairs.iter().map(|(name, value)| (&**name, &**value))
}

/// Merges two lists that are sorted by name. A name in both gets the value of `upper`.
pub(super) fn overlay<'a>(
    lower: impl IntoIterator<Item = Label<'a>>,
    upper: impl IntoIterator<Item = Label<'a>>,
) -> impl Iterator<Item = Label<'a>> {
    let (mut lower, mut upper) = (lower.into_iter().peekable(), upper.into_iter().peekable());
    std::iter::from_fn(move || {
        let (Some(a), Some(b)) = (lower.peek(), upper.peek()) else {
            return lower.next().or_else(|| upper.next());
        };
        // Names mostly differ in their first byte, so a call of `memcmp` would cost more than the comparison.
        let order = a.0.bytes().cmp(b.0.bytes());
        let below = if order.is_le() { lower.next() } else { None };
        if order.is_lt() { below } else { upper.next() }
    })
}

impl<'a> Labeller<'a> {
    /// The labels of attributes, which replace those `below` and are replaced by those `above`. Both are sorted. Attributes
    /// whose keys become the same name are joined with `;`, in the order of their keys.
    pub fn labels(
        &mut self,
        attributes: impl Iterator<Item = Attribute<'a>>,
        [below, above]: [&[Label<'_>]; 2],
        how: &Translation,
    ) -> Result<Labels, Fault> {
        self.own.clear();
        if self.names.len() > NAMES_MAX {
            self.names.clear();
        }
        for Attribute { key, value } in attributes {
            let name = match self.names.get(key) {
                Some(name) => name.clone(),
                None => self.names.entry(key).or_insert(name_of(key, how)?.into()).clone(),
            };
            self.own.push((name, key, value));
        }
        self.own.sort_by(|a, b| a.0.cmp(&b.0).then_with(|| a.1.cmp(b.1)));
        self.own.dedup_by(|(name, _, value), (kept, _, joined)| {
            let is_same = name == kept;
            if is_same {
                let separator = if joined.is_empty() { "" } else { ";" };
                joined.to_mut().extend([separator, value]);
            }
            is_same
        });
        let has_value = |label: &Label<'_>| !label.1.is_empty();
        let own = self.own.iter().map(|(name, _, value)| (&**name, &**value)).filter(has_value);
        let all = overlay(overlay(below.iter().copied(), own), above.iter().copied());
        Ok(Labels::from_sorted_with(&mut self.scratch, all.filter(has_value)))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::collection::{btree_map, vec};
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn labels_are_those_of_a_map(
            points in vec(vec(("[a-c][._]?", "[xy]?"), 0..8), 1..4),
            shared in [btree_map("[a-d]_?", "p?", 0..5), btree_map("[a-d]_?", "s?", 0..5)],
        ) {
            let [below, above] = shared.each_ref().map(|all| Vec::from_iter(all.iter().map(|(n, v)| (&**n, &**v))));
            let mut labeller = Labeller::default();
            for point in &points {
                let (mut sorted, mut own) = (point.clone(), BTreeMap::<String, String>::new());
                sorted.sort_by(|a, b| a.0.cmp(&b.0));
                for (key, value) in sorted {
                    let joined = own.entry(key.replace('.', "_")).or_default();
                    *joined = if joined.is_empty() { value } else { format!("{joined};{value}") };
                }
                own.retain(|_, value| !value.is_empty());
                let attributes = point.iter().map(|(key, value)| Attribute { key, value: value.into() });
                let labels = labeller.labels(attributes, [&below, &above], &Translation::default()).unwrap();
                prop_assert_eq!(labels, Labels::from_pairs(shared[0].iter().chain(&own).chain(&shared[1])));
            }
        }
    }
}
