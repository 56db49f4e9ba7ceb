//! Rule groups as nodes and Prometheus report them. The names of the fields are those on the wire and in `/api/v1/rules`.

use std::collections::BTreeMap;

use koios_model::Labels;
use serde::{Deserialize, Serialize};
use serde_json::Number;

/// A rule group. Times are RFC 3339, and durations are seconds.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct GroupReport {
    /// Unique within its file.
    pub name: String,
    /// A path, or the namespace of a stored group.
    pub file: String,
    /// In evaluation order.
    pub rules: Vec<RuleReport>,
    /// Between two evaluations.
    pub interval: Option<Number>,
    /// The most series or alerts of a rule; 0 for any number.
    pub limit: Option<Number>,
    /// Duration of the last evaluation.
    pub evaluation_time: Option<f64>,
    /// When that began.
    pub last_evaluation: String,
    /// Thanos' setting, unless it is the default.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub partial_response_strategy: Option<String>,
    /// The owner, in a report without rules.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// Evaluations that were skipped, in a report without rules.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub missed_evaluations: Option<u64>,
}

impl GroupReport {
    /// File and name, by which groups are sorted.
    pub fn key(&self) -> (String, String) {
        (self.file.clone(), self.name.clone())
    }
}

/// What a rule does.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum RuleKind {
    /// It stores its result.
    #[default]
    Recording,
    /// It raises alerts.
    Alerting,
}

/// A rule. A recording rule lacks the fields from `state` on.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct RuleReport {
    /// That of its metric or alert.
    pub name: String,
    /// Its expression.
    pub query: String,
    /// What it does.
    pub r#type: RuleKind,
    /// `ok`, `err` or `unknown`.
    pub health: String,
    /// Duration of the last evaluation.
    pub evaluation_time: Option<f64>,
    /// When that began.
    pub last_evaluation: String,
    /// Why it failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_error: Option<String>,
    /// What may have been missing in its data.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_warning: Option<String>,
    /// An empty value removes a label.
    pub labels: BTreeMap<String, String>,
    /// `firing`, `pending`, `inactive` or `unknown`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub state: Option<String>,
    /// Its `for`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub duration: Option<Number>,
    /// Its `keep_firing_for`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub keep_firing_for: Option<Number>,
    /// As templates.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub annotations: Option<BTreeMap<String, String>>,
    /// `Some(None)` is the `null` of a client that has excluded them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub alerts: Option<Option<Vec<AlertReport>>>,
}

impl RuleReport {
    /// The alerts that are listed.
    pub fn alerts_mut(&mut self) -> impl Iterator<Item = &mut AlertReport> {
        self.alerts.iter_mut().flatten().flatten()
    }
}

/// A pending or firing alert.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct AlertReport {
    /// They identify it.
    pub labels: Labels,
    /// Expanded. Those of an endpoint may be empty.
    pub annotations: BTreeMap<String, String>,
    /// `pending` or `firing`.
    pub state: String,
    /// Start of the `for` period.
    pub active_at: String,
    /// That of the expression.
    pub value: String,
    /// Start of the `keep_firing_for` period.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub keep_firing_since: Option<String>,
}
