//! Estimates the bytes that a retention would remove from a bucket.

use std::sync::Arc;

use koios_block::{BlockMeta, SeriesExpiry};
use koios_compact::series_changes::{BlockExpiry, RetentionPlan, level_of};
use koios_node_storage::StorageError;
use koios_store::own_blocks::tenant_of;
use serde::{Deserialize, Serialize};

use crate::index_sample::{
    INDEX_BYTES, SampledSeries, block_bytes, fold_sample, series_per_block, share_before,
};
use crate::series_retention::SeriesRetention;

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

fn expired_bytes(series: &SampledSeries, expiry: &SeriesExpiry) -> f64 {
    let (kept_from, mut share, mut expired) = (expiry.kept_from(&series.labels), 0.0, 0.0);
    for (times, size) in &series.chunks {
        share = share_before(times, kept_from);
        let freed = if share < 1.0 { size.saturating_sub(CHUNK_BYTES_MIN) } else { size + INDEX_BYTES };
        expired += freed as f64 * share;
    }
    expired + series.label_bytes() * share.floor()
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
        let (count, mut sum) = (series_per_block(blocks.len()), SavedBytes::default());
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
        let bytes = block_bytes(&self.storage, meta).await?;
        let Some(expiry) = expiry else { return Ok((bytes, 0.0)) };
        if expiry.earliest() >= meta.max_time {
            return Ok((bytes, 1.0));
        }
        let add = move |sum: &mut f64, series: &SampledSeries, bytes: f64| {
            *sum += bytes * expired_bytes(series, &expiry) / series.bytes();
        };
        let expired = fold_sample(&self.storage, (meta.ulid, bytes), count, add).await?;
        Ok((bytes, expired / bytes.max(1) as f64))
    }
}
