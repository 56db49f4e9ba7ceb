//! Rule groups in the JSON of Prometheus' API: merging those of replicas, external labels, and filters.

use std::collections::BTreeMap;

use koios_model::{Labels, Matcher};
use koios_promql::ParseError;
use koios_proto::thanos::{RulesRequest, rules_request};
use serde_json::{Value, json};

/// The elements of a list; none if it is no list.
pub fn each(list: &mut Value) -> impl Iterator<Item = &mut Value> {
    list.as_array_mut().into_iter().flatten()
}

/// File and name of a group, by which groups are sorted.
pub fn group_key(group: &Value) -> (String, String) {
    ["file", "name"].map(|field| group[field].as_str().unwrap_or_default().to_owned()).into()
}

/// Changes the labels of a rule and of its alerts.
fn change_labels(rule: &mut Value, change: impl Fn(&mut serde_json::Map<String, Value>)) {
    let apply = |owner: &mut Value| {
        let labels = owner.as_object_mut().map(|fields| fields.entry("labels").or_insert(json!({})));
        labels.and_then(Value::as_object_mut).into_iter().for_each(&change);
    };
    apply(rule);
    rule.get_mut("alerts").into_iter().flat_map(each).for_each(apply);
}

/// Gives rules and alerts the external labels that they do not have, as Thanos Ruler does in its Rules API.
pub fn add_external_labels(groups: &mut [Value], external: &Labels) {
    for rule in groups.iter_mut().flat_map(|group| each(&mut group["rules"])) {
        change_labels(rule, |labels| {
            for (name, value) in external {
                labels.entry(name).or_insert(value.into());
            }
        });
    }
}

/// Merges several lists of groups into one sorted list in which each file and name appears once.
pub fn merged_groups(mut answers: Vec<Value>, replica_labels: &[String]) -> Value {
    let mut merged: BTreeMap<_, Value> = BTreeMap::new();
    for group in answers.iter_mut().flat_map(each).filter(|group| group["rules"].is_array()) {
        match merged.get_mut(&group_key(group)).and_then(|first| first["rules"].as_array_mut()) {
            Some(rules) => merge_rules(rules, &mut group["rules"], replica_labels),
            None => drop(merged.insert(group_key(group), group.take())),
        }
    }
    merged.into_values().collect()
}

/// Of rules that differ only in replica labels, one stays: a firing before a pending one, then the one evaluated last.
fn merge_rules(rules: &mut Vec<Value>, more: &mut Value, replica_labels: &[String]) {
    let identity = |rule: &Value| {
        let labels = rule["labels"].as_object().into_iter().flatten();
        let labels = BTreeMap::from_iter(labels.filter(|(name, _)| !replica_labels.contains(name)));
        json!([rule["type"], rule["name"], rule["query"], rule["duration"].as_f64(), labels]).to_string()
    };
    let rank = |r: &Value| (r["state"] == "firing", r["state"] == "pending", r["lastEvaluation"].to_string());
    let known: BTreeMap<String, usize> = rules.iter().map(identity).zip(0..).collect();
    for rule in each(more).map(Value::take) {
        let Some(same) = known.get(&identity(&rule)).map(|at| &mut rules[*at]) else {
            rules.push(rule);
            continue;
        };
        if rank(&rule) > rank(same) {
            *same = rule;
        }
        change_labels(same, |labels| labels.retain(|name, _| !replica_labels.contains(name)));
    }
}

