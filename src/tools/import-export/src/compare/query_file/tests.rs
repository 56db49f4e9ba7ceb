//! The queries that are found in rule files, dashboards and query logs.

use serde_json::json;

use super::*;

const HOUR: Times = Times { start: 0, end: 3_600_000, step: 30_000 };

fn options() -> CompareOptions {
    CompareOptions {
        times: HOUR,
        moves_logged_queries: false,
        scrape_interval_ms: 15_000,
        variables: vec![("given".to_owned(), "a\"b".to_owned())],
        ignored_labels: Vec::new(),
        tolerance: 0.0,
    }
}

fn queries(text: &str, options: &CompareOptions) -> Result<Vec<Query>> {
    let label_values = async |label: &str, selector: &str| {
        let values = match (label, selector) {
            ("job", "") => ["api", "node"],
            ("instance", "up{job=\"api\"}") => ["a.b:1", "c:2"],
            _ => return Err(TransferError::input(label, selector)),
        };
        Ok(values.map(str::to_owned).to_vec())
    };
    futures::executor::block_on(QueryFile::read("f", text.as_bytes())?.queries(options, label_values))
}

fn shown(text: &str) -> Vec<String> {
    let line =
        |q: Query| format!("{} | {} | {}", q.origin, q.text.unwrap_or_else(|why| why), q.times.step / 1000);
    queries(text, &options()).unwrap().into_iter().map(line).collect()
}

#[test]
fn rule_files_and_objects_of_the_operator() {
    let text = "groups:\n- name: g\n  interval: 5m\n  rules:\n  - {record: r, expr: 1}\n  - alert: A\n    expr: |-\n      \
        label_replace(up, \"a\", \"$1\", \"b\", \"([[:alpha:]]$)\")\n    annotations: {expr: no}\n---\n\
        kind: PrometheusRule\nspec: {groups: [{name: g, rules: [{record: s, expr: rollup(x)}, {record: t}]}]}\n---\n";
    let alert = "f, A | label_replace(up, \"a\", \"$1\", \"b\", \"([[:alpha:]]$)\") | 30";
    assert_eq!(
        shown(text),
        ["f, r | 1 | 30", alert, "f, s | rollup(x) | 30", "f, t | the rule has no expr | 30"]
    );
}

#[test]
fn dashboards_with_variables_and_rows() {
    let panel =
        |title: &str, expr: &str| json!({ "title": title, "targets": [{ "expr": expr, "refId": "A" }] });
    let dashboard = json!({ "dashboard": {
        "title": "D",
        "__inputs": [{ "name": "DS_LOGS", "pluginId": "loki" }, { "name": "VAR_P", "value": "node_" }],
        "templating": { "list": [
            { "name": "job", "type": "query", "query": "label_values(job)", "current": { "value": "gone" } },
            { "name": "instance", "type": "query", "includeAll": true, "current": { "value": ["$__all"] },
              "query": { "query": "label_values(up{job=\"$job\"}, instance)" } },
            { "name": "any", "type": "custom", "query": "x,y", "includeAll": true, "allValue": ".*" },
            { "name": "p", "type": "constant", "query": "${VAR_P}" },
            { "name": "every", "type": "interval", "query": "1m,5m", "current": { "value": "5m" } },
            { "name": "top", "type": "query", "query": "query_result(up)" },
            { "name": "given", "type": "query", "query": "query_result(up)" },
        ] },
        "panels": [
            panel("rate", "rate(${p}cpu{job=\"$job\",instance=~\"$instance\",a=~\"[[any]]\"}[$__rate_interval])"),
            { "type": "row", "title": "closed", "panels": [panel("inner", "x{a=\"$given\",b=~\"${instance:pipe}\"}[$__range]")] },
            { "type": "row", "repeat": "instance", "panels": [] },
            panel("repeated", "up{instance=\"$instance\"}"),
            { "type": "row" },
            { "title": "slow", "targets": [{ "expr": "x[$__interval:$__rate_interval]", "interval": "$every" }, { "expr": "" }] },
            { "title": "now", "targets": [{ "expr": "x{i=~\"$instance\"}", "instant": true }] },
            { "title": "logs", "datasource": { "type": "loki" }, "targets": [{ "expr": "{a=\"b\"} |= \"x\"" }] },
            { "title": "logs too", "datasource": "${DS_LOGS}", "targets": [{ "expr": "{a=\"b\"}" }] },
            { "title": "shared", "libraryPanel": { "uid": "u" } },
            panel("unknown", "topk($top, x)"),
        ],
    } });
    let want = [
        r#"f, rate, A | rate(node_cpu{job="api",instance=~"(a\\.b:1|c:2)",a=~".*"}[1m]) | 30"#,
        r#"f, inner, A | x{a="a\"b",b=~"a.b:1|c:2"}[3600s] | 30"#,
        r#"f, repeated, A | up{instance="a.b:1"} | 30"#,
        "f, slow | x[5m:20m] | 300",
        r#"f, now | x{i=~"(a\\.b:1|c:2)"} | 0"#,
        "f, shared | the panel is in a library. Export the dashboard for sharing externally | 30",
        "f, unknown, A | the variable top has no value (none is saved, and only label_values() without a regex is run). \
         Set --var=top=VALUE | 30",
    ];
    assert_eq!(shown(&dashboard.to_string()), want);
    assert_eq!(shown(&format!("{dashboard:#}").replace('\n', "\r\n")), want);
}

