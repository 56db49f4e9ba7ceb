//! The usual way of an installation: a Prometheus directory, a cluster of three, a bucket, the loss of the first node,
//! an upgrade. After each step every sample is there.
//!
//! The second node begins with a directory that version 0.2.0 wrote. If `KOIOS_EARLIER_BIN` names the binary of the
//! previous release, all steps before the upgrade run with that.

use std::path::{Path, PathBuf};
use std::time::Duration;

use koios_cluster_tests::api::now;
use koios_cluster_tests::push::{Push, ms, named};
use koios_cluster_tests::recorded::{cases, copy, differing, read_json};
use koios_cluster_tests::wait::until_equal;
use koios_cluster_tests::{Api, Node, NodeSpec, scratch, until};
use koios_testing::data;
use serde_json::{Value, json};

const TIMEOUT: Duration = Duration::from_secs(120);
/// Series that get a sample at each step. They are enough to have some on every node.
const PUSHED_SERIES: usize = 12;
/// A time of the Prometheus that stays in the head until newer samples come.
const IMPORTED_HEAD_MS: i64 = 1_795_354_600_000;

/// The cluster, and the samples that it must have.
struct Journey {
    nodes: Vec<Node>,
    /// All samples of the Prometheus.
    history: Value,
    /// What version 0.2.0 answered from its directory.
    recorded: Vec<Value>,
    /// Number of samples of each pushed series.
    pushed: usize,
}

async fn history(api: &Api) -> Result<Value, String> {
    api.uncached().query("{__name__=~\".+\"}[1h]", 1_795_355_000.0).await
}

async fn has_one_copy(api: &Api, at_ms: i64) {
    let has_it = |r: &Value| (r["from"].as_i64()..=r["until"].as_i64()).contains(&Some(at_ms));
    until("the node says that only it has a time", TIMEOUT, || async {
        let single = &api.data("/api/v1/cluster/nodes", &[]).await?["nodes"][0]["head"]["singleCopyRanges"];
        if single.as_array().is_some_and(|all| all.iter().any(has_it)) {
            Ok(())
        } else {
            Err(single.to_string())
        }
    })
    .await;
}

impl Journey {
    async fn push(&mut self) {
        let series = Vec::from_iter((0..PUSHED_SERIES).map(|n| format!("pushed_{n}")));
        let at = ms();
        until("a write is acknowledged", TIMEOUT, || async {
            let samples = series.iter().map(|name| named(name, &[(at, 1.0)])).collect();
            let reply = Push::v1(samples).to(self.nodes[0].spec.http()).await?;
            if reply.status == 204 { Ok(()) } else { Err(reply.body) }
        })
        .await;
        self.pushed += 1;
    }

    /// Waits for answers without a warning. Each must be whole: one that lacks a sample fails the test at once.
    async fn has_everything(&self, step: &str) {
        for node in &self.nodes {
            let (api, what) = (node.api(), format!("{step}, on {}", node.spec.name));
            let pushed =
                until(&what, TIMEOUT, || api.query("{__name__=~\"pushed_.+\"}[1h]", now() + 1.0)).await;
            let series = pushed["result"].as_array().unwrap().iter();
            let counts = Vec::from_iter(series.map(|s| s["values"].as_array().unwrap().len()));
            assert_eq!(counts, [self.pushed; PUSHED_SERIES], "{what}");
            for case in &self.recorded {
                let path = case["path"].as_str().unwrap();
                let header = case["tenant"].as_str().map(|tenant| ("X-Scope-OrgID", tenant));
                let answer = until(&what, TIMEOUT, || async {
                    let (status, body) = api.request("GET", path, &[], header.as_slice()).await?;
                    // Stored rules reach a new node a moment after it is ready.
                    let is_late = !path.contains("query") && case["answer"][1] != body;
                    if is_late || body.contains("may be missing") {
                        Err(body)
                    } else {
                        Ok(json!([status, body]))
                    }
                });
                assert_eq!(answer.await, case["answer"], "{what}: {path} with {header:?}");
            }
        }
        let api = self.nodes[self.nodes.len() - 1].api();
        let found = until(step, TIMEOUT, || history(&api)).await;
        assert!(found == self.history, "{step}: the samples of the Prometheus differ");
    }

    async fn all_ready(&self) {
        for node in &self.nodes {
            until("all nodes are ready", TIMEOUT, || async {
                let states = node.api().nodes().await?;
                let is_ready = |n: &Node| states.get(&n.spec.name).is_some_and(|state| state == "ready");
                if self.nodes.iter().all(is_ready) { Ok(()) } else { Err(format!("{states:?}")) }
            })
            .await;
        }
    }

    /// Restarts one node after the other with a changed command line.
    async fn restart_all(&mut self, step: &str, change: impl Fn(NodeSpec) -> NodeSpec) {
        for at in 0..self.nodes.len() {
            let node = &mut self.nodes[at];
            node.terminate();
            assert!(node.wait(TIMEOUT).is_some_and(|status| status.success()), "{}", node.log());
            *node = change(node.spec.clone()).start();
            self.all_ready().await;
            self.push().await;
            self.has_everything(&format!("{step}, node {at}")).await;
        }
    }

