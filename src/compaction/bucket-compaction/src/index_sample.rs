//! Estimates what the series of a block take, from a sample of its index.
//!
//! Chunks follow each other, so the distance of two references is the size of a chunk. Bound: about `SERIES_MAX` series for
//! a bucket, but at least `BLOCK_SERIES_MIN` of each block.

use std::ops::RangeInclusive;
use std::sync::Arc;

use koios_block::{Block, BlockError, BlockMeta};
use koios_model::{BlockId, Labels, cooperative};
use koios_node_storage::{BlockStorage, StorageError};
use koios_store::served_block::SharedBlock;
use koios_store::{BlockPool, ExternalLabelMode, PrefetchDepth, PrefetchRequest};

const SERIES_MAX: usize = 400_000;
const BLOCK_SERIES_MIN: usize = 500;
/// What a chunk and a label add to an index, bytes.
pub(crate) const INDEX_BYTES: usize = 7;

/// A series of the sample.
pub(crate) struct SampledSeries {
    pub labels: Labels,
    /// The times of each chunk, and its size without `INDEX_BYTES`.
    pub chunks: Vec<(RangeInclusive<i64>, usize)>,
}

impl SampledSeries {
    /// What its labels take in the index.
    pub fn label_bytes(&self) -> f64 {
        (self.labels.len() * INDEX_BYTES) as f64
    }

    /// About what it takes in the index, and what it takes in the chunk segments.
    fn sizes(&self) -> [f64; 2] {
        let chunks = self.chunks.iter().map(|(_, size)| *size as f64).sum();
        [self.label_bytes() + (self.chunks.len() * INDEX_BYTES) as f64, chunks]
    }

    /// Both together.
    pub fn bytes(&self) -> f64 {
        self.sizes().iter().sum()
    }
}

/// The share of these times that lies before `ms`.
pub(crate) fn share_before(times: &RangeInclusive<i64>, ms: i64) -> f64 {
    let (first, last) = (*times.start() as f64, *times.end() as f64);
    ((ms as f64 - first) / (last - first + 1.0)).clamp(0.0, 1.0)
}

/// How many series are read of each of so many blocks.
pub(crate) fn series_per_block(blocks: usize) -> usize {
    (SERIES_MAX / blocks.max(1)).max(BLOCK_SERIES_MIN)
}

/// Opens a block with the list of its series, and with the index entries of those in `only`.
///
/// # Errors
/// When the block cannot be read.
pub async fn open_index(
    pool: &BlockPool,
    id: BlockId,
    only: Option<Arc<[u32]>>,
) -> Result<SharedBlock, StorageError> {
    let request = PrefetchRequest {
        matchers: Arc::default(),
        label_mode: ExternalLabelMode::WithoutClusterLabels,
        depth: PrefetchDepth::Series,
        series_limit: usize::MAX,
        picked_max: if only.is_some() { u64::MAX } else { 0 },
        only,
        series_max: u64::MAX,
        bytes_max: u64::MAX,
    };
    Ok(pool.prefetch(&pool.get(id).await?, &request, (i64::MIN, i64::MAX)).await?.0)
}

/// About `count` series, each with its successor. Their distances vary, because labels repeat at regular ones.
fn sample(block: &Block, count: usize) -> Result<Vec<[u32; 2]>, BlockError> {
    let all = Vec::from_iter(block.index().all_series()?);
    let stride = (all.len() / count).max(1);
    let scattered =
        |n: usize| n * stride + ((n as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 33) as usize % stride;
    Ok((0..all.len() / stride)
        .map(scattered)
        .map(|at| [all[at], *all.get(at + 1).unwrap_or(&all[at])])
        .collect())
}

/// The size of a block.
pub(crate) async fn block_bytes(storage: &BlockStorage, meta: &BlockMeta) -> Result<u64, StorageError> {
    Ok(match meta.thanos.iter().flat_map(|t| &t.files).map(|file| file.size_bytes).sum() {
        0 => storage.block_pool.get(meta.ulid).await?.block().bytes(),
        listed => listed,
    })
}

fn visit(block: &Block, sample: &[[u32; 2]], mut visit: impl FnMut(SampledSeries)) -> Result<(), BlockError> {
    let mut size = 0;
    for &[number, successor] in sample {
        cooperative::yield_now();
        let (series, next) = (block.index().series(number)?, block.index().series(successor)?);
        let mut chunks = Vec::new();
        for (at, next) in series.chunks.iter().zip(series.chunks.iter().skip(1).chain(&next.chunks)) {
            // The last chunk of a segment counts like the one before.
            if next.reference > at.reference && next.reference >> 32 == at.reference >> 32 {
                size = (next.reference - at.reference) as usize;
            }
            chunks.push((at.min_time..=at.max_time, size));
        }
        visit(SampledSeries { labels: series.labels, chunks });
    }
    Ok(())
}

/// Passes about `count` series of a block of `bytes` to `add`, each with the bytes that it stands for.
pub(crate) async fn fold_sample<T: Default + Send + 'static>(
    storage: &BlockStorage,
    (id, bytes): (BlockId, u64),
    count: usize,
    add: impl Fn(&mut T, &SampledSeries, f64) + Send + 'static,
) -> Result<T, StorageError> {
    let block = open_index(&storage.block_pool, id, None).await?;
    let sample = storage.pool.run(move || sample(block.block(), count)).await??;
    let mut numbers = sample.concat();
    numbers.dedup();
    let block = open_index(&storage.block_pool, id, Some(numbers.into())).await?;
    let fold = move || {
        // The index and the segments are divided separately, because an index has much that no entry shows.
        let (block, mut sampled, mut sum) = (block.block(), [f64::MIN_POSITIVE; 2], T::default());
        visit(block, &sample, |series| {
            sampled.iter_mut().zip(series.sizes()).for_each(|(all, one)| *all += one)
        })?;
        let index = block.index().byte_len().min(bytes) as f64;
        let stored = [index, bytes as f64 - index];
        visit(block, &sample, |series| {
            let sizes = series.sizes();
            add(&mut sum, &series, (0..2).map(|part| sizes[part] / sampled[part] * stored[part]).sum());
        })?;
        Ok::<_, BlockError>(sum)
    };
    Ok(storage.pool.run(fold).await??)
}
