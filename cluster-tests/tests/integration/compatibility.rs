//! What earlier versions wrote still opens, and what they offered is still there.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use koios_cluster_tests::recorded::{cases, copy, differing, read_json};
use koios_cluster_tests::{Api, Node, NodeSpec, binary, scratch, until};
use koios_testing::data;
use serde_json::Value;

const TIMEOUT: Duration = Duration::from_secs(60);

/// A node on a copy of a storage directory, with the configuration that wrote it.
fn on_copy_of(name: &str, root: &Path) -> NodeSpec {
    let spec = NodeSpec::new("n0", root).config(&data(name).join("koios.yml"));
    copy(&data(name).join("data"), &spec.dir);
    spec
}

/// Runs `check` on the old files, and again on what this version has made of them.
async fn before_and_after_a_restart(spec: &NodeSpec, check: impl AsyncFn(&Node)) {
    for _ in 0..2 {
        let mut node = spec.start();
        node.ready().await;
        check(&node).await;
        node.terminate();
        assert!(node.wait(TIMEOUT).is_some_and(|status| status.success()), "{}", node.log());
    }
}

#[tokio::test]
async fn a_directory_with_imported_blocks_answers_as_before() {
    let root = scratch();
    let cases = cases(&data("koios-data-1/expected.json.gz"));
    assert_eq!(cases.len(), 38);
    before_and_after_a_restart(&on_copy_of("koios-data-1", root.path()), async |node| {
        let wrong = differing(&node.api(), &cases).await;
        assert!(wrong.is_empty(), "{} of {} differ:\n{}", wrong.len(), cases.len(), wrong.join("\n"));
    })
    .await;
}

#[tokio::test]
async fn a_directory_with_tenants_rules_and_a_deletion_answers_as_before() {
    let root = scratch();
    let expected = read_json(&data("koios-data-2/expected.json.gz"));
    let flags = expected["flags"].as_array().unwrap().iter().map(|flag| flag.as_str().unwrap());
    let spec = flags.fold(on_copy_of("koios-data-2", root.path()), NodeSpec::arg);
    let cases = expected["cases"].as_array().unwrap();
    assert_eq!(cases.len(), 13);
    before_and_after_a_restart(&spec, async |node| {
        for case in cases {
            let path = case["path"].as_str().unwrap();
            let header = case["tenant"].as_str().map(|tenant| ("X-Scope-OrgID", tenant));
            let (status, body) = node.api().request("GET", path, &[], header.as_slice()).await.unwrap();
            assert_eq!(serde_json::json!([status, body]), case["answer"], "{path} with {header:?}");
        }
    })
    .await;
}

/// The lines of one kind in the list of what version 0.1.0 offered, without the kind.
fn promised(kind: &str) -> Vec<String> {
    let text = std::fs::read_to_string(data("surface-c2685d54.txt")).unwrap();
    let lines: Vec<(&str, &str)> = text.lines().map(|line| line.split_once(' ').expect(line)).collect();
    for (kind, _) in &lines {
        assert!(["flag", "route", "metric", "field"].contains(kind), "no test looks for a {kind}");
    }
    let found: Vec<String> = lines.iter().filter(|(k, _)| *k == kind).map(|(_, s)| (*s).to_owned()).collect();
    assert!(!found.is_empty(), "no {kind} is listed");
    found
}

fn all_offered(promised: &[String], offered: &BTreeSet<String>) -> Result<(), String> {
    let gone: Vec<&String> = promised.iter().filter(|line| !offered.contains(*line)).collect();
    if gone.is_empty() { Ok(()) } else { Err(format!("these are gone: {gone:#?}")) }
}

#[test]
fn every_flag_is_still_there() {
    let promised = promised("flag");
    let commands: BTreeSet<&str> = promised.iter().map(|line| line.split_once("--").unwrap().0).collect();
    let mut offered = BTreeSet::new();
    for command in commands {
        let help = Command::new(binary::koios()).args(command.split_whitespace()).arg("--help").output();
        let help = String::from_utf8(help.unwrap().stdout).unwrap();
        let words = help.split(|c: char| !c.is_alphanumeric() && !"-._".contains(c));
        offered.extend(words.map(|word| format!("{command}{}", word.trim_end_matches('.'))));
    }
    all_offered(&promised, &offered).unwrap_or_else(|why| panic!("{why}"));
}

/// Adds the path of `value` and of all in it: `a`, `a.b`, `a.b[]`, `a.b[].c`.
fn add_fields(path: String, value: &Value, fields: &mut BTreeSet<String>) {
    match value {
        Value::Object(object) => {
            object.iter().for_each(|(key, v)| add_fields(format!("{path}.{key}"), v, fields))
        }
        Value::Array(list) => list.iter().for_each(|v| add_fields(format!("{path}[]"), v, fields)),
        _ => {}
    }
    fields.insert(path);
}

async fn has_metrics(api: &Api, promised: &[String]) -> Result<(), String> {
    let (_, page) = api.get("/metrics", &[]).await?;
    let names = page.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split(' ').next());
    all_offered(promised, &names.map(str::to_owned).collect())
}

async fn has_fields(api: &Api, promised: &[String]) -> Result<(), String> {
    let routes: BTreeSet<&str> = promised.iter().filter_map(|line| line.split(['.', '[']).next()).collect();
    let mut offered = BTreeSet::new();
    for route in routes {
        add_fields(route.to_owned(), &api.data(&format!("/api/v1/{route}"), &[]).await?, &mut offered);
    }
    all_offered(promised, &offered)
}

/// The list is that of a node with the admin API and without a configuration file, so it scrapes itself.
#[tokio::test]
async fn every_route_metric_and_field_is_still_there() {
    let root = scratch();
    let node = NodeSpec::new("n0", root.path()).arg("--web.enable-admin-api").start();
    node.ready().await;
    let api = node.api();

    let (_, description) = api.get("/api/v1/openapi.yaml", &[]).await.unwrap();
    let keys = description.lines().filter_map(|line| line.strip_prefix("  ")?.strip_suffix(':'));
    let routes = keys.map(|key| key.trim_matches(['"', '\'']).to_owned()).collect();
    all_offered(&promised("route"), &routes).unwrap_or_else(|why| panic!("{why}"));

    // Some metrics and lists appear with the first scrape.
    let (metrics, fields) = (promised("metric"), promised("field"));
    until("all metrics", TIMEOUT, || has_metrics(&api, &metrics)).await;
    until("all fields", TIMEOUT, || has_fields(&api, &fields)).await;
}
