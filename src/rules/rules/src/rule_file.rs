//! Parses rule files: `groups`, without unknown keys, with every expression and template parsed.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use koios_config::yaml::{WithLine, read_within};
use koios_model::format::counted;
use koios_model::{METRIC_NAME, Matcher};
use koios_promql::parse;
use koios_template::Template;
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::partial_response::PartialStrategy;
use crate::rule::{ALERT_NAME, Rule, RuleGroup};
use crate::rule_set::RuleText;
use crate::yaml::{YamlDuration, first_document, from_yaml};

/// Most errors of one file in a message.
const ERRORS_SHOWN: usize = 20;
/// Most bytes that aliases add to a stored group, and of the labels that it gives its rules.
const GROUP_BYTES_MAX: usize = 4 << 20;
/// What a label takes beside its texts, bytes.
const LABEL_BYTES: usize = 64;
/// A larger matcher on the metric name is not kept, so its rule may read any metric. Bytes.
const NAME_MATCHER_BYTES_MAX: usize = 4096;

/// Why a rule file was refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{file}: {what}")]
pub struct RuleError {
    /// Path of the file.
    pub file: String,
    /// What is wrong, its position in the file, and how to fix it.
    pub what: String,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct RawFile {
    #[serde(default)]
    groups: Vec<RawGroup>,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct RawGroup {
    name: WithLine,
    partial_response_strategy: Option<String>,
    interval: Option<YamlDuration>,
    query_offset: Option<YamlDuration>,
    #[serde(default)]
    limit: i64,
    #[serde(default)]
    rules: Vec<RawRule>,
    #[serde(default)]
    labels: BTreeMap<String, String>,
    // The fields of Mimir, which only stored groups may have.
    evaluation_delay: Option<YamlDuration>,
    align_evaluation_time_on_interval: Option<bool>,
    #[serde(skip_serializing)]
    source_tenants: Option<Vec<String>>,
    #[serde(skip_serializing)]
    remote_write: Option<Vec<IgnoredAny>>,
}

/// Which fields a group may have.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Dialect {
    /// Those of Prometheus and Thanos.
    #[default]
    Prometheus,
    /// Also those of Mimir's ruler API.
    Mimir,
}

impl RawGroup {
    /// `query_offset`, or its older name in Mimir. There 0 means that it is not set.
    fn offset(&self) -> Option<YamlDuration> {
        self.evaluation_delay.filter(|delay| delay.0 > 0).or(self.query_offset)
    }

