//! Scraping: service discovery, targets, schedule, fetching, and parsing.
//!
//! Owns service discovery (static, files, HTTP), targets after relabelling, the deterministic schedule, the
//! fetcher with all its limits, the parsers for the exposition formats, and the scrape cache.
//!
//! Does not store samples and has no timers or tasks. The caller (an actor) asks when the next scrape is due, runs the
//! fetch, passes the result to `ScrapeLoopState::ingest` and appends the output.
//!
//! Invariants: two nodes with the same configuration compute the same target keys and the same scheduled times. A
//! failing scrape never affects another target. Whatever a target sends, memory stays within `koios_http_client::body::BODY_MAX` and
//! the job's limits.

pub mod fetcher;
pub mod file_sd;
mod host_limiter;
pub mod http_sd;
pub mod ingest;
pub mod native_histogram;
mod page;
pub mod parse;
pub mod schedule;
pub mod target;
mod target_set;
pub mod target_status;

pub use fetcher::{FetchResult, Fetcher};
pub use file_sd::{FileDiscovery, static_groups};
pub use http_sd::{HttpSdClient, source_key};
pub use ingest::{
    CacheIndex, IngestSettings, PageFamilies, ScrapeBody, ScrapeFailure, ScrapeLimit, ScrapeLoopState,
    ScrapeReport, ScrapedSample, SharedFamilies,
};
pub use koios_http_client::contact::Contact;
pub use native_histogram::NativeHistogram;
pub use page::Page;
pub use schedule::{next_due, send_time, start_time, timeout_when_late, write_time};
pub use target::{Target, TargetGroup, populate_labels};
pub use target_set::{GroupList, TargetCache, TargetSet, group_list};
pub use target_status::{TargetHealth, TargetStatus};
