//! The protection of a node.

pub mod certificates;
mod error;

pub use error::SecurityError;
