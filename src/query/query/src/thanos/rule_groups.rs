//! Reported rule groups: merging those of replicas, external labels, and filters.

use std::collections::BTreeMap;

use koios_model::{Labels, LabelsBuilder, Matcher};
use koios_peer_calls::rule_reports::{GroupReport, RuleKind, RuleReport};
use koios_promql::ParseError;
use koios_proto::thanos::{RulesRequest, rules_request};

/// Gives rules and alerts the external labels that they do not have, as Thanos Ruler does in its Rules API.
pub fn add_external_labels(groups: &mut [GroupReport], external: &Labels) {
    for rule in groups.iter_mut().flat_map(|group| &mut group.rules) {
        for (name, value) in external {
            rule.labels.entry(name.into()).or_insert(value.into());
        }
        rule.alerts_mut().for_each(|a| a.labels = LabelsBuilder::from_first([&a.labels, external]).build());
    }
}

/// Merges groups into a sorted list in which each file and name appears once.
pub fn merged_groups(all: impl Iterator<Item = GroupReport>, replica_labels: &[String]) -> Vec<GroupReport> {
    let mut merged = Vec::from_iter(all);
    merged.sort_by_cached_key(GroupReport::key);
    merged.dedup_by(|group, first| {
        let is_same = (&group.name, &group.file) == (&first.name, &first.file);
        if is_same {
            merge_rules(&mut first.rules, std::mem::take(&mut group.rules), replica_labels);
        }
        is_same
    });
    merged
}

/// Of rules that differ only in replica labels, one stays: a firing before a pending one, then the one evaluated last.
fn merge_rules(rules: &mut Vec<RuleReport>, more: Vec<RuleReport>, replica_labels: &[String]) {
    let identity = |rule: &RuleReport| {
        let labels =
            Vec::from_iter(rule.labels.clone().into_iter().filter(|l| !replica_labels.contains(&l.0)));
        let duration = rule.duration.as_ref().and_then(|seconds| seconds.as_f64()).map(f64::to_bits);
        (rule.r#type, rule.name.clone(), rule.query.clone(), duration, labels)
    };
    let rank = |rule: &RuleReport| ["firing", "pending"].map(|state| rule.state.as_deref() == Some(state));
    let known: BTreeMap<_, usize> = rules.iter().map(identity).zip(0..).collect();
    for rule in more {
        let Some(same) = known.get(&identity(&rule)).map(|at| &mut rules[*at]) else {
            rules.push(rule);
            continue;
        };
        if (rank(&rule), &rule.last_evaluation) > (rank(same), &same.last_evaluation) {
            *same = rule;
        }
        same.labels.retain(|name, _| !replica_labels.contains(name));
        same.alerts_mut().for_each(|alert| alert.labels = alert.labels.without(replica_labels));
    }
}

/// Selects the groups and rules that match the request.
///
/// # Errors
/// A selector that does not parse.
pub fn pick_groups(
    mut groups: Vec<GroupReport>,
    request: &RulesRequest,
) -> Result<Vec<GroupReport>, ParseError> {
    let selectors = koios_promql::parse_selectors(request.matcher_string.iter().map(String::as_str))?;
    let named = |list: &[String], name: &String| list.is_empty() || list.contains(name);
    let kind = match request.r#type() {
        rules_request::Type::All => None,
        rules_request::Type::Alert => Some(RuleKind::Alerting),
        rules_request::Type::Record => Some(RuleKind::Recording),
    };
    let wanted = |rule: &RuleReport| {
        let matches = |m: &Matcher| m.matches(rule.labels.get(&m.name).map_or("", String::as_str));
        kind.is_none_or(|kind| rule.r#type == kind)
            && named(&request.rule_name, &rule.name)
            && (selectors.is_empty() || selectors.iter().any(|set| set.iter().all(matches)))
    };
    let complete = kind.is_none() && request.rule_name.is_empty() && selectors.is_empty();
    groups.retain(|group| named(&request.rule_group, &group.name) && named(&request.file, &group.file));
    groups.iter_mut().for_each(|group| group.rules.retain(wanted));
    groups.retain(|group| complete || !group.rules.is_empty());
    Ok(groups)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn merged(lists: Vec<Value>, replica_labels: &[String]) -> Vec<GroupReport> {
        let read = |list| serde_json::from_value::<Vec<GroupReport>>(list).unwrap();
        merged_groups(lists.into_iter().flat_map(read), replica_labels)
    }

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
            json!(merged(answers, &["replica".to_owned()])),
            json!(merged(vec![json!([{"name": "g", "file": "f", "rules": rules}])], &[]))
        );
    }

    #[test]
    fn groups_and_rules_that_are_wanted() {
        let rule = |kind: &str, name: &str, team: &str| json!({"type": kind, "name": name, "labels": {"team": team}});
        let g = json!({"name": "g", "file": "a.yml", "rules": [rule("alerting", "A", "x"), rule("recording", "r", "y")]});
        let h = json!({"name": "h", "file": "b.yml", "rules": []});
        let all = merged(vec![json!([g, h]), json!([g])], &[]);
        let picked = |request: RulesRequest| -> Vec<String> {
            let found = pick_groups(all.clone(), &request).unwrap();
            let names = |g: &GroupReport| Vec::from_iter(g.rules.iter().map(|r| &*r.name)).join(",");
            found.iter().map(|g| format!("{}:{}", g.name, names(g))).collect()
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
            pick_groups(Vec::new(), &RulesRequest { matcher_string: vec!["{".into()], ..request() }).is_err()
        );
    }
}
