//! Coordination of several compactors on one bucket, without a leader. Pure.
//!
//! `lease` decides who works on a group, which only avoids duplicate work. `decision` commits or aborts each output.
//! `cleanup` decides whether a `meta.json` may be written, what happens to an interrupted upload, and whether a block
//! may be deleted. `group` names the groups. Any number of processes may act on these decisions, with any
//! delay, and no sample is lost. The test `lead_model` checks all interleavings.

pub mod block_objects;
pub mod cleanup;
pub mod decision;
pub mod group;
pub mod lease;
pub mod thanos_streams;
