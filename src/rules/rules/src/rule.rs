//! Rules and rule groups as they are written, and which rule reads the result of which.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use koios_model::format::go_quote;
use koios_model::{Labels, Matcher};
use koios_template::Template;

use crate::partial_response::PartialStrategy;

/// The metric that has one series for each pending or firing alert.
pub const ALERTS: &str = "ALERTS";
/// The metric that says since when an alert is active, in Unix seconds.
pub const ALERTS_FOR_STATE: &str = "ALERTS_FOR_STATE";
/// The label with the name of an alerting rule.
pub const ALERT_NAME: &str = "alertname";

/// Rules that are evaluated one after the other.
#[derive(Clone, Debug)]
pub struct RuleGroup {
    /// Name of the group. Unique within a file.
    pub name: String,
    /// The file with the group.
    pub file: String,
    /// Evaluation interval in milliseconds. `None` uses the global setting.
    pub interval_ms: Option<i64>,
    /// How far before the evaluation time the rules read and write, milliseconds. `None` uses the global setting.
    pub offset_ms: Option<i64>,
    /// Whether it is evaluated at the multiples of its interval, and not at times that follow from its name.
    pub is_aligned: bool,
    /// Maximum number of series or alerts per rule. 0 means no limit.
    pub limit: u64,
    /// Thanos' `partial_response_strategy`.
    pub partial: PartialStrategy,
    /// The rules in evaluation order.
    pub rules: Vec<Arc<Rule>>,
}

/// A recording or alerting rule.
#[derive(Debug)]
pub struct Rule {
    /// Metric or alert name.
    pub name: String,
    /// Whether this is an alerting rule.
    pub alert: bool,
    /// The expression as written.
    pub expr: String,
    /// The expression as Prometheus prints it.
    pub query: String,
    /// Labels that the rule or its group sets. An empty value removes a label.
    pub labels: BTreeMap<String, String>,
    /// Annotations of its alerts.
    pub annotations: BTreeMap<String, String>,
    /// `for`, milliseconds.
    pub for_ms: i64,
    /// `keep_firing_for`, milliseconds.
    pub keep_firing_ms: i64,
    /// Of an alerting rule: one for each label, then one for each annotation.
    pub(crate) templates: Vec<Template>,
    /// For each selector, its matchers of the metric name.
    pub(crate) name_matchers: Vec<Vec<Matcher>>,
    /// Of an alerting rule that keeps the values of labels: for each selector, its other matchers.
    pub(crate) label_matchers: Vec<Vec<Matcher>>,
}

impl Rule {
    /// Whether one of its series or alerts may come from series with all labels of one of the sets. A label that the rule
    /// sets tells nothing.
    pub(crate) fn may_come_from(&self, labels: &Labels, sets: &[Labels]) -> bool {
        let may_have =
            |(name, value): (&str, &str)| labels.get(name) == Some(value) || self.labels.contains_key(name);
        sets.iter().any(|set| set.iter().all(may_have))
    }

    /// Whether this rule may read series that `other` writes.
    fn depends_on(&self, other: &Self) -> bool {
        let reads = |name: &str| self.name_matchers.iter().any(|set| set.iter().all(|m| m.matches(name)));
        if other.alert { reads(ALERTS) || reads(ALERTS_FOR_STATE) } else { reads(&other.name) }
    }

    /// Whether the state of one rule belongs to the other after a reload.
    pub fn has_identity_of(&self, other: &Self) -> bool {
        (self.alert, &self.name, &self.labels) == (other.alert, &other.name, &other.labels)
    }

    /// Whether an alert with these labels can come from this rule.
    pub(crate) fn may_produce(&self, alert: &Labels) -> bool {
        let fits = |(name, value): (&String, &String)| {
            name == ALERT_NAME || value.contains("{{") || alert.value(name) == value
        };
        self.alert && alert.value(ALERT_NAME) == self.name && self.labels.iter().all(fits)
    }

    /// Whether one of its selectors may have given an alert these labels.
    pub(crate) fn may_select(&self, alert: &Labels) -> bool {
        let fits = |m: &Matcher| {
            self.labels.contains_key(&m.name) || alert.get(&m.name).is_none_or(|value| m.matches(value))
        };
        self.label_matchers.is_empty() || self.label_matchers.iter().any(|set| set.iter().all(fits))
    }
}

impl RuleGroup {
    /// Splits the rules into runs in which no rule reads the result of an earlier one. The rules of a run can be
    /// evaluated in any order and written together, with the same result as one after the other.
    pub fn stages(&self) -> Vec<Range<usize>> {
        // Keeps the comparison of rules linear in their number.
        const STAGE_RULES_MAX: usize = 64;
        let mut stages: Vec<Range<usize>> = Vec::new();
        for (at, rule) in self.rules.iter().enumerate() {
            let has_room = |stage: &&mut Range<usize>| {
                stage.len() < STAGE_RULES_MAX
                    && !self.rules[stage.start..at].iter().any(|r| rule.depends_on(r))
            };
            match stages.last_mut().filter(has_room) {
                Some(stage) => stage.end += 1,
                None => stages.push(at..at + 1),
            }
        }
        stages
    }
}

/// A selector for a metric, whatever characters its name has.
pub(crate) fn metric_selector(name: &str) -> String {
    format!("{{__name__={}}}", go_quote(name))
}
