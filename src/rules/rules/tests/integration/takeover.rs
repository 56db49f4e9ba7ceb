//! A group that changes its node gives the same series and notifications as one that stays.

use std::collections::BTreeSet;
use std::sync::Arc;

use async_trait::async_trait;
use futures::executor::block_on;
use koios_model::ManualClock;
use koios_promql::VectorSample;
use koios_promql::promqltest::read_series;
use koios_rules::group_runner::GroupRunner;
use koios_rules::rule_set::GroupDefaults;
use koios_rules::unit_test::series_store::SeriesStore;
use koios_rules::{
    LoadedGroup, PartialStrategy, RuleAnswer, RuleBackend, RuleFailure, RuleOptions, RuleQuery, read_rules,
};
use xxhash_rust::xxh64::xxh64;

const MINUTE: i64 = 60_000;
/// Not a whole second, like most evaluation times.
const START: i64 = 1_700_000_000_345;

fn runner(rules: &str) -> GroupRunner {
    let group = read_rules("f", &format!("groups: [{{name: g, {rules}}}]")).unwrap().remove(0);
    let loaded = LoadedGroup::new(group.into(), GroupDefaults { interval_ms: MINUTE, offset_ms: 0 });
    let options = RuleOptions { series_max: 3, ..RuleOptions::default() };
    GroupRunner::new(Arc::new(loaded), options.into(), ManualClock::at(0))
}

fn store(values: &[String]) -> SeriesStore {
    let series = values.iter().enumerate().map(|(i, values)| (format!("x{{i=\"{i}\"}}"), values.clone()));
    SeriesStore::new(read_series(&Vec::from_iter(series), START, MINUTE, usize::MAX).unwrap(), MINUTE)
}

/// Everything stored, and the starts and ends of alerts, when another node goes on at the minutes for which `moves`.
fn history(values: &[String], moves: impl Fn(i64) -> bool) -> (String, BTreeSet<String>) {
    let rules = r#"query_offset: 30s, rules: [{record: r, expr: x > 3},
        {alert: A, expr: r, for: 2m, keep_firing_for: 150s, annotations: {v: '{{ $value }}'}},
        {alert: B, expr: 'x{i="0"} > 5'}, {alert: B, expr: 'x{i="1"} > 5', for: 1m}]"#;
    let (store, mut group, mut sent) = (store(values), runner(rules), BTreeSet::new());
    for (minute, t) in (0..40).map(|minute| (minute, START + minute * MINUTE)) {
        if minute > 0 && moves(minute) {
            group = runner(rules);
            block_on(group.evaluate(&store, t - MINUTE));
        }
        block_on(group.evaluate(&store, t));
        assert_eq!(group.errors().count(), 0);
        group.notify(t, |_, alerts| {
            for a in alerts {
                let end = (a.ends_at_ms <= t).then_some((a.ends_at_ms, a.annotations));
                sent.insert(format!("{} {} {end:?}", a.labels, a.starts_at_ms));
            }
        });
    }
    (format!("{store:?}"), sent)
}

#[test]
fn takeovers_at_random_times_change_nothing() {
    for seed in 0..60 {
        let random = |n: i64| xxh64(&n.to_le_bytes(), seed) % 10;
        let values = [100, 200].map(|base| (base..base + 40).map(|n| format!("{} ", random(n))).collect());
        let (stays, moves) = (history(&values, |_| false), history(&values, |minute| random(minute) < 4));
        assert!(stays.1.len() > 4);
        assert_eq!(stays.1, moves.1, "seed {seed}");
        assert_eq!(stays.0, moves.0, "seed {seed}");
    }
}

#[test]
fn an_outage_does_not_count_as_pending() {
    // `for`, last minute before the outage, first after it, first minute after it in which the alert fires.
    for (hold, down, up, fires) in
        [(30, 5, 16, 40), (30, 28, 40, 50), (5, 8, 20, 20), (5, 2, 20, 22), (30, 20, 90, 120)]
    {
        let (store, rules) =
            (store(&["1x200".into()]), format!("rules: [{{alert: A, expr: x, for: {hold}m}}]"));
        let (mut before, mut after) = (runner(&rules), runner(&rules));
        (0..=down).for_each(|minute| assert!(block_on(before.evaluate(&store, START + minute * MINUTE))));
        let first = (up..200).find(|minute| {
            block_on(after.evaluate(&store, START + minute * MINUTE));
            after.status()[0].alerts[0].1.fired_at.is_some()
        });
        assert_eq!(first, Some(fires), "for {hold}m, down from {down} to {up}");
    }
}

#[test]
fn a_node_that_was_cut_off_takes_the_state_of_the_other_side() {
    let store = store(&["1 1 1 0x10".into(), "0 0 0 1x10".into()]);
    let rules = "rules: [{alert: A, expr: x > 0, for: 1m, keep_firing_for: 2m}]";
    let (mut cut, mut other, mut sent) = (runner(rules), runner(rules), Vec::new());
    for minute in 0..=8 {
        let group = if (3..8).contains(&minute) { &mut other } else { &mut cut };
        block_on(group.evaluate(&store, START + minute * MINUTE));
    }
    cut.notify(START + 8 * MINUTE, |_, alerts| sent.extend(alerts));
    assert_eq!(
        Vec::from_iter(sent.iter().map(|a| (a.labels.value("i"), a.starts_at_ms))),
        [("1", START + 4 * MINUTE)]
    );
}

/// A storage that lacks the present: it answers only queries that take any data, and takes no writes.
struct WithoutPresent<'a>(&'a SeriesStore);

