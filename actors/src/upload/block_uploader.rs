//! BlockUploader: writes the head to blocks and uploads them.
//!
//! Message: `CutAll` (at shutdown). The actor also checks regularly whether a block range is complete. The
//! order of steps protects the samples: reject new samples for the range, write one block per `HeadPart`,
//! upload it with `meta.json` last, wait until the block is in the list of blocks and can be opened, wait
//! until the peers on the bucket see it too, and only then remove the samples from the head. After a crash at
//! any earlier point the head still has the data. A second attempt writes the same blocks (`head_cut`).
//! Bound: 4 messages. After a panic the supervisor starts the actor
//! again, and the next check continues.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use actix::{Actor, ActorFutureExt, AsyncContext, Context, Handler, Message, ResponseFuture, WrapFuture};
use futures::StreamExt;
use koios_block_upload::backlog_cut::BacklogPause;
use koios_block_upload::early_cut::EarlyCuts;
use koios_block_upload::head_cut::{
    BLOCKS_AT_ONCE, LARGE_BLOCKS_AT_ONCE, cut_part, next_range, wait_until_visible,
};
use koios_model::BlockId;
use koios_node_storage::catalogue_handle::wait_for_peers;
use koios_node_storage::head_parts::HeadPart;
use koios_node_storage::{NodeStorage, StorageError};
use koios_objstore::BucketAccess;
use koios_runtime::AskError;
use koios_store::{BucketIssue, BucketNotice};
use koios_tsdb::{CutSeries, EndedSeries, HeadView};
use tokio::sync::Semaphore;

use crate::actix_ext::{BoundedMessage, ExitGuard, Mailbox, NodeRuntime, respond_later};
use crate::ingest::{EndCut, RefuseBefore, ShardRouter, Truncate};

/// Bound of the mailbox.
const BOUND: usize = 4;
/// Longest time between checks whether a range is complete. With short ranges there are 20 checks per range.
const CHECK_INTERVAL_MAX: Duration = Duration::from_secs(5);
const CHECK_INTERVAL_MIN: Duration = Duration::from_millis(100);
const TIMEOUT: Duration = Duration::from_secs(60);
/// How long the uploader waits for peers to see a new block before it removes the samples from the head
/// anyway. Peers refresh every 10 s, and a dead peer must not keep the samples in the head for ever.
const PEERS_TIMEOUT: Duration = Duration::from_secs(45);

/// Dependencies of the uploader.
pub struct BlockUploaderSetup {
    /// The head and the blocks of this node.
    pub storage: Arc<NodeStorage>,
    /// The shards of the head.
    pub router: ShardRouter,
    /// Counts failed attempts.
    pub failures: Arc<AtomicU64>,
    /// Name of this node and number of its WAL. Both are part of block ids, so a node that lost its disk
    /// writes different blocks.
    pub writer: String,
    /// When series that have ended leave the head.
    pub early_cuts: EarlyCuts,
    /// When backlogs leave it.
    pub backlog_pause: parking_lot::Mutex<BacklogPause>,
    /// Whether all peers on the bucket see the same blocks as this node.
    pub peers_see: Arc<dyn Fn() -> bool + Send + Sync>,
}

/// Result of writing the head to blocks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CutReport {
    /// Ids of the blocks, which are in the bucket now.
    pub blocks: Vec<BlockId>,
    /// Number of samples in them.
    pub samples: u64,
}

/// Writes each complete range of the head to blocks.
pub struct BlockUploader {
    setup: Arc<BlockUploaderSetup>,
    _exit_guard: ExitGuard,
}

impl BlockUploader {
    /// Starts the actor.
    pub fn start(runtime: &NodeRuntime, setup: BlockUploaderSetup) -> Mailbox<Self> {
        let (setup, mailbox) = (Arc::new(setup), Mailbox::new("uploader", BOUND));
        runtime.start_actor(&mailbox, "background", move |exit_guard| Self {
            setup: setup.clone(),
            _exit_guard: exit_guard,
        });
        mailbox
    }
}

impl Actor for BlockUploader {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Context<Self>) {
        schedule_upload(self, ctx);
    }
}

