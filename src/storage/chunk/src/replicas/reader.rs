//! Reads series from borrowed chunks.

use koios_model::SampleColumns;

use super::{ReadOptions, Replica, Replicas};
use crate::{Chunk, ChunkError};

/// Reads one series after another, and keeps its buffers between them.
#[derive(Debug, Default)]
pub struct ReplicaReader<'a> {
    chunks: Vec<(Replica, &'a [Chunk])>,
}

impl<'a> ReplicaReader<'a> {
    /// Appends the samples in `[mint, maxt]` to `out`, each once. Copies and their chunks may come in any order, overlap
    /// and repeat. `is_up`: whether the metric is `up`, of which the healthiest slot counts.
    ///
    /// # Errors
    /// When a chunk is damaged.
    pub fn read(
        &mut self,
        copies: impl Iterator<Item = (Replica, &'a [Chunk])> + Clone,
        is_up: impl Fn() -> bool,
        options: &ReadOptions,
        mint: i64,
        maxt: i64,
        out: &mut SampleColumns,
    ) -> Result<(), ChunkError> {
        self.chunks.clear();
        self.chunks.extend(copies);
        let mut all = Replicas::default();
        self.chunks.iter().for_each(|(replica, chunks)| all.add(*replica, chunks.to_vec()));
        all.sort();
        all.read(is_up(), options, mint, maxt, out)
    }
}
