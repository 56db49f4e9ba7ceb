//! Tenants on real nodes.

mod access;
mod costs;
mod from_mimir;
mod isolation;
mod limits;
mod random_requests;
mod routing;
mod selectors;
mod single_tenant;
mod split;
mod storage;

use std::path::Path;

use koios_cluster_tests::netns::lab::all_ready;
use koios_cluster_tests::push::{Push, Reply};
use koios_cluster_tests::{Node, NodeSpec};
use koios_proto::prometheus::TimeSeries;
use serde_json::Value;

const HEADER: &str = "X-Scope-OrgID";
const DEFAULT: &str = "default-tenant";

/// A node without tenants.
fn plain_spec(name: &str, dir: &Path, config: &str) -> NodeSpec {
    std::fs::write(
        dir.join("config.yml"),
        format!("global: {{evaluation_interval: 1s, scrape_interval: 1s}}\n{config}"),
    )
    .expect("configuration");
    let flags = ["--web.enable-admin-api", "--web.enable-lifecycle", "--query.lookback-delta=1h"];
    flags.into_iter().fold(NodeSpec::new(name, dir).config(&dir.join("config.yml")), NodeSpec::arg)
}

/// Starts nodes with tenants. Their limits are in `limits.yml`.
async fn cluster(dir: &Path, count: usize, config: &str, flags: &[&str]) -> Vec<Node> {
    std::fs::write(dir.join("limits.yml"), "").expect("limits");
    let flags = [&["--tenants.enabled", "--runtime-config.file=limits.yml"], flags].concat();
    let spec = |n| flags.iter().copied().fold(plain_spec(&format!("n{n}"), dir, config), NodeSpec::arg);
    let first = spec(0);
    let specs = Vec::from_iter([first.clone()].into_iter().chain((1..count).map(|n| spec(n).join(&first))));
    let nodes = Vec::from_iter(specs.iter().map(NodeSpec::start));
    all_ready(&nodes).await;
    nodes
}

fn shared_bucket(dir: &Path) -> String {
    format!("--objstore.config={{type: FILESYSTEM, config: {{directory: {}}}}}", dir.join("shared").display())
}

/// Ends all nodes with a signal and starts them again.
async fn restart(nodes: &mut [Node], signal: &str) {
    nodes.iter().for_each(|node| node.signal(signal));
    for node in nodes.iter_mut() {
        assert!(node.wait(std::time::Duration::from_secs(120)).is_some(), "{} still runs", node.spec.name);
    }
    nodes.iter_mut().for_each(|node| *node = node.spec.start());
    for node in nodes {
        node.ready().await;
    }
}

async fn send(node: &Node, tenant: &'static str, mut request: Push) -> Reply {
    request.headers.push((HEADER, tenant));
    request.to(node.spec.http()).await.expect("an answer")
}

async fn write(node: &Node, tenant: &'static str, series: Vec<TimeSeries>) {
    let reply = send(node, tenant, Push::v1(series)).await;
    assert_eq!(reply.status, 204, "{}", reply.body);
}

async fn store_group(node: &Node, tenant: &'static str, yaml: &str) -> Reply {
    send(node, tenant, Push { path: "/config/v1/rules/team%2Frules", headers: Vec::new(), body: yaml.into() })
        .await
}

async fn get(node: &Node, tenant: &str, path: &str, params: &[(&str, &str)]) -> (u16, String) {
    node.api().request("GET", path, params, &[(HEADER, tenant)]).await.expect("an answer")
}

/// The result of an instant query, as sorted texts like `{"a":"b"} 1`.
async fn vector(node: &Node, tenant: &str, query: &str) -> Result<Vec<String>, String> {
    let (_, body) = get(node, tenant, "/api/v1/query", &[("query", query)]).await;
    let json: Value = serde_json::from_str(&body).map_err(|_| body.clone())?;
    let text = |s: &Value| format!("{} {}", s["metric"], s["value"][1].as_str().unwrap_or_default());
    let mut all = Vec::from_iter(json["data"]["result"].as_array().ok_or(body)?.iter().map(text));
    all.sort();
    Ok(all)
}
