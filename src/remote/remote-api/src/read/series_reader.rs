//! The interface by which a receiver reads what is stored of the series that are pushed to it.

use koios_chunk::Chunk;
use koios_model::Labels;

use crate::write_backend::PushError;

/// What is to be read.
pub struct SeriesLookup<'a> {
    /// The mark of the tenant.
    pub mark: Option<&'a str>,
    /// With the labels that they have in a request.
    pub series: Vec<Labels>,
    /// The first and the last time, milliseconds.
    pub times: (i64, i64),
    /// Whether samples are wanted, and not only which series exist.
    pub has_chunks: bool,
}

/// What was found.
pub struct StoredChunks {
    /// For each series the chunks of all its copies; `None` if it does not exist.
    pub series: Vec<Option<Vec<Chunk>>>,
    /// Whether nothing can be missing.
    pub is_complete: bool,
}

/// Reads what a `WriteBackend` has stored.
#[async_trait::async_trait]
pub trait SeriesReader: Send + Sync {
    /// Reads from the whole cluster.
    ///
    /// # Errors
    /// If a retry can help.
    async fn read(&self, lookup: SeriesLookup<'_>) -> Result<StoredChunks, PushError>;
}
