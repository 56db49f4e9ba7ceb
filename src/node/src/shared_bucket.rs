//! Old paths of moved code.
// MOVED

use koios_actors::compaction::shared_bucket::CompactionStats;
pub use koios_actors::compaction::shared_bucket::CompactionStop;

pub type SharedCompactionStats = std::sync::Arc<CompactionStats>;
