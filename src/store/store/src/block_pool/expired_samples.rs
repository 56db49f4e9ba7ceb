//! Hides the samples that a retention by series has ended for, until compaction removes them.
//!
//! A block gets its `SeriesExpiry` when it is opened. As for new tombstones, it is closed when that changes.

use std::collections::HashMap;
use std::sync::Arc;

use koios_block::{BlockMeta, SeriesExpiry};
use koios_compact::series_changes::{BlockExpiry, DownsampledSources, RetentionPlan, level_of};
use koios_model::BlockId;
use parking_lot::Mutex;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::BlockPool;

/// Says whether the cluster may change a block.
pub type BlockFilter = Arc<dyn Fn(&BlockMeta) -> bool + Send + Sync>;

/// The samples that have expired at one moment.
pub struct ExpiredSamples {
    plan: Arc<RetentionPlan>,
    now_ms: i64,
    applies_to: BlockFilter,
    /// `None` if nothing is downsampled.
    downsampled: Option<DownsampledSources>,
    known: Mutex<HashMap<BlockId, Option<BlockExpiry>>>,
}

impl ExpiredSamples {
    /// Those of the blocks that pass the filter. Samples that wait to be `downsampled` do not expire before that.
    pub fn new(
        plan: Arc<RetentionPlan>,
        now_ms: i64,
        applies_to: BlockFilter,
        downsampled: Option<DownsampledSources>,
    ) -> Arc<Self> {
        Arc::new(Self { plan, now_ms, applies_to, downsampled, known: Mutex::default() })
    }

    pub(crate) fn of(&self, meta: &BlockMeta) -> Option<BlockExpiry> {
        let find = || {
            let level = self.downsampled.as_ref().map_or(level_of(meta), |all| all.retention_level(meta));
            (self.applies_to)(meta).then(|| BlockExpiry::hidden(&self.plan, meta, level, self.now_ms))
        };
        self.known.lock().entry(meta.ulid).or_insert_with(find).clone()
    }
}

pub(super) fn series_expiry(expired: Option<&ExpiredSamples>, meta: &BlockMeta) -> Option<Arc<SeriesExpiry>> {
    expired?.of(meta)?.series
}

impl BlockPool {
    /// Hides these samples from later queries, instead of those that were hidden before.
    pub fn hide(&self, expired: Option<Arc<ExpiredSamples>>) {
        let mut current = self.expired.lock();
        *current = expired;
        self.open.lock().retain(|_, open| {
            let block = open.block.block();
            block.expiry() == series_expiry(current.as_deref(), block.meta()).as_ref()
        });
    }

    /// A number for what is hidden of a block, the same in each process; `None` if nothing is.
    pub fn expiry_token(&self, meta: &BlockMeta) -> Option<u64> {
        let BlockExpiry { series, stage, .. } = self.expired.lock().as_ref()?.of(meta)?;
        Some(
            series?
                .0
                .iter()
                .flatten()
                .fold(xxh3_64(stage.as_bytes()), |sum, rule| xxh3_64_with_seed(&rule.1.to_le_bytes(), sum)),
        )
    }
}
