//! From series of storage to the series that a query sees.
//!
//! Owns which series are copies and replicas of each other (`merge`, `replica_labels`), what a select asks of them
//! (`sample_reader`), and series that need no merging: those of one block (`lazy_block_series`) and those of the head
//! (`head_series`, `interned_labels`). Series of several blocks are merged without their labels (`symbol_list`,
//! `symbol_series`). How their samples become one run is in
//! `koios_chunk::replicas`. Knows no requests and no network.

pub mod head_series;
mod interned_labels;
pub mod lazy_block_series;
pub mod merge;
pub mod replica_labels;
pub mod sample_reader;
pub mod symbol_list;
pub mod symbol_series;
