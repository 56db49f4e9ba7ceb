//! Reads and checks relabel rules.

use koios_model::Regexp;
use koios_model::labels::is_legacy_label_name;

use crate::error::ConfigErrors;
use crate::name_schemes::NameScheme;
use crate::reader::section_reader::{Ctx, Section, SpannedText, items, one_of};
use crate::reader::yaml::YamlKind;

/// What a rule does.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RelabelAction {
    /// Sets the target label to the expanded replacement when the regex matches.
    #[default]
    Replace,
    /// Drops the target or sample if the regex does not match.
    Keep,
    /// Drops the target or sample if the regex matches.
    Drop,
    /// Drops the target or sample if the joined source labels differ from the target label.
    KeepEqual,
    /// Drops the target or sample if the joined source labels equal the target label.
    DropEqual,
    /// Sets the target label to a hash of the joined source labels, modulo `modulus`.
    HashMod,
    /// Copies labels whose name matches; `replacement` is the template of the new name.
    LabelMap,
    /// Removes labels whose name matches.
    LabelDrop,
    /// Removes labels whose name does not match.
    LabelKeep,
    /// Sets the target label to the joined source labels in lower case.
    Lowercase,
    /// Sets the target label to the joined source labels in upper case.
    Uppercase,
}

impl RelabelAction {
    const CHOICES: &'static [(&'static str, RelabelAction)] = &[
        ("replace", RelabelAction::Replace),
        ("keep", RelabelAction::Keep),
        ("drop", RelabelAction::Drop),
        ("keepequal", RelabelAction::KeepEqual),
        ("dropequal", RelabelAction::DropEqual),
        ("hashmod", RelabelAction::HashMod),
        ("labelmap", RelabelAction::LabelMap),
        ("labeldrop", RelabelAction::LabelDrop),
        ("labelkeep", RelabelAction::LabelKeep),
        ("lowercase", RelabelAction::Lowercase),
        ("uppercase", RelabelAction::Uppercase),
    ];

    /// The name used in the configuration.
    pub fn as_str(self) -> &'static str {
        Self::CHOICES.iter().find(|(_, a)| *a == self).map_or("", |(w, _)| w)
    }
}

/// An entry of a list such as `relabel_configs`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RelabelRule {
    /// Labels whose values are joined.
    pub source_labels: Vec<String>,
    /// Separator between the joined values.
    pub separator: String,
    /// Anchored regular expression for the joined values, or for label names.
    pub regex: Regexp,
    /// Modulus of `hashmod`.
    pub modulus: u64,
    /// Label that the rule writes or compares. For `replace` it is a template.
    pub target_label: String,
    /// Template of the new value, or of the new name for `labelmap`.
    pub replacement: String,
    /// What the rule does.
    pub action: RelabelAction,
    /// Which label names are valid.
    pub scheme: NameScheme,
}

impl Default for RelabelRule {
    fn default() -> Self {
        Self {
            source_labels: Vec::new(),
            separator: ";".into(),
            regex: Regexp::new("(.*)").expect("BUG: the default regex does not compile"),
            modulus: 0,
            target_label: String::new(),
            replacement: "$1".into(),
            action: RelabelAction::Replace,
            scheme: NameScheme::Utf8,
        }
    }
}

/// Reads a list of rules from the field `name`.
pub(crate) fn rules(s: &mut Section<'_>, name: &'static str, scheme: NameScheme) -> Vec<RelabelRule> {
    s.each(name, |rule| read(rule, scheme))
}

/// Reads a document that is only a list of rules, as that of `--selector.relabel-config`. An empty document has none.
///
/// # Errors
/// All mistakes, in file order.
pub fn parse_relabel_list(text: &str, file_name: &str) -> Result<Vec<RelabelRule>, ConfigErrors> {
    let ctx = Ctx::new(file_name, text);
    let root = ctx.parse();
    let list = items(&ctx, &root, "relabel rules must be a list", "start each rule with `- `");
    let rule = |(i, node)| Section::open(&ctx, node, format!("[{i}]")).read(|s| read(s, NameScheme::Utf8));
    let rules = list.iter().enumerate().map(rule).collect();
    ctx.finish().map(|_| rules)
}

