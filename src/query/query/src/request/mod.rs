//! What a request is, between the nodes of a cluster and in this crate, and what it gets in return.
//!
//! Owns the parameters of a select and of a query, the fragment that one node answers, the part of a query that it evaluates,
//! their limits and errors, and all of these as protobuf. Sends nothing and reads no data.

pub(crate) mod copies;
pub(crate) mod copies_wire;
pub(crate) mod copy_groups;
pub mod error;
pub mod fragment;
pub mod fragment_limits;
pub(crate) mod fragment_pb;
pub mod missing_data;
pub mod missing_range;
pub mod pending_requests;
pub mod pushdown;
pub(crate) mod pushdown_pb;
pub mod query_options;
pub mod query_trace;
pub mod select_params;
pub(crate) mod series_wire;
pub mod spared_nodes;
pub mod status;
pub mod taken_shares;
pub mod thresholds;
