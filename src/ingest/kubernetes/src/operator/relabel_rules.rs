//! Writes the relabel rules with which a generated job selects its targets and sets their labels.

use serde_json::{Value, json};

use crate::labels::{PREFIX, entries, items, sanitize, text};

/// A condition of a label selector.
pub(super) struct Requirement {
    key: String,
    /// `None` if only the presence of the label counts.
    values: Option<Vec<String>>,
    is_negated: bool,
}

impl Requirement {
    pub(super) fn all_of(selector: &Value) -> Result<Vec<Self>, String> {
        let equal = entries(&selector["matchLabels"]).map(|(key, value)| {
            Ok(Self { key: key.clone(), values: Some(vec![text(value).into()]), is_negated: false })
        });
        let expressions = items(&selector["matchExpressions"]).map(|expression| {
            let values = Some(items(&expression["values"]).map(|value| text(value).into()).collect());
            let (values, is_negated) = match &*text(&expression["operator"]) {
                "In" => (values, false),
                "NotIn" => (values, true),
                "Exists" => (None, false),
                "DoesNotExist" => (None, true),
                other => {
                    return Err(format!("unknown operator {other:?}. Use In, NotIn, Exists or DoesNotExist"));
                }
            };
            Ok(Self { key: text(&expression["key"]).into(), values, is_negated })
        });
        equal.chain(expressions).collect()
    }

    /// In the syntax of the API server.
    pub fn to_selector(all: &[Self]) -> String {
        Vec::from_iter(all.iter().map(Self::to_term)).join(",")
    }

    fn to_term(&self) -> String {
        match (&self.values, self.is_negated) {
            (Some(values), false) => format!("{} in ({})", self.key, values.join(",")),
            (Some(values), true) => format!("{} notin ({})", self.key, values.join(",")),
            (None, false) => self.key.clone(),
            (None, true) => format!("!{}", self.key),
        }
    }
}

/// The rules so far. Source labels are given without `PREFIX`, unless they start with `__`.
pub(super) struct RelabelRules(pub Vec<Value>);

impl RelabelRules {
    /// Users' rules can read the name of the job from a temporary label.
    pub fn new() -> Self {
        Self(vec![json!({ "source_labels": ["job"], "target_label": "__tmp_prometheus_job_name" })])
    }

    fn push(&mut self, sources: &[&str], mut rule: Value) {
        let full = |name: &&str| format!("{}{name}", if name.starts_with("__") { "" } else { PREFIX });
        rule["source_labels"] = sources.iter().map(full).collect();
        self.0.push(rule);
    }

    pub fn filter(&mut self, action: &str, sources: &[&str], regex: &str) {
        self.push(sources, json!({ "action": action, "regex": regex }));
    }

    pub fn replace(&mut self, sources: &[&str], regex: &str, target: &str, replacement: &str) {
        self.push(sources, json!({ "regex": regex, "target_label": target, "replacement": replacement }));
    }

    /// An empty source removes the target.
    pub fn copy(&mut self, source: &str, target: &str) -> &mut Self {
        self.push(&[source], json!({ "target_label": target }));
        self
    }

    /// Does nothing for an empty value.
    pub fn set(&mut self, target: &str, value: &str) {
        self.0.extend((!value.is_empty()).then(|| json!({ "target_label": target, "replacement": value })));
    }

    /// Copies a Kubernetes label of the `role` if it has one: to `target`, or else to a label of its own name.
    pub fn copy_label(&mut self, role: &str, key: &Value, target: Option<&str>) {
        let key = sanitize(&text(key));
        if !key.is_empty() {
            self.replace(&[&format!("{role}_label_{key}")], "(.+)", target.unwrap_or(&key), "${1}");
        }
    }

    pub fn require(&mut self, role: &str, requirement: &Requirement) {
        let [label, present] =
            ["label", "labelpresent"].map(|kind| format!("{role}_{kind}_{}", sanitize(&requirement.key)));
        let action = if requirement.is_negated { "drop" } else { "keep" };
        match &requirement.values {
            Some(values) => self.filter(action, &[&label, &present], &format!("({});true", values.join("|"))),
            None => self.filter(action, &[&present], "true"),
        }
    }
}