/// Selects the groups and rules that match the request.
///
/// # Errors
/// A selector that does not parse.
pub fn pick_groups(groups: Value, request: &RulesRequest) -> Result<Value, ParseError> {
    let selectors = koios_promql::parse_selectors(request.matcher_string.iter().map(String::as_str))?;
    let named = |list: &[String], v: &Value| list.is_empty() || list.iter().any(|n| v == n);
    let kind = match request.r#type() {
        rules_request::Type::All => None,
        rules_request::Type::Alert => Some("alerting"),
        rules_request::Type::Record => Some("recording"),
    };
    let matches = |rule: &Value| {
        let pairs = rule["labels"].as_object().into_iter().flatten();
        let labels = Labels::from_pairs(pairs.filter_map(|(n, v)| Some((n.as_str(), v.as_str()?))));
        let all = |set: &Vec<Matcher>| set.iter().all(|m| m.matches(labels.get(&m.name).unwrap_or("")));
        selectors.is_empty() || selectors.iter().any(all)
    };
    let wanted = |rule: &Value| {
        kind.is_none_or(|k| rule["type"] == k) && named(&request.rule_name, &rule["name"]) && matches(rule)
    };
    let Value::Array(groups) = groups else { return Ok(json!([])) };
    let complete = kind.is_none() && request.rule_name.is_empty() && selectors.is_empty();
    let picked = groups.into_iter().filter_map(|mut g| {
        if !named(&request.rule_group, &g["name"]) || !named(&request.file, &g["file"]) {
            return None;
        }
        if let Some(rules) = g["rules"].as_array_mut() {
            rules.retain(wanted);
        }
        (complete || g["rules"].as_array().is_some_and(|r| !r.is_empty())).then_some(g)
    });
    Ok(picked.collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replicas_become_one_rule_in_its_worst_state() {
        let group = |replica: &str, site: &str, state: &str| {
            let rule = json!({"name": "A", "state": state, "labels": {"replica": replica, "site": site}});
            json!([{"name": "g", "file": "f", "rules": [rule]}])
        };
        let answers =
            vec![group("1", "x", "pending"), group("2", "x", "firing"), group("1", "y", "inactive")];
        let rules = json!([{"name": "A", "state": "firing", "labels": {"site": "x"}}, group("1", "y", "inactive")[0]["rules"][0]]);
        assert_eq!(
            merged_groups(answers, &["replica".to_owned()]),
            json!([{"name": "g", "file": "f", "rules": rules}])
        );
    }

    #[test]
    fn groups_and_rules_that_are_wanted() {
        let rule = |kind: &str, name: &str, team: &str| json!({"type": kind, "name": name, "labels": {"team": team}});
        let g = json!({"name": "g", "file": "a.yml", "rules": [rule("alerting", "A", "x"), rule("recording", "r", "y")]});
        let h = json!({"name": "h", "file": "b.yml", "rules": []});
        let all = merged_groups(vec![json!([g, h]), json!([g]), json!(3)], &[]);
        let picked = |request: RulesRequest| -> Vec<String> {
            let found = pick_groups(all.clone(), &request).unwrap();
            let rules = |g: &Value| {
                let names =
                    g["rules"].as_array().unwrap().iter().map(|r| r["name"].as_str().unwrap().to_owned());
                format!("{}:{}", g["name"].as_str().unwrap(), names.collect::<Vec<_>>().join(","))
            };
            found.as_array().unwrap().iter().map(rules).collect()
        };
        let request = RulesRequest::default;
        assert_eq!(picked(request()), ["g:A,r", "h:"]);
        assert_eq!(picked(RulesRequest { r#type: 1, ..request() }), ["g:A"]);
        assert_eq!(picked(RulesRequest { r#type: 2, ..request() }), ["g:r"]);
        assert_eq!(picked(RulesRequest { rule_name: vec!["r".into()], ..request() }), ["g:r"]);
        assert_eq!(picked(RulesRequest { rule_group: vec!["h".into()], ..request() }), ["h:"]);
        assert_eq!(picked(RulesRequest { file: vec!["a.yml".into()], ..request() }), ["g:A,r"]);
        assert_eq!(
            picked(RulesRequest { matcher_string: vec!["{team=\"x\"}".into()], ..request() }),
            ["g:A"]
        );
        assert!(
            pick_groups(json!([]), &RulesRequest { matcher_string: vec!["{".into()], ..request() }).is_err()
        );
    }
}
