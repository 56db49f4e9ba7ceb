//! The built-in job scrapes protected nodes over the connections between nodes.
//!
//! A node knows only the hashes of passwords, and need not have a client certificate for the HTTP port. This way also
//! keeps the zone policy. Configured jobs always use HTTP.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use koios_actors::ingest::scrape::discovery::ScrapeJobs;
use koios_cluster::{Gossip, Protection};
use koios_peer::PeerClients;
use koios_scrape::Target;
use koios_scrape::fetcher::DirectFetch;
use parking_lot::Mutex;

/// The report with the text of `/metrics`.
pub const REPORT: &str = "metrics";

/// See the module documentation.
pub fn fetcher(
    jobs: Arc<Mutex<ScrapeJobs>>,
    gossip: Arc<Gossip>,
    peers: Arc<PeerClients>,
    security: Arc<super::NodeSecurity>,
) -> DirectFetch {
    Arc::new(move |target: &Target| {
        jobs.lock().own.as_ref().filter(|own| own.job_name == target.job)?;
        let (view, address) = (gossip.view(), target.labels.value("instance").parse().ok());
        let node =
            view.members.values().filter(|m| Some(m.record.http) == address).max_by_key(|m| m.is_alive());
        let node = node.filter(|m| m.record.protection != Protection::default())?.clone();
        if node.name == view.me {
            let own = security.clone();
            let text = async move {
                own.report(REPORT).map(String::into_bytes).ok_or_else(|| "the node is starting".to_owned())
            };
            return Some(text.boxed());
        }
        let (peers, timeout) = (peers.clone(), Duration::from_millis(target.timeout_ms.unsigned_abs()));
        Some(
            async move { peers.report(&node, REPORT, timeout).await.map_err(|e| e.message().to_owned()) }
                .boxed(),
        )
    })
}
