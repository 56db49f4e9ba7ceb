//! The scrape targets of a node, and what scraping nodes tell each other about them.
//!
//! `sources` finds the targets, and `TargetRegistry` has their state. `scrape_writer` makes a `scrape` of what they answer, and stores it. Peers
//! exchange scrapes (`scrape_exchange`), which targets they know (`target_knowledge`) and their load (`scrape_load`). Parsing and
//! relabelling are in the scrape crate.

pub mod failing_scrapes;
pub mod failure_log;
pub mod first_scrapes;
pub mod head_reports;
pub mod job_reports;
pub mod job_targets;
pub mod job_versions;
pub mod loopback_servers;
pub mod loopback_targets;
pub mod missed_scrapes;
pub mod peer_messages;
pub mod scrape;
pub mod scrape_exchange;
pub mod scrape_jobs;
pub mod scrape_load;
pub mod scrape_metrics;
pub mod scrape_writer;
pub mod sources;
pub mod target_knowledge;
mod target_list;
pub mod target_registry;

pub use peer_messages::PeerNotifier;
pub use scrape_load::ScrapeLoad;
pub use sources::setup::SourcesSetup;
pub use sources::shared_sources::SharedSources;
pub use target_knowledge::TargetKnowledge;
pub use target_registry::TargetRegistry;
