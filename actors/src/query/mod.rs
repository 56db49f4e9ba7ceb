//! Limits on running queries: how many at a time, and on which threads.
//!
//! | actor | messages from others |
//! |---|---|
//! | `ActiveQueryTracker` | `AdmitQuery`, `ReleaseQuery` |
//!
//! The slots are the state that queries share. Planning, fetching and evaluating run in the task of each
//! request and send no message: `docs/internals/decisions/query-coordination.md`.

pub mod admission;
pub mod compute;

pub use admission::{ActiveQueryTracker, TrackerAdmission};
pub use compute::QueryCompute;
