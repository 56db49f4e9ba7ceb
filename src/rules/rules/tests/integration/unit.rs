//! Rule unit-test files that pass or fail, with the reasons. promtool must come to the same results.

use std::path::Path;
use std::process::Command;

use koios_rules::unit_test::run_selected;

const RULES: &str = "groups:
- name: second
  rules:
  - {record: 'job:rate:double', expr: '2 * job:requests:rate5m'}
- name: first
  labels: {}
  rules:
  - {record: 'job:requests:rate5m', expr: 'sum by (job) (rate(requests_total[5m]))', labels: {source: rule, zone: ''}}
  - {record: 'job:up', expr: 'sum by (job) (up)'}
  - {record: 'constant', expr: '42'}
";

/// Who runs a test file.
#[derive(Clone, Copy, PartialEq)]
enum Runners {
    Koios,
    KoiosAndPromtool,
}

/// Whether promtool passes the file. `labels` of a group need a version after 2.42.
fn promtool(file: &Path) -> bool {
    koios_testing::require(&["promtool"]);
    Command::new("promtool").args(["test", "rules"]).arg(file).output().unwrap().status.success()
}

/// Runs a test file and returns the number of passed tests and the failures.
fn run(body: &str, runners: Runners) -> (usize, Vec<String>) {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("rules.yml"), RULES.replace("  labels: {}\n", "")).unwrap();
    let file = dir.path().join("test.yml");
    let head =
        "rule_files: [rules.yml]\nevaluation_interval: 1m\ngroup_eval_order: [first, second]\ntests:\n";
    std::fs::write(&file, format!("{head}{body}")).unwrap();
    let report = run_selected(&file, &|_| true);
    if runners == Runners::KoiosAndPromtool {
        let verdict = promtool(&file);
        assert_eq!(report.failed.is_empty(), verdict, "promtool says {verdict}: {report:?}\n{body}");
    }
    (report.passed, report.failed)
}

const SERIES: &str = "- interval: 1m
  input_series:
  - {series: 'requests_total{job=\"a\",i=\"1\"}', values: '0+60x20'}
  - {series: 'requests_total{job=\"a\",i=\"2\"}', values: '0+120x20'}
  - {series: 'up{job=\"a\"}', values: '1 1 1 _ stale 1x5'}
  - {series: 'up{job=\"b\"}', values: '1 1 stale'}
  promql_expr_test:
";

fn expression(expr: &str, at: &str, samples: &str) -> String {
    format!("{SERIES}  - {{expr: '{expr}', eval_time: {at}, exp_samples: {samples}}}\n")
}

const RATE: &str = r#"{labels: 'job:requests:rate5m{job="a",source="rule"}', value: 3}"#;
const UP: &str = r#"{labels: 'job:up{job="a"}', value: 1}"#;

#[test]
fn right_expectations_pass_and_wrong_ones_fail() {
    check_expectations(Runners::Koios);
}

