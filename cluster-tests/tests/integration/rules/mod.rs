//! Rules on real nodes.

mod api;
mod backtest;
mod bad_input;
mod beside_prometheus;
mod failover;
mod health;
mod ruler_clients;
mod shared_selects;
mod unused_metrics;

use std::path::{Path, PathBuf};
use std::time::Duration;

use koios_cluster_tests::api::now;
use koios_cluster_tests::netns::lab::all_ready;
use koios_cluster_tests::{Api, Node, NodeSpec};
use serde_json::Value;

const TIMEOUT: Duration = Duration::from_secs(120);

/// Writes `rules.yml`, and returns a configuration with `more` that evaluates it every second.
fn configure(dir: &Path, rules: &str, more: &str) -> PathBuf {
    std::fs::write(dir.join("rules.yml"), rules).expect("rules");
    let global = "global: {evaluation_interval: 1s, scrape_interval: 1s, external_labels: {site: x}}";
    std::fs::write(dir.join("config.yml"), format!("{global}\nrule_files: ['rules*.yml']\n{more}"))
        .expect("configuration");
    dir.join("config.yml")
}

/// Starts nodes of which only the first has the configuration.
async fn cluster(config: &Path, count: usize) -> Vec<Node> {
    let spec = |n| {
        NodeSpec::new(&format!("n{n}"), config.parent().expect("directory"))
            .arg("--web.enable-lifecycle")
            .arg("--web.enable-admin-api")
    };
    let first = spec(0).config(config);
    let nodes =
        Vec::from_iter([first.start()].into_iter().chain((1..count).map(|n| spec(n).join(&first).start())));
    all_ready(&nodes).await;
    nodes
}

fn list(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

/// The rule with this name in `/api/v1/rules`.
async fn rule(api: &Api, name: &str) -> Result<Value, String> {
    Ok(api.data("/api/v1/rules", &[("rule_name[]", name)]).await?["groups"][0]["rules"][0].clone())
}

/// Checks that a series has one sample in each second from `since` until three seconds ago.
async fn has_no_gap(api: &Api, series: &str, since: f64) -> Result<(), String> {
    let (end, seconds) = (now() - 3.0, (now() - 3.0 - since).floor());
    let count = api.number(&format!("count_over_time({series}[{seconds}s])"), end).await?;
    if count == seconds { Ok(()) } else { Err(format!("{count} samples of {series} in {seconds} s")) }
}
