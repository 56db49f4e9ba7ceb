//! What the pools and the scrapers of a node share.

use std::sync::Arc;

use actix::ArbiterHandle;
use koios_cluster::ClusterView;
use koios_config::ScrapeConfig;
use koios_heads::ShardWriter;
use koios_model::Clock;
use koios_scrape::fetcher::DirectFetch;
use koios_targets::first_scrapes::FirstScrapes;
use koios_targets::job_versions::JobVersions;
use koios_targets::scrape_exchange::ScrapeExchange;
use koios_targets::scrape_writer::WriterSetup;
use koios_targets::{PeerNotifier, ScrapeLoad, TargetRegistry};
use tokio::runtime::Handle;
use tokio::sync::watch;

use crate::ingest::ShardRouter;

/// Dependencies of a scrape pool.
#[derive(Clone)]
pub struct PoolSetup {
    /// The version of the member list that assigns targets to nodes.
    pub views: watch::Receiver<Arc<ClusterView>>,
    /// Number of nodes that store each target.
    pub replicas: u8,
    /// The feature `extra-scrape-metrics`.
    pub extra_scrape_metrics: bool,
    /// The feature `type-and-unit-labels`.
    pub type_and_unit_labels: bool,
    /// Knows the settings of the shards, and why they refuse series.
    pub router: ShardRouter,
    /// Passes scrapes between nodes.
    pub exchange: Arc<ScrapeExchange>,
    /// Decides which targets give way to others.
    pub versions: Arc<JobVersions>,
    /// Stores the samples.
    pub writer: Arc<WriterSetup>,
    /// Pages are charged to it when they grow.
    pub memory: Arc<koios_model::RequestMemory>,
    /// Source of the current time.
    pub clock: Arc<dyn Clock>,
    /// For targets that are not scraped over HTTP.
    pub direct: DirectFetch,
    /// Runtime for the fetches that would hold up other scrapers.
    pub net: Handle,
    /// Lists the scrapers.
    pub tasks: koios_runtime::Tasks,
    /// Arbiters (threads) that run the scrapers.
    pub arbiters: Vec<ArbiterHandle>,
    /// Receives the targets and their status for `/api/v1/targets`.
    pub target_registry: Arc<TargetRegistry>,
    /// Name of this machine in `globalUrl`.
    pub external_host: String,
    /// How much this node scrapes, and which slots were moved because of that.
    pub scrape_load: Arc<ScrapeLoad>,
    /// The other nodes.
    pub peers: PeerNotifier,
    /// Decides which targets are scraped before their scheduled time.
    pub first_scrapes: Arc<FirstScrapes>,
}

impl PoolSetup {
    /// A job with the features of this node.
    pub(super) fn with_features(&self, job: Arc<ScrapeConfig>) -> Arc<ScrapeConfig> {
        if !self.router.stores_start_timestamps() && !self.extra_scrape_metrics && !self.type_and_unit_labels
        {
            return job;
        }
        let mut job = if self.router.stores_start_timestamps() {
            job.with_start_timestamps()
        } else {
            Arc::unwrap_or_clone(job)
        };
        job.extra_scrape_metrics |= self.extra_scrape_metrics;
        job.type_and_unit_labels = self.type_and_unit_labels;
        Arc::new(job)
    }

    /// `direct` on the network runtime, where the connections to peers must be opened.
    pub(super) fn direct_on_net(&self) -> DirectFetch {
        let (direct, net) = (self.direct.clone(), self.net.clone());
        Arc::new(move |target| {
            let fetch = net.spawn(direct(target)?);
            Some(Box::pin(async move { fetch.await.unwrap_or_else(|e| Err(e.to_string().into())) }))
        })
    }
}
