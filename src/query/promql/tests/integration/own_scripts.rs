//! Runs the scripts in `tests/scripts`: behaviour of Prometheus that the conformance scripts do not cover.

use koios_promql::promqltest::run_script;

fn passes(script: &str) {
    let report = run_script("script", script);
    assert!(report.failed.is_empty(), "{:#?}", report.failed);
    assert_eq!(report.passed, script.lines().filter(|l| l.starts_with("eval")).count());
}

#[test]
fn fill_with_group_right() {
    passes(include_str!("../scripts/fill.test"));
}

#[test]
fn counters_with_start_timestamps() {
    passes(include_str!("../scripts/start_timestamps.test"));
}

#[test]
fn smoothed_over_mixed_samples() {
    passes(include_str!("../scripts/smoothed.test"));
}

#[test]
fn aggregations_that_pick_nothing() {
    passes(include_str!("../scripts/limits.test"));
}
