//! A backtest gives the firings that the same rule has when it is evaluated live, one time after the other.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::executor::block_on;
use koios_model::ManualClock;
use koios_model::MemoryUse;
use koios_promql::promqltest::read_series;
use koios_promql::{MemorySeries, QueryControl, QueryParams, QueryPlan, QueryValue, parse};
use koios_rules::backtest::{Backtest, BacktestRange, BacktestRule};
use koios_rules::group_runner::GroupRunner;
use koios_rules::rule_set::GroupDefaults;
use koios_rules::unit_test::series_store::SeriesStore;
use koios_rules::{LoadedGroup, read_rules};
use serde_json::{Value, json};

const MINUTE: i64 = 60_000;
const STEPS: i64 = 150;
const RANGE: BacktestRange = BacktestRange { start_ms: 0, end_ms: STEPS * MINUTE, step_ms: MINUTE };

/// Labels, and the seconds at which an alert fired and was resolved.
type Firings = BTreeSet<(String, i64, Option<i64>)>;

fn series(values: &[String]) -> Vec<Arc<MemorySeries>> {
    let pairs =
        Vec::from_iter(values.iter().enumerate().map(|(i, v)| (format!("level{{i=\"{i}\"}}"), v.clone())));
    read_series(&pairs, 0, MINUTE, usize::MAX).unwrap()
}

fn backtest(rule: BacktestRule, range: BacktestRange, data: &[Arc<MemorySeries>]) -> Value {
    let mut backtest = Backtest::new(rule, range, usize::MAX).unwrap();
    while let Some((expr, part)) = backtest.next_query() {
        let params = QueryParams::range(part.start_ms, part.end_ms, part.step_ms);
        let plan = QueryPlan::new(&parse(expr).unwrap(), &params).unwrap();
        let output = plan.evaluate(plan.inputs_from(data.iter(), None), &QueryControl::new()).unwrap();
        let QueryValue::Matrix(result) = output.value else { panic!("no matrix") };
        backtest.add(&result, &MemoryUse::default()).unwrap();
    }
    backtest.finish(&MemoryUse::default()).unwrap()
}

/// The firings of a variant, and its failed evaluations, as a node would have had them.
fn live(variant: &Value, rule: &BacktestRule, data: &[Arc<MemorySeries>]) -> (Firings, u64) {
    let [hold, keep] = ["for", "keepFiringFor"].map(|field| format!("{}s", variant[field]));
    let alert = json!({ "alert": "A", "expr": variant["query"], "for": hold, "keep_firing_for": keep, "labels": rule.labels });
    let file = json!({ "groups": [{ "name": "g", "limit": rule.limit, "rules": [alert] }] });
    let group = Arc::new(read_rules("f", &file.to_string()).unwrap().remove(0));
    let loaded = Arc::new(LoadedGroup::new(group, GroupDefaults { interval_ms: MINUTE, offset_ms: 0 }));
    let mut runner = GroupRunner::new(loaded, Arc::default(), ManualClock::at(0));
    let store = SeriesStore::new(data.to_vec(), MINUTE);
    let (mut firings, mut open, mut failed) = (Firings::new(), BTreeMap::new(), 0);
    for t in (0..=STEPS).map(|step| step * 60) {
        block_on(runner.evaluate(&store, t * 1000));
        failed += runner.errors().count() as u64;
        let alerts = runner.status().into_iter().flat_map(|rule| rule.alerts);
        let now = BTreeSet::from_iter(
            alerts.filter(|a| a.1.fired_at.is_some()).map(|a| Value::from_iter(&a.0).to_string()),
        );
        firings.extend(
            open.extract_if(.., |labels, _| !now.contains(labels)).map(|(l, from)| (l, from, Some(t))),
        );
        now.into_iter().for_each(|labels| _ = open.entry(labels).or_insert(t));
    }
    firings.extend(open.into_iter().map(|(labels, from)| (labels, from, None)));
    (firings, failed)
}