    /// Waits until no node has anything that the others lack, or that is not in its bucket yet.
    async fn settled(&self) {
        for node in &self.nodes {
            until("everything has a second copy", TIMEOUT, || async {
                node.api().has_two_copies().await?;
                let (_, page) = node.api().get("/cluster", &[]).await?;
                if page.contains("former bucket") { Err(page) } else { Ok(()) }
            })
            .await;
        }
    }
}

fn specs(root: &Path, flags: &Value, program: Option<&PathBuf>) -> [NodeSpec; 3] {
    let [first, second, third] = ["n0", "n1", "n2"].map(|name| {
        let spec = NodeSpec::new(name, root).config(&data("koios-data-3/koios.yml")).without_block_checks();
        // A former bucket is emptied 30 s after this timeout. Until then a block may count as having one copy.
        let spec = spec.arg("--query.timeout=30s");
        let flags = flags.as_array().unwrap().iter().map(|flag| flag.as_str().unwrap());
        NodeSpec { program: program.cloned(), ..flags.fold(spec, NodeSpec::arg) }
    });
    for part in ["wal", "chunks_head"] {
        copy(&data("prometheus-data/data").join(part), &first.dir.join(part));
    }
    copy(&data("koios-data-3/data"), &second.dir);
    [first.clone(), second.join(&first), third.join(&first)]
}

#[tokio::test]
async fn every_sample_is_there_at_each_step() {
    let (root, earlier) = (scratch(), std::env::var_os("KOIOS_EARLIER_BIN").map(PathBuf::from));
    let mut stored = read_json(&data("koios-data-3/expected.json.gz"));
    let [first, second, third] = specs(root.path(), &stored["flags"], earlier.as_ref());

    let node = first.start();
    until("the import is done", TIMEOUT, || async { node.api().ready().await }).await;
    assert_eq!(differing(&node.api(), &cases(&data("prometheus-data/expected.json.gz"))).await, [""; 0]);
    let history = history(&node.api()).await.unwrap();
    assert_eq!(history["result"].as_array().unwrap().len(), 1551);
    if earlier.is_none() {
        has_one_copy(&node.api(), IMPORTED_HEAD_MS).await;
    }
    let mut journey = Journey { nodes: vec![node], history, recorded: Vec::new(), pushed: 0 };
    journey.push().await;
    journey.has_everything("a Prometheus directory").await;

    journey.nodes.extend([second.start(), third.start()]);
    journey.recorded = serde_json::from_value(stored["cases"].take()).unwrap();
    journey.all_ready().await;
    journey.push().await;
    journey.has_everything("a cluster of three").await;

    journey.settled().await;
    journey.nodes.remove(0).kill();
    journey.has_everything("the first node is down, without a bucket").await;
    journey.nodes.insert(0, first.start());
    journey.all_ready().await;

    let bucket = format!(
        "--objstore.config={{type: FILESYSTEM, config: {{directory: {}/bucket}}}}",
        root.path().display()
    );
    journey.restart_all("a bucket is added", |spec| spec.arg(&bucket)).await;

    journey.settled().await;
    journey.nodes.remove(0).kill();
    std::fs::remove_dir_all(&first.dir).unwrap();
    journey.has_everything("the first node is lost").await;
    journey.nodes.push(first.arg(&bucket).join(&second).start());
    journey.all_ready().await;
    journey.push().await;

    journey.restart_all("the upgrade", |spec| NodeSpec { program: None, ..spec }).await;
}

#[tokio::test]
async fn no_block_of_a_former_store_is_left_to_nodes_that_never_had_it() {
    let root = scratch();
    let (spec, store) = (NodeSpec::new("a", root.path()).without_block_checks(), root.path().join("store"));
    super::cluster_settings::write_history(&spec, &Vec::from_iter((1..=12).map(|day| day * 24)));
    std::fs::rename(spec.dir.join("bucket"), &store).unwrap();
    let config = json!({"type": "FILESYSTEM", "config": {"directory": store}});
    let mut a = spec.clone().arg(format!("--objstore.config={config}")).start();
    let others = ["b", "c", "d"].map(|name| NodeSpec::new(name, root.path()).join(&spec).start());
    until_equal((), async || a.api().all_ready(4).await).await;
    let (api, query) = (others[0].api().uncached(), "sum(count_over_time(orders[14d]))");
    let samples = until("the history", TIMEOUT, async || a.api().number(query, now()).await).await;
    a.kill();
    let a = spec.start();
    until_equal(true, async || Ok(a.log().contains("nothing is left in the former bucket"))).await;
    std::fs::remove_dir_all(&store).unwrap();
    until_equal(samples, async || api.number(query, now()).await).await;
}
