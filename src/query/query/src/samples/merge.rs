//! Series with all their labels, copies and replicas, for the ways out that do not evaluate them.

use koios_chunk::replicas::{ReadOptions, Replica, Replicas};
use koios_chunk::{ChunkError, SeriesChunks};
use koios_model::{Labels, SampleColumns, cooperative};

use crate::samples::sample_reader::SampleReader;

/// All copies and replicas of one series.
#[derive(Clone, Debug)]
pub struct MergedSeries {
    /// Labels as the result shows them.
    pub labels: Labels,
    /// The chunks.
    pub replicas: Replicas,
}

impl MergedSeries {
    /// A series without chunks.
    pub fn new(labels: Labels) -> Self {
        Self { labels, replicas: Replicas::default() }
    }

    /// Call it after the last copy was added.
    pub fn sort_chunks(&mut self) {
        self.replicas.sort();
    }

    /// The replicas, each as a series of its own again.
    pub fn into_parts(self) -> Vec<SeriesChunks> {
        let labels = self.labels;
        let part = |(replica, chunks): (Replica, _)| SeriesChunks {
            labels: labels.clone(),
            slot: replica.slot,
            chunks,
        };
        self.replicas.into_parts().into_iter().map(part).collect()
    }

    /// Size of all chunks in bytes.
    pub fn chunk_bytes(&self) -> usize {
        self.replicas.chunks().map(|c| c.data.len()).sum()
    }

    /// Whether the metric is `up`, of which the healthiest slot counts.
    pub(crate) fn is_up(&self) -> bool {
        self.labels.metric_name() == "up"
    }

    /// Appends the samples in `[mint, maxt]` to `out`, as the `SampleReader` wants them.
    ///
    /// # Errors
    /// When a chunk is damaged.
    pub fn read_samples(
        &self,
        reader: &SampleReader,
        mint: i64,
        maxt: i64,
        out: &mut SampleColumns,
    ) -> Result<(), ChunkError> {
        cooperative::yield_now();
        self.replicas.read(self.is_up(), &reader.options, mint, maxt, out)
    }

    /// Appends the samples in `[mint, maxt]` to `out`, with their stored values.
    ///
    /// # Errors
    /// When a chunk is damaged.
    pub fn read_deduplicated(&self, mint: i64, maxt: i64, out: &mut SampleColumns) -> Result<(), ChunkError> {
        self.replicas.read(self.is_up(), &ReadOptions::default(), mint, maxt, out)
    }
}

/// Series in label order, and how to read them.
#[derive(Debug, Default)]
pub struct MergedList {
    /// Sorted by labels, each with all its replicas.
    pub series: Vec<MergedSeries>,
    /// How their chunks become samples.
    pub reader: SampleReader,
}

/// Sorts by labels, and merges series with equal ones. The list usually consists of a few sorted runs.
pub(crate) fn merge_equal(series: &mut Vec<MergedSeries>) {
    if !series.is_sorted_by(|a, b| a.labels < b.labels) {
        series.sort_by(|a, b| a.labels.cmp(&b.labels));
        series.dedup_by(|later, first| {
            cooperative::yield_now();
            let is_same = later.labels == first.labels;
            if is_same {
                first.replicas.append(std::mem::take(&mut later.replicas));
            }
            is_same
        });
    }
    series.iter_mut().for_each(MergedSeries::sort_chunks);
}
