//! The expired samples of a block. Readers treat them as deleted, but no file says so, and a longer retention brings them
//! back.

use koios_model::{Labels, Matcher};

/// Matchers, each with the time of the oldest sample that is kept. The first that match apply; the last match everything.
pub type ExpiryRules = Vec<(Vec<Matcher>, i64)>;

/// A sample has expired if each list of rules says so. There is at least one list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SeriesExpiry(pub Vec<ExpiryRules>);

impl SeriesExpiry {
    /// The time of the oldest sample that a series keeps.
    pub fn kept_from(&self, labels: &Labels) -> i64 {
        let matches = |(set, _): &&(Vec<Matcher>, i64)| set.iter().all(|m| m.matches(labels.value(&m.name)));
        self.0
            .iter()
            .map(|rules| rules.iter().find(matches).map(|rule| rule.1))
            .min()
            .flatten()
            .unwrap_or(i64::MIN)
    }

    /// No series keeps a sample before this time.
    pub fn earliest(&self) -> i64 {
        self.0.iter().flatten().map(|rule| rule.1).min().unwrap_or(i64::MIN)
    }

    /// All series keep their samples from this time on.
    pub fn latest(&self) -> i64 {
        self.0.iter().map(|rules| rules.iter().map(|rule| rule.1).max()).min().flatten().unwrap_or(i64::MIN)
    }
}
