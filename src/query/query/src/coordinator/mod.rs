//! The coordinator: plans a query, asks the nodes that hold its data, and merges what they answer.
//!
//! Owns the life of a query (`querier`) and of each of its selects (`select`): its route (`select_plan`), which node is asked
//! for what (`fragment_plan`, `fragment_scheduler`), sending the requests (`fan_out`, `hedge`, `query_client`),
//! endpoints beside the cluster (`endpoints`), parts that other nodes and clusters evaluate (`pushdown`, `sites`), and
//! whether the response is complete (`completeness`, `unread_bucket`). Reads local data through `leaf` alone.

pub mod completeness;
mod endpoint_copies;
pub mod endpoint_resources;
pub mod endpoints;
mod fan_out;
mod finest_samples;
pub mod fragment_plan;
pub mod fragment_scheduler;
mod group_shards;
pub mod hedge;
mod inputs;
mod memory_retry;
pub mod metadata;
mod outdated_ranges;
mod partly_shared_labels;
pub mod prepared_query;
pub mod pushdown;
pub mod querier;
pub mod query_client;
pub mod remote_read;
mod returning_nodes;
pub mod select;
pub mod select_plan;
mod selectors;
pub mod shared_selects;
pub mod sites;
mod tenants;
pub mod unread_bucket;
