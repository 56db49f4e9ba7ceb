//! The nodes that troubles happen to, with their targets and their object store.

use std::path::PathBuf;
use std::time::Duration;

use koios_cluster_tests::api::now;
use koios_cluster_tests::exporter::Behaviour;
use koios_cluster_tests::peers::{self, PeerProcess, S3_SECRET, s3_yaml};
use koios_cluster_tests::push::{Push, ms, series};
use koios_cluster_tests::recorded::copy;
use koios_cluster_tests::store_proxy::StoreProxy;
use koios_cluster_tests::{Api, Exporter, Node, NodeSpec, scratch, until};
use koios_testing::data;

use super::activities::{self, Failure};
use crate::slow_store::upload;

pub const TIMEOUT: Duration = Duration::from_secs(60);
pub const TARGETS: usize = 6;
/// Series of the metric `pushed`, which panels read.
pub const PUSHED_SERIES: usize = 400;
/// Blocks in the object store, and series in each: together more than the small disk has.
pub const HISTORY: (i64, i64) = (12, 400);

/// What a trouble needs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Setup {
    /// Each node has its own bucket.
    Plain,
    /// Each node takes 1,000 series.
    SeriesLimit,
    /// The last node starts on the directory of a Prometheus.
    Imported,
    /// A shared S3 bucket with `HISTORY`.
    ObjectStore,
    /// The same, and the last node has a disk of 4 MiB.
    SmallDisk,
}

impl Setup {
    /// Whether it needs `moto_server`.
    pub fn has_object_store(self) -> bool {
        matches!(self, Self::ObjectStore | Self::SmallDisk)
    }
}

pub struct Cluster {
    /// Nodes that are in use. Troubles of one node happen to the last.
    pub nodes: Vec<Node>,
    /// What `observe` has found.
    pub failures: Vec<Failure>,
    /// How long `observe` takes.
    pub observed_for: Duration,
    setup: Setup,
    targets: Vec<Exporter>,
    store: Option<(StoreProxy, PeerProcess)>,
    pub dir: tempfile::TempDir,
}

impl Cluster {
    /// Starts the nodes and waits until everything works.
    pub async fn start(count: usize, setup: Setup) -> Self {
        let (nodes, failures, targets, store) = Default::default();
        let observed_for = Duration::from_secs(4);
        let mut c = Self { nodes, failures, observed_for, setup, targets, store, dir: scratch() };
        for i in 0..TARGETS {
            c.targets.push(Exporter::start(&format!("t{i}"), Behaviour::Series(5)).await);
        }
        c.configure("");
        let mut flags = vec!["--web.enable-lifecycle".to_owned(), "--web.enable-admin-api".to_owned()];
        if setup.has_object_store() {
            let server = peers::s3().await;
            upload(c.dir.path(), &s3_yaml(server.port, ""), HISTORY.0, HISTORY.1).await;
            let proxy = StoreProxy::start(server.port).await;
            flags.push(c.bucket_flag(&s3_yaml(proxy.port, "")));
            c.store = Some((proxy, server));
        }
        for i in 0..count {
            // Without checks of blocks: they expect buckets to stay where they are.
            let mut spec =
                NodeSpec::new(&format!("n{i}"), c.dir.path()).config(&c.config_file()).without_block_checks();
            spec.args.extend(flags.clone());
            if let Some(first) = c.nodes.first() {
                spec = spec.join(&first.spec);
            }
            match setup {
                Setup::SmallDisk if i + 1 == count => spec = spec.on_disk_of(4 << 20),
                Setup::Imported if i + 1 == count => {
                    copy(&data("prometheus-data/data/wal"), &spec.dir.join("wal"))
                }
                _ => {}
            }
            c.add(&spec).await;
        }
        c.all_ready().await;
        assert_eq!(c.push("pushed", PUSHED_SERIES, 60).await, 204);
        until("all activities work", TIMEOUT, || activities::all_work(&c.nodes)).await;
        c
    }

    pub fn config_file(&self) -> PathBuf {
        self.dir.path().join("koios.yml")
    }

    /// The part of the configuration that a Prometheus understands too. It ends in the list of jobs.
    pub fn scrape_configuration(&self) -> String {
        let list: Vec<String> = self.targets.iter().map(|t| t.addr.to_string()).collect();
        format!(
            "global: {{scrape_interval: 1s}}\nscrape_configs:\n- {{job_name: probe, static_configs: [{{targets: {list:?}}}]}}\n"
        )
    }

