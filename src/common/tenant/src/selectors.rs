//! Access by label: the selectors of which a series must match one to be seen.
//!
//! Storage, peers and endpoints know only lists of matchers that must all hold. So each selector becomes a select of its own,
//! and this module makes them as few as it can.

use std::collections::BTreeSet;
use std::sync::Arc;

use koios_model::{Labels, MatchType, Matcher};

/// Most selectors that `disjoint` returns. Their number can grow exponentially.
const DISJOINT_MAX: usize = 16;

/// Selectors for stored series. Without any, no series is visible.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Selectors(Arc<[Vec<Matcher>]>);

impl Selectors {
    /// Joins those that differ only in the values of one label, such as those of a user in several teams.
    pub fn new(selectors: impl IntoIterator<Item = Vec<Matcher>>) -> Self {
        let mut all: Vec<Vec<Matcher>> = Vec::new();
        for selector in selectors {
            match all.iter().enumerate().find_map(|(at, other)| Some((at, joined(other, &selector)?))) {
                Some((at, both)) => all[at] = both,
                None => all.push(selector),
            }
        }
        Self(all.into())
    }

    /// Each with its matchers.
    pub fn all(&self) -> &[Vec<Matcher>] {
        &self.0
    }

    /// Whether a series with these labels is visible.
    pub fn matches(&self, labels: &Labels) -> bool {
        self.any(|m| m.matches(labels.value(&m.name)))
    }

    /// Whether every series with these labels is visible, whatever further labels it has.
    pub fn matches_all_with(&self, labels: &Labels) -> bool {
        self.any(|m| labels.get(&m.name).is_some_and(|value| m.matches(value)))
    }

    /// Whether a series with these labels and further ones can be visible.
    pub fn matches_some_with(&self, labels: &Labels) -> bool {
        self.any(|m| labels.get(&m.name).is_none_or(|value| m.matches(value)))
    }

    /// Whether these matchers certainly select only visible series.
    pub fn covers(&self, matchers: &[Matcher]) -> bool {
        self.any(|m| decide(matchers, m) == Some(true))
    }

    fn any(&self, holds: impl Fn(&Matcher) -> bool) -> bool {
        self.0.iter().any(|selector| selector.iter().all(&holds))
    }

    /// Those that a select with these matchers needs.
    #[must_use]
    pub fn for_select(&self, matchers: &[Matcher]) -> Self {
        match self.0.iter().find(|selector| implies(matchers, selector)) {
            Some(selector) => Self([selector.clone()].into()),
            None => Self(self.0.iter().filter(|selector| !excludes(matchers, selector)).cloned().collect()),
        }
    }

    /// Selectors of which each visible series matches exactly one. `None` if that takes too many.
    pub fn disjoint(&self) -> Option<Vec<Vec<Matcher>>> {
        let mut all = Vec::new();
        for (at, selector) in self.0.iter().enumerate() {
            let mut parts = vec![selector.clone()];
            for earlier in &self.0[..at] {
                parts = parts.into_iter().flat_map(|part| difference(part, earlier)).collect();
                if all.len() + parts.len() > DISJOINT_MAX {
                    return None;
                }
            }
            all.extend(parts);
        }
        Some(all)
    }
}

/// Whether `matcher` holds for all series of `known`, or for none. `None` if that is open.
fn decide(known: &[Matcher], matcher: &Matcher) -> Option<bool> {
    known.iter().filter(|other| other.name == matcher.name).find_map(|other| {
        if other == matcher {
            return Some(true);
        }
        let mut results = other.values()?.iter().map(|value| matcher.matches(value));
        results.next().filter(|first| results.all(|result| result == *first))
    })
}

fn implies(known: &[Matcher], selector: &[Matcher]) -> bool {
    selector.iter().all(|m| decide(known, m) == Some(true))
}

