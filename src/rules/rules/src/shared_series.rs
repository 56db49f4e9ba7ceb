//! Finds recording rules of a group that give one series different values at one time. Pure.
//!
//! The storage keeps the first value. It cannot report the second, because an evaluation that the next owner of a group
//! repeats may differ from the first too.

use std::collections::hash_map::Entry;
use std::collections::{HashMap, HashSet};

use koios_model::{Labels, is_stale};
use koios_promql::{SampleValue, VectorSample};

use crate::backend::RuleFailure;
use crate::rule::{Rule, RuleGroup};

/// The values of one evaluation, for the metric names that several rules record.
pub(crate) struct SharedSeries<'a> {
    names: HashSet<&'a str>,
    values: HashMap<Labels, SampleValue>,
}

impl<'a> SharedSeries<'a> {
    pub(crate) fn new(group: &'a RuleGroup) -> Self {
        let mut seen = HashSet::new();
        let recorded = group.rules.iter().filter(|rule| !rule.alert).map(|rule| rule.name.as_str());
        Self { names: recorded.filter(|name| !seen.insert(*name)).collect(), values: HashMap::new() }
    }

    /// Takes the samples and staleness markers of the next rule. Returns its error if one of its values is lost.
    pub(crate) fn add(&mut self, rule: &Rule, samples: &[VectorSample]) -> Option<RuleFailure> {
        if rule.alert || !self.names.contains(rule.name.as_str()) {
            return None;
        }
        let mut lost = None;
        for sample in samples {
            match self.values.entry(sample.labels.clone()) {
                Entry::Vacant(free) => drop(free.insert(sample.value.clone())),
                Entry::Occupied(first) if is_lost(first.get(), &sample.value) => {
                    lost = lost.or(Some(&sample.labels))
                }
                Entry::Occupied(_) => {}
            }
        }
        lost.map(|series| {
            RuleFailure::Invalid(format!(
                "duplicate sample for timestamp: an earlier rule of the group gives {series} another value. Give one \
                 of the two rules another name or label"
            ))
        })
    }
}

fn is_lost(first: &SampleValue, second: &SampleValue) -> bool {
    match (first, second) {
        (_, SampleValue::Float(b)) if is_stale(*b) => false,
        (SampleValue::Float(a), SampleValue::Float(b)) => a.to_bits() != b.to_bits(),
        (SampleValue::Histogram(a), SampleValue::Histogram(b)) => a != b,
        _ => true,
    }
}
