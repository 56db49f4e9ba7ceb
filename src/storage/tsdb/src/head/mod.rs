//! The head in memory.
//!
//! - Index: `index` has the series, their labels and their postings. `matching` applies matchers to it.
//! - Samples: `series` has the chunks of one series. `open_chunk`, `closed_chunk`, `out_of_order`, `regular`
//!   and `repack` are parts of it, and `spill` moves closed chunks to disk. `locking` visits many series.
//! - Reading: `isolation` decides which batches a reader sees, `view` and `found` run selects, and `label_values`
//!   lists label names and values. `digest` and `classes` serve the comparison of copies between nodes.
//! - `changes`, `exemplars`, `start_times`, `stats` and `totals`.
//!
//! There is one writer, the shard, and any number of readers. The writer takes the lock of a series for one
//! sample at a time, or to move its open chunk. Only the writer may wait for the lock of a series while it has that of
//! another. It takes the index lock only to add or remove series, a few at a time.

pub(crate) mod cell;
mod changes;
mod classes;
pub(crate) mod closed_chunk;
mod digest;
pub(crate) mod exemplars;
mod found;
pub(crate) mod index;
pub(crate) mod isolation;
mod label_values;
pub(crate) mod locking;
mod matching;
mod open_chunk;
pub(crate) mod out_of_order;
mod regular;
mod repack;
pub(crate) mod series;
pub(crate) mod spill;
pub(crate) mod start_times;
mod stats;
mod totals;
pub(crate) mod view;

pub use found::FoundSeries;
pub use stats::{Cardinality, HeadStats};
pub use totals::HeadTotals;
pub use view::{HeadState, HeadView};