fn excludes(a: &[Matcher], b: &[Matcher]) -> bool {
    [(a, b), (b, a)].iter().any(|(known, other)| other.iter().any(|m| decide(known, m) == Some(false)))
}

/// Disjoint selectors for the series of `rest` that `other` does not match.
fn difference(mut rest: Vec<Matcher>, other: &[Matcher]) -> Vec<Vec<Matcher>> {
    if excludes(&rest, other) {
        return vec![rest];
    }
    let mut parts = Vec::new();
    for matcher in other {
        if decide(&rest, matcher) != Some(true) {
            let mut negated = matcher.clone();
            negated.kind = match matcher.kind {
                MatchType::Equal => MatchType::NotEqual,
                MatchType::NotEqual => MatchType::Equal,
                MatchType::Regex => MatchType::NotRegex,
                MatchType::NotRegex => MatchType::Regex,
            };
            parts.push([&rest[..], &[negated]].concat());
            rest.push(matcher.clone());
        }
    }
    parts
}

/// One selector for the series of both, if there is one.
fn joined(a: &[Matcher], b: &[Matcher]) -> Option<Vec<Matcher>> {
    if let Some((wider, _)) = [(a, b), (b, a)].into_iter().find(|(wider, other)| implies(other, wider)) {
        return Some(wider.to_vec());
    }
    let (mut common, of_a): (Vec<_>, Vec<_>) = a.iter().cloned().partition(|m| b.contains(m));
    let of_b = Vec::from_iter(b.iter().filter(|m| !a.contains(m)));
    let ([of_a], [of_b]) = (&of_a[..], &of_b[..]) else { return None };
    let both =
        BTreeSet::from_iter(of_a.values().filter(|_| of_a.name == of_b.name)?.iter().chain(of_b.values()?));
    common.push(Matcher::one_of(&of_a.name, &Vec::from_iter(both.into_iter().map(String::as_str))).ok()?);
    Some(common)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn joining_narrowing_and_dividing_keep_the_visible_series() {
        const VALUES: [&str; 4] = ["", "x", "x.y", "xzy"];
        let kinds = [MatchType::Equal, MatchType::NotEqual, MatchType::Regex, MatchType::NotRegex];
        let mut seed = 1u64;
        let mut below = |n: usize| {
            seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            (seed >> 33) as usize % n
        };
        let holds = |all: &[Matcher], labels: &Labels| all.iter().all(|m| m.matches(labels.value(&m.name)));
        for count in (0..4).cycle().take(4000) {
            let mut selector = || {
                Vec::from_iter((0..=below(2)).map(|_| {
                    let value = ["", "x", "x.y", "x|xzy", "x.*"][below(5)];
                    Matcher::new(kinds[below(5) % 4], ["a", "b"][below(2)], value).unwrap()
                }))
            };
            let (asked, given) = (selector(), Vec::from_iter((0..count).map(|_| selector())));
            let selectors = Selectors::new(given.clone());
            let parts = selectors.for_select(&asked).disjoint().unwrap();
            for labels in
                VALUES.iter().flat_map(|a| VALUES.map(|b| Labels::from_pairs([("a", *a), ("b", b)])))
            {
                let is_visible = given.iter().any(|selector| holds(selector, &labels));
                assert_eq!(selectors.matches(&labels), is_visible, "{given:?} {labels}");
                if holds(&asked, &labels) {
                    let found = parts.iter().filter(|part| holds(part, &labels)).count();
                    assert_eq!(found, usize::from(is_visible), "{given:?} {asked:?} {labels}");
                    assert!(is_visible || !selectors.covers(&asked));
                }
            }
        }
    }

    #[test]
    fn the_values_of_one_label_need_one_select() {
        let teams = Selectors::new(["b", "a.1", "c"].map(|team| vec![Matcher::equal("team", team)]));
        assert_eq!(teams.all(), [[Matcher::new(MatchType::Regex, "team", r"a\.1|b|c").unwrap()]]);
    }
}