    /// What is wrong with the fields of Mimir.
    fn dialect_error(&self, dialect: Dialect) -> Option<String> {
        let fields = [
            ("evaluation_delay", self.evaluation_delay.is_some()),
            ("align_evaluation_time_on_interval", self.align_evaluation_time_on_interval.is_some()),
            ("source_tenants", self.source_tenants.is_some()),
            ("remote_write", self.remote_write.is_some()),
        ];
        if dialect == Dialect::Prometheus {
            let (field, _) = fields.into_iter().find(|(_, is_set)| *is_set)?;
            return Some(format!("unknown field `{field}`. It belongs to the ruler API of Mimir; remove it"));
        }
        let why = if self.source_tenants.iter().flatten().next().is_some() {
            "a rule reads only the data of its own tenant. Remove source_tenants"
        } else if self.remote_write.iter().flatten().next().is_some() {
            "the results of rules are stored in this cluster. Remove remote_write"
        } else if self.query_offset.is_some_and(|offset| offset.0 > 0 && Some(offset) != self.offset()) {
            "query_offset and evaluation_delay mean the same, but differ. Remove one"
        } else {
            return None;
        };
        Some(why.to_owned())
    }
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct RawRule {
    record: Option<String>,
    alert: Option<String>,
    expr: WithLine,
    #[serde(rename = "for")]
    hold: Option<YamlDuration>,
    keep_firing_for: Option<YamlDuration>,
    #[serde(default)]
    labels: BTreeMap<String, String>,
    #[serde(default)]
    annotations: BTreeMap<String, String>,
}

/// Reads a rule file from disk.
///
/// # Errors
/// As `read_rules`, or why the file cannot be read.
pub fn read_rule_file(path: &Path) -> Result<Vec<RuleGroup>, RuleError> {
    RuleText::read(path).and_then(|read| read_rules(&read.file, &read.text))
}

/// Parses a rule file.
///
/// # Errors
/// The errors in the file, each with its line.
pub fn read_rules(file: &str, text: &str) -> Result<Vec<RuleGroup>, RuleError> {
    read_dialect(file, text, Dialect::Prometheus)
}

/// The warning for a rule file with several YAML documents. As in Prometheus, only the first one is read.
pub fn ignored_documents(text: &str) -> Option<String> {
    let line = first_document(text).1?;
    Some(format!(
        "only the first YAML document is read, so all from line {line} on is ignored. Remove `---` and put all groups \
         into one list"
    ))
}

pub(crate) fn read_dialect(file: &str, text: &str, dialect: Dialect) -> Result<Vec<RuleGroup>, RuleError> {
    let fault = |mut what: String| {
        // Text copied from a web page has them, and no editor shows the difference.
        if let Some(line) = text.lines().position(|line| line.contains('\u{a0}')) {
            what += &format!("\nline {} has a no-break space (U+00A0). Replace it with a space", line + 1);
        }
        RuleError { file: file.to_owned(), what }
    };
    let raw: RawFile = from_yaml(text).map_err(fault)?;
    check_groups(file, raw.groups, dialect).map_err(fault)
}

/// Checks the YAML of one group, and returns the fields that it sets.
pub(crate) fn group_as_json(yaml: &str) -> Result<Value, String> {
    if first_document(yaml).1.is_some() {
        return Err("there is a second YAML document (`---`). Send one group in each request".to_owned());
    }
    let mut raw: RawGroup = read_within(yaml, GROUP_BYTES_MAX).map_err(|e| e.to_string())?;
    raw.limit = raw.limit.max(0);
    let label_bytes: usize =
        raw.labels.iter().map(|(name, value)| LABEL_BYTES + name.len() + value.len()).sum();
    if label_bytes.saturating_mul(raw.rules.len()) > GROUP_BYTES_MAX {
        return Err(format!(
            "the group would have more than {} MB when it is loaded, because each rule gets its labels. Split it",
            GROUP_BYTES_MAX >> 20
        ));
    }
    let mut json = json!(raw);
    check_groups("", vec![raw], Dialect::Mimir)?;
    let remove_unset = |value: &mut Value| {
        let is_set = |v: &Value| !v.is_null() && *v != json!({}) && *v != 0 && *v != false;
        value.as_object_mut().into_iter().for_each(|fields| fields.retain(|_, v| is_set(v)));
    };
    remove_unset(&mut json);
    json["rules"].as_array_mut().into_iter().flatten().for_each(remove_unset);
    Ok(json)
}

fn check_groups(file: &str, raw: Vec<RawGroup>, dialect: Dialect) -> Result<Vec<RuleGroup>, String> {
    let (mut groups, mut names, mut errors) = (Vec::new(), BTreeSet::new(), Vec::new());
    for g in raw {
        let (offset, dialect_error) = (g.offset(), g.dialect_error(dialect));
        let (line, name) = (g.name.line, g.name.text);
        errors.extend(dialect_error.map(|why| format!("line {line}: group {name:?}: {why}")));
        if name.is_empty() {
            errors.push(format!("line {line}: the name of a group must not be empty"));
        } else if !names.insert(name.clone()) {
            errors.push(format!(
                "line {line}: groupname: {name:?} is repeated in the same file. Rename one group"
            ));
        }
        let partial = match g.partial_response_strategy.unwrap_or_default().to_lowercase().as_str() {
            "" => PartialStrategy::Unset,
            "abort" => PartialStrategy::Abort,
            "warn" => PartialStrategy::Warn,
            _ => {
                errors.push(format!(
                    "line {line}: group {name:?}: partial_response_strategy must be abort or warn"
                ));
                PartialStrategy::default()
            }
        };
        let mut rules = Vec::new();
        for raw in g.rules {
            let line = raw.expr.line;
            match rule(raw, &g.labels) {
                Ok(rule) => rules.push(Arc::new(rule)),
                Err(why) => errors.push(format!("line {line}: group {name:?}: {why}")),
            }
        }
        groups.push(RuleGroup {
            name,
            file: file.to_owned(),
            interval_ms: g.interval.map(|i| i.0).filter(|ms| *ms > 0),
            offset_ms: offset.map(|o| o.0),
            is_aligned: g.align_evaluation_time_on_interval == Some(true),
            limit: g.limit.max(0).unsigned_abs(),
            partial,
            rules,
        });
    }
    if errors.len() > ERRORS_SHOWN {
        let more = errors.drain(ERRORS_SHOWN..).count();
        errors.push(format!("and {}", counted(more, "more error")));
    }
    if errors.is_empty() { Ok(groups) } else { Err(errors.join("\n")) }
}

fn rule(r: RawRule, of_group: &BTreeMap<String, String>) -> Result<Rule, String> {
    let (expr, annotations) = (r.expr.text, r.annotations);
    let (name, alert) = match (r.record.filter(|n| !n.is_empty()), r.alert.filter(|n| !n.is_empty())) {
        (Some(name), None) => (name, false),
        (None, Some(name)) => (name, true),
        _ => return Err(format!("a rule has one of `record` and `alert`; expression {expr:?}")),
    };
    let in_rule = |e: String| format!("rule {name:?}: {e}");
    let [for_ms, keep_firing_ms] = [r.hold, r.keep_firing_for].map(|d| d.unwrap_or_default().0);
    if !alert && (for_ms > 0 || keep_firing_ms > 0 || !annotations.is_empty()) {
        return Err(in_rule("`for`, `keep_firing_for` and `annotations` belong to alerts".to_owned()));
    }
    if !alert && name.contains(['{', '}']) {
        return Err(in_rule("braces present in the recording rule name; should it be in expr?".to_owned()));
    }
    let mut labels = of_group.clone();
    labels.extend(r.labels);
    if let Some(invalid) = [METRIC_NAME, ""].iter().find(|n| labels.contains_key(**n)) {
        return Err(in_rule(format!("invalid label name: {invalid}")));
    }
    let parsed = parse(&expr).map_err(|e| in_rule(format!("could not parse expression: {e}")))?;
    let is_kept = |m: &&Matcher| m.name == METRIC_NAME && m.memory_bytes() <= NAME_MATCHER_BYTES_MAX;
    let of_name = |set: &[Matcher]| set.iter().filter(is_kept).cloned().collect();
    let mut name_matchers: Vec<Vec<Matcher>> = parsed.selectors().into_iter().map(of_name).collect();
    let mut templates = Vec::new();
    for (kind, texts) in [("label", &labels), ("annotation", &annotations)].into_iter().filter(|_| alert) {
        for (key, text) in texts {
            let template = Template::parse_alert(&format!("__alert_{name}"), text);
            templates.push(template.map_err(|e| in_rule(format!("{kind} {key:?}: {}", e.cause())))?);
            // A query in a template may read any metric.
            name_matchers.extend((text.contains("{{") && text.contains("query")).then(Vec::new));
        }
    }
    let query = parsed.to_string();
    let sets_labels =
        ["label_replace(", "label_join(", "count_values"].iter().any(|name| query.contains(name));
    let is_kept = |m: &&Matcher| {
        ![METRIC_NAME, ALERT_NAME].contains(&m.name.as_str()) && m.memory_bytes() <= NAME_MATCHER_BYTES_MAX
    };
    let selectors = parsed.selectors().into_iter().filter(|_| alert && !sets_labels);
    let label_matchers = selectors.map(|set| set.iter().filter(is_kept).cloned().collect()).collect();
    Ok(Rule {
        name,
        alert,
        expr,
        query,
        labels,
        annotations,
        for_ms,
        keep_firing_ms,
        templates,
        name_matchers,
        label_matchers,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_groups_and_merges_labels() {
        let text = "groups:\n- name: a\n  interval: 30s\n  labels: {team: x, env: y}\n  rules:\n  - {record: 'job:up:sum', expr: sum by (job) (up), labels: {env: z}}\n  - {alert: Down, expr: up == 0, for: 5m, annotations: {summary: s}}\n";
        let groups = read_rules("f", text).unwrap();
        assert_eq!((groups[0].interval_ms, groups[0].rules.len()), (Some(30_000), 2));
        assert_eq!(groups[0].rules[0].labels["env"], "z");
        assert_eq!(groups[0].rules[0].labels["team"], "x");
        assert!(groups[0].rules[1].alert);
        assert!(read_rules("f", "").unwrap().is_empty());
        let generated = "---\ngroups: [{name: a, rules: [{record: a, alert: '', for: 0s, expr: up}]}]\n---\n";
        assert!(!read_rules("f", generated).unwrap()[0].rules[0].alert);
        let empty = "groups:\n- name: a\n  labels: {team: }\n  rules:\n  - alert: Down\n    expr: up\n    labels: {a: ~}\n    annotations:\n      runbook_url:\n";
        let rule = read_rules("f", empty).unwrap().remove(0).rules.remove(0);
        assert_eq!((rule.labels["a"].as_str(), rule.labels["team"].as_str()), ("", ""));
    }

    #[test]
    fn many_rules_may_share_an_anchor() {
        let first =
            "groups:\n- name: a\n  rules:\n  - &r {alert: A, expr: 1, labels: {page: true, tier: 1.0}}\n";
        let groups = read_rules("f", &(first.to_owned() + &"  - {<<: *r, for: 1m}\n".repeat(300))).unwrap();
        let last = &groups[0].rules[300];
        assert_eq!((&*last.expr, last.for_ms, &*last.labels["tier"]), ("1", 60_000, "1.0"));
        assert!(read_rules("f", "# only a comment\n").unwrap().is_empty());
    }

    #[test]
    fn a_rule_that_reads_an_earlier_one_begins_a_stage() {
        let text = r#"groups: [{name: g, rules: [{record: a, expr: b}, {record: b, expr: up}, {alert: C, expr: a},
            {record: d, expr: d}, {record: e, expr: ALERTS}, {record: f, expr: '{job="x"}'},
            {alert: G, expr: up, annotations: {s: '{{ query "f" }}'}}]}]"#;
        assert_eq!(read_rules("f", text).unwrap()[0].stages(), [0..2, 2..4, 4..5, 5..6, 6..7]);
    }

