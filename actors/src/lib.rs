//! All actors of a node, and the additions to actix that a database needs.
//!
//! This crate owns state, schedules, admission and restarts. It contains no formats, protocols or algorithms:
//! the work is a method of an engine crate, and an actor only decides when it runs and who gets the result.
//!
//! The folders are the duties of a node, with the names that they have in `src`. The README of each duty is there.
//!
//! Rules: writes go through mailboxes; reads do not (actors publish immutable views). `ask` calls form a DAG;
//! in the other direction there are only notifications. A message carries a batch, never one sample. Every
//! mailbox has a bound.

pub mod actix_ext;
pub mod cluster;
pub mod compaction;
#[cfg(all(test, target_os = "linux", target_env = "gnu"))]
mod fault_tests;
pub mod ingest;
pub mod query;
pub mod rules;
pub mod store;
#[cfg(test)]
mod testing;
pub mod upload;
