//! The state of a rule group after its last evaluation.

use std::sync::Arc;

use koios_model::Labels;
use serde_json::Number;

use crate::PartialStrategy;
use crate::alert_state::Alert;
use crate::assignment::GroupProgress;
use crate::backend::RuleFailure;
use crate::rule_set::LoadedGroup;

/// The last evaluation of a rule.
#[derive(Clone, Debug)]
pub struct RuleOutcome {
    /// When it began, Unix milliseconds.
    pub started_ms: i64,
    /// The time of its samples. It is long before while the group catches up.
    pub sample_ms: i64,
    /// Its duration.
    pub seconds: f64,
    /// Number of samples in its result.
    pub samples: usize,
    /// Whether there was a result, even if it could not be stored.
    pub has_result: bool,
    /// Why it failed.
    pub error: Option<RuleFailure>,
    /// What may have been missing in its data.
    pub warning: Option<String>,
    /// Of a recording rule that lacked data: `RuleAnswer::unknown`.
    pub unknown: Vec<Labels>,
    /// `RuleAnswer::hops`.
    pub hops: u8,
}

impl RuleOutcome {
    /// Whether the alerts of the rule are sent.
    pub(crate) fn sends_alerts(&self, partial: PartialStrategy) -> bool {
        let lacks_data = matches!(self.error, Some(RuleFailure::Unavailable(_)));
        self.has_result || (lacks_data && partial != PartialStrategy::Abort)
    }
}

/// The state of a rule.
#[derive(Clone, Debug, Default)]
pub struct RuleStatus {
    /// `None` before the first evaluation.
    pub outcome: Option<RuleOutcome>,
    /// The pending and firing alerts.
    pub alerts: Vec<(Labels, Alert)>,
    /// Time of the evaluation that gave them.
    pub known_at: Option<i64>,
    /// Duration of the last restoration of its alerts.
    pub restore_seconds: f64,
}

/// The state of a group. Counters begin when this node takes the group.
#[derive(Clone, Debug)]
pub struct GroupStatus {
    /// The group.
    pub loaded: Arc<LoadedGroup>,
    /// One for each of its rules.
    pub rules: Vec<RuleStatus>,
    /// When the last evaluation began, Unix milliseconds.
    pub started_ms: Option<i64>,
    /// Its duration.
    pub seconds: f64,
    /// The last evaluation that had all data.
    pub progress: Option<GroupProgress>,
    /// Scheduled evaluations of the group.
    pub iterations: u64,
    /// Those that were skipped.
    pub iterations_missed: u64,
    /// Evaluations of rules.
    pub evaluations: u64,
    /// Those that failed.
    pub failures: u64,
}

impl GroupStatus {
    /// A group that was not evaluated yet.
    pub fn new(loaded: Arc<LoadedGroup>) -> Self {
        let rules = vec![RuleStatus::default(); loaded.group.rules.len()];
        Self {
            loaded,
            rules,
            started_ms: None,
            seconds: 0.0,
            progress: None,
            iterations: 0,
            iterations_missed: 0,
            evaluations: 0,
            failures: 0,
        }
    }

    /// The last evaluations of the rules.
    pub fn outcomes(&self) -> impl Iterator<Item = &RuleOutcome> {
        self.rules.iter().filter_map(|r| r.outcome.as_ref())
    }
}

/// A duration in JSON, never `None`. Whole seconds have no fraction, as Go writes them.
pub fn seconds(ms: i64) -> Option<Number> {
    if ms % 1000 == 0 { Some((ms / 1000).into()) } else { Number::from_f64(ms as f64 / 1000.0) }
}
