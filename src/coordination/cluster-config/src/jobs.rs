//! The scrape jobs of a node: the configured ones, from a file or from the cluster. If there are none, the node
//! scrapes the nodes of the cluster.

use std::sync::Arc;

use koios_config::Config;
use koios_targets::scrape_jobs::ScrapeJobs;

use crate::state::NodeConfiguration;

/// The jobs at the start. A joining node without a configuration has no jobs until it knows those of the cluster.
pub fn initial(configuration: &NodeConfiguration, config: &Config, scrapes_nodes: bool) -> ScrapeJobs {
    if configuration.has_jobs() {
        configured(config)
    } else if configuration.is_decided() {
        built_in(scrapes_nodes)
    } else {
        ScrapeJobs::default()
    }
}

/// The jobs of a configuration.
pub fn configured(config: &Config) -> ScrapeJobs {
    ScrapeJobs {
        configured: config.scrape_configs.iter().cloned().map(Arc::new).collect(),
        own: None,
        global: config.global.clone(),
        is_followed: config.file.is_none(),
    }
}

/// The built-in job that scrapes the nodes of the cluster every 15 s.
pub fn built_in(scrapes_nodes: bool) -> ScrapeJobs {
    if !scrapes_nodes {
        return ScrapeJobs::default();
    }
    let text = "scrape_configs: [{job_name: koios, scrape_interval: 15s, scrape_timeout: 10s}]";
    let own = koios_config::parse(text, "built in").ok().and_then(|c| c.scrape_configs.into_iter().next());
    ScrapeJobs { own: own.map(Arc::new), ..ScrapeJobs::default() }
}
