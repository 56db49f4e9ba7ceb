//! Old paths of moved code.
// MOVED

pub use koios_actors::compaction::policy::retention_text;

pub use crate::components::storage_flags::retention;

/// `NodeBucket::open` does this now.
pub fn remove_unfinished_blocks(_: &crate::settings::Settings, _: &koios_objstore::Bucket) {}
