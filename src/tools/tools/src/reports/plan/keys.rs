//! Names the keys that differ between two configurations and whose effect the plan does not compute. Pure.
//!
//! So a new key is not checked until it is added to `COMPARED`.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

/// The keys whose effect the plan computes.
const COMPARED: [&str; 37] = [
    "global.external_labels",
    "global.sample_limit",
    "global.target_limit",
    "global.label_limit",
    "global.label_name_length_limit",
    "global.label_value_length_limit",
    "rule_files",
    "scrape_config_files",
    "scrape_configs.job_name",
    "scrape_configs.scheme",
    "scrape_configs.metrics_path",
    "scrape_configs.static_configs",
    "scrape_configs.file_sd_configs",
    "scrape_configs.relabel_configs",
    "scrape_configs.metric_relabel_configs",
    "scrape_configs.sample_limit",
    "scrape_configs.target_limit",
    "scrape_configs.label_limit",
    "scrape_configs.label_name_length_limit",
    "scrape_configs.label_value_length_limit",
    "alerting.alert_relabel_configs",
    "alerting.alertmanagers.scheme",
    "alerting.alertmanagers.path_prefix",
    "alerting.alertmanagers.static_configs",
    "alerting.alertmanagers.file_sd_configs",
    "alerting.alertmanagers.relabel_configs",
    "alerting.alertmanagers.alert_relabel_configs",
    "remote_write.url",
    "remote_write.tenant",
    "remote_write.write_relabel_configs",
    "storage.tsdb.retention",
    "koios.storage.retention",
    "koios.compact.retention_raw",
    "koios.compact.retention_5m",
    "koios.compact.retention_1h",
    "koios.compact.retention_overrides",
    "koios.compact.retention_by_series",
];
/// The lists whose entries come and go in the plan, each with the key that names an entry.
const LISTS: [(&str, &str); 3] =
    [("scrape_configs", "job_name"), ("remote_write", "url"), ("alerting.alertmanagers", "")];
/// A path with this many keys is named as a whole.
const DEPTH_MAX: usize = 3;

/// One line for each such key.
pub(super) fn unchecked(running: &Value, planned: &Value) -> Vec<String> {
    let mut lines = Vec::new();
    compare("", "", running, planned, &mut lines);
    lines
}

/// `entry` says which one of a list has the key.
fn compare(path: &str, entry: &str, running: &Value, planned: &Value, lines: &mut Vec<String>) {
    if running == planned || COMPARED.contains(&path) {
        return;
    }
    let is_section = |value: &Value| value.is_object() || value.is_null();
    match LISTS.iter().find(|(list, _)| *list == path) {
        Some((_, name)) if running.is_array() || planned.is_array() => {
            for (old, new) in pairs(running, planned, name) {
                let entry = new[name].as_str().map(|name| format!(" of {name}")).unwrap_or_default();
                compare(path, &entry, old, new, lines);
            }
        }
        _ if is_section(running) && is_section(planned) && path.split('.').count() < DEPTH_MAX => {
            let keys = [running, planned].into_iter().filter_map(Value::as_object).flat_map(|all| all.keys());
            let keys = BTreeSet::from_iter(keys);
            lines.extend(keys.is_empty().then(|| format!("{path}{entry}")));
            for key in keys {
                let inner = if path.is_empty() { key.clone() } else { format!("{path}.{key}") };
                compare(&inner, entry, &running[key], &planned[key], lines);
            }
        }
        _ => lines.push(format!("{path}{entry}")),
    }
}

/// The entries with the same name, and then the others in their order, which may be renamed ones.
fn pairs<'a>(running: &'a Value, planned: &'a Value, name: &str) -> Vec<(&'a Value, &'a Value)> {
    let mut left = BTreeMap::<_, Vec<_>>::new();
    for (at, old) in crate::reports::list(running).enumerate() {
        left.entry(old[name].as_str()).or_default().insert(0, (at, old));
    }
    let (mut pairs, mut new_entries) = (Vec::new(), Vec::new());
    for new in crate::reports::list(planned) {
        match left.get_mut(&new[name].as_str()).and_then(Vec::pop) {
            Some((_, old)) => pairs.push((old, new)),
            None => new_entries.push(new),
        }
    }
    pairs.extend(BTreeMap::from_iter(left.into_values().flatten()).into_values().zip(new_entries));
    pairs
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// For each key below a node of the schema: its path, and a file that has only this key.
    fn keys_of(schema: &Value, node: &Value, path: &str) -> Vec<(String, Value)> {
        let mut found = Vec::new();
        if let Some(name) = node["$ref"].as_str() {
            found.extend(keys_of(schema, schema.pointer(&name[1..]).unwrap(), path));
        }
        for part in ["allOf", "anyOf", "oneOf"].iter().flat_map(|kind| crate::reports::list(&node[kind])) {
            found.extend(keys_of(schema, part, path));
        }
        if node["items"].is_object() {
            found.extend(
                keys_of(schema, &node["items"], path).into_iter().map(|(key, file)| (key, json!([file]))),
            );
        }
        for (key, inner) in node["properties"].as_object().into_iter().flatten() {
            let path = if path.is_empty() { key.clone() } else { format!("{path}.{key}") };
            let mut below = keys_of(schema, inner, &path);
            if below.is_empty() {
                below.push((path, json!("old")));
            }
            found.extend(below.into_iter().map(|(path, file)| (path, json!({ key: file }))));
        }
        found
    }

    #[test]
    fn each_key_of_the_schema_is_compared_or_named() {
        let schema: Value =
            serde_json::from_str(include_str!("../../../../../../config/koios.schema.json")).unwrap();
        let keys = keys_of(&schema, &schema, "");
        assert!(keys.len() > 1000, "{} keys", keys.len());
        let is_below = |key: &str, outer: &str| key == outer || key.starts_with(&format!("{outer}."));
        for (key, running) in &keys {
            let planned = serde_json::from_str(&running.to_string().replace("\"old\"", "\"new\"")).unwrap();
            let named = unchecked(running, &planned);
            let is_named = named.iter().any(|line| is_below(key, line.split(' ').next().unwrap()));
            assert_ne!(is_named, COMPARED.iter().any(|compared| is_below(key, compared)), "{key}: {named:?}");
        }
        for compared in COMPARED {
            assert!(keys.iter().any(|(key, _)| is_below(key, compared)), "{compared} is not in the schema");
        }
    }

    #[test]
    fn a_renamed_job_is_compared_with_its_successor() {
        let jobs = |list: Value| json!({ "scrape_configs": list });
        let running = jobs(json!([{ "job_name": "a", "honor_labels": true }, { "job_name": "b" }]));
        let planned =
            jobs(json!([{ "job_name": "b" }, { "job_name": "c" }, { "job_name": "d", "params": {} }]));
        assert_eq!(unchecked(&running, &planned), ["scrape_configs.honor_labels of c"]);
    }
}
