//! Creates a silence for an alert (Alertmanager's API v2, `POST /silences`).

use std::sync::Arc;

use koios_model::Labels;
use koios_model::timestamp::rfc3339;
use serde_json::{Value, json};

use crate::sender::AlertClient;

/// Maximum number of Alertmanagers of a set that are tried, each with the timeout of the set.
const TRIES_MAX: usize = 5;

/// What a user says about a silence. It matches the labels of an alert.
pub struct Silence {
    /// Names of labels that may have any value.
    pub ignored_labels: Vec<String>,
    /// Unix milliseconds.
    pub starts_at_ms: i64,
    /// Unix milliseconds.
    pub ends_at_ms: i64,
    /// Name of the user.
    pub created_by: String,
    /// The reason.
    pub comment: String,
}

/// A set of Alertmanagers that gets an alert.
pub struct Recipients {
    /// Where the alert is sent.
    pub urls: Vec<String>,
    /// The labels with which it arrives.
    pub labels: Labels,
    pub(crate) client: Arc<AlertClient>,
}

/// No Alertmanager of a set took a silence. Has the URL and the failure of each one that was tried.
#[derive(Debug, thiserror::Error)]
#[error("cannot create the silence at {}", .0.join(", nor at "))]
pub struct SilenceError(Vec<String>);

impl Recipients {
    /// Creates the silence at the first Alertmanager that takes it, which passes it on to its cluster. Returns its
    /// entry of `urls` and the ID of the silence.
    ///
    /// # Errors
    /// What each Alertmanager answered.
    pub async fn silence(&self, silence: &Silence) -> Result<(String, String), SilenceError> {
        let labels = self.labels.without(&silence.ignored_labels);
        let matcher = |(name, value)| json!({ "name": name, "value": value, "isRegex": false });
        let body = json!({
            "matchers": Value::from_iter(labels.iter().map(matcher)),
            "startsAt": rfc3339(silence.starts_at_ms),
            "endsAt": rfc3339(silence.ends_at_ms),
            "createdBy": silence.created_by,
            "comment": silence.comment,
        });
        let mut errors = Vec::new();
        for url in self.urls.iter().take(TRIES_MAX) {
            let to = format!("{}/silences", url.strip_suffix("/alerts").unwrap_or(url));
            let answer = self.client.post_in_time(&to, body.to_string()).await;
            match answer.map(|text| serde_json::from_str::<Value>(&text).unwrap_or_default()) {
                Ok(answer) => match answer["silenceID"].as_str() {
                    Some(id) => return Ok((url.clone(), id.to_owned())),
                    None => errors.push(format!("{to}: the answer has no silenceID")),
                },
                Err(why) => errors.push(format!("{to}: {why}")),
            }
        }
        Err(SilenceError(errors))
    }
}
