//! One version of a job or a rule group is in force, also when a change is taken back or the node that has it is away.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use koios_cluster_tests::api::now;
use koios_cluster_tests::exporter::Behaviour;
use koios_cluster_tests::netns::lab;
use koios_cluster_tests::wait::until_equal;
use koios_cluster_tests::{Api, Exporter, Node, NodeSpec, scratch, until};

const TARGETS: usize = 6;
const TIMEOUT: Duration = Duration::from_secs(90);

struct Cluster {
    dir: PathBuf,
    exporter: Exporter,
    nodes: Vec<Node>,
    /// Whether `metric_relabel_configs` sets the label `version`, so that all versions have the same targets.
    is_relabelled: bool,
}

impl Cluster {
    /// Nodes with the version `first`.
    async fn start(dir: &Path, nodes: usize, is_relabelled: bool) -> Self {
        let exporter = Exporter::start("shop", Behaviour::Series(1)).await;
        let mut cluster = Self { dir: dir.to_owned(), exporter, nodes: Vec::new(), is_relabelled };
        for _ in 0..nodes {
            cluster.add("first").await;
        }
        cluster.until_scraped("first").await;
        cluster
    }

    fn write(&self, node: usize, version: &str) -> PathBuf {
        let rule = format!("{{target_label: version, replacement: {version}}}");
        let key = if self.is_relabelled { "metric_relabel_configs" } else { "relabel_configs" };
        let group = |n| format!("{{targets: ['{}'], labels: {{instance: t{n}}}}}", self.exporter.addr);
        let groups = Vec::from_iter((0..TARGETS).map(group)).join(", ");
        let text = format!(
            "scrape_configs: [{{job_name: shop, scrape_interval: 1s, static_configs: [{groups}], {key}: [{rule}]}}]"
        );
        let file = self.dir.join(format!("n{node}.yml"));
        fs::write(&file, text).expect("a file");
        file
    }

    async fn add(&mut self, version: &str) {
        let number = self.nodes.len();
        let mut spec = NodeSpec::new(&format!("n{number}"), &self.dir).config(&self.write(number, version));
        if let Some(first) = self.nodes.first() {
            spec = spec.join(&first.spec);
        }
        self.nodes.push(spec.arg("--web.enable-lifecycle").start());
        lab::all_ready(&self.nodes).await;
    }

    async fn reload(&self, node: usize, version: &str) {
        self.write(node, version);
        reload(&self.nodes[node]).await;
    }

    fn api(&self) -> Api {
        self.nodes[0].api().uncached()
    }

    /// Waits until each target has had three scrapes in a row with this version. Returns the time.
    async fn until_scraped(&self, version: &str) -> f64 {
        let query = format!("count(count_over_time(probe_value{{version='{version}'}}[4s]) >= 3)");
        // The samples of a node that has crashed are missing until it is back.
        let count = async || {
            let time = format!("{:.3}", now());
            let answer = self
                .api()
                .get("/api/v1/query", &[("query", &query), ("time", &time), ("partial_response", "true")])
                .await?
                .1;
            if answer.contains(&format!(",\"{TARGETS}\"]")) { Ok(now()) } else { Err(answer) }
        };
        until(version, TIMEOUT, count).await
    }

    /// The moments since then at which a target counts twice, each with its versions.
    async fn doubles(&self, since: f64) -> String {
        let query = "probe_value and on (instance) count by (instance) (probe_value) > 1";
        let (start, end) = (format!("{since:.3}"), format!("{:.3}", now() - 1.0));
        let params = [("query", query), ("start", &start), ("end", &end), ("step", "0.1")];
        let data =
            until("a whole answer", TIMEOUT, async || self.api().data("/api/v1/query_range", &params).await);
        data.await["result"].to_string()
    }

    async fn issues(&self) -> Result<String, String> {
        Ok(self.api().data("/api/v1/cluster", &[]).await?["health"]["issues"].to_string())
    }
}

