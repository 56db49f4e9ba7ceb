//! External labels change: those of Koios nodes, and those of Debian's Prometheus behind a sidecar.
//!
//! Own data stays one series whatever the labels were. Data of the Prometheus is in the bucket and in the Prometheus, and
//! each sample counts once before and after a change.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use koios_block::BlockMeta;
use koios_cluster_tests::api::now;
use koios_cluster_tests::exporter::Behaviour;
use koios_cluster_tests::peers::{PeerProcess, prometheus_at};
use koios_cluster_tests::store_api_client::{StoreApiClient, matcher, shown};
use koios_cluster_tests::{Api, Exporter, Node, NodeSpec, free_ports, scratch, until};
use koios_proto::thanos as pb;
use koios_testing::require;
use serde_json::Value;

const TIMEOUT: Duration = Duration::from_secs(60);
const HOUR_S: i64 = 3600;

/// Configuration of a bucket that several nodes share.
fn shared_bucket(root: &Path) -> String {
    let (bucket, file) = (root.join("bucket"), root.join("bucket.yml"));
    std::fs::create_dir_all(&bucket).expect("a directory");
    let text = format!("type: FILESYSTEM\nconfig: {{directory: {}}}\n", bucket.display());
    std::fs::write(&file, text).expect("configuration");
    format!("--objstore.config-file={}", file.display())
}

/// The external labels of all blocks in a bucket directory, as JSON without the replica slot.
fn stored_labels(bucket: &Path) -> BTreeSet<String> {
    let entries = std::fs::read_dir(bucket).expect("a bucket").map(|e| e.expect("an entry").path());
    let labels = entries.filter_map(|dir| BlockMeta::read(&dir).ok()).map(|meta| {
        let mut labels = meta.external_labels();
        labels.remove("replica");
        serde_json::to_string(&labels).expect("JSON")
    });
    labels.collect()
}

/// Starts a node that scrapes `target` and has these external labels.
async fn scraping(spec: &NodeSpec, target: &Exporter, labels: &str) -> Node {
    let config = spec.dir.with_extension("yml");
    let text = format!(
        "global: {{scrape_interval: 1s, scrape_timeout: 1s, external_labels: {{{labels}}}}}\n\
         scrape_configs: [{{job_name: x, static_configs: [{{targets: ['{}']}}]}}]\n",
        target.addr
    );
    std::fs::write(&config, text).expect("configuration");
    let node = spec.clone().config(&config).start();
    node.ready().await;
    node
}

/// Waits until the node finds more than `samples` samples. They must be one series without external labels, or one for
/// each of `others`, a value of the label `cluster`. Returns their number.
async fn one_series(api: &Api, samples: f64, others: &[&str]) -> f64 {
    let want: BTreeSet<&str> = others.iter().copied().chain([""]).collect();
    until("more samples in one series", TIMEOUT, || async {
        let data = api.query("count_over_time(up{job=\"x\"}[1h])", now()).await?;
        let list = data["result"].as_array().cloned().unwrap_or_default();
        let found: BTreeSet<&str> =
            list.iter().map(|s| s["metric"]["cluster"].as_str().unwrap_or("")).collect();
        let own = list.iter().find(|s| s["metric"]["cluster"].is_null() && s["metric"]["region"].is_null());
        let number = own.and_then(|s| s["value"][1].as_str()?.parse::<f64>().ok()).unwrap_or(0.0);
        if list.len() == want.len() && found == want && number > samples {
            Ok(number)
        } else {
            Err(data.to_string())
        }
    })
    .await
}

/// Stops a node, which writes its head to blocks.
fn stop(mut node: Node) {
    node.terminate();
    assert!(node.wait(TIMEOUT).is_some_and(|s| s.success()), "{}", node.log());
}

const LABELS: [&str; 4] = ["cluster: eu1", "cluster: eu2", "cluster: eu2, region: r", ""];

#[tokio::test]
async fn own_history_stays_one_series_in_the_bucket_of_a_node() {
    let root = scratch();
    let target = Exporter::start("t", Behaviour::Series(1)).await;
    let spec = NodeSpec::new("n0", root.path());
    let mut samples = 0.0;
    for labels in LABELS {
        let node = scraping(&spec, &target, labels).await;
        samples = one_series(&node.api(), samples + 2.0, &[]).await;
        stop(node);
    }
    assert_eq!(stored_labels(&spec.dir.join("bucket")).len(), LABELS.len());
}

