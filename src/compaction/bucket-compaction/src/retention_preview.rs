//! Estimates the bytes that a retention would remove from a bucket.
//!
//! It reads only index entries: chunks follow each other, so the distance of two references is the size of a chunk. Of a
//! large block it takes a sample. Bound: about `SERIES_MAX` series, but at least `BLOCK_SERIES_MIN` of each block.

use std::sync::Arc;

use koios_block::{Block, BlockError, BlockMeta, SeriesExpiry};
use koios_compact::series_changes::{BlockExpiry, RetentionPlan, level_of};
use koios_model::{BlockId, cooperative};
use koios_node_storage::StorageError;
use koios_store::own_blocks::tenant_of;
use koios_store::served_block::SharedBlock;
use koios_store::{BlockPool, ExternalLabelMode, PrefetchDepth, PrefetchRequest};
use serde::{Deserialize, Serialize};

use crate::series_retention::SeriesRetention;

const SERIES_MAX: usize = 400_000;
const BLOCK_SERIES_MIN: usize = 500;
/// What a chunk and a label add to an index, bytes.
const INDEX_BYTES: usize = 7;
/// What a chunk takes however few samples it has: its frame and the first sample, bytes.
const CHUNK_BYTES_MIN: usize = 24;

/// The effect of a retention on a bucket.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct SavedBytes {
    /// Size of the blocks that it applies to.
    pub stored: u64,
    /// How much of that has expired under it.
    pub saved: u64,
    /// Blocks that could not be read.
    pub unread: u64,
    /// Whether it may end stored samples that the retention in force keeps. `None` if that was not checked.
    pub keeps_less: Option<bool>,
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

/// The expired share of the bytes of these series.
fn expired_share(block: &Block, sample: &[[u32; 2]], expiry: &SeriesExpiry) -> Result<f64, BlockError> {
    let (mut all, mut expired, mut size) = (0.0, 0.0, 0);
    for &[number, successor] in sample {
        cooperative::yield_now();
        let (series, next) = (block.index().series(number)?, block.index().series(successor)?);
        let (kept_from, mut share) = (expiry.kept_from(&series.labels), 0.0);
        for (at, next) in series.chunks.iter().zip(series.chunks.iter().skip(1).chain(&next.chunks)) {
            // The last chunk of a segment counts like the one before.
            if next.reference > at.reference && next.reference >> 32 == at.reference >> 32 {
                size = (next.reference - at.reference) as usize;
            }
            share = ((kept_from as f64 - at.min_time as f64)
                / (at.max_time as f64 - at.min_time as f64 + 1.0))
                .clamp(0.0, 1.0);
            all += (size + INDEX_BYTES) as f64;
            let freed = if share < 1.0 { size.saturating_sub(CHUNK_BYTES_MIN) } else { size + INDEX_BYTES };
            expired += freed as f64 * share;
        }
        let labels = (series.labels.len() * INDEX_BYTES) as f64;
        all += labels;
        expired += labels * share.floor();
    }
    Ok(expired / f64::max(all, 1.0))
}

impl SeriesRetention {
    /// What a plan would remove now. `tenant` limits it to the blocks of one.
    pub async fn saved_bytes(&self, plan: Arc<RetentionPlan>, tenant: Option<&str>) -> SavedBytes {
        let (view, now_ms) = (self.storage.view(), self.storage.clock.now_ms());
        let counts = |meta: &BlockMeta| {
            (self.applies_to)(meta)
                && tenant.is_none_or(|name| name == plan.tenants.name(tenant_of(meta)))
                && view.marks(meta.ulid).is_none_or(|marks| marks.deletion_ms.is_none())
        };
        let blocks = Vec::from_iter(view.active_blocks().filter(|meta| counts(meta)));
        let (count, mut sum) =
            ((SERIES_MAX / blocks.len().max(1)).max(BLOCK_SERIES_MIN), SavedBytes::default());
        let present = self.plan();
        sum.keeps_less = Some(blocks.iter().any(|meta| present.keeps_more_than(&plan, meta, now_ms)));
        for meta in blocks {
            match self
                .measure(meta, BlockExpiry::hidden(&plan, meta, level_of(meta), now_ms).series, count)
                .await
            {
                Ok((bytes, share)) => {
                    (sum.stored, sum.saved) = (sum.stored + bytes, sum.saved + (bytes as f64 * share) as u64)
                }
                Err(why) => {
                    tracing::warn!(block = %meta.ulid, err = %why, "block is left out of the preview of a retention");
                    sum.unread += 1;
                }
            }
        }
        sum
    }

    /// The size of a block, and its expired share.
    async fn measure(
        &self,
        meta: &BlockMeta,
        expiry: Option<Arc<SeriesExpiry>>,
        count: usize,
    ) -> Result<(u64, f64), StorageError> {
        let (blocks, pool) = (&self.storage.block_pool, &self.storage.pool);
        let bytes = match meta.thanos.iter().flat_map(|t| &t.files).map(|file| file.size_bytes).sum() {
            0 => blocks.get(meta.ulid).await?.block().bytes(),
            listed => listed,
        };
        let Some(expiry) = expiry else { return Ok((bytes, 0.0)) };
        if expiry.earliest() >= meta.max_time {
            return Ok((bytes, 1.0));
        }
        let block = open_index(blocks, meta.ulid, None).await?;
        let sample = pool.run(move || sample(block.block(), count)).await??;
        let mut numbers = sample.concat();
        numbers.dedup();
        let block = open_index(blocks, meta.ulid, Some(numbers.into())).await?;
        Ok((bytes, pool.run(move || expired_share(block.block(), &sample, &expiry)).await??))
    }
}
