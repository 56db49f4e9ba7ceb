//! Compaction: merging, downsampling and deleting finished blocks.
//!
//! Owns the planner, the coordination of several compactors, the streaming merge, retention and tombstones. Knows no
//! schedule, object store, clock or catalogue: the caller decides when and where, and removes the sources after the
//! output is served.
//!
//! Invariants: a merge keeps every sample that is not deleted, each timestamp once, chosen by the same rule as in
//! queries; blocks with different external labels are never merged; memory is bounded by the chunks of one series and
//! the output's index, not by the size of the blocks.

pub mod bucket_plan;
mod compaction_plan;
pub mod coordination;
mod dedup;
mod delete;
mod deletion_scope;
pub mod disk_usage;
pub mod downsample;
mod downsample_histograms;
mod error;
pub mod estimate;
mod extraction;
mod float_merge;
mod merge;
pub mod merge_budget;
pub mod retention;
pub mod series_changes;
pub mod series_holdings;
mod series_iterator;
mod series_merge;
mod symbol_merge;

pub use compaction_plan::{CompactionReason, level_ranges};
pub use delete::{add_deletions, delete_from_block};
pub use deletion_scope::DeletionScope;
pub use error::CompactError;
pub use extraction::Extraction;
pub use merge::{DedupMode, MergeOptions, downsample_block, for_each_series, merge_blocks};
