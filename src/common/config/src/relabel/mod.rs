//! Relabelling: its rules, and what they do to a label set.

mod apply;
mod rule;

pub use apply::{hash_mod, process, process_builder};
pub use rule::*;
