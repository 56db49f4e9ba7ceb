//! Which data of this node is unreplicated or lost. This is the one source of what the node publishes of that, and so of
//! warnings, health and `safe-to-stop`. `docs/internals/decisions/ledger.md` has the rules.
//!
//! - The `Ledger` takes events. It consists of `ranges` of time and of `blocks`.
//! - `OpenScrapes` finds the scrapes that no other node has confirmed.
//! - `Repair` decides what is compared next, in the order of `copy_plan`, and when a range ends.
//! - `removal` takes over the time of nodes and disks that are gone for good.
//!
//! These are pure, and the simulator runs them. `SharedLedger` adds the lock, the `file` and gossip.

pub mod block_text;
mod blocks;
pub mod copy_plan;
mod file;
mod ledger;
pub mod open_scrapes;
mod ranges;
pub mod removal;
pub mod repair;
mod shared;

pub use blocks::{BlockCopies, BlockEntries, LostBlock};
pub use ledger::{Event, FAILURE_DETECTION_MS, FIRST_COPY_MS, Ledger, Scope, UnreplicatedRanges};
pub use shared::SharedLedger;
