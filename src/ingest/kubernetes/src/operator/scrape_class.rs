//! Adds the settings of a scrape class to the fields of a job, both in the spelling of the operator. What the object
//! itself sets wins, and the relabel rules of the class run before its own.

use serde_json::Value;

use crate::labels::{entries, items};

/// Go writes unset fields as empty values, and an unset reference to a Secret as `{"key": ""}`.
fn is_set(value: &Value) -> bool {
    if value.is_object() {
        entries(value).any(|(_, inner)| is_set(inner))
    } else {
        !value.is_null() && value != ""
    }
}

pub(super) fn apply(class: &Value, job: &mut Value) {
    for field in ["relabelings", "metricRelabelings"] {
        job[field] = items(&class[field]).chain(items(&job[field])).cloned().collect();
    }
    // A job can have only one way to log in.
    let has_login =
        ["basicAuth", "bearerTokenFile", "bearerTokenSecret", "oauth2"].iter().any(|f| is_set(&job[f]));
    for field in ["fallbackScrapeProtocol", "tlsConfig", "authorization"] {
        let has_own = is_set(&job[field]) || (has_login && field == "authorization");
        if !has_own {
            job[field] = class[field].clone();
        }
    }
    // Where the object has such a section of its own, the class only fills in files and credentials.
    for (section, field, alternative) in [
        ("tlsConfig", "caFile", "ca"),
        ("tlsConfig", "certFile", "cert"),
        ("tlsConfig", "keyFile", "keySecret"),
        ("authorization", "credentials", "credentialsFile"),
        ("authorization", "credentialsFile", "credentials"),
    ] {
        let own = &job[section];
        if own.is_object() && !is_set(&own[field]) && !is_set(&own[alternative]) {
            job[section][field] = class[section][field].clone();
        }
    }
}
