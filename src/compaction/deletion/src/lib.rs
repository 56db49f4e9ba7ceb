//! Deletions of series. Each happens once or not at all.
//!
//! `request` asks all nodes whether they can delete, and only then records the deletion (`koios_placement::deletion_log`).
//! That log is the only record; a shared bucket has a copy of it. From there on it is finished, whatever fails. `apply` deletes on this node, in steps that may be repeated because
//! they spare what was written after the deletion. `exchange` applies the deletions that this node has missed. Every
//! node obeys: `--web.enable-admin-api` only says which nodes take requests.
//!
//! The same log has the `rewrites` of labels. `bucket_reports` asks all buckets how far these are, and what a retention
//! would save. `undo` takes a change back, and `comparison` says which samples of a block the cluster lacks.

mod apply;
pub mod bucket_reports;
mod comparison;
pub mod deletions;
pub mod error;
mod exchange;
mod request;
pub mod rewrites;
pub mod undo;

pub use deletions::{DeletionSetup, Deletions};
pub use error::AdminError;