#[test]
fn variants_fire_as_live_rules_do() {
    let mut compared = 0;
    for seed in 0..6 {
        let value = |i: u64, step: i64| {
            let random =
                xxhash_rust::xxh64::xxh64(&(step / (1 + i as i64)).to_le_bytes(), seed * 10 + i) % 11;
            if random == 10 { "stale".to_owned() } else { random.to_string() }
        };
        let data =
            series(&[0, 1, 2].map(|i| Vec::from_iter((0..=STEPS).map(|step| value(i, step))).join(" ")));
        let labels = ["a", "t{{ $labels.i }}", "{{ if gt $value 7.0 }}high{{ end }}"][seed as usize % 3];
        let rule = BacktestRule {
            name: "A".to_owned(),
            expr: "level > 3".to_owned(),
            labels: [("team".to_owned(), labels.to_owned())].into(),
            thresholds: vec![6.5, 3.0],
            for_ms: vec![0, 90_000, 3 * MINUTE],
            keep_firing_ms: vec![0, 2 * MINUTE],
            ..BacktestRule::default()
        };
        let found = backtest(rule.clone(), RANGE, &data);
        assert_eq!(found["variants"].as_array().unwrap().len(), 12);
        for variant in found["variants"].as_array().unwrap() {
            let firing = |f: &Value| {
                (f["labels"].to_string(), f["firedAt"].as_i64().unwrap(), f["resolvedAt"].as_i64())
            };
            let got = Firings::from_iter(variant["firings"].as_array().unwrap().iter().map(firing));
            assert_eq!((got.clone(), 0), live(variant, &rule, &data), "seed {seed}: {}", variant["query"]);
            let is_firing =
                |t: i64| got.iter().any(|(_, from, until)| *from <= t && until.is_none_or(|u| t < u));
            assert_eq!(variant["firingSeconds"], (0..STEPS).filter(|step| is_firing(step * 60)).count() * 60);
            assert_eq!(variant["firingCount"], got.len());
            assert_eq!(variant["alertCount"], BTreeSet::from_iter(got.iter().map(|f| &f.0)).len());
            compared += got.len();
        }
    }
    assert!(compared > 1000, "{compared}");
}

fn plain(expr: &str, for_ms: i64) -> BacktestRule {
    let (name, expr) = ("A".to_owned(), expr.to_owned());
    BacktestRule { name, expr, for_ms: vec![for_ms], keep_firing_ms: vec![0], ..BacktestRule::default() }
}

#[test]
fn evaluations_fail_where_those_of_a_live_rule_do() {
    let data = series(&["1x200".to_owned(), "0x19 1x4 0x200".to_owned()]);
    let same_labels =
        BacktestRule { labels: [("i".to_owned(), "x".to_owned())].into(), ..plain("level > 0", 0) };
    for rule in [same_labels, BacktestRule { limit: 1, ..plain("level > 0", 0) }] {
        let variant = backtest(rule.clone(), RANGE, &data)["variants"][0].take();
        let (firings, failed) = live(&variant, &rule, &data);
        assert_eq!(
            (&variant["firingCount"], &variant["failedEvaluations"]),
            (&json!(firings.len()), &json!(failed))
        );
        assert_eq!(failed, 5);
    }
}

#[test]
fn an_alert_can_be_firing_at_the_start() {
    let data = series(&["1x29 0x100".to_owned(), "1x19 0x100".to_owned()]);
    let found = backtest(
        plain("level > 0", 10 * MINUTE),
        BacktestRange { start_ms: 20 * MINUTE - 1, ..RANGE },
        &data,
    );
    let firing = json!({ "labels": { "alertname": "A", "i": "0" }, "activeAt": null, "firedAt": null, "resolvedAt": 1800 });
    assert_eq!((&found["start"], &found["variants"][0]["firings"]), (&json!(1200), &json!([firing])));
    assert_eq!(found["variants"][0]["longestSeconds"], 600);
}

#[test]
fn refusals_say_what_to_change() {
    let many = Vec::from_iter((0..99).map(f64::from));
    for (rule, range, why) in [
        (plain("a[1m]", 0), RANGE, "instant vector"),
        (plain("a @ end()", 0), RANGE, "end()"),
        (plain("a", i64::MAX), RANGE, "longer step"),
        (plain("a", 0), BacktestRange { start_ms: i64::MIN, end_ms: i64::MAX, step_ms: 1 }, "longer step"),
        (plain("a", 0), BacktestRange { start_ms: 1, end_ms: 2, ..RANGE }, "longer range"),
        (BacktestRule { thresholds: vec![1.0], ..plain("a", 0) }, RANGE, "no threshold"),
        (BacktestRule { thresholds: many, ..plain("a > 1", 0) }, RANGE, "fewer values"),
    ] {
        let error = Backtest::new(rule, range, 1).err().unwrap().to_string();
        assert!(error.contains(why), "{error}");
    }
}
