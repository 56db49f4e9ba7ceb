//! The bucket: one interface for local directories and object stores, with the same layout as Thanos.
//!
//! Owns opening a bucket from Thanos' YAML (`config`, `open_store`, `connect`), its identity, listing blocks, uploading a
//! block so that an incomplete one is never visible (`meta.json` last), downloading blocks, create-if-absent, and reads that
//! are repeated when they are late (`hedged_store`, `read_race`). All objects that only Koios uses are
//! below `_koios/`, some of them once for each `installation`.
//!
//! Knows nothing of the content of a block.

pub mod block_transfer;
pub mod bucket;
pub mod coalesce_ranges;
pub mod config;
pub mod connect;
pub mod error;
mod gcs;
mod hedged_store;
pub mod identity;
pub mod installation;
mod listing_filter;
mod measured_store;
mod multipart;
mod open_store;
pub mod operations;
mod prefixes;
mod read_race;
mod s3;
mod small_request;
mod store_client;
mod temporary_credentials;
mod tls_client;
mod upload_timeouts;

pub use bucket::Bucket;
pub use config::{BucketConfig, Provider};
pub use connect::{BucketAccess, ConnectOptions};
pub use error::ObjstoreError;
pub use measured_store::export_operations;