fn schedule_upload(me: &BlockUploader, ctx: &mut Context<BlockUploader>) {
    let every = Duration::from_millis((me.setup.storage.block_range_ms / 20).max(0) as u64);
    ctx.run_later(every.clamp(CHECK_INTERVAL_MIN, CHECK_INTERVAL_MAX), |me, ctx| {
        let setup = me.setup.clone();
        setup.storage.heads.wal_metrics.cut_checks.inc();
        let work = me.setup.storage.net.spawn(async move { setup.cut_complete_ranges().await });
        let done = work.into_actor(me).map(|joined, me, ctx| {
            if let Ok(cut) = &joined {
                koios_telemetry::log_state!(
                    advice: "remove that cause. Until then, the head grows",
                    cut.as_ref().err(),
                    "could not write the head to a block, will retry. No samples are lost"
                );
            }
            match joined {
                Ok(Ok(report)) if !report.blocks.is_empty() => {
                    tracing::info!(
                        blocks = report.blocks.len(),
                        samples = report.samples,
                        "head written to a block and uploaded"
                    );
                }
                Ok(Ok(_)) => {}
                Ok(Err(_)) => {
                    me.setup.failures.fetch_add(1, Ordering::Relaxed);
                }
                Err(e) => tracing::error!(err = %e, "internal error while writing the head to a block"),
            }
            schedule_upload(me, ctx);
        });
        ctx.spawn(done);
    });
}

/// Writes the whole head to blocks and uploads them. The node must have stopped accepting samples.
#[derive(Message)]
#[rtype(result = "Result<CutReport, StorageError>")]
pub struct CutAll;

impl Handler<BoundedMessage<CutAll>> for BlockUploader {
    type Result = ResponseFuture<Result<CutReport, StorageError>>;

    fn handle(&mut self, m: BoundedMessage<CutAll>, _: &mut Context<Self>) -> Self::Result {
        let setup = self.setup.clone();
        respond_later(&self.setup.storage.net, m.permit, async move { setup.cut_everything().await })
    }
}

impl BlockUploaderSetup {
    async fn cut_complete_ranges(&self) -> Result<CutReport, StorageError> {
        let (bucket, mut report) = (&self.storage.bucket, CutReport::default());
        // No failure: the node is still finding its installation, and reports what keeps it from that.
        if bucket.access() == BucketAccess::Writable && bucket.installation().is_none() {
            return Ok(report);
        }
        let _lock = self.storage.cutting.lock().await;
        if self.is_backlog_pause_over() && next_range(&self.storage).is_some() {
            let done = self.cut_ranges(&mut report).await;
            for shard in self.router.shards() {
                // Backlogs for these times would be refused until the next cut.
                while matches!(shard.ask(EndCut, TIMEOUT).await, Err(AskError::Overloaded { .. })) {
                    tokio::time::sleep(CHECK_INTERVAL_MIN).await;
                }
            }
            done?;
        }
        self.cut_ended_series(&mut report).await?;
        Ok(report)
    }

    fn is_backlog_pause_over(&self) -> bool {
        let batches = self.storage.heads.all().iter().flatten().map(|view| view.backlog_batches()).sum();
        self.backlog_pause.lock().is_over(batches, self.storage.block_range_ms, self.storage.clock.mono_ns())
    }

    /// The caller holds `cutting`.
    async fn cut_ranges(&self, report: &mut CutReport) -> Result<(), StorageError> {
        while let Some((mint, maxt)) = next_range(&self.storage) {
            self.cut(mint, maxt, false, report).await?;
        }
        Ok(())
    }

    /// The caller holds `cutting`.
    async fn cut_ended_series(&self, report: &mut CutReport) -> Result<(), StorageError> {
        let (storage, clock) = (&self.storage, &self.storage.clock);
        if !self.early_cuts.is_check_due(clock.mono_ns()) || storage.bucket.check_writable().is_err() {
            return Ok(());
        }
        let (views, now_ms) = (storage.heads.all().map_err(StorageError::other)?, clock.now_ms());
        let listed = views.clone();
        let list = move || listed.iter().map(|view| EndedSeries::of(view, now_ms)).collect();
        let ended: Arc<[EndedSeries]> = storage.pool.run(list).await?;
        let series = ended.iter().map(EndedSeries::count).sum();
        if !self.early_cuts.is_cut_due(series, clock.mono_ns()) {
            return Ok(());
        }
        let (first, last) =
            ended.iter().fold((i64::MAX, i64::MIN), |(a, b), e| (a.min(e.times.0), b.max(e.times.1)));
        let (mut made, mut start) = (Vec::new(), first);
        while start <= last {
            let end = ((start.div_euclid(storage.block_range_ms) + 1) * storage.block_range_ms).min(last + 1);
            made.extend(self.cut_parts(&views, Some(&ended), (start, end)).await?);
            start = end;
        }
        self.truncate(made, (first, last + 1), report, &|shard| Truncate::Ended(ended.clone(), shard))
            .await?;
        tracing::info!(series, "series that have ended were written to blocks, to make room for new ones");
        Ok(())
    }

