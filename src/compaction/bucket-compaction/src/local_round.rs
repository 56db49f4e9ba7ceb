//! A round of compaction and retention in the local bucket.
//!
//! First it retires blocks that are replaced by intact ones, then blocks that exceed the retention. Then the worker
//! (`group_worker`, the same for all buckets) runs the steps of the compaction plan until there are none.
//! A block or a step that fails holds up no other. The round then returns the first error.

use std::sync::Arc;
use std::time::Duration;

use koios_compact::bucket_plan::CompactionPolicy;
use koios_compact::series_changes::SeriesPolicy;
use koios_model::BlockId;
use koios_node_storage::StorageError;
use koios_store::BucketIssue;

use crate::activity::own_group;
use crate::local_bucket::LocalBucket;

/// Longest time between rounds. With short blocks there are four rounds per block range.
const CHECK_INTERVAL_MAX: Duration = Duration::from_secs(60);
const CHECK_INTERVAL_MIN: Duration = Duration::from_millis(250);

/// Result of a round.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CompactionReport {
    /// Blocks written by merging or downsampling.
    pub made: Vec<BlockId>,
    /// Number of blocks retired because of the retention.
    pub expired: usize,
    /// Number of blocks whose files were deleted.
    pub removed: usize,
}

impl LocalBucket {
    /// Time between two rounds.
    pub fn round_interval(&self) -> Duration {
        let block_ms = self.setup.policy.ranges_ms.first().copied().unwrap_or(i64::MAX);
        Duration::from_millis(block_ms.max(0) as u64 / 4).clamp(CHECK_INTERVAL_MIN, CHECK_INTERVAL_MAX)
    }

    /// Runs one round, as described at the top of this module.
    pub async fn run_round(self: &Arc<Self>) -> Result<CompactionReport, StorageError> {
        let _lock = self.change_lock.lock().await;
        self.failures.begin_round();
        let (round, node) = (self.run_steps().await, &self.storage.node);
        self.failures.set(&own_group(node), round.as_ref().err());
        self.storage.view().status().set_unless_away(BucketIssue::Compaction, self.failures.notice(node));
        round
    }

    /// The policy that removes the samples that a retention by series has ended for, without a grace period.
    fn freeing_policy(&self) -> Option<CompactionPolicy> {
        let usual = &self.setup.policy;
        let present = usual.series.retention.get().into_iter().next()?;
        let series = SeriesPolicy { retention: vec![present].into(), ..usual.series.clone() };
        Some(CompactionPolicy { merge: false, series, ..usual.clone() })
    }

    async fn run_steps(self: &Arc<Self>) -> Result<CompactionReport, StorageError> {
        let view = self.storage.catalogue.refresh().await?;
        self.check_on_start(&view).await;
        // Reads the list again, because opening the blocks may have found corrupted ones.
        let mut view = self.storage.catalogue.refresh().await?;
        let (mut report, mut outcome) = (CompactionReport::default(), Ok(()));
        let mut freeing = self.freeing_policy();
        loop {
            self.retire_superseded(&view);
            let (expired, is_too_large) = self.apply_retention(&view, freeing.is_some()).await?;
            report.expired += expired;
            outcome = outcome.and(self.remove_retired_files(&view).await.map(|n| report.removed += n));
            view = self.storage.catalogue.refresh().await?;
            if self.should_stop() {
                break;
            }
            let policy = match &freeing {
                Some(freeing) if is_too_large => freeing,
                _ => &self.setup.policy,
            };
            let Some(step) = self.take_step(&view, policy, &self.failures, true).await? else {
                if is_too_large && !self.should_stop() && freeing.take().is_some() {
                    continue;
                }
                break;
            };
            outcome = outcome.and(step.map(|step| report.made.extend(step.made)));
            view = self.storage.catalogue.refresh().await?;
        }
        outcome.map(|()| report)
    }
}
