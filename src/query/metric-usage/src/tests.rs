//! What counts as a use, and that the record never claims to know more than it does.

use koios_model::{METRIC_NAME, MatchType, Regexp};

use super::*;
use crate::record::BYTES_MAX;

const HOUR: i64 = RESOLUTION_MS;

fn at(at_ms: i64) -> LastUse {
    LastUse { at_ms, reader: Reader::Query }
}

fn begun(now_ms: i64, has_lost_uses: bool) -> MetricUsage {
    let usage = MetricUsage::default();
    usage.merge(UsageRecord::begun(now_ms, has_lost_uses), now_ms);
    usage
}

fn note(usage: &MetricUsage, tenant: &str, name: &str, now_ms: i64) {
    let scope = TenantScope::new(tenant, "default");
    usage.note(Some(&scope), &[Matcher::equal(METRIC_NAME, name)], Reads::Samples, at(now_ms));
}

#[test]
fn a_selector_uses_names_or_is_kept() {
    let pattern = |text: &str| Matcher::new(MatchType::Regex, METRIC_NAME, text).unwrap();
    let (job, other_job) =
        (Matcher::equal("job", "a"), Matcher::new(MatchType::NotEqual, "job", "a").unwrap());
    for (matchers, reads, names, selector) in [
        (vec![Matcher::equal(METRIC_NAME, "x"), job.clone()], Reads::Labels, "x", None),
        (vec![pattern(".+"), pattern("x|y")], Reads::Samples, "xy", None),
        (vec![job.clone(), pattern("x.*")], Reads::Labels, "", Some(r#"{__name__=~"x.*"}"#)),
        (vec![job.clone(), pattern(".+")], Reads::Samples, "", Some(r#"{__name__=~".+",job="a"}"#)),
        (vec![job, pattern(".+")], Reads::Labels, "", None),
        (vec![other_job], Reads::Samples, "", Some(r#"{__name__!="",job!="a"}"#)),
        (vec![Matcher::equal("job", "a".repeat(20_000))], Reads::Samples, "", Some(r#"{__name__!=""}"#)),
    ] {
        let usage = MetricUsage::default();
        usage.note(None, &matchers, reads, at(1));
        let uses = usage.copy(None).uses_of("");
        assert_eq!(
            String::from_iter(["x", "y"].into_iter().filter(|name| uses.of_name(name).is_some())),
            names
        );
        assert_eq!(uses.selectors().keys().next().map(String::as_str), selector);
    }
}

#[test]
fn a_repeated_use_changes_nothing_for_an_hour_and_tenants_stay_apart() {
    let usage = begun(0, false);
    note(&usage, "default", "x", 1);
    let revision = usage.record.revision();
    note(&usage, "default", "x", HOUR);
    usage.merge(usage.copy(None), HOUR);
    assert_eq!(usage.record.revision(), revision);
    assert!(usage.copy(None).uses_of("").of_name("x").unwrap().may_be_since(HOUR));
    note(&usage, "a", "y", 1);
    let of_a = usage.copy(Some("a"));
    assert_eq!((of_a.uses_of("a").of_name("y"), of_a.uses_of("a").of_name("x")), (Some(at(1)), None));
    assert_eq!(of_a.uses_of(""), TenantUses::default());
}

#[test]
fn a_new_node_keeps_the_watched_time_and_one_that_lost_its_record_ends_it() {
    let usage = begun(10, false);
    note(&usage, "a", "x", 20);
    usage.merge(UsageRecord::begun(30, false), 30);
    assert_eq!(usage.copy(None).complete_since("a", 50), 10);
    usage.merge(UsageRecord::begun(40, true), 40);
    assert_eq!(
        (usage.copy(None).complete_since("a", 50), usage.copy(None).uses_of("a").of_name("x")),
        (40, Some(at(20)))
    );
}

#[test]
fn every_use_is_known_or_older_than_the_record_and_a_flood_costs_only_its_tenant() {
    let (nodes, mut truth) = ([begun(0, false), begun(0, false)], std::collections::HashMap::new());
    let (mut random, mut now_ms) = (1_u64, 0);
    for round in 0..60_000 {
        random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        now_ms += (random >> 50) as i64;
        let (tenant, names) = if round % 50 == 0 { ("modest", 300) } else { ("flood", 40_000) };
        let name = format!("{:0400}", (random >> 20) % names);
        note(&nodes[(random >> 63) as usize], tenant, &name, now_ms);
        truth.insert((tenant, name), now_ms);
        if round % 20_000 == 19_999 {
            let text = serde_json::to_string(&nodes[1].copy(None)).unwrap();
            assert!(text.len() <= BYTES_MAX);
            nodes[0].merge(serde_json::from_str(&text).unwrap(), now_ms);
        }
    }
    let record = nodes[0].copy(None);
    assert_eq!(record.complete_since("modest", now_ms), 0);
    assert!((1..now_ms).contains(&record.complete_since("flood", now_ms)));
    for tenant in ["modest", "flood"] {
        let (uses, since_ms) = (record.uses_of(tenant), record.complete_since(tenant, now_ms));
        for ((_, name), last_ms) in
            truth.iter().filter(|(key, last_ms)| key.0 == tenant && **last_ms > since_ms)
        {
            assert!(
                uses.of_name(name).is_some_and(|used| used.may_be_since(*last_ms)),
                "{tenant} at {last_ms}"
            );
        }
    }
}

#[test]
fn the_first_format_is_read() {
    let text = r#"{"started_ms":5,"lost_until_ms":0,"later":1,"tenants":{"":{"lost_until_ms":7,
        "names":{"up":{"t":9,"by":"later"}},"selectors":{"{job=\"a\"}":{"t":8,"by":"remote_read"}}}}}"#;
    let record: UsageRecord = serde_json::from_str(text).unwrap();
    assert_eq!((record.complete_since("", 10), record.uses_of("").of_name("up")), (7, Some(at(9))));
    assert_eq!(record.uses_of("").selectors()["{job=\"a\"}"].reader, Reader::RemoteRead);
}

#[test]
fn a_rule_drops_exactly_its_names() {
    let rules = drop_rules(vec!["a.b", "c|d", "e\\(", "f"]);
    let pattern = Regexp::new(&rules[0]).unwrap();
    let matched = ["a.b", "c|d", "e\\(", "f", "axb", "c", "ff", ""].map(|name| pattern.is_match(name));
    assert_eq!((rules.len(), matched), (1, [true, true, true, true, false, false, false, false]));
}