#[tokio::test]
async fn own_history_stays_one_series_in_a_shared_bucket_and_others_keep_theirs() {
    let root = scratch();
    let target = Exporter::start("t", Behaviour::Series(1)).await;
    let bucket = shared_bucket(root.path());
    let spec = NodeSpec::new("n0", root.path()).arg(&bucket);
    let mut samples = 0.0;
    for labels in &LABELS[..3] {
        let node = scraping(&spec, &target, labels).await;
        samples = one_series(&node.api(), samples + 2.0, &[]).await;
        stop(node);
    }
    // Another cluster writes to the bucket. Its labels were never those of the first one, which it does not know.
    let other = scraping(&NodeSpec::new("other", root.path()).arg(&bucket), &target, "cluster: us").await;
    until("data of its own", TIMEOUT, || async {
        let n = other.api().number("count_over_time(up{job=\"x\", cluster=\"\"}[1h])", now()).await?;
        if n > 2.0 { Ok(()) } else { Err(format!("{n} samples")) }
    })
    .await;
    stop(other);

    let first = scraping(&spec, &target, "cluster: eu4").await;
    one_series(&first.api(), samples + 2.0, &["us"]).await;
    let second =
        scraping(&NodeSpec::new("n1", root.path()).arg(&bucket).join(&spec), &target, "cluster: eu4").await;
    until("two ready nodes", TIMEOUT, || async { second.api().all_ready(2).await }).await;
    one_series(&second.api(), samples + 2.0, &["us"]).await;
    for (query, series) in [("eu1", 0), ("eu4", 0), ("us", 1)] {
        let found =
            second.api().vector(&format!("count_over_time(up{{cluster=\"{query}\"}}[1h])"), now()).await;
        assert_eq!(found.map(|v| v.len()), Ok(series), "{query}");
    }
    // Clients outside see the labels of today.
    let equal = pb::label_matcher::Type::Eq;
    let ask = pb::SeriesRequest {
        min_time: ((now() - 3600.0) * 1000.0) as i64,
        max_time: (now() * 1000.0) as i64,
        matchers: vec![matcher(equal, "__name__", "up"), matcher(equal, "job", "x")],
        ..pb::SeriesRequest::default()
    };
    let told = StoreApiClient::to(&second).await.series(ask).await.expect("series");
    let clusters: BTreeSet<String> = shown(&told.series)
        .iter()
        .filter_map(|s| Some(s.split_once("cluster=\"")?.1.split_once('"')?.0.to_owned()))
        .collect();
    assert_eq!(clusters, ["eu4".to_owned(), "us".to_owned()].into());
}

/// A Prometheus with its data directory, and two nodes, of which the first is its sidecar.
struct Stage {
    nodes: Vec<Node>,
    /// The first node without access to the data directory.
    spec: NodeSpec,
    prometheus: PeerProcess,
    /// Start of the first block, seconds.
    start: i64,
    /// Samples in all blocks so far.
    samples: usize,
    root: tempfile::TempDir,
}

fn data(root: &Path) -> PathBuf {
    root.join("prometheus")
}

fn configure(root: &Path, labels: &str) {
    let text = format!("global: {{scrape_interval: 1s, external_labels: {{{labels}}}}}\n");
    std::fs::write(root.join("prometheus.yml"), text).expect("configuration");
}

/// Writes a block of two hours with one sample a minute, all 1.
fn write_block(root: &Path, start: i64) {
    let mut text = "# TYPE visits gauge\n".to_owned();
    (0..120).for_each(|i| writeln!(text, "visits 1 {}", start + i * 60).expect("text"));
    let (file, data) = (root.join("visits.om"), data(root));
    std::fs::create_dir_all(&data).expect("a directory");
    std::fs::write(&file, text + "# EOF\n").expect("a file");
    let made = Command::new("promtool")
        .args(["tsdb", "create-blocks-from", "openmetrics", "-q"])
        .args([&file, &data])
        .status()
        .expect("promtool runs");
    assert!(made.success());
}

fn start_prometheus(root: &Path, port: u16) -> PeerProcess {
    prometheus_at(port, &data(root), &root.join("prometheus.yml"), &["--web.enable-lifecycle"])
}

impl Stage {
    async fn set() -> Self {
        let root = scratch();
        let path = root.path();
        let start = (now() as i64) / (2 * HOUR_S) * 2 * HOUR_S - 24 * HOUR_S;
        write_block(path, start);
        configure(path, "cluster: eu, site: old");
        let [port] = free_ports();
        let prometheus = start_prometheus(path, port);
        let config = path.join("koios.yml");
        // The cluster shares one of the labels that the Prometheus gets later.
        std::fs::write(&config, "global: {external_labels: {site: new}}\nscrape_configs: []\n")
            .expect("a file");
        let node = |name| NodeSpec::new(name, path).config(&config).arg(shared_bucket(path));
        let spec = node("n0").arg(format!("--prometheus.url=http://127.0.0.1:{port}"));
        let beside = spec.clone().arg(format!("--prometheus.data-dir={}", data(path).display()));
        let nodes = vec![beside.start(), node("n1").join(&beside).start()];
        let stage = Self { nodes, spec, prometheus, start, samples: 120, root };
        until("two ready nodes", TIMEOUT, || async { stage.nodes[1].api().all_ready(2).await }).await;
        stage.uploaded(1).await;
        stage.each_sample_counts_once().await;
        stage
    }