fn read(s: &mut Section<'_>, scheme: NameScheme) -> RelabelRule {
    let mut sources = Vec::new();
    for label in s.texts("source_labels") {
        if scheme.label_ok(&label.text) {
            sources.push(label.text);
        } else {
            let cause = format!("{:?} is not a valid label name", label.text);
            s.ctx.error(1207, label.span, cause, "write the name of a label, e.g. `__address__`");
        }
    }
    // As in Prometheus, a field that is written without a value is an empty text, not the default.
    let fix = "correct the expression (RE2 syntax, no look-around or back-references)";
    let compile = |text: &str| Regexp::new(text).map_err(|e| (e.to_string(), fix.to_owned()));
    let regex = s.text_or_empty("regex").and_then(|text| s.parse_value("regex", 1206, &text, compile));
    let d = RelabelRule::default();
    let or = |v: Option<SpannedText>, default: &str| v.map_or_else(|| default.to_owned(), |v| v.text);
    let separator = s.text_or_empty("separator");
    let replacement = s.text_or_empty("replacement");
    let action = action(s);
    let rule = RelabelRule {
        source_labels: sources,
        separator: or(separator, &d.separator),
        regex: regex.unwrap_or(d.regex),
        modulus: s.integer("modulus").unwrap_or(0),
        target_label: s.string("target_label").unwrap_or_default(),
        replacement: or(replacement, &d.replacement),
        action: action.unwrap_or_default(),
        scheme,
    };
    // The required fields depend on the action, so a rule with an unknown action is not checked further.
    if action.is_some() {
        check(s, &rule);
    }
    rule
}

/// Reads the action. An unknown one is reported, and the result is `None`.
fn action(s: &mut Section<'_>) -> Option<RelabelAction> {
    let Some(mut text) = s.text("action") else { return Some(RelabelAction::Replace) };
    // As in Prometheus, upper and lower case do not matter.
    text.text.make_ascii_lowercase();
    one_of(s.ctx, "action", &text, RelabelAction::CHOICES)
}

fn check(s: &Section<'_>, rule: &RelabelRule) {
    use RelabelAction as A;
    let word = rule.action.as_str();
    let needs_target = matches!(
        rule.action,
        A::Replace | A::HashMod | A::Lowercase | A::Uppercase | A::KeepEqual | A::DropEqual
    );
    if needs_target && rule.target_label.is_empty() {
        let fix = format!("action `{word}` writes or compares a label: add `target_label: NAME`");
        s.missing("target_label", fix);
    }
    if rule.action == A::HashMod && rule.modulus == 0 {
        let cause = "action `hashmod` needs a `modulus` above 0";
        s.ctx.error(1306, s.key_span("modulus"), cause, "add `modulus: N`, the number of shards");
    }
    let template_ok = match rule.scheme {
        NameScheme::Utf8 => true,
        NameScheme::Legacy if rule.action == A::Replace => name_template(&rule.target_label),
        NameScheme::Legacy => is_legacy_label_name(&rule.target_label),
    };
    if needs_target && !rule.target_label.is_empty() && !template_ok {
        let cause = format!("{:?} is not a valid target label for `{word}`", rule.target_label);
        s.invalid(1207, "target_label", cause, "use letters, digits and `_`, not starting with a digit");
    }
    let makes_names = match rule.scheme {
        NameScheme::Utf8 => !rule.replacement.is_empty(),
        NameScheme::Legacy => name_template(&rule.replacement),
    };
    if rule.action == A::LabelMap && !makes_names {
        let cause = format!("{:?} does not make valid label names for `labelmap`", rule.replacement);
        s.invalid(1207, "replacement", cause, "use a template such as `prefix_$1`");
    }
    let forbidden: &[&str] = match rule.action {
        A::KeepEqual | A::DropEqual => &["regex", "modulus", "separator", "replacement"],
        A::LabelDrop | A::LabelKeep => {
            &["source_labels", "target_label", "modulus", "separator", "replacement"]
        }
        A::Lowercase | A::Uppercase => &["replacement"],
        _ => &[],
    };
    for field in forbidden.iter().filter(|f| s.has(f) && !has_default(s, f)) {
        let cause = format!("action `{word}` does not use `{field}`");
        s.ctx.error(1307, s.key_span(field), cause, format!("remove `{field}`, or choose another action"));
    }
}

