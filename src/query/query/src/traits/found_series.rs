//! What a holder needs from its head to compare copies: series that are found once, and then described and read in parts.

use koios_chunk::{InternedList, SeriesCopy};

use crate::traits::HeadError;

/// Matching series of a head, with or without samples. Each has a position.
pub trait FoundSeries: Send + Sync {
    /// `koios_chunk::key_of` each series.
    fn keys(&self) -> &[u64];

    /// About how many series are known to be scraped. These have no digests of their samples.
    fn scraped(&self) -> usize;

    /// The result of `class_of` for each key. A head may remember it for the next call with this `function`.
    fn classes(&self, function: u64, class_of: &dyn Fn(u64) -> u16) -> Vec<u16>;

    /// `koios_chunk::target_of` each series.
    fn targets(&self) -> Vec<u16>;

    /// Calls `visit` with the position and the description of each wanted series that has samples. It must be quick: the
    /// series cannot be written meanwhile.
    fn describe(&self, wanted: &dyn Fn(usize) -> bool, visit: &mut dyn FnMut(usize, SeriesCopy));

    /// The wanted series, with their keys as hashes. Like `describe`, it sees the head as it was when they were found.
    ///
    /// # Errors
    /// When the head cannot answer.
    fn read(&self, wanted: &dyn Fn(usize) -> bool, has_chunks: bool) -> Result<InternedList, HeadError>;
}