#[async_trait]
impl RuleBackend for WithoutPresent<'_> {
    async fn query(&self, query: RuleQuery<'_>) -> Result<RuleAnswer, RuleFailure> {
        if query.partial != PartialStrategy::Warn {
            return Err(RuleFailure::Unavailable("two nodes are dead".to_owned()));
        }
        self.0.query(query).await
    }

    async fn write(&self, _: &[VectorSample]) -> Result<(), RuleFailure> {
        Err(RuleFailure::Unavailable("no quorum".to_owned()))
    }

    async fn compute(&self, job: Box<dyn FnOnce() + Send>) -> Result<(), RuleFailure> {
        self.0.compute(job).await
    }
}

#[test]
fn firing_alerts_are_sent_without_data_also_by_the_next_owner() {
    for (strategy, moves, last_minute) in
        [("''", false, Some(78)), ("''", true, Some(79)), ("abort", false, None)]
    {
        let store = store(&["7x20 0x99".into(), "1 1 0x99".into()]);
        let rule = "{alert: A, expr: x > 0, annotations: {v: '{{ $value }}'}}";
        let rules = format!("partial_response_strategy: {strategy}, rules: [{rule}]");
        let (mut group, mut sent) = (runner(&rules), Vec::new());
        for t in (0..=5).map(|minute| START + minute * MINUTE) {
            assert!(block_on(group.evaluate(&store, t)));
            group.notify(t, |_, _| {});
        }
        if moves {
            group = runner(&rules);
        }
        // Alerts are due every second minute.
        for (minute, t) in (6 + i64::from(moves)..80).map(|minute| (minute, START + minute * MINUTE)) {
            assert!(!block_on(group.evaluate(&WithoutPresent(&store), t)));
            group.notify(t, |_, alerts| {
                let [alert] = &alerts[..] else { panic!("{alerts:?}") };
                assert_eq!((alert.annotations.value("v"), alert.starts_at_ms), ("7", START));
                assert!(alert.ends_at_ms > t);
                sent.push(minute);
            });
        }
        let want = (last_minute, last_minute.map_or(0, |_| 37));
        assert_eq!((sent.last().copied(), sent.len()), want, "{strategy} {moves}");
    }
}

#[test]
fn a_rule_does_not_take_the_stored_alert_of_another_group_with_its_name() {
    let rule = |selector: &str| format!("rules: [{{alert: A, expr: '{selector} > 0'}}]");
    for (first, second) in [(r#"x{i="0"}"#, r#"x{i="1"}"#), ("x", "y")] {
        let store = store(&["1x9".into()]);
        let mut firing = runner(&rule(first));
        let options = RuleOptions::default();
        options.groups.set([Arc::new(LoadedGroup { key: 1, ..LoadedGroup::clone(firing.loaded()) })].into());
        block_on(firing.evaluate(&store, START));
        for backend in [&store as &dyn RuleBackend, &WithoutPresent(&store)] {
            let loaded = runner(&rule(second)).loaded().clone();
            let mut other = GroupRunner::new(loaded, options.clone().into(), ManualClock::at(0));
            block_on(other.evaluate(backend, START + MINUTE));
            other.notify(START + MINUTE, |_, alerts| panic!("{second}: {alerts:?}"));
        }
    }
}

#[test]
fn alerts_go_on_when_the_clock_is_set_back() {
    let store = store(&["1x200".into()]);
    let mut group = runner("rules: [{alert: Now, expr: x}, {alert: Later, expr: x, for: 4m}]");
    let mut sent = Vec::new();
    for minute in [120, 121, 122, 0, 1, 2] {
        block_on(group.evaluate(&store, START + minute * MINUTE));
        group.notify(START + minute * MINUTE, |rule, _| sent.push(format!("{} {minute}", rule.name)));
    }
    assert_eq!(sent, ["Now 120", "Now 122", "Now 1", "Later 1"]);
}

#[test]
fn the_second_value_for_one_series_is_an_error_of_its_rule() {
    let rules = "rules: [{record: r, expr: vector(1)}, {record: r, expr: vector(1)}, {record: s, expr: r},
        {record: r, expr: vector(2), labels: {i: other}}, {record: r, expr: s + 1}]";
    let mut group = runner(rules);
    block_on(group.evaluate(&store(&[]), START));
    let errors = Vec::from_iter(group.errors().map(|(rule, why)| format!("{}: {why}", rule.expr)));
    assert!(
        errors.len() == 1 && errors[0].starts_with("s + 1: duplicate sample for timestamp"),
        "{errors:?}"
    );
}

#[test]
fn limits_and_collisions_fail_only_their_rule() {
    for (limit, rule, error) in [
        (2, "{record: r, expr: x}", "exceeded limit of 2 with 4 series"),
        (2, "{alert: A, expr: x}", "exceeded limit of 2 with 4 alerts"),
        (0, "{record: r, expr: x}", "--rules.max-series"),
        (0, "{record: r, expr: 'topk(2, x)', labels: {i: ''}}", "after applying rule labels"),
        (0, "{alert: A, expr: x, labels: {i: same}}", "after applying alert labels"),
        (0, "{record: r, expr: 'x[1m]'}", "not a vector or scalar"),
    ] {
        let mut group = runner(&format!("limit: {limit}, rules: [{rule}, {{record: good, expr: sum(x)}}]"));
        block_on(group.evaluate(&store(&vec!["1".to_owned(); 4]), START));
        let errors = Vec::from_iter(group.errors().map(|(_, why)| why.to_string()));
        assert!(errors.len() == 1 && errors[0].contains(error), "{rule}: {errors:?}");
        assert!(group.status()[0].alerts.is_empty());
    }
}
