//! An alert, and its JSON in Alertmanager's API v2.

use koios_model::Labels;
use koios_model::timestamp::rfc3339;
use serde_json::{Value, json};

/// A firing or resolved alert.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Alert {
    /// They identify the alert. Without external labels.
    pub labels: Labels,
    /// With expanded templates.
    pub annotations: Labels,
    /// When it began to fire.
    pub starts_at_ms: i64,
    /// When it was resolved, or until when it fires if it is not sent again.
    pub ends_at_ms: i64,
    /// Link to its expression; may be empty.
    pub generator_url: String,
}

impl Alert {
    /// The JSON of the alert with these labels in place of its own.
    pub(crate) fn encode(&self, labels: &Labels) -> String {
        let mut json = json!({
            "annotations": Value::from_iter(&self.annotations),
            "endsAt": rfc3339(self.ends_at_ms),
            "startsAt": rfc3339(self.starts_at_ms),
            "labels": Value::from_iter(labels),
        });
        if !self.generator_url.is_empty() {
            json["generatorURL"] = self.generator_url.as_str().into();
        }
        json.to_string()
    }
}
