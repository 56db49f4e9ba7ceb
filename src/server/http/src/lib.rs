//! The HTTP server of a node: Prometheus' API and Koios' own API, one file per endpoint.
//!
//! `codec::params` decodes requests, `codec` encodes responses, and `codec::response` maps error codes to
//! HTTP status codes. `routes` has all paths, `route_prefix` cleans those of requests, and `pages` the HTML pages. `api_state` gives access to
//! queries, cluster members, targets and status.
//!
//! A handler only decodes the request, waits for the result on the network runtime and encodes it. This crate
//! does not access the storage.

pub mod api;
pub mod api_resources;
pub mod api_state;
pub mod audit;
pub mod codec;
pub mod compression;
pub mod debug;
pub mod downstream;
pub mod drain;
pub mod grpc_start;
pub mod lifecycle;
pub mod pages;
pub mod raw_urls;
pub mod request_ids;
pub mod request_metrics;
pub mod resource_source;
pub mod route_prefix;
pub mod router;
pub mod router_writes;
pub mod routes;
pub mod rule_api;
pub mod tenants;

pub use api::costs::CostMetrics;
pub use api_state::{ApiState, NodeApi, NodeInfo, Readiness};
pub use request_metrics::RequestMetrics;
pub use routes::configure;
