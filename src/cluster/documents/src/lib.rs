//! The one driver of shared documents, such as stored rules and deletions.
//!
//! A `koios_cluster::document::Document` gives its type, its merge and its bound. Its `Driver` reports a summary, fetches
//! the copies of the peers whose summary differs, and saves the result. `mirror` keeps one more copy in a shared bucket.
//! `node` has the `Documents` of a node, for which its start waits once.
//!
//! The driver reaches peers, disk and time only through an `Environment`, so the simulator runs it unchanged.

mod driver;
mod mirror;
mod node;

pub use driver::{Driver, Environment, Fetch, Pace, Sources};
pub use mirror::{Mirror, MirrorError, ObjectError};
pub use node::{Documents, NodeEnvironment};
