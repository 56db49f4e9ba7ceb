//! Scraping: which targets exist, which node scrapes them, and one loop per target.
//!
//! `Discovery` finds the targets of every job. One `ScrapePool` per job decides which of them this node
//! scrapes, and for which replica slot. One `Scraper` per target and slot scrapes it on the target's
//! deterministic schedule; a `ScrapeWriter` stores what it gets. Peers learn which targets this node knows (`target_knowledge`). These actors only
//! coordinate: parsing, relabelling and staleness handling are in the scrape crate.

mod alertmanager_discovery;
pub mod discover_once;
pub mod discovery;
mod failing_scrapes;
pub mod failure_log;
pub mod first_scrapes;
pub mod handover_notices;
pub mod job_reports;
mod job_sources;
pub mod kubernetes_sources;
mod loopback_targets;
mod peer_messages;
mod polled_client;
pub mod polled_sources;
pub mod pool;
pub mod scrape_load;
mod scrape_metrics;
mod scrape_writer;
mod scraper;
mod shared_sources;
pub mod target_knowledge;
pub mod target_registry;

pub use discovery::{ApplyConfig, Discovery, DiscoverySetup, StopAllJobs};
pub use handover_notices::HandoverNotices;
pub use peer_messages::PeerNotifier;
pub use scrape_load::ScrapeLoad;
pub use shared_sources::{SharedSources, SourcesSetup};
pub use target_knowledge::TargetKnowledge;
pub use target_registry::TargetRegistry;