/// Whether a field has its default value. Prometheus shows rules with all defaults, and people copy them from there.
fn has_default(s: &Section<'_>, field: &str) -> bool {
    let default = match field {
        "separator" => ";",
        "replacement" => "$1",
        "regex" => "(.*)",
        "modulus" => "0",
        _ => "",
    };
    match s.raw(field).map(|node| &node.kind) {
        Some(YamlKind::Scalar { text, .. }) => text == default,
        Some(YamlKind::Seq(items)) => items.is_empty(),
        Some(YamlKind::Null) => !matches!(field, "separator" | "replacement" | "regex"),
        _ => false,
    }
}

/// Whether a template of `$1`, `${1}` and label name characters can yield a valid legacy name.
fn name_template(template: &str) -> bool {
    let mut plain = String::new();
    let mut rest = template;
    while let Some(at) = rest.find('$') {
        plain.push_str(&rest[..at]);
        rest = &rest[at + 1..];
        let is_name = |c: char| c.is_ascii_alphanumeric() || c == '_';
        let parts = match rest.strip_prefix('{') {
            Some(braced) => braced.split_once('}'),
            None => Some(rest.split_at(rest.find(|c| !is_name(c)).unwrap_or(rest.len()))),
        };
        let Some((_, after)) = parts.filter(|(name, _)| !name.is_empty() && name.chars().all(is_name)) else {
            return false;
        };
        plain.push('x');
        rest = after;
    }
    plain.push_str(rest);
    is_legacy_label_name(&plain)
}

#[cfg(test)]
mod tests {
    use super::name_template;

    #[test]
    fn rules_with_all_defaults_are_valid() {
        let read = |rule: &str| {
            let text = format!("scrape_configs: [{{job_name: a, relabel_configs: [{{{rule}}}]}}]");
            crate::parse(&text, "").map(|c| c.scrape_configs[0].relabel_configs[0].clone())
        };
        let all = "separator: ;, replacement: $1, modulus: 0, target_label: ''";
        assert!(read(&format!("action: labeldrop, regex: a, source_labels: [], {all}")).is_ok());
        assert!(
            read("action: keepequal, source_labels: [a], target_label: b, regex: (.*), separator: ;").is_ok()
        );
        assert!(read("action: lowercase, source_labels: [a], target_label: b, replacement: $1").is_ok());
        assert!(read("action: labelkeep, regex: a, separator: x").is_err());
        assert!(read("action: lowercase, source_labels: [a], target_label: b, replacement: x").is_err());
    }

    #[test]
    fn a_field_without_a_value_is_an_empty_text() {
        let text = "scrape_configs:\n- job_name: a\n  relabel_configs:\n  - source_labels: [team]\n    regex:\n    \
                    separator:\n    replacement: ~\n    target_label: b\n";
        let rule = crate::parse(text, "").unwrap().scrape_configs[0].relabel_configs[0].clone();
        assert_eq!((rule.separator.as_str(), rule.replacement.as_str()), ("", ""));
        assert!(rule.regex.is_match("") && !rule.regex.is_match("x"));
    }

    #[test]
    fn templates() {
        for ok in ["a", "$1", "${1}_b", "a_$1", "$name"] {
            assert!(name_template(ok), "{ok}");
        }
        for bad in ["", "1a", "a-b", "${1", "$", "a$-"] {
            assert!(!name_template(bad), "{bad}");
        }
    }
}
