//! Gives the same entries to Koios and to a Prometheus, and compares the discovered labels.
//!
//! A case has `config` (the fields of a job) and `targets` (their number). The peers are older than Prometheus 3.14, so
//! `changed` lists the labels that differ since, each with a value that Koios must give, or null if it is gone.

use std::collections::{BTreeMap, BTreeSet};

use koios_config::ScrapeConfig;
use koios_discovery::Provider;
use koios_model::SystemClock;
use serde_json::{Value, json};

use crate::isolation::{Server, eventually, run};

/// Debian's Prometheus is built without Consul, Kuma and Linode. `.ci/run` installs a complete one under this name.
pub const COMPLETE_PROMETHEUS: &str = "prometheus-2.34";

pub type Targets = BTreeSet<BTreeMap<String, String>>;

pub fn yaml(text: &str) -> Value {
    serde_saphyr::from_str(text).unwrap_or_else(|e| panic!("{e}"))
}

/// All targets are dropped, so none is scraped.
fn job(name: usize, case: &Value) -> Value {
    let mut job = case["config"].clone();
    job["job_name"] = name.to_string().into();
    job["relabel_configs"] = json!([{ "action": "drop", "source_labels": ["job"] }]);
    job
}

pub fn scrape_config(case: &Value) -> ScrapeConfig {
    let mut config =
        koios_config::parse(&json!({ "scrape_configs": [job(0, case)] }).to_string(), "koios.yml").unwrap();
    assert_eq!(config.scrape_configs[0].discovery_warning(), None);
    config.scrape_configs.remove(0)
}

pub fn provider(case: &Value) -> Provider {
    Provider::new(&scrape_config(case).providers[0], SystemClock::shared())
}

pub async fn refresh(provider: &Provider) -> Result<Targets, String> {
    let refresh = provider.refresh(&[]).await.map_err(|e| e.to_string())?;
    let groups = refresh.problem.map_or(Ok(refresh.targets), Err)?;
    let labels = groups.iter().map(|group| group.labels.iter().chain([("__address__", &*group.targets[0])]));
    Ok(labels.map(|pairs| pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()).collect())
}

fn dropped_targets() -> Targets {
    let answer: Value =
        serde_json::from_str(&run("curl -s 127.0.0.1:9090/api/v1/targets")).unwrap_or_default();
    let all = answer["data"]["droppedTargets"].as_array().into_iter().flatten();
    all.map(|target| serde_json::from_value(target["discoveredLabels"].clone()).unwrap()).collect()
}

/// Without the labels that come from the job, and those that have changed.
fn comparable(targets: Targets, case: &Value) -> Targets {
    let is_kept = |(name, value): &(String, String)| match &**name {
        "job" | "__scrape_interval__" | "__scrape_timeout__" => false,
        "__scheme__" | "__metrics_path__" => !matches!(&**value, "http" | "/metrics"),
        _ => !value.is_empty() && case["changed"].get(name).is_none(),
    };
    targets.into_iter().map(|labels| labels.into_iter().filter(is_kept).collect()).collect()
}

/// The labels that only one side has, if the sides differ.
pub fn difference(ours: &Targets, theirs: &Targets) -> Option<String> {
    let [a, b] = [ours, theirs].map(|side| {
        side.iter()
            .flat_map(|t| t.iter().map(|(n, v)| format!("{} {n}={v}", t["__address__"])))
            .collect::<BTreeSet<_>>()
    });
    (ours != theirs).then(|| format!("unexpected: {:?}\nmissing: {:?}", &a - &b, &b - &a))
}

pub async fn compare(peer: &str, cases: &[Value]) {
    let jobs: Vec<_> = cases.iter().enumerate().map(|(i, case)| job(i, case)).collect();
    std::fs::write("peer.yml", json!({ "scrape_configs": jobs }).to_string()).unwrap();
    let _peer = Server::start(
        &format!("{peer} --config.file=peer.yml --storage.tsdb.path=data --log.level=warn"),
        9090,
    )
    .await;
    let total: u64 = cases.iter().map(|case| case["targets"].as_u64().unwrap()).sum();
    eventually(async || dropped_targets().len() as u64 >= total).await;
    let (of_peer, mut report) = (dropped_targets(), String::new());
    for (i, case) in cases.iter().enumerate() {
        let mut problems = Vec::new();
        let ours = refresh(&provider(case)).await.map_err(|why| problems.push(why)).unwrap_or_default();
        problems.extend((case["targets"] != ours.len()).then(|| format!("{} targets", ours.len())));
        for (name, value) in case["changed"].as_object().into_iter().flatten() {
            let is_there = ours.iter().any(|labels| labels.get(name).map(String::as_str) == value.as_str());
            problems.extend((!is_there).then(|| format!("{name} is not {value}")));
        }
        let theirs = of_peer.iter().filter(|labels| labels["job"] == i.to_string()).cloned().collect();
        problems.extend(difference(&comparable(ours, case), &comparable(theirs, case)));
        if !problems.is_empty() {
            report += &format!("{}\n{}\n", case["config"], problems.join("\n"));
        }
    }
    assert!(report.is_empty(), "{report}");
}
