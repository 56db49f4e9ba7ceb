//! Gets blocks into the bucket, from the head and from imports.
//!
//! `head_cut` writes the head to blocks. `backfill` takes finished blocks, and `series_importer` series of any age.
//! `prometheus_import` runs once, before `head_start` opens the shards.

pub mod backfill;
pub mod backlog_cut;
pub mod block_importer;
pub mod early_cut;
pub mod head_cut;
pub mod head_start;
pub mod history_import;
pub mod imported_blocks;
pub mod prometheus_import;
pub mod series_importer;

pub use block_importer::BlockImporter;
pub use history_import::HistoryImport;
pub use imported_blocks::ImportedBlocks;
pub use series_importer::SeriesImporter;
