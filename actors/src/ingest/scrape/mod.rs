//! Scraping: which targets exist, which node scrapes them, and one loop per target.
//!
//! `Discovery` finds the targets of every job. One `ScrapePool` per job decides which of them this node
//! holds. One `Scraper` per target makes its scrapes on a deterministic schedule, or takes them from another
//! holder. These actors only coordinate: the work is in `koios_targets` and `koios_scrape`.

mod discovered_job;
pub mod discovery;
pub mod pool;
pub mod pool_setup;
mod scrape_loop;
mod scraper;

pub use discovery::{ApplyConfig, Discovery, DiscoverySetup, StopAllJobs};