fn check_expectations(runners: Runners) {
    let sums = r#"[{labels: '{job="a"}', value: 3}, {labels: '{job="b"}', value: 2}]"#;
    let right = [
        ("job:requests:rate5m", "10m", &*format!("[{RATE}]")),
        ("job:rate:double", "10m", r#"[{labels: 'job:rate:double{job="a",source="rule"}', value: 6}]"#),
        ("sum_over_time(job:up[3m])", "2m", sums),
        // Gets a staleness marker when the rule no longer returns it.
        ("job:up", "2m", &format!("[{UP}]")),
        ("job:up", "4m", "[]"),
        ("constant", "0s", "[{labels: constant, value: 42}]"),
        ("1 + 1", "1m", "[{labels: '{}', value: 2}]"),
        ("count(up)", "30m", ""),
    ];
    let wrong = [
        ("job:requests:rate5m", "10m", &*format!("[{}]", RATE.replace('3', "3.1"))),
        ("job:requests:rate5m", "10m", r#"[{labels: 'job:requests:rate5m{job="a"}', value: 3}]"#),
        ("job:requests:rate5m", "10m", "[]"),
        ("job:up", "4m", &format!("[{UP}]")),
        ("up + on () up", "1m", "[]"),
        ("up ===", "1m", "[]"),
    ];
    for (cases, want) in [(&right[..], (1, 0)), (&wrong[..], (0, 1))] {
        for (expr, at, samples) in cases {
            let (passed, failed) = run(&expression(expr, at, samples), runners);
            assert_eq!((passed, failed.len()), want, "{expr} at {at}: {failed:?}");
        }
    }
    let body = "- input_series: []\n  alert_rule_test:\n  - {eval_time: 1m, alertname: Down, exp_alerts: [{exp_labels: {a: b}}]}\n";
    let (_, failed) = run(body, runners);
    assert!(failed[0].contains("Down") && failed[0].contains("got:      nothing"), "{failed:?}");
}

#[test]
fn what_promtool_tolerates_passes() {
    check_lenient_files(Runners::Koios);
    // promtool needs gigabytes for these.
    for values in ["1+1x10000000000", "1 2 3+1x99999999 _x99999999 {{count:1}}+{{count:1}}x99999999"] {
        let body = format!(
            "- input_series: [{{series: x, values: '{values}'}}]\n  promql_expr_test: \
             [{{expr: x, eval_time: 5m, exp_samples: [{{labels: x, value: 6}}]}}]\n"
        );
        assert_eq!(run(&body, Runners::Koios), (1, Vec::new()));
    }
}

fn check_lenient_files(runners: Runners) {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("t.yml");
    // `reader` sees the sample of `writer` only if it is evaluated later.
    let rules = "groups: [{name: reader, rules: [{record: r, expr: w}]}, {name: writer, rules: [{record: w, expr: '7'}]}]";
    std::fs::write(dir.path().join("r.yml"), rules).unwrap();
    std::fs::write(dir.path().join("two.yml"), format!("{rules}\n---\ngroups: []\n")).unwrap();
    let test = |input: &str, expr: &str, samples: &str| {
        format!(
            "tests:\n- {{interval: 1m, input_series: [{input}], promql_expr_test: [{{expr: '{expr}', exp_samples: [{samples}]}}]}}\n"
        )
    };
    let seven = test("", "r", "{labels: r, value: 7}");
    let mut files = vec![
        (test("{series: x, values: null}, {series: x2}, {series: x3, values: ''}, null", "x", ""), None),
        (test("{series: x, values: 0x1000001}", "x", "{labels: x, value: 0}"), None),
        (test("{series: x, values: 5}", "x", "{labels: x, value: 5}") + "---\nnonsense: 1\n", None),
        (format!("rule_files: [none.yml]\n{}", test("", "x", "")), Some("none.yml")),
        (format!("rule_files: [r.yml]\ngroup_eval_order: [gone, reader]\n{seven}"), Some("\"gone\"")),
        (format!("rule_files: [two.yml]\ngroup_eval_order: [writer, reader]\n{seven}"), Some("line 3")),
    ];
    for (written, value) in [
        ("1_000", "1000"),
        ("0x1F", "31"),
        ("017", "15"),
        ("-1_0.5", "-10.5"),
        ("+1e3", "1000"),
        ("-.Inf", "-Inf"),
        ("0.5", "0.5"),
        ("~", "0"),
    ] {
        files.push((test("", value, &format!("{{labels: '{{}}', value: {written}}}")), None));
    }
    for (text, warning) in files {
        std::fs::write(&file, &text).unwrap();
        let report = run_selected(&file, &|_| true);
        assert_eq!((report.passed, report.warnings.len()), (1, warning.iter().count()), "{text}{report:?}");
        assert!(warning.is_none_or(|part| report.warnings[0].contains(part)), "{report:?}");
        assert!(runners == Runners::Koios || promtool(&file), "{text}");
    }
}

#[test]
fn the_features_of_public_mixins_pass() {
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/files/tests.yml");
    assert_eq!(run_selected(&file, &|_| true), koios_rules::UnitReport { passed: 9, ..Default::default() });
}

#[test]
#[ignore = "needs promtool"]
fn promtool_passes_and_fails_the_same_files() {
    check_expectations(Runners::KoiosAndPromtool);
    check_lenient_files(Runners::KoiosAndPromtool);
    assert!(promtool(&Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/files/tests.yml")));
}

#[test]
fn what_promtool_2_does_not_know() {
    let body = "- name: later\n  start_timestamp: 2024-01-01T00:00:00Z\n  interval: 30s\n  input_series:\n  - {series: 'h', values: '{{schema:0 count:3 sum:4 buckets:[1 2]}}x10'}\n  - {series: 'x', values: '1+1x10'}\n  promql_expr_test:\n  - {expr: 'h', eval_time: 2m, exp_samples: [{labels: h, histogram: '{{schema:0 count:3 sum:4 buckets:[1 2]}}'}]}\n  - {expr: 'timestamp(x)', eval_time: 1m, exp_samples: [{labels: '{}', value: 1704067260}]}\n  - {expr: 'h', eval_time: 2m, exp_samples: [{labels: h, histogram: '{{schema:0 count:3 sum:4 buckets:[2 1]}}'}]}\n";
    let (passed, failed) = run(body, Runners::Koios);
    assert_eq!((passed, failed.len()), (2, 1), "{failed:?}");
    assert!(failed[0].starts_with("test \"later\""), "{failed:?}");
}

#[test]
fn faults_of_files_are_failures() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("t.yml");
    for (text, part) in [
        ("tests: [{promql_expr_tests: []}]", "promql_expr_tests"),
        ("group_eval_order: [x, x]\ntests: []", "twice"),
        ("tests: [{alert_rule_test: [{eval_time: 1m}]}]", "no alertname"),
        ("tests: [{promql_expr_test: [{expr: '1', exp_samples: [{value: one}]}]}]", "not a number"),
        ("tests: [{input_series: [{series: 'x', values: 'a b'}]}]", "x"),
        ("evaluation_interval: 1ms\ntests: [{promql_expr_test: [{expr: x, eval_time: 1y}]}]", "evaluations"),
    ] {
        std::fs::write(&file, text).unwrap();
        let failed = run_selected(&file, &|_| true).failed;
        assert!(failed.len() == 1 && failed[0].contains(part), "{text}: {failed:?}");
    }
    std::fs::write(&file, "rule_files: ['r*.yml']\ntests: [{promql_expr_test: [{expr: r, eval_time: 0s, exp_samples: [{labels: r, value: 7}]}]}]").unwrap();
    std::fs::write(dir.path().join("r1.yml"), "groups: [{name: g, rules: [{record: r, expr: '7'}]}]")
        .unwrap();
    assert_eq!(run_selected(&file, &|_| true).passed, 1);
}
