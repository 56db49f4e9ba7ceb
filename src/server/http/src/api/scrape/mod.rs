//! The endpoints about scrape jobs and their targets.

pub mod scrape_jobs;
pub mod scrape_pools;
pub mod targets;
pub mod targets_metadata;
pub mod unscraped;
