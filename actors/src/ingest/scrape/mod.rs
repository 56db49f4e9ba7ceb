//! Scraping: which targets exist, which node scrapes them, and one loop per target.
//!
//! `Discovery` finds the targets of every job. One `ScrapePool` per job decides which of them this node
//! scrapes, and for which replica slot. One `Scraper` per target and slot scrapes it on the target's
//! deterministic schedule. These actors only coordinate: the work is in `koios_targets` and `koios_scrape`.

pub mod discovery;
pub mod pool;
pub mod pool_setup;
mod scraper;

pub use discovery::{ApplyConfig, Discovery, DiscoverySetup, StopAllJobs};