    async fn cut_everything(&self) -> Result<CutReport, StorageError> {
        let _lock = self.storage.cutting.lock().await;
        let mut report = CutReport::default();
        while let Some(stats) = self.storage.heads.stats().filter(|s| s.min_time <= s.max_time) {
            let start = stats.min_time.div_euclid(self.storage.block_range_ms) * self.storage.block_range_ms;
            let end = start.saturating_add(self.storage.block_range_ms).min(stats.max_time.saturating_add(1));
            self.cut(start, end, true, &mut report).await?;
        }
        Ok(report)
    }

    /// Writes a range to blocks and reports on the status page whether that works.
    async fn cut(
        &self,
        mint: i64,
        maxt: i64,
        is_stopping: bool,
        report: &mut CutReport,
    ) -> Result<(), StorageError> {
        // While the bucket is known to be away, the head stays as it is and goes on accepting late samples.
        let done = match self.storage.bucket.check_writable() {
            Ok(()) => self.cut_and_upload(mint, maxt, is_stopping, report).await,
            Err(e) => Err(e.into()),
        };
        let notice = done.as_ref().err().map(|why| BucketNotice {
            cause: format!(
                "blocks cannot be written to the bucket {}: {why}",
                self.storage.bucket.location()
            ),
            advice:
                "make it writable again. Until then, their samples stay in the memory and the WAL of this \
                     node, which answers queries for them"
                    .to_owned(),
        });
        self.storage.view().status().set(BucketIssue::Write, notice);
        done
    }

    async fn cut_and_upload(
        &self,
        mint: i64,
        maxt: i64,
        is_stopping: bool,
        report: &mut CutReport,
    ) -> Result<(), StorageError> {
        for shard in self.router.shards() {
            shard.ask(RefuseBefore(maxt), TIMEOUT).await??;
        }
        let views = self.storage.heads.all().map_err(StorageError::other)?;
        let made = self.cut_parts(&views, None, (mint, maxt)).await?;
        let truncate = |_| if is_stopping { Truncate::AtStop(maxt) } else { Truncate::Before(maxt) };
        self.truncate(made, (mint, maxt), report, &truncate).await
    }

    /// Writes and uploads a block for each part, of all series or of the `ended` ones. Returns ids and numbers of samples.
    async fn cut_parts(
        &self,
        views: &[Arc<HeadView>],
        ended: Option<&Arc<[EndedSeries]>>,
        range: (i64, i64),
    ) -> Result<Vec<(BlockId, u64)>, StorageError> {
        let (parts, permits) = (HeadPart::all(views), Semaphore::new(LARGE_BLOCKS_AT_ONCE));
        let cuts = Vec::from_iter(parts.iter().map(|part| {
            let wanted = CutSeries { ended: ended.cloned(), ..part.series() };
            cut_part(&self.storage, &self.writer, views, part, wanted, range, &permits)
        }));
        // None is given up when another fails, because its files would go on being written.
        let cuts: Vec<_> = futures::stream::iter(cuts).buffered(BLOCKS_AT_ONCE).collect().await;
        cuts.into_iter().filter_map(Result::transpose).collect()
    }

    /// Waits until the blocks are served, and has each shard remove their samples. `made` are ids and numbers of samples.
    async fn truncate(
        &self,
        made: Vec<(BlockId, u64)>,
        range: (i64, i64),
        report: &mut CutReport,
        message: &(dyn Fn(usize) -> Truncate + Sync),
    ) -> Result<(), StorageError> {
        let (made, samples): (Vec<_>, Vec<_>) = made.into_iter().unzip();
        report.samples += samples.iter().sum::<u64>();
        wait_until_visible(&self.storage, &made).await?;
        self.wait_for_peers().await;
        self.storage.recently_cut.add(&made, range)?;
        for (number, shard) in self.router.shards().iter().enumerate() {
            let begun_ns = self.storage.clock.mono_ns();
            let truncated = shard.ask(message(number), TIMEOUT).await?;
            let seconds = (self.storage.clock.mono_ns() - begun_ns) as f64 / 1e9;
            self.storage.heads.wal_metrics.head_truncations.observe(seconds);
            let (_, checkpoint) = truncated?;
            let written = self.storage.pool.run(move || checkpoint.run()).await?;
            self.storage.heads.wal_metrics.count_truncation(written.is_ok());
            koios_telemetry::log_state!(
                advice: "remove that cause. Until then, the WAL grows, and so does the time of a start",
                written.err(),
                "could not truncate the WAL; will retry after the next block",
                shard = number
            );
        }
        koios_runtime::allocator::return_free_memory();
        report.blocks.extend(made);
        Ok(())
    }

    async fn wait_for_peers(&self) {
        if !wait_for_peers(&*self.peers_see, PEERS_TIMEOUT).await {
            tracing::warn!(
                "some peers have not seen the new blocks yet; removing their samples from the head anyway"
            );
        }
    }
}
