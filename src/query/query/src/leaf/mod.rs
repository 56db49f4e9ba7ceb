//! The leaf: answers requests from the data that this node can read, for peers and for its own coordinator.
//!
//! Owns the reading of the head and of blocks (`local_querier`, `fragment_reader`, `block_table`, `head_states`), the evaluation of parts of queries
//! (`head_copies`, `described_copies`, `evaluate`), and
//! their gRPC side (`query_server`, `head_server`, `small_selects`).
//! Asks no other node.

mod block_table;
mod described_copies;
mod evaluate;
mod external_labels;
mod fragment_reader;
pub(crate) mod head_copies;
mod head_server;
pub mod head_states;
mod local_health;
pub mod local_querier;
pub mod query_server;
pub(crate) mod small_selects;
