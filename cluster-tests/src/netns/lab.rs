//! A cluster in a separate network.
//!
//! Owns names, addresses and the configuration that its nodes share. The nodes scrape nothing and listen on the default
//! ports, which is possible because each has its own machine.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use serde_json::Value;
use tempfile::TempDir;

use super::{Host, Net};
use crate::api::now;
use crate::binary::koios;
use crate::{Api, Node, NodeSpec, until};

/// HTTP, gRPC and cluster port of every node.
pub const PORTS: [u16; 3] = [9090, 10_901, 7946];
/// Maximum time for a cluster to form on a busy machine.
pub const TIMEOUT: Duration = Duration::from_secs(60);

/// Maximum time until unreplicated ranges end. A node that lost peers while all of them started reports such a range
/// for more than a minute.
const SETTLES: Duration = Duration::from_secs(180);
/// Time without events after which a cluster counts as settled.
const STILL: Duration = Duration::from_secs(3);

/// Hosts, and the directory for their nodes.
pub struct Lab {
    /// The network; the thread that created the lab is in it.
    pub net: Net,
    /// Hosts by number.
    pub hosts: Vec<Host>,
    /// Directory with the nodes' storage and the configuration.
    pub dir: TempDir,
}

impl Lab {
    /// A network of `hosts` hosts without nodes. This needs root.
    pub fn start(hosts: usize, seed: u64) -> Self {
        let _ = koios();
        let net = Net::start(seed);
        let hosts = (0..hosts).map(|id| net.host(id)).collect();
        let lab = Self { net, hosts, dir: crate::scratch() };
        lab.configure("");
        lab
    }

    /// Replaces the configuration for nodes that are started later. `jobs` are scrape configurations as YAML. A job
    /// without targets is always included; its interval sets how fast scraping, and so a handover, is.
    ///
    /// # Panics
    /// When the file cannot be written.
    pub fn configure(&self, jobs: &str) {
        let text = format!(
            "global: {{scrape_interval: 1s, scrape_timeout: 1s}}\n\
             scrape_configs: [{{job_name: none}}, {jobs}]\n"
        );
        std::fs::write(self.config(), text).expect("configuration");
    }

    /// Path of the configuration file.
    pub fn config(&self) -> PathBuf {
        self.dir.path().join("lab.yml")
    }

    /// Specification of node `n<id>` on host `id`, which joins the first node.
    pub fn spec(&self, id: usize) -> NodeSpec {
        let spec = self.lone(id);
        if id == 0 { spec } else { spec.arg(format!("--join={}:{}", self.hosts[0].v4(), PORTS[2])) }
    }

    /// Specification of node `n<id>` on host `id`, which joins no other node.
    pub fn lone(&self, id: usize) -> NodeSpec {
        let host = &self.hosts[id];
        let spec = NodeSpec::at(&format!("n{id}"), self.dir.path(), host.v4(), PORTS);
        spec.inside(&host.space).config(&self.config())
    }

    /// Starts nodes and waits until each sees all of them as ready.
    pub async fn cluster(&self, specs: &[NodeSpec]) -> Vec<Node> {
        let nodes: Vec<Node> = specs.iter().map(NodeSpec::start).collect();
        all_ready(&nodes).await;
        nodes
    }

    /// Starts a node on every host, `n0` and up.
    pub async fn whole(&self) -> Vec<Node> {
        let specs: Vec<NodeSpec> = (0..self.hosts.len()).map(|id| self.spec(id)).collect();
        self.cluster(&specs).await
    }
}

/// Waits until every node sees exactly these nodes, all ready.
pub async fn all_ready(nodes: &[Node]) {
    for node in nodes {
        let api = node.api();
        let what = format!("{} lists {} ready nodes", node.spec.name, nodes.len());
        until(&what, TIMEOUT, || api.all_ready(nodes.len())).await;
    }
}

/// As `all_ready`, after a node was killed and started at once. Its peers may still list the former process as ready.
pub async fn all_ready_after_restart(nodes: &[Node]) {
    until("all nodes list the same processes", TIMEOUT, || async {
        let mut lists = BTreeSet::new();
        for node in nodes {
            let data = node.api().data("/api/v1/cluster/nodes", &[]).await?;
            let members = data["nodes"].as_array().into_iter().flatten();
            lists.insert(BTreeSet::from_iter(members.map(|m| format!("{} {}", m["name"], m["generation"]))));
        }
        if lists.len() == 1 { Ok(()) } else { Err(format!("{lists:?}")) }
    })
    .await;
    all_ready(nodes).await;
}

/// Waits until `api` reports node `name` in `state`.
pub async fn state_is(api: &Api, name: &str, state: &str) {
    until(&format!("{name} is {state}"), TIMEOUT, || async {
        let states = api.nodes().await?;
        if states.get(name).is_some_and(|s| s == state) { Ok(()) } else { Err(format!("{states:?}")) }
    })
    .await;
}

/// End times of the ranges that only one node or one zone may hold; `None` for a range that is still growing. With
/// fewer than three zones, one zone always may hold data alone, so ranges of zones are left out.
fn claims(nodes: &Value) -> impl Iterator<Item = Option<i64>> + use<> {
    let nodes: Vec<&Value> = nodes.as_array().into_iter().flatten().collect();
    let zones: BTreeSet<&str> = nodes.iter().filter_map(|n| n["zone"].as_str()).collect();
    let kinds: &[&str] =
        if zones.len() < 3 { &["singleCopyRanges"] } else { &["singleCopyRanges", "singleZoneRanges"] };
    let of = |n: &Value, kind: &str| -> Vec<Option<i64>> {
        n["head"][kind].as_array().into_iter().flatten().map(|r| r["until"].as_i64()).collect()
    };
    let all: Vec<Option<i64>> = nodes.iter().flat_map(|n| kinds.iter().flat_map(|k| of(n, k))).collect();
    all.into_iter()
}

/// Waits until no data is unreplicated any more and no events happen. From then on, pushed samples have all their
/// replicas.
pub async fn settled(nodes: &[Node]) {
    for node in nodes {
        let api = node.api();
        let last = Cell::new((0, Instant::now()));
        until(&format!("{} has seen things settle", node.spec.name), SETTLES, || {
            let api = api.clone();
            let last = &last;
            async move {
                let data = api.data("/api/v1/cluster/nodes", &[]).await?;
                let now = (now() * 1000.0) as i64;
                if claims(&data["nodes"]).any(|until| until.is_none_or(|t| t >= now)) {
                    return Err(data.to_string());
                }
                let data = api.data("/api/v1/cluster/events", &[]).await?;
                let events = data["events"].as_array().map_or(0, Vec::len);
                if events != last.get().0 {
                    last.set((events, Instant::now()));
                }
                if last.get().1.elapsed() > STILL { Ok(()) } else { Err(format!("{events} events")) }
            }
        })
        .await;
    }
}
