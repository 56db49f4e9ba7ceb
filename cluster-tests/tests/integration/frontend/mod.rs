//! The query frontend on real nodes. The reference for each answer is the same request with `Cache-Control: no-store`.

mod cache;
mod cache_tiers;
mod limits_and_logs;
mod old_blocks;
mod random_changes;
mod running;
mod sites;
mod sites_spread;
mod small_queries;

use std::path::Path;
use std::time::Duration;

use koios_cluster_tests::push::{Push, series};
use koios_cluster_tests::test_blocks::{START_MS, write_block_at};
use koios_cluster_tests::{Node, NodeSpec, until};
use koios_model::{Labels, SampleColumns};
use serde_json::Value;

const TIMEOUT: Duration = Duration::from_secs(90);
const MINUTE: i64 = 60_000;
const HOUR: i64 = 60 * MINUTE;
const NO_STORE: [(&str, &str); 1] = [("Cache-Control", "no-store")];

/// A node that scrapes nothing and caches even the smallest query. `config` is its file.
fn spec(name: &str, root: &Path, config: &str) -> NodeSpec {
    plain_spec(name, root, config).arg("--query.cache-min-samples=0")
}

fn plain_spec(name: &str, root: &Path, config: &str) -> NodeSpec {
    let file = root.join(format!("{name}.yml"));
    std::fs::write(&file, format!("scrape_configs: []\n{config}\n")).unwrap();
    NodeSpec::new(name, root).config(&file).arg("--web.enable-admin-api").arg("--web.enable-lifecycle")
}

fn on_bucket(spec: NodeSpec, root: &Path) -> NodeSpec {
    std::fs::create_dir_all(root.join("store")).unwrap();
    spec.arg(format!(
        "--objstore.config={{type: FILESYSTEM, config: {{directory: {}/store}}}}",
        root.display()
    ))
}

/// Block `n` has two hours of `m` for ten hosts, of which the first is number `n`.
fn write_block(root: &Path, n: i64) {
    let start = START_MS + n * 2 * HOUR;
    let one = |host: i64| {
        let mut columns = SampleColumns::default();
        (0..120).for_each(|k| columns.push(start + k * MINUTE, (host * k) as f64 / 7.0));
        (Labels::from_pairs([("__name__", "m"), ("host", &format!("{host:02}"))]), columns)
    };
    write_block_at(&root.join("store"), (start, start + 2 * HOUR), (n..n + 10).map(one));
}

/// A node that leaves these blocks as they are.
fn over_blocks(name: &str, root: &Path) -> NodeSpec {
    on_bucket(spec(name, root, "koios: {compact: {enabled: false}}"), root).without_block_checks()
}

async fn started(spec: &NodeSpec) -> Node {
    let node = spec.start();
    node.ready().await;
    node
}

async fn all_ready(nodes: &[&Node]) {
    for api in nodes.iter().map(|node| node.api()) {
        until("all nodes are ready", TIMEOUT, || api.all_ready(nodes.len())).await;
    }
}

async fn push(node: &Node, labels: &[(&str, &str)], samples: &[(i64, f64)]) {
    let reply = Push::v1(vec![series(labels, samples)]).to(node.spec.http()).await.unwrap();
    assert_eq!(reply.status, 204, "{reply:?}");
}

fn seconds(ms: i64) -> String {
    format!("{:.3}", ms as f64 / 1000.0)
}

async fn delete(node: &Node, selector: &str, (from, to): (i64, i64)) {
    let (api, form) = (node.api(), format!("match[]={selector}&start={}&end={}", seconds(from), seconds(to)));
    until("it is deleted", TIMEOUT, || async {
        let answer = api.post_form("/api/v1/admin/tsdb/delete_series", &form).await?;
        if answer.0 == 204 { Ok(()) } else { Err(answer.1) }
    })
    .await;
}

async fn counter(node: &Node, name: &str) -> i64 {
    node.api().metric(&format!("koios_query_frontend_{name}_total")).await.unwrap() as i64
}

/// A query with start, end and step in milliseconds.
#[derive(Clone, Copy, Debug)]
struct Panel<'a>(&'a str, i64, i64, i64);

impl Panel<'_> {
    async fn send(self, node: &Node, path: &str, headers: &[(&str, &str)]) -> Result<Value, String> {
        let [start, end, step] = [self.1, self.2, self.3].map(seconds);
        let params = [("query", self.0), ("start", &start), ("end", &end), ("step", &step)];
        let (_, body) = node.api().request("GET", &format!("/api/v1/{path}"), &params, headers).await?;
        serde_json::from_str(&body).map_err(|_| body)
    }

    async fn ask(self, node: &Node, headers: &[(&str, &str)]) -> Value {
        self.send(node, "query_range", headers).await.unwrap()
    }

    /// Checks the answer, and returns how many steps were evaluated for it.
    async fn evaluated(self, node: &Node) -> i64 {
        let before = counter(node, "cached_steps").await;
        let answer = self.ask(node, &[]).await;
        assert!(answer["data"]["result"][0].is_object(), "{answer}");
        assert_eq!(answer, self.ask(node, &NO_STORE).await, "{self:?}");
        (self.2 - self.1) / self.3 + 1 - (counter(node, "cached_steps").await - before)
    }

    async fn until_cached(self, node: &Node) {
        let check = || async {
            Some(self.evaluated(node).await).filter(|n| *n > 0).map_or(Ok(()), |n| Err(n.to_string()))
        };
        until("no step is evaluated", TIMEOUT, check).await;
    }

    async fn stats(self, node: &Node) -> Value {
        self.send(node, "query_range?stats=all", &[]).await.unwrap()["data"]["stats"].take()
    }
}

/// Twelve hours over the first six blocks, in 72 steps.
const OVER_BLOCKS: Panel =
    Panel("sum by (host) (m)", START_MS + 10 * MINUTE, START_MS + 12 * HOUR, 10 * MINUTE);