    /// Waits until so many blocks are in the bucket and both nodes read them there.
    async fn uploaded(&self, blocks: usize) {
        for node in &self.nodes {
            until("the blocks are read from the bucket", TIMEOUT, || async {
                let at = now().to_string();
                let query = "sum(count_over_time(visits[3d]))";
                let nobody = "{__address__=\"nobody:1\"}";
                let params = [("query", query), ("time", at.as_str()), ("storeMatch[]", nobody)];
                let data = node.api().data("/api/v1/query", &params).await?;
                let want = (blocks * 120).to_string();
                if data["result"][0]["value"][1] == want { Ok(()) } else { Err(data.to_string()) }
            })
            .await;
        }
    }

    /// Changes the labels of the Prometheus. When the nodes know them, each sample counts once.
    async fn rename(&self, labels: &str, shown: &str) {
        configure(self.root.path(), labels);
        let their = Api::new(([127, 0, 0, 1], self.prometheus.port).into());
        let (status, body) = their.post_form("/-/reload", "").await.expect("an answer");
        assert_eq!(status, 200, "{body}");
        for node in &self.nodes {
            until("the nodes know the labels", TIMEOUT, || async {
                let (_, stores) = node.api().get("/api/v1/stores", &[]).await?;
                if stores.contains(shown) { Ok(()) } else { Err(stores) }
            })
            .await;
        }
        self.each_sample_counts_once().await;
    }

    async fn each_sample_counts_once(&self) {
        for node in &self.nodes {
            let at = now().to_string();
            let sum = [("query", "sum(count_over_time(visits[3d]))"), ("time", &at)];
            let params = [sum[0], sum[1], ("partial_response", "true")];
            let (_, body) = node.api().get("/api/v1/query", &params).await.expect("an answer");
            let all = serde_json::from_str::<Value>(&body).expect("JSON")["data"]["result"][0].clone();
            assert_eq!(all["value"][1], self.samples.to_string(), "{}: {all}", node.spec.name);
        }
    }

    /// Checks that no moment has two series, also where the labels change. Needs the Prometheus.
    async fn each_moment_has_one_series(&self) {
        for node in &self.nodes {
            let end = self.start + self.samples as i64 * 60 - 60;
            let [start, end] = [self.start, end].map(|t| t.to_string());
            let range = [("query", "sum(visits)"), ("start", &start), ("end", &end), ("step", "60")];
            // Complete answers have no warning. The nodes may not know yet that the Prometheus is back.
            let api = node.api();
            let ask = || api.data("/api/v1/query_range", &range);
            let line = until("a complete answer", TIMEOUT, ask).await;
            let points = line["result"][0]["values"].as_array().cloned().unwrap_or_default();
            let wrong: Vec<&Value> = points.iter().filter(|p| p[1] != "1").collect();
            assert!(points.len() == self.samples && wrong.is_empty(), "{}: {wrong:?}", points.len());
        }
    }
}

#[tokio::test]
#[ignore = "needs prometheus, promtool"]
async fn a_renamed_prometheus_counts_once() {
    require(&["prometheus", "promtool"]);
    let mut stage = Stage::set().await;
    stage.rename("cluster: eu, site: new", "\"new\"").await;
    // A block that is uploaded after the change. The Prometheus reads it when it starts.
    let (root, port) = (stage.root.path().to_owned(), stage.prometheus.port);
    stage.prometheus.kill();
    write_block(&root, stage.start + 2 * HOUR_S);
    stage.samples += 120;
    stage.uploaded(2).await;
    stage.each_sample_counts_once().await;
    stage.prometheus = start_prometheus(&root, port);
    let their = Api::new(([127, 0, 0, 1], port).into());
    until("the Prometheus", TIMEOUT, || their.ready()).await;
    stage.each_sample_counts_once().await;
    stage.each_moment_has_one_series().await;
    stage.rename("cluster: eu, site: new, member: a", "\"member\"").await;
    stage.rename("cluster: us", "\"us\"").await;
    stage.each_moment_has_one_series().await;
    let want = [r#"{"cluster":"eu","site":"new"}"#, r#"{"cluster":"eu","site":"old"}"#];
    assert_eq!(
        stored_labels(&root.join("bucket")),
        want.map(str::to_owned).into(),
        "blocks stay as they are"
    );
    // The list of blocks is read again at a start.
    stage.nodes[0].kill();
    stage.nodes[0] = stage.nodes[0].spec.start();
    stage.nodes[0].ready().await;
    stage.each_sample_counts_once().await;
    stage.prometheus.kill();
    stage.each_sample_counts_once().await;
}

#[tokio::test]
#[ignore = "needs prometheus, promtool"]
async fn a_renamed_prometheus_counts_once_without_its_data_directory() {
    require(&["prometheus", "promtool"]);
    let mut stage = Stage::set().await;
    stage.nodes[0].kill();
    stage.nodes[0] = stage.spec.start();
    stage.nodes[0].ready().await;
    until("two ready nodes", TIMEOUT, || async { stage.nodes[1].api().all_ready(2).await }).await;
    stage.rename("cluster: us, site: old", "\"us\"").await;
    stage.nodes[0].kill();
    stage.nodes[0] = stage.spec.start();
    stage.nodes[0].ready().await;
    stage.each_sample_counts_once().await;
    stage.rename("cluster: us", "\"us\"").await;
}