#[test]
fn library_panels_of_a_dashboard_that_was_exported_for_sharing() {
    let model = json!({ "title": "shared", "targets": [{ "expr": "up" }] });
    let dashboard =
        json!({ "__elements": { "u": { "model": model } }, "panels": [{ "libraryPanel": { "uid": "u" } }] });
    assert_eq!(shown(&dashboard.to_string()), ["f, shared | up | 30"]);
}

#[test]
fn a_log_gives_the_last_occurrence_of_each_query() {
    let entry = |query: &str, start: u8, end: u8, step: u8| {
        let time = |minute: u8| format!("1970-01-01T00:{minute:02}:00.000Z");
        json!({ "params": { "query": query, "start": time(start), "end": time(end), "step": step } })
    };
    let mut failed = entry("bad", 1, 1, 0);
    failed["error"] = "x".into();
    let lines =
        [entry("up", 1, 1, 0), entry("up", 0, 9, 60), failed, entry("up", 2, 2, 0)].map(|e| e.to_string());
    let log = format!("\n{}\n{{\"params\":{{\"qu", lines.join("\n"));
    assert_eq!(shown(&log), ["f, line 3 | up | 60", "f, line 5 | up | 0"]);
    let times = |options| {
        Vec::from_iter(queries(&log, &options).unwrap().iter().map(|q| (q.times.start, q.times.end)))
    };
    assert_eq!(times(options()), [(0, 540_000), (120_000, 120_000)]);
    let moved = CompareOptions { moves_logged_queries: true, ..options() };
    assert_eq!(times(moved), [(3_060_000, 3_600_000), (3_600_000, 3_600_000)]);
    let why = queries(&format!("{log}\n{}", lines[0]), &options()).unwrap_err().to_string();
    assert_eq!(why, "f, line 6: the line is not an entry of a query log");
}

#[test]
fn files_inside_manifests() {
    let variables = json!({ "list": [{ "name": "m", "type": "constant", "query": "up" }] });
    let dashboard =
        json!({ "templating": variables, "panels": [{ "targets": [{ "expr": "$m" }] }] }).to_string();
    let rules = "groups: [{rules: [{record: r, expr: x}]}]";
    let list = json!({ "items": [
        { "kind": "ConfigMap", "data": { "a.json": dashboard, "b.yml": rules, "c.ini": "[a" } },
        { "kind": "GrafanaDashboard", "metadata": { "name": "d" }, "spec": { "json": dashboard } },
        { "kind": "GrafanaDashboard", "metadata": { "name": "e" }, "spec": { "url": "u" } },
        { "kind": "ConfigMap", "data": { "cut.json": dashboard[..dashboard.len() - 1] } },
    ] });
    let all = shown(&list.to_string());
    assert!(all[0].starts_with("f, e | url is not read") && all[1].contains("invalid JSON"), "{all:?}");
    assert_eq!(all[2..], ["f, a.json | up | 30", "f, b.yml, r | x | 30", "f, d | up | 30"]);
}
