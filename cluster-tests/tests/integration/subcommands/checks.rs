//! `koios check metrics`, `check service-discovery`, `check ready` and `promql format`.

use std::collections::BTreeSet;

use koios_cluster_tests::http_recorder::HttpRecorder;
use koios_cluster_tests::kubernetes::ApiServer;
use koios_cluster_tests::{NodeSpec, free_ports, scratch};
use serde_json::{Value, json};

use super::{output, run, shell, write};

#[test]
#[ignore = "needs promtool"]
fn metrics_have_the_findings_of_promtool() {
    koios_testing::require(&["promtool"]);
    let dir = scratch();
    let names = "a a_total a_count a_sum a_bucket a_ms a_s_b a_seconds a_milliseconds_total a_hours a_kilobits \
        a:b aB a_{}_b";
    let mut page = "no_help 1\n".to_owned();
    for (number, name) in names.split(' ').enumerate() {
        for kind in ["counter", "gauge", "untyped"] {
            let name = format!("{}{number}{}", &kind[..1], name.replace("{}", kind));
            let label = ["le", "quantile", "xY", "x"][number % 4];
            page += &format!("# HELP {name} Text.\n# TYPE {name} {kind}\n{name}{{{label}=\"1\"}} 1\n");
        }
    }
    page += "# HELP h_minutes Text.\n# TYPE h_minutes histogram\nh_minutes_bucket{le=\"+Inf\"} 1\nh_minutes_sum 1\nh_minutes_count 1\n";
    for (text, code) in
        [(&*page, 3), ("# HELP a b\na 1\n", 0), ("a{ 1\n", 1), ("# TYPE a gauge\n# TYPE a gauge\na 1\n", 1)]
    {
        write(dir.path(), "page", text);
        let [ours, theirs] =
            ["$K", "promtool"].map(|tool| run(dir.path(), &format!("{tool} check metrics <page")));
        assert_eq!((ours.0, theirs.0), (code, code), "{ours:?} {theirs:?}");
        assert!(
            code == 1 || BTreeSet::from_iter(ours.2.lines()) == BTreeSet::from_iter(theirs.2.lines()),
            "{}\n{}",
            ours.2,
            theirs.2
        );
    }
    write(dir.path(), "page", &page);
    let counts = run(dir.path(), "$K check metrics --extended --lint=none page").1;
    assert!(Vec::from_iter(counts.split_whitespace())[3..6] == ["h_minutes", "3", "6.52%"], "{counts}");
}

#[tokio::test(flavor = "multi_thread")]
async fn discovery_shows_active_dropped_and_invalid_targets_and_names_a_source_that_fails() {
    let (dir, [closed]) = (scratch(), free_ports());
    let server = HttpRecorder::start(200, r#"[{"targets": ["c:3"]}]"#).await;
    write(dir.path(), "targets.json", r#"[{"targets": ["b:2", "dropped:1"], "labels": {"team": "x"}}]"#);
    let config = format!(
        "scrape_configs:\n- job_name: a\n  static_configs: [{{targets: ['a:1'], labels: {{__scheme__: ftp}}}}]\n  \
         file_sd_configs: [{{files: [targets.json]}}]\n  http_sd_configs: [{{url: 'http://{}/'}}]\n  \
         relabel_configs: [{{source_labels: [__address__], regex: 'dropped.*', action: drop}}]\n\
         - {{job_name: b, http_sd_configs: [{{url: 'http://127.0.0.1:{closed}/'}}]}}\n",
        server.addr
    );
    write(dir.path(), "c.yml", &config);
    let found: Vec<Value> =
        serde_json::from_str(&output(dir.path(), "$K check service-discovery c.yml a")).unwrap();
    let summary = |t: &Value| {
        json!([t["discoveredLabels"]["__address__"], t["labels"]["instance"], t["error"].is_string()])
    };
    let want = json!([
        ["b:2", "b:2", false],
        ["c:3", "c:3", false],
        ["dropped:1", null, false],
        ["a:1", null, true]
    ]);
    assert_eq!(Value::from_iter(found.iter().map(summary)), want);
    assert!(found[0]["labels"]["__metrics_path__"] == "/metrics" && found[0]["labels"]["team"] == "x");
    for (job, message) in [("b", "`http_sd_configs`: "), ("c", "Its jobs are [\"a\", \"b\"]")] {
        let (code, _, errors) = run(dir.path(), &format!("$K check service-discovery c.yml {job}"));
        assert!(code == 1 && errors.contains(message), "{errors}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn discovery_lists_kubernetes_or_says_that_it_may_not() {
    let (dir, server) = (scratch(), ApiServer::start().await);
    let spec = json!({ "ports": [{ "name": "web", "port": 80 }] });
    server.put("services", json!({ "metadata": { "name": "a", "namespace": "shop" }, "spec": spec }));
    let job =
        json!({ "job_name": "k", "kubernetes_sd_configs": [server.entry(json!({ "role": "service" }))] });
    write(dir.path(), "c.yml", &json!({ "scrape_configs": [job] }).to_string());
    let line = "$K check service-discovery c.yml k";
    assert!(output(dir.path(), line).contains("\"instance\": \"a.shop.svc:80\""));
    server.state.lock().refusals.push(("services", 403));
    let (code, _, errors) = run(dir.path(), line);
    assert!(code == 1 && errors.contains("`kubernetes_sd_configs`: cannot read"), "{errors}");
}

#[test]
fn the_wait_for_a_node_prints_one_line() {
    let dir = scratch();
    let spec = NodeSpec::new("n", dir.path());
    let line = format!("$K check ready --url={}", spec.http());
    let (code, _, errors) = run(dir.path(), &format!("{line} --wait=1s"));
    assert!(code == 1 && errors.lines().count() == 1 && errors.contains("cannot reach"), "{errors}");
    let waiting = shell(dir.path(), &format!("{line} --wait=2m >out 2>&1")).spawn();
    let _node = spec.start();
    assert!(waiting.unwrap().wait().unwrap().success());
    assert_eq!(std::fs::read_to_string(dir.path().join("out")).unwrap(), "Koios is Ready.\n");
}

#[test]
fn an_expression_is_formatted() {
    let dir = scratch();
    for line in [
        "$K promql format 'sum(a)by(b)'",
        "printf '\\357\\273\\277sum(a)\\r\\nby(b)\\r\\n' | $K promql format",
    ] {
        assert_eq!(output(dir.path(), line), "sum by (b) (a)\n");
    }
    let (code, _, errors) = run(dir.path(), "$K promql format 'sum(a'");
    assert!(code == 1 && errors.contains("1:6"), "{errors}");
}

#[test]
fn a_check_of_the_syntax_opens_no_other_file() {
    let dir = scratch();
    write(dir.path(), "a.yml", "{rule_files: [absent.yml], scrape_config_files: [bad.yml]}");
    write(dir.path(), "bad.yml", "scrape_configs: 1");
    let code = |rest: &str| run(dir.path(), &format!("$K check config {rest}")).0;
    assert_eq!(
        ["a.yml", "--syntax-only a.yml", "--syntax-only bad.yml", "--syntax-only none"].map(code),
        [1, 0, 1, 1]
    );
}
