//! Service discovery on a node: `job_sources` collects the targets of one job, from its configuration and from `shared_sources`.

pub mod discover_once;
mod file_sources;
pub mod job_sources;
pub mod kubernetes_sources;
mod polled_client;
pub mod polled_sources;
pub mod setup;
pub mod shared_sources;
mod source_list;
