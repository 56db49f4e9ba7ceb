//! The jobs that a node is to scrape.

use std::sync::Arc;

use koios_cluster::ClusterView;
use koios_config::{GlobalConfig, ScrapeConfig};
use koios_model::Labels;
use koios_scrape::TargetGroup;

/// The jobs of a configuration.
#[derive(Clone, Debug, Default)]
pub struct ScrapeJobs {
    /// Jobs in the configuration file.
    pub configured: Vec<Arc<ScrapeConfig>>,
    /// The job that scrapes the nodes of the cluster, if no job is configured.
    pub own: Option<Arc<ScrapeConfig>>,
    /// Defaults for the jobs of the operator's objects.
    pub global: GlobalConfig,
    /// Whether the configuration came from another node.
    pub is_followed: bool,
}

/// All nodes that were not shut down in order, so that a dead node has `up` = 0.
pub fn own_group(view: &ClusterView) -> TargetGroup {
    let shown = view.members.values().filter(|m| !m.has_left());
    let targets = shown.map(|m| Labels::from_pairs([("__address__", m.record.http.to_string())])).collect();
    TargetGroup { source: "cluster".to_owned(), labels: Labels::empty(), targets }
}