    #[test]
    fn refuses_what_prometheus_refuses() {
        let one = |rule: &str| read_rules("f", &format!("groups:\n- name: a\n  rules:\n  - {rule}\n"));
        for (rule, part) in [
            ("{record: a, alert: b, expr: up}", "one of"),
            ("{expr: up}", "one of"),
            ("{record: a, expr: 'up ==='}", "1:6: parse error"),
            ("{record: a, expr: up, for: 5m}", "belong to alerts"),
            ("{record: 'a{b=\"c\"}', expr: up}", "braces present"),
            ("{record: a, expr: up, labels: {__name__: b}}", "invalid label name"),
            ("{record: a, expr: up, colour: red}", "colour"),
            ("{alert: a, expr: up, for: long}", "duration"),
            ("{alert:\u{a0}a, expr: up}", "line 4 has a no-break space"),
            (
                "{alert: a, expr: up, annotations: {s: '{{ nothing }}'}}",
                "line 4: group \"a\": rule \"a\": annotation",
            ),
        ] {
            let why = one(rule).unwrap_err().to_string();
            assert!(why.contains(part), "{rule}: {why}");
        }
        assert!(read_rules("f", "groups: [{name: a}, {name: a}]").is_err());
        let why = read_rules("f", "groups: [{name: a, evaluation_delay: 1m}]").unwrap_err().to_string();
        assert!(why.contains("unknown field `evaluation_delay`"), "{why}");
    }

    #[test]
    fn further_documents_are_ignored_with_a_warning() {
        for (text, groups, line) in [
            ("A\n---\nB\n", 1, Some(3)),
            ("# head\n%YAML 1.2\n--- # one\nA\n...\n---\n\n{ not: [ YAML\n", 1, Some(8)),
            ("---\r\nA\r\n--- B\r\n", 1, Some(3)),
            ("---\n# nothing\n---\nA\n", 0, Some(4)),
            ("A\n---\n# nothing\n---", 1, None),
            ("groups:\n- name: |\n    x\n    ---\n    y\n", 1, None),
        ] {
            let text = text.replace("\nA", "\ngroups: [{name: a}]").replace('B', "{groups: [{name: b}]}");
            let text =
                text.strip_prefix('A').map_or(text.clone(), |rest| format!("groups: [{{name: a}}]{rest}"));
            assert_eq!(
                (read_rules("f", &text).unwrap().len(), first_document(&text).1),
                (groups, line),
                "{text}"
            );
            assert_eq!(ignored_documents(&text).is_some(), line.is_some());
        }
        assert!(group_as_json("name: a\n---\nname: b\n").unwrap_err().contains("second YAML document"));
    }
}
