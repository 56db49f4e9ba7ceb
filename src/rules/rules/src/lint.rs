//! What `koios check rules` does besides parsing: finding duplicate rules, and ignoring unknown fields.

use std::collections::BTreeSet;

use koios_model::Labels;
use serde_json::Value;

use crate::rule::RuleGroup;
use crate::yaml::from_yaml;

/// The names and labels that more than one rule has.
pub fn duplicate_rules(groups: &[RuleGroup]) -> BTreeSet<(&str, Labels)> {
    let rules =
        groups.iter().flat_map(|g| &g.rules).map(|r| (r.name.as_str(), Labels::from_pairs(&r.labels)));
    let mut seen = BTreeSet::new();
    rules.filter(|rule| !seen.insert(rule.clone())).collect()
}

/// A rule file without the fields that only other programs know. Invalid YAML stays as it is.
pub fn without_unknown_fields(text: String) -> String {
    /// The fields of a file, of a group and of a rule. The first one has the list of the next level.
    const FIELDS: [&[&str]; 3] = [
        &["groups"],
        &["rules", "name", "interval", "query_offset", "limit", "labels", "partial_response_strategy"],
        &["expr", "record", "alert", "for", "keep_firing_for", "labels", "annotations"],
    ];
    fn remove(value: &mut Value, levels: &[&[&str]]) {
        let (Some(map), [known, below @ ..]) = (value.as_object_mut(), levels) else { return };
        map.retain(|field, _| known.contains(&field.as_str()));
        for item in map.get_mut(known[0]).and_then(Value::as_array_mut).into_iter().flatten() {
            remove(item, below);
        }
    }
    let Ok(original) = from_yaml::<Value>(&text) else { return text };
    let mut file = original.clone();
    remove(&mut file, &FIELDS);
    if file == original { text } else { koios_config::to_yaml(&file) }
}
