//! Tests all relabel actions with one table. Expected values follow the documented rules. The hash values are MD5
//! sums of the texts, with the modulo computed by hand.

use koios_config::relabel::*;
use koios_model::Labels;

fn rules(yaml: &str) -> Vec<RelabelRule> {
    koios_config::parse_relabel_list(&format!("[{yaml}]"), "test.yml").unwrap_or_else(|e| panic!("{e}"))
}

fn pairs(text: &str) -> impl Iterator<Item = (&str, &str)> {
    text.split_terminator(',').map(|pair| pair.split_once('=').unwrap())
}

fn labels(text: &str) -> Labels {
    Labels::from_pairs(pairs(text))
}

/// Each case has rules, and the labels that they change. An empty value is a removed label, `None` a dropped set.
#[test]
fn every_action() {
    let base = labels("a=foo,b=bar,c=baz,__meta_x=1");
    let from_groups =
        "{source_labels: [a, b], regex: '(.).*;(.*)', target_label: '${1}_x', replacement: '$2'}";
    let twice = "{source_labels: [a], regex: 'f(.*)', target_label: d, replacement: 'ch${1}-ch${1}'}";
    let cases = "{source_labels: [a], target_label: d, action: uppercase}, \
                 {source_labels: [d], target_label: e, action: lowercase}";
    for (yaml, changes) in [
        (twice, Some("d=choo-choo")),
        ("{source_labels: [a], regex: 'x(.*)', target_label: d}", Some("")),
        ("{target_label: d, replacement: z}", Some("d=z")),
        ("{source_labels: [a], target_label: b, replacement: ''}", Some("b=")),
        (from_groups, Some("f_x=bar")),
        ("{source_labels: [a, b, none], separator: '-', target_label: d}", Some("d=foo-bar-")),
        // The name of the group is `1x`.
        ("{source_labels: [a], target_label: d, replacement: '$1x'}", Some("")),
        ("{source_labels: [a], regex: 'f.*', action: keep}", Some("")),
        ("{source_labels: [a], regex: 'f', action: keep}", None),
        ("{source_labels: [a], regex: 'f.*', action: drop}", None),
        ("{source_labels: [a], regex: 'f', action: drop}", Some("")),
        ("{source_labels: [a], target_label: b, action: keepequal}", None),
        ("{source_labels: [a], target_label: b, action: dropequal}", Some("")),
        ("{source_labels: [a], target_label: a, action: dropequal}", None),
        ("{regex: '__meta_(.+)', action: labelmap}", Some("x=1")),
        ("{regex: '(a|b)', replacement: 'p_$1', action: labelmap}", Some("p_a=foo,p_b=bar")),
        ("{regex: '(b|c)', action: labeldrop}", Some("b=,c=")),
        ("{regex: '(b|c)', action: labelkeep}", Some("a=,__meta_x=")),
        (cases, Some("d=FOO,e=foo")),
        ("{source_labels: [a], regex: foo, action: drop}, {target_label: d, replacement: z}", None),
        ("{source_labels: [a], regex: foo, action: KEEP}", Some("")),
    ] {
        let want = changes.map(|changes| Labels::from_pairs(base.iter().chain(pairs(changes))));
        assert_eq!(process(&base, &rules(yaml)), want, "{yaml}");
    }
}

#[test]
fn hashmod_is_prometheus() {
    // md5("foo") = acbd18db4cc2f85cedef654fccc4a4d8
    assert_eq!(hash_mod("foo", u64::MAX), 0xedef_654f_ccc4_a4d8);
    assert_eq!(hash_mod("foo", 1000), 0xedef_654f_ccc4_a4d8 % 1000);
    let rules = rules("{source_labels: [a], target_label: d, modulus: 1000, action: hashmod}");
    let got = process(&labels("a=foo"), &rules);
    assert_eq!(got.unwrap().value("d"), (0xedef_654f_ccc4_a4d8_u64 % 1000).to_string());
    assert_eq!(hash_mod("foo", 0), 0);
}

#[test]
fn invalid_target_names_are_skipped_in_the_legacy_scheme() {
    let mut rules = rules("{source_labels: [a], target_label: '${1}'}");
    let utf8 = process(&labels("a=x-y"), &rules).unwrap();
    assert_eq!(utf8.value("x-y"), "x-y");
    rules[0].scheme = koios_config::NameScheme::Legacy;
    assert_eq!(process(&labels("a=x-y"), &rules), Some(labels("a=x-y")));
}

#[test]
fn no_rules_is_the_same_set() {
    let l = labels("a=1");
    assert_eq!(process(&l, &[]), Some(l));
}
