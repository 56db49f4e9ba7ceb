//! Creates a silence for an alert, and finds the active ones (Alertmanager's API v2, `/silences`).

use std::sync::Arc;

use koios_model::timestamp::rfc3339;
use koios_model::{Labels, MatchType, Matcher};
use reqwest::Method;
use serde_json::{Value, json};

use crate::sender::AlertClient;

/// Maximum number of Alertmanagers of a set that are tried, each with the timeout of the set.
const TRIES_MAX: usize = 5;
/// Most bytes of the list of silences, which has the expired ones of five days too.
const LIST_BYTES_MAX: u64 = 32 << 20;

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

/// A silence that is in effect.
pub struct ActiveSilence {
    /// Its ID at the Alertmanager.
    pub id: String,
    /// RFC 3339.
    pub ends_at: String,
    /// The entry of `Recipients::urls` that has told it.
    pub url: String,
    matchers: Vec<Matcher>,
}

impl ActiveSilence {
    fn read(entry: &Value, url: &str) -> Option<Self> {
        let matcher = |m: &Value| {
            let kind = match (m["isRegex"] == true, m["isEqual"] != false) {
                (false, true) => MatchType::Equal,
                (false, false) => MatchType::NotEqual,
                (true, true) => MatchType::Regex,
                (true, false) => MatchType::NotRegex,
            };
            Matcher::new(kind, m["name"].as_str()?, m["value"].as_str()?).ok()
        };
        let matchers = entry["matchers"].as_array().filter(|_| entry["status"]["state"] == "active")?;
        Some(Self {
            id: entry["id"].as_str()?.to_owned(),
            ends_at: entry["endsAt"].as_str()?.to_owned(),
            url: url.to_owned(),
            matchers: matchers.iter().map(matcher).collect::<Option<_>>()?,
        })
    }

    /// Whether it applies to an alert that arrives with these labels.
    pub fn matches(&self, labels: &Labels) -> bool {
        self.matchers.iter().all(|m| m.matches(labels.value(&m.name)))
    }
}

/// No Alertmanager of a set has told its silences. Has the URL and the failure of the last one.
#[derive(Debug, thiserror::Error)]
#[error("it is not known which alerts are silenced at {0}")]
pub struct SilencesUnknown(String);

fn silences_url(of_alerts: &str) -> String {
    format!("{}/silences", of_alerts.strip_suffix("/alerts").unwrap_or(of_alerts))
}

impl Recipients {
    /// The silences of the Alertmanager that answers first.
    ///
    /// # Errors
    /// None has answered.
    pub async fn active_silences(&self) -> Result<Vec<ActiveSilence>, SilencesUnknown> {
        let ask = |url: &String| {
            let (client, url) = (self.client.clone(), url.clone());
            Box::pin(async move {
                let to = silences_url(&url);
                let unknown = |why: &dyn std::fmt::Display| SilencesUnknown(format!("{to}: {why}"));
                let answer = client.send_in_time(Method::GET, &to, String::new(), LIST_BYTES_MAX).await;
                let all: Vec<Value> =
                    serde_json::from_str(&answer.map_err(|e| unknown(&e))?).map_err(|e| unknown(&e))?;
                Ok(all.iter().filter_map(|entry| ActiveSilence::read(entry, &url)).collect())
            })
        };
        // A set without an Alertmanager is no recipient.
        let asked = Vec::from_iter(self.urls.iter().take(TRIES_MAX).map(ask));
        futures::future::select_ok(asked).await.map(|(silences, _)| silences)
    }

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
            let to = silences_url(url);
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
