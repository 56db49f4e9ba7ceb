//! The built-in job scrapes protected nodes over the connections between nodes.
//!
//! A node knows only the hashes of passwords, and need not have a client certificate for the HTTP port. This way also
//! keeps the zone policy. Configured jobs always use HTTP.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use koios_cluster::{Gossip, Protection};
use koios_peer_calls::api_calls::Metrics;
use koios_peer_calls::{PeerCalls, PeerClients};
use koios_scrape::Target;
use koios_scrape::fetcher::DirectFetch;
use koios_targets::scrape_jobs::ScrapeJobs;
use parking_lot::Mutex;

/// Returns the function that scrapes a target of the built-in job without HTTP, if the target is a protected node.
pub fn fetcher(
    jobs: Arc<Mutex<ScrapeJobs>>,
    gossip: Arc<Gossip>,
    peers: Arc<PeerClients>,
    calls: PeerCalls,
) -> DirectFetch {
    Arc::new(move |target: &Target| {
        jobs.lock().own.as_ref().filter(|own| own.job_name == target.job)?;
        let view = gossip.view();
        let address = target.labels.value("instance").parse().ok();
        let node =
            view.members.values().filter(|m| Some(m.record.http) == address).max_by_key(|m| m.is_alive());
        let node = node.filter(|m| m.record.protection != Protection::default())?.clone();
        let (calls, peers) = (calls.clone(), peers.clone());
        let timeout = Duration::from_millis(target.timeout_ms.unsigned_abs());
        let fetch = async move {
            let text = if node.name == view.me {
                calls.call::<Metrics>(&()).await.map_err(|e| e.to_string())?
            } else {
                peers.call::<Metrics>(&node, &(), timeout).await.map_err(|e| e.to_string())?
            };
            Ok(text.0)
        };
        Some(fetch.boxed())
    })
}
