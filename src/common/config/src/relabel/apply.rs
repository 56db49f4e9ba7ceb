//! Relabelling: a pure function from a label set to a new label set, or to "dropped".
//!
//! Owns the relabel actions (Prometheus `model/relabel`, documentation page "relabel_config"). The module `rule`
//! parses, checks and compiles the rules. Invariants: each rule works on the result of the previous one; processing
//! ends when a rule drops the set; `hashmod` gives exactly Prometheus' result, because users shard by it.

use md5::{Digest, Md5};

use koios_model::{Labels, LabelsBuilder};

use super::rule::{RelabelAction, RelabelRule};

/// Applies `rules` to `labels`; `None` when a rule drops the set.
pub fn process(labels: &Labels, rules: &[RelabelRule]) -> Option<Labels> {
    if rules.is_empty() {
        return Some(labels.clone());
    }
    let mut builder = LabelsBuilder::from_labels(labels);
    process_builder(&mut builder, rules).then(|| builder.build())
}

/// Applies `rules` in place. Returns false when a rule drops the set; the content of `labels` is then undefined.
pub fn process_builder(labels: &mut LabelsBuilder, rules: &[RelabelRule]) -> bool {
    rules.iter().all(|rule| apply(labels, rule))
}

fn apply(labels: &mut LabelsBuilder, rule: &RelabelRule) -> bool {
    use RelabelAction as A;
    let (value, target) = (joined(labels, rule), &rule.target_label);
    match rule.action {
        A::Keep => return rule.regex.is_match(&value),
        A::Drop => return !rule.regex.is_match(&value),
        A::KeepEqual => return labels.get(target) == value,
        A::DropEqual => return labels.get(target) != value,
        A::HashMod => _ = labels.set(target, &hash_mod(&value, rule.modulus).to_string()),
        A::Lowercase => _ = labels.set(target, &value.to_lowercase()),
        A::Uppercase => _ = labels.set(target, &value.to_uppercase()),
        A::Replace => replace(labels, rule, &value),
        A::LabelMap => {
            for (name, value) in &labels.build() {
                if let Some(to) = rule.regex.expand(name, &rule.replacement) {
                    labels.set(&to, value);
                }
            }
        }
        A::LabelDrop | A::LabelKeep => {
            let drop_matching = rule.action == A::LabelDrop;
            for (name, _) in &labels.build() {
                if rule.regex.is_match(name) == drop_matching {
                    labels.del(name);
                }
            }
        }
    }
    true
}

fn replace(labels: &mut LabelsBuilder, rule: &RelabelRule, value: &str) {
    let Some(result) = rule.regex.expand(value, &rule.replacement) else { return };
    if !rule.target_label.contains('$') {
        labels.set(&rule.target_label, &result);
        return;
    }
    let target = rule.regex.expand(value, &rule.target_label).unwrap_or_default();
    if rule.scheme.label_ok(&target) {
        labels.set(&target, &result);
    }
}

fn joined(labels: &LabelsBuilder, rule: &RelabelRule) -> String {
    let mut out = String::new();
    for (i, name) in rule.source_labels.iter().enumerate() {
        if i > 0 {
            out.push_str(&rule.separator);
        }
        out.push_str(labels.get(name));
    }
    out
}

/// The last eight bytes of the MD5 of `value`, big endian, modulo `modulus`; 0 when `modulus` is 0.
pub fn hash_mod(value: &str, modulus: u64) -> u64 {
    let digest = Md5::digest(value.as_bytes());
    let mut tail = [0; 8];
    tail.copy_from_slice(&digest[8..16]);
    u64::from_be_bytes(tail).checked_rem(modulus).unwrap_or(0)
}