    /// Writes the configuration of all nodes, with more jobs.
    pub fn configure(&self, jobs: &str) {
        let limit = if self.setup == Setup::SeriesLimit { 1000 } else { 0 };
        let text = format!(
            "{}{jobs}\nkoios: {{storage: {{max_head_series: {limit}}}}}\n",
            self.scrape_configuration()
        );
        std::fs::write(self.config_file(), text).expect("configuration");
    }

    /// Writes the configuration of a bucket and returns the flag that names it.
    pub fn bucket_flag(&self, yaml: &str) -> String {
        let file = self.dir.path().join("bucket.yml");
        std::fs::write(&file, yaml).expect("bucket configuration");
        format!("--objstore.config-file={}", file.display())
    }

    pub fn store(&self) -> &StoreProxy {
        &self.store.as_ref().expect("a cluster with an object store").0
    }

    pub fn last(&self) -> &Node {
        self.nodes.last().expect("a node")
    }

    pub fn apis(&self) -> Vec<Api> {
        self.nodes.iter().map(Node::api).collect()
    }

    async fn add(&mut self, spec: &NodeSpec) {
        self.nodes.push(spec.start_with(&[(S3_SECRET.0, S3_SECRET.1.to_owned())]));
        self.last().ready().await;
    }

    /// Starts a node that was stopped or killed.
    pub async fn start_again(&mut self, spec: &NodeSpec) {
        self.add(spec).await;
        self.all_ready().await;
    }

    /// Waits until all nodes see each other, and all targets were scraped since.
    pub async fn all_ready(&self) {
        for api in self.apis() {
            until("all nodes are ready", TIMEOUT, || api.all_ready(self.nodes.len())).await;
        }
        let query = format!("count(timestamp(up{{job=\"probe\"}}) > {}) == {TARGETS}", now());
        let api = self.last().api();
        until("all targets are scraped", TIMEOUT, || api.number(&query, now())).await;
    }

    /// Waits until the other nodes have a copy of all that the last one has. With an object store, that has the copy of
    /// older samples, and only those of the last seconds count.
    pub async fn has_two_copies(&self) {
        let api = self.last().api();
        if self.nodes.len() > 1 && self.store.is_some() {
            until("new samples have two copies", 2 * TIMEOUT, || async {
                let data = api.data("/api/v1/cluster/nodes", &[]).await?;
                let nodes = data["nodes"].as_array().ok_or("no nodes")?;
                let mut ranges =
                    nodes.iter().filter_map(|n| n["head"]["singleCopyRanges"].as_array()).flatten();
                let current = ranges.find(|r| r["until"].as_i64().is_none_or(|t| t > ms() - 3000));
                current.map_or(Ok(()), |r| Err(r.to_string()))
            })
            .await;
        } else if self.nodes.len() > 1 {
            // A range counts as copied only when no more late samples arrive for it, and writes here are a minute late.
            until("everything has two copies", 5 * TIMEOUT, || api.has_two_copies()).await;
        }
    }

    /// Stops the last node in order.
    pub fn stop_last(&mut self) -> NodeSpec {
        let mut node = self.nodes.pop().expect("a node");
        node.terminate();
        assert!(node.wait(TIMEOUT).is_some_and(|s| s.success()), "a clean stop");
        node.spec.clone()
    }

    pub fn kill_last(&mut self) -> NodeSpec {
        self.nodes.pop().expect("a node").spec.clone()
    }

    /// Pushes series with a sample every 5 s until now to the last node. Returns the status.
    pub async fn push(&self, name: &str, count: usize, samples: i64) -> u16 {
        let end = ms();
        let samples: Vec<_> = (1..=samples).map(|k| (end - (samples - k) * 5000, k as f64)).collect();
        let one = |n: usize| series(&[("__name__", name), ("n", &n.to_string())], &samples);
        Push::v1((0..count).map(one).collect()).to(self.last().spec.http()).await.expect("a response").status
    }

    /// Runs all activities on all nodes for a while, and records what fails.
    pub async fn observe(&mut self) {
        self.failures.extend(activities::observe(&self.nodes, self.observed_for).await);
    }

    /// Waits until the status of every node has a problem with these words.
    pub async fn reports(&self, words: &str) {
        for api in self.apis() {
            until(&format!("the status says {words:?}"), TIMEOUT, || async {
                let issues = api.data("/api/v1/cluster", &[]).await?["health"]["issues"].to_string();
                if issues.contains(words) { Ok(()) } else { Err(issues) }
            })
            .await;
        }
    }
}
