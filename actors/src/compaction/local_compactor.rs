//! LocalCompactor: schedules compaction and retention of the local bucket.
//!
//! A round runs every minute, and on request. First it retires blocks that are replaced by intact ones, then
//! blocks that exceed the retention. Then the worker (`group_worker`, the same for all buckets) runs the
//! steps of the compaction plan until there are none. Some functions exist only for a local directory:
//! retention by size and snapshots. Messages: `CompactNow`,
//! `CleanTombstones` and `SnapshotBlocks`; they run one after the other. A running merge stops for a deletion
//! and starts again after it. Bound: 8 messages. After a panic the supervisor starts the actor again, and the
//! next round continues unfinished work.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use actix::{Actor, ActorFutureExt, AsyncContext, Context, Handler, Message, ResponseFuture, WrapFuture};
use koios_model::BlockId;

use super::local_bucket::LocalBucket;
use crate::actix_ext::{BoundedMessage, ExitGuard, NodeRuntime, respond_later};
use crate::store::StorageError;

/// Bound of the mailbox.
pub(super) const BOUND: usize = 8;
/// Longest time between rounds. With short blocks there are four rounds per block range.
const CHECK_INTERVAL_MAX: Duration = Duration::from_secs(60);
const CHECK_INTERVAL_MIN: Duration = Duration::from_millis(250);
/// The first round starts soon, because it finds damaged blocks.
const FIRST_CHECK_DELAY: Duration = Duration::from_secs(5);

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

/// Runs the rounds on the local bucket, and the changes that operators request.
pub struct LocalCompactor {
    blocks: Arc<LocalBucket>,
    _exit_guard: ExitGuard,
}

impl LocalCompactor {
    /// Starts the compactor of this bucket.
    pub fn start(runtime: &NodeRuntime, bucket: &Arc<LocalBucket>) {
        let blocks = bucket.clone();
        runtime.start_actor(&bucket.compactor, "background", move |exit_guard| Self {
            blocks: blocks.clone(),
            _exit_guard: exit_guard,
        });
    }
}

impl Actor for LocalCompactor {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Context<Self>) {
        tick(ctx, FIRST_CHECK_DELAY.min(self.blocks.round_interval()));
    }
}

fn tick(ctx: &mut Context<LocalCompactor>, after: Duration) {
    ctx.run_later(after, |me, ctx| {
        let blocks = me.blocks.clone();
        let work = me.blocks.storage.net.spawn(async move { blocks.run_round().await });
        let done = work.into_actor(me).map(|joined, me, ctx| {
            match joined {
                Ok(Ok(_)) => {}
                Ok(Err(why)) => {
                    tracing::warn!(err = %why, "compaction failed, will retry. The blocks are unchanged")
                }
                Err(e) => tracing::error!(err = %e, "internal error during compaction"),
            }
            tick(ctx, me.blocks.round_interval());
        });
        ctx.spawn(done);
    });
}

impl LocalBucket {
    pub(crate) fn round_interval(&self) -> Duration {
        let block_ms = self.setup.policy.ranges_ms.first().copied().unwrap_or(i64::MAX);
        Duration::from_millis(block_ms.max(0) as u64 / 4).clamp(CHECK_INTERVAL_MIN, CHECK_INTERVAL_MAX)
    }

    /// Runs one round, as described at the top of this module.
    pub(super) async fn run_round(self: &Arc<Self>) -> Result<CompactionReport, StorageError> {
        let _turn = self.change_lock.lock().await;
        let view = self.storage.catalogue.refresh().await?;
        self.check_on_start(&view).await;
        // Reads the list again, because opening the blocks may have found corrupted ones.
        let mut view = self.storage.catalogue.refresh().await?;
        let mut report = CompactionReport::default();
        loop {
            self.retire_superseded(&view);
            report.expired += self.apply_retention(&view).await?;
            report.removed += self.remove_retired_files(&view).await?;
            view = self.storage.catalogue.refresh().await?;
            if self.should_stop() {
                break;
            }
            let Some(step) = self.take_step(&view, &self.setup.policy, true).await? else { break };
            report.made.extend(step.made);
            view = self.storage.catalogue.refresh().await?;
        }
        Ok(report)
    }
}

/// Runs a round now.
#[derive(Message)]
#[rtype(result = "Result<CompactionReport, StorageError>")]
pub struct CompactNow;

/// Rewrites every block with deletions without the deleted samples. Returns the ids of the replaced blocks.
#[derive(Message)]
#[rtype(result = "Result<Vec<BlockId>, StorageError>")]
pub struct CleanTombstones;

/// Creates this directory and links all visible blocks into it. Returns their ids.
#[derive(Message)]
#[rtype(result = "Result<Vec<BlockId>, StorageError>")]
pub struct SnapshotBlocks(pub PathBuf);

/// Implements a handler that runs the work on the network runtime and keeps the permit until it has finished.
macro_rules! answers {
    ($message:ty, |$blocks:ident, $body:pat_param| $work:expr) => {
        impl Handler<BoundedMessage<$message>> for LocalCompactor {
            type Result = ResponseFuture<<$message as Message>::Result>;

            fn handle(&mut self, m: BoundedMessage<$message>, _: &mut Context<Self>) -> Self::Result {
                let $blocks = self.blocks.clone();
                let BoundedMessage { body: $body, permit } = m;
                respond_later(&self.blocks.storage.net, permit, async move { $work.await })
            }
        }
    };
}

answers!(CompactNow, |blocks, _| blocks.run_round());
answers!(CleanTombstones, |blocks, _| blocks.clean_tombstones());
answers!(SnapshotBlocks, |blocks, m| blocks.snapshot(m.0));

#[cfg(test)]
mod tests;
