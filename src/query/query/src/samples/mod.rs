//! From series of storage to the series that a query sees.
//!
//! Series stay numbers into tables (`interned_labels`) while they get the labels that a select shows (`sample_reader`,
//! `replica_labels`) and meet their copies and replicas (`selected_series`). Only the ways out that return chunks make all
//! labels (`merge`). How samples become one run is in `koios_chunk::replicas`. Knows no requests and no network.

pub(crate) mod interned_labels;
pub mod merge;
pub mod replica_labels;
pub mod sample_reader;
pub mod selected_series;
pub mod site_share;
