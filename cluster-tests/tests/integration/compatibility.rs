//! What the previous release offered is still there.

use std::collections::BTreeSet;
use std::process::Command;
use std::time::Duration;

use koios_cluster_tests::{Api, NodeSpec, binary, scratch, until};
use koios_testing::data;
use serde_json::Value;

const TIMEOUT: Duration = Duration::from_secs(60);

/// The lines of one kind in the list of what the previous release offered, without the kind.
fn promised(kind: &str) -> Vec<String> {
    let text = std::fs::read_to_string(data("surface-7e90c3c6.txt")).unwrap();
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