async fn reload(node: &Node) {
    assert_eq!(node.api().post_form("/-/reload", "").await.expect("a response").0, 200);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_series_of_a_new_node_end_while_it_is_away_and_when_its_change_is_taken_back() {
    let dir = scratch();
    let mut cluster = Cluster::start(dir.path(), 2, false).await;
    let since = now();
    cluster.add("second").await;
    cluster.until_scraped("second").await;
    let left_out = r#"n1 has a version of job \"shop\" that is not in force, so it leaves out 6 targets, such as {instance="#;
    until_equal(true, async || Ok(cluster.issues().await?.contains(left_out))).await;

    cluster.nodes[2].kill();
    cluster.until_scraped("first").await;
    cluster.nodes[2] = cluster.nodes[2].spec.start();
    cluster.until_scraped("second").await;

    cluster.nodes[2].terminate();
    assert!(cluster.nodes[2].wait(TIMEOUT).is_some_and(|status| status.success()));
    cluster.until_scraped("first").await;
    cluster.nodes[2] = cluster.nodes[2].spec.start();
    cluster.until_scraped("second").await;

    cluster.reload(2, "first").await;
    cluster.until_scraped("first").await;
    until_equal(false, async || Ok(cluster.issues().await?.contains("not in force"))).await;
    assert_eq!(cluster.doubles(since).await, "[]");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn relabelled_series_of_a_trial_end_also_for_targets_that_its_node_hands_back() {
    let dir = scratch();
    let cluster = Cluster::start(dir.path(), 3, true).await;
    let since = now();
    for version in ["second", "first"] {
        cluster.reload(2, version).await;
        cluster.until_scraped(version).await;
    }
    assert_eq!(cluster.doubles(since).await, "[]");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_single_node_ends_the_series_of_its_last_process_after_a_stop_and_after_a_crash() {
    let run = async |is_relabelled| {
        let dir = scratch();
        let mut cluster = Cluster::start(dir.path(), 1, is_relabelled).await;
        let since = now();
        for (version, is_crash) in [("second", false), ("third", true)] {
            cluster.write(0, version);
            if is_crash {
                cluster.nodes[0].kill();
            } else {
                cluster.nodes[0].terminate();
                assert!(cluster.nodes[0].wait(TIMEOUT).is_some_and(|status| status.success()));
            }
            cluster.nodes[0] = cluster.nodes[0].spec.start();
            cluster.until_scraped(version).await;
            until_equal("[]".to_owned(), async || Ok(cluster.doubles(since).await)).await;
        }
    };
    tokio::join!(run(false), run(true));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_starts_with_a_replaced_version_leaves_its_targets_out() {
    let dir = scratch();
    let mut cluster = Cluster::start(dir.path(), 2, false).await;
    for version in ["second", "third"] {
        cluster.reload(0, version).await;
        cluster.until_scraped(version).await;
    }
    cluster.add("second").await;
    until_equal(true, async || Ok(cluster.issues().await?.contains("n2 has a version of job"))).await;
    cluster.until_scraped("third").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rule_file_is_rolled_back_by_one_node_whatever_the_times_of_the_files() {
    let dir = scratch();
    let (config, rules) = (dir.path().join("koios.yml"), dir.path().join("rules.yml"));
    fs::write(&config, "{scrape_configs: [], rule_files: [rules.yml]}").expect("a file");
    let write = |value: u32, modified: SystemTime| {
        fs::write(
            &rules,
            format!("groups: [{{name: a, interval: 1s, rules: [{{record: r, expr: vector({value})}}]}}]"),
        )
        .expect("a file");
        File::open(&rules).and_then(|file| file.set_modified(modified)).expect("a time");
    };
    write(1, SystemTime::UNIX_EPOCH);
    let spec = |name| NodeSpec::new(name, dir.path()).config(&config).arg("--web.enable-lifecycle");
    let first = spec("a");
    let nodes = [first.start(), spec("b").join(&first).start()];
    lab::all_ready(&nodes).await;
    let api = nodes[0].api().uncached();
    until_equal(1.0, async || api.number("r", now()).await).await;
    write(2, SystemTime::now());
    for node in &nodes {
        reload(node).await;
    }
    until_equal(2.0, async || api.number("min_over_time(r[3s])", now()).await).await;
    write(1, SystemTime::UNIX_EPOCH);
    reload(&nodes[1]).await;
    until_equal(1.0, async || api.number("max_over_time(r[3s])", now()).await).await;
}
