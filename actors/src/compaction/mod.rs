//! Merges, downsamples and deletes blocks, in the own bucket of a node and in a shared one.
//!
//! | actor | messages from others | on its timer |
//! |---|---|---|
//! | `LocalCompactor` | `CompactNow`, `CleanTombstones`, `SnapshotBlocks` | runs a round |
//! | `SharedCompactor` | | `RoundDue`, then `RoundFinished` |
//!
//! The status of the compactions is published in `CompactionStats`, and read without a message.

pub mod admin_actions;
pub mod local_compactor;
pub mod shared_compactor;
#[cfg(test)]
mod tests;

pub use admin_actions::AdminActions;
pub use local_compactor::LocalCompactor;
pub use shared_compactor::{CompactionStop, SharedCompactor};
