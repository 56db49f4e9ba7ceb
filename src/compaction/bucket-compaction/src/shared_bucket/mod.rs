//! Compaction of a bucket that other nodes use too. Carries out the decisions of
//! `koios_compact::coordination`.
//!
//! `leases` decides which node works on a group.
//! `block_merger` and `upload_stream` write an output block to the bucket,
//! `publish` makes it visible, and `delete_series` writes tombstones.
//! `shared_backend` combines these for the worker (`group_worker`), which runs the steps of a plan
//! one after the other. `cleanup` deletes what interrupted processes left behind. `SharedCompactor` is the actor of
//! a node that runs the rounds of `scheduler`. The command `koios bucket compact --once` uses the same code.
//! Any number of processes may do this at the same time.

pub(crate) mod block_merger;
pub mod bucket_scanner;
pub mod cleanup;
pub mod delete_series;
pub mod group_runs;
pub mod leases;
pub mod publish;
pub mod released_deletions;
pub mod scheduler;
pub mod shared_backend;
pub mod stats;
mod upload_stream;
