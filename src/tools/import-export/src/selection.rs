//! Which samples are transferred, and which labels their series get.

use koios_model::{Labels, LabelsBuilder, METRIC_NAME, MatchType, Matcher};

use crate::{Result, TransferError};

/// A time from the command line.
#[derive(Clone, Debug)]
pub struct GivenTime {
    /// As it was written. `1h` is another time in each run, but the same transfer.
    pub text: String,
    /// Milliseconds since the epoch.
    pub ms: i64,
}

/// The samples of a transfer.
#[derive(Clone, Debug, Default)]
pub struct Selection {
    /// A series must satisfy all matchers of one set. Without a set, all series do.
    pub selectors: Vec<Vec<Matcher>>,
    /// First time, inclusive.
    pub start: Option<GivenTime>,
    /// Last time, inclusive.
    pub end: Option<GivenTime>,
    /// Labels that are removed. Series that differ only in them are replicas of one series.
    pub dropped_labels: Vec<String>,
    /// Labels that the series get unless they have them.
    pub added_labels: Labels,
    /// Whether series keep the external labels that a Prometheus or Koios adds in remote read.
    pub keeps_external_labels: bool,
}

impl Selection {
    pub(crate) fn check(&self) -> Result {
        if self.dropped_labels.iter().any(|name| name == METRIC_NAME) {
            return Err(TransferError::input("--drop-label", "a series needs its metric name"));
        }
        let (start, end) = self.range();
        if start > end { Err(TransferError::input("--start", "it must not be after --end")) } else { Ok(()) }
    }

    /// First and last time, milliseconds.
    pub(crate) fn range(&self) -> (i64, i64) {
        (self.start.as_ref().map_or(i64::MIN, |t| t.ms), self.end.as_ref().map_or(i64::MAX, |t| t.ms))
    }

    /// A text that is the same when the command is repeated.
    pub(crate) fn identity(&self) -> String {
        let selectors = Vec::from_iter(self.selectors.iter().map(|set| selector_text(set)));
        let times = [&self.start, &self.end].map(|time| time.as_ref().map(|time| &time.text));
        let Self { dropped_labels, added_labels, keeps_external_labels, .. } = self;
        format!("{selectors:?} {times:?} {dropped_labels:?} {added_labels} {keeps_external_labels}")
    }

    pub(crate) fn matches(&self, labels: &Labels) -> bool {
        let fits = |set: &Vec<Matcher>| set.iter().all(|m| m.matches(labels.value(&m.name)));
        self.selectors.is_empty() || self.selectors.iter().any(fits)
    }

    /// The selectors for a server. Servers refuse one that matches the empty set or has only external labels.
    pub(crate) fn server_selectors(&self) -> Vec<Vec<Matcher>> {
        let named = [has_label(METRIC_NAME)];
        if self.selectors.is_empty() {
            return vec![named.to_vec()];
        }
        self.selectors.iter().map(|set| [set, &named[..]].concat()).collect()
    }

    /// The labels that a series gets, and a number for its replica.
    pub(crate) fn rename(&self, labels: Labels) -> (Labels, u32) {
        if self.dropped_labels.is_empty() && self.added_labels.is_empty() {
            return (labels, 0);
        }
        let mut renamed = LabelsBuilder::from_labels(&self.added_labels);
        for (name, value) in &labels.without(&self.dropped_labels) {
            renamed.set(name, value);
        }
        // A series that has an added label already is a replica of one that gets it.
        let replica = labels.filtered(|name| {
            self.added_labels.get(name).is_some() || self.dropped_labels.iter().any(|dropped| dropped == name)
        });
        (renamed.build(), replica.hash64() as u32)
    }
}

/// The matcher for series that have this label.
pub(crate) fn has_label(name: &str) -> Matcher {
    Matcher::new(MatchType::NotEqual, name, "").expect("BUG: only a regular expression can be invalid")
}

/// Matchers as PromQL.
pub(crate) fn selector_text(matchers: &[Matcher]) -> String {
    format!("{{{}}}", Vec::from_iter(matchers.iter().map(ToString::to_string)).join(","))
}

/// A regular expression that matches only this text.
pub(crate) fn literal_regex(text: &str) -> String {
    let escape = |c: char| "\\^$*+?.()|[]{}".contains(c).then_some('\\');
    text.chars().flat_map(|c| escape(c).into_iter().chain([c])).collect()
}
