//! Whose new series were refused lately, and which of their labels gets the new values.
//!
//! Bounds: `SOURCES_MAX` sources with `EXAMPLES_MAX` series each. Samples of further sources are only counted.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use hashbrown::HashMap;
use koios_model::Labels;
use koios_tenant::STORED_LABEL;
use parking_lot::Mutex;

use super::SourceKind;
use super::growing_labels::GrowingLabels;
use crate::types::RejectReason;

const SOURCES_MAX: usize = 16;
const EXAMPLES_MAX: usize = 64;
/// After the first examples, one of this many is kept. A prime, so that they are not all the same bucket of a histogram.
const EXAMPLE_STRIDE: u64 = 61;
/// A source is listed for this many ticks after its last refusal: longer than the usual scrape intervals.
const LISTED_TICKS: u32 = 120;

/// A source whose new series are refused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RefusedSource {
    /// Which limit it has reached.
    pub why: RejectReason,
    /// What its series have in common.
    pub kind: SourceKind,
    /// Those of metric name, `job`, `instance` and tenant that its last refused series share.
    pub labels: Labels,
    /// Of the labels that keep getting new values, the one in which these differ most. `None` if they are all one series.
    pub label: Option<String>,
    /// The selector of the budget that is used up.
    pub budget: Option<String>,
    /// Samples that were refused since it is listed.
    pub samples: u64,
}

#[derive(Debug)]
struct Entry {
    why: RejectReason,
    kind: SourceKind,
    examples: VecDeque<Labels>,
    growing: GrowingLabels,
    calls: u64,
    samples: u64,
    idle_ticks: u32,
}

#[derive(Debug, Default)]
struct State {
    entries: HashMap<(RejectReason, u64), Entry>,
    totals: HashMap<RejectReason, u64>,
}

#[derive(Debug, Default)]
pub(super) struct RefusedSources {
    state: Mutex<State>,
    is_for_memory: AtomicBool,
}

impl RefusedSources {
    pub fn add(&self, why: RejectReason, kind: SourceKind, series: &Labels, samples: u64) {
        let key = (why, kind.key(series));
        let State { entries, totals } = &mut *self.state.lock();
        *totals.entry(why).or_default() += samples;
        self.is_for_memory.fetch_or(why == RejectReason::NoMemory, Relaxed);
        if entries.len() == SOURCES_MAX && !entries.contains_key(&key) {
            return;
        }
        let new = || Entry {
            why,
            kind,
            examples: VecDeque::new(),
            growing: GrowingLabels::default(),
            calls: 0,
            samples: 0,
            idle_ticks: 0,
        };
        let entry = entries.entry(key).or_insert_with(new);
        entry.growing.add(series);
        if entry.examples.len() < EXAMPLES_MAX || entry.calls.is_multiple_of(EXAMPLE_STRIDE) {
            entry.examples.truncate(EXAMPLES_MAX - 1);
            entry.examples.push_front(series.clone());
        }
        (entry.calls, entry.samples, entry.idle_ticks) = (entry.calls + 1, entry.samples + samples, 0);
    }

    /// Whether a series was refused lately for lack of memory.
    pub fn is_for_memory(&self) -> bool {
        self.is_for_memory.load(Relaxed)
    }

    pub fn is_empty(&self) -> bool {
        self.state.lock().entries.is_empty()
    }

    pub fn total(&self, why: RejectReason) -> u64 {
        self.state.lock().totals.get(&why).copied().unwrap_or(0)
    }

    pub fn tick(&self) {
        let entries = &mut self.state.lock().entries;
        for entry in entries.values_mut() {
            entry.idle_ticks += 1;
            entry.growing.tick();
        }
        entries.retain(|_, entry| entry.idle_ticks <= LISTED_TICKS);
        // Keeps a place free, so that a large source is not hidden by many small ones that came first.
        if entries.len() == SOURCES_MAX
            && let Some(smallest) = entries.iter().min_by_key(|(_, entry)| entry.samples).map(|(key, _)| *key)
        {
            entries.remove(&smallest);
        }
        self.is_for_memory.store(entries.keys().any(|(why, _)| *why == RejectReason::NoMemory), Relaxed);
    }

    /// `budget_of` gives the selector of the budget that refuses a series. Of each budget, the largest source is listed.
    pub fn list(&self, budget_of: impl Fn(&Labels) -> Option<String>) -> Vec<RefusedSource> {
        let with_example = |entry: &Entry| (describe(entry), entry.examples[0].clone());
        let mut sources = Vec::from_iter(self.state.lock().entries.values().map(with_example));
        sources.sort_by(|(a, _), (b, _)| (b.samples, &a.labels).cmp(&(a.samples, &b.labels)));
        let mut listed = BTreeSet::new();
        let with_budget = |(source, example): (RefusedSource, Labels)| {
            let budget = (source.why == RejectReason::MetricLimit).then(|| budget_of(&example)).flatten();
            let is_first = budget.clone().is_none_or(|selector| listed.insert(selector));
            is_first.then_some(RefusedSource { budget, ..source })
        };
        sources.into_iter().filter_map(with_budget).collect()
    }
}

fn describe(entry: &Entry) -> RefusedSource {
    let mut values: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for (name, value) in entry.examples.iter().flatten() {
        values.entry(name).or_default().insert(value);
    }
    let names = SourceKind::MetricOfTarget.label_names();
    let is_shared = |name: &str| (names.contains(&name) || name == STORED_LABEL) && values[name].len() == 1;
    // The buckets of a histogram are many, and never the cause.
    let varying = values.iter().filter(|(name, _)| entry.growing.grows(name) && **name != "le");
    RefusedSource {
        why: entry.why,
        kind: entry.kind,
        labels: entry.examples[0].filtered(is_shared),
        label: varying.max_by_key(|(_, values)| values.len()).map(|(name, _)| (*name).to_owned()),
        budget: None,
        samples: entry.samples,
    }
}
