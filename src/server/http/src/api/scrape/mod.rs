//! The endpoints about scrape jobs and their targets.

pub mod scrape_jobs;
pub mod scrape_pools;
mod target_reports;
pub mod targets;
pub mod targets_metadata;
pub mod unscraped;
