//! Mimir's settings that are no numbers: the queries that a tenant may not run, and which labels its pushed series get.

use std::collections::BTreeSet;

use koios_config::{OtlpConfig, RelabelRule, parse_relabel_list, yaml};
use koios_model::Regexp;
use serde_json::{Value, json};

pub(crate) const KEYS: [&str; 6] = [
    "blocked_queries",
    "metric_relabel_configs",
    "drop_labels",
    "metric_relabeling_enabled",
    "otel_translation_strategy",
    "otel_metric_suffixes_enabled",
];

/// One entry of `blocked_queries`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BlockedQuery {
    /// The text of a query, unless there is a `regexp`.
    pub pattern: String,
    /// Matches the whole text of a query.
    pub regexp: Option<Regexp>,
    /// For the refusal; may be empty.
    pub reason: String,
}

/// The lists of one tenant, or the defaults. One that is `None` comes from the defaults.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct TenantRules {
    pub blocked_queries: Option<Vec<BlockedQuery>>,
    pub relabel: Option<Vec<RelabelRule>>,
    pub drop_labels: Option<Vec<RelabelRule>>,
    /// One of `OtlpConfig::STRATEGIES`.
    pub otlp_strategy: Option<&'static str>,
}

impl TenantRules {
    pub fn read(
        &mut self,
        section: &Value,
        path: &str,
        ignored: &mut BTreeSet<String>,
    ) -> Result<(), String> {
        let [blocked, relabel, drop, enabled, strategy, suffixes] = KEYS;
        let flag = |key| flag(section, key).map_err(|why| format!("{path}: {why}"));
        let [with_suffixes, without, ..] = OtlpConfig::STRATEGIES;
        if let Some(name) = yaml::text(&section[strategy]).filter(|name| !name.is_empty()) {
            let wrong =
                format!("{path}.{strategy} is {name:?}. Write one of {}", OtlpConfig::STRATEGIES.join(", "));
            self.otlp_strategy = Some(OtlpConfig::STRATEGIES.into_iter().find(|s| *s == name).ok_or(wrong)?);
        } else if let Some(has_suffixes) = flag(suffixes)? {
            self.otlp_strategy = Some(if has_suffixes { with_suffixes } else { without });
        }
        let list = |key: &str| match &section[key] {
            Value::Null => Ok(None),
            Value::Array(items) => Ok(Some(items)),
            _ => Err(format!("{path}.{key} must be a list. Start each entry with `- `")),
        };
        let rules = |key: &str, rules: &[Value]| {
            parse_relabel_list(&json!(rules).to_string(), &format!("{path}.{key}")).map_err(|e| e.to_string())
        };
        if let Some(entries) = list(blocked)? {
            let read = entries.iter().filter_map(|entry| blocked_query(entry, ignored).transpose());
            let read: Result<Vec<_>, String> = read.collect();
            self.blocked_queries = Some(read.map_err(|why| format!("{path}.{blocked}: {why}"))?);
        }
        if flag(enabled)? == Some(false) {
            self.relabel = Some(Vec::new());
        } else if let Some(entries) = list(relabel)? {
            self.relabel = Some(rules(relabel, entries)?);
        }
        if let Some(names) = list(drop)? {
            // A label is removed by an empty value, which needs no pattern for its name.
            let remove = names.iter().map(|name| json!({ "target_label": name, "replacement": "" }));
            self.drop_labels = Some(rules(drop, &Vec::from_iter(remove))?);
        }
        Ok(())
    }
}

fn flag(section: &Value, key: &str) -> Result<Option<bool>, String> {
    let given = Some(&section[key]).filter(|value| !value.is_null());
    given.map(|value| yaml::flag(value).ok_or(format!("`{key}` is {value}. Write true or false"))).transpose()
}

/// `None` for an entry with a condition that Koios lacks, because without it the entry would block too much.
fn blocked_query(entry: &Value, ignored: &mut BTreeSet<String>) -> Result<Option<BlockedQuery>, String> {
    let fields = entry.as_object().into_iter().flatten();
    let is_condition = |(key, value): &(&String, &Value)| {
        !["pattern", "regex", "reason"].contains(&key.as_str())
            && !value.is_null()
            && yaml::flag(value) != Some(false)
    };
    if let Some((key, _)) = fields.into_iter().find(is_condition) {
        ignored.insert(format!("blocked_queries with {key}"));
        return Ok(None);
    }
    let pattern = yaml::text(&entry["pattern"]).ok_or("each entry needs a `pattern`")?;
    let pattern = pattern.trim();
    let regexp = flag(entry, "regex")?.unwrap_or(false).then(|| Regexp::new(pattern)).transpose();
    Ok(Some(BlockedQuery {
        pattern: pattern.to_owned(),
        regexp: regexp.map_err(|e| e.to_string())?,
        reason: yaml::text(&entry["reason"]).unwrap_or_default(),
    }))
}
