//! Keeps each target under one version of its job while the files of the nodes differ. Pure.
//!
//! `registers` is the shared document that ranks the versions. Each node publishes a `target_list`, and keeps those of its peers
//! (`peer_lists`). From these, `own_targets` decides when each target of the node begins and ends. `node_versions` joins them.
//! `docs/internals/decisions/configuration-changes.md` has the reasons.

mod conflicts;
mod ending_scrapers;
mod node_versions;
mod own_targets;
mod peer_lists;
mod registers;
mod target_end;
mod target_list;
mod target_state;
#[cfg(test)]
mod tests;

pub use ending_scrapers::{EndingScrapers, Scraper};
pub use node_versions::{FoundJob, Moment, NodeVersions};
use own_targets::Circumstances;
pub use own_targets::JobTimes;
use peer_lists::PeerList;
pub use peer_lists::{Activity, ListSummary, PeerLists};
pub use registers::{Registers, Subject, Version};
pub use target_end::TargetEnd;
pub use target_list::{ListChanges, ListEntry, TargetList, TargetMark};

/// Time from a change until it takes effect, in which the list of a node reaches the others. Milliseconds.
pub const LEAD_MS: i64 = 5_000;
