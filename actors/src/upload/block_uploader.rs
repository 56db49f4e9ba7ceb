//! BlockUploader: writes the head to blocks and uploads them.
//!
//! Message: `CutAll` (at shutdown). The actor also checks regularly whether a block range is complete. The
//! order of steps protects the samples: reject new samples for the range, write one block per `HeadPart`,
//! upload it with `meta.json` last, wait until the block is in the list of blocks and can be opened, wait
//! until the peers on the bucket see it too, and only then remove the samples from the head. After a crash at
//! any earlier point the head still has the data. The id of a block is derived from node, WAL, slot, range
//! and a digest of the samples, so a second attempt writes the same block and no duplicate, and samples that came
//! late for a range make another block. Bound: 4 messages. After a panic the supervisor starts the actor
//! again, and the next check continues.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use actix::{Actor, ActorFutureExt, AsyncContext, Context, Handler, Message, ResponseFuture, WrapFuture};
use koios_block::meta::{KOIOS_SOURCE, ThanosMeta};
use koios_block::{BlockMeta, BlockMetaExtras};
use koios_model::{BlockId, Labels, ReplicaSlot};
use koios_objstore::{BucketAccess, block_transfer};
use koios_store::served_block::REPLICA_LABEL;
use koios_store::{BucketIssue, BucketNotice};
use koios_tsdb::{CutSeries, HeadView, cut_block, next_cut_range, sample_count_and_digest};

use super::early_cut::EarlyCuts;
use super::head_parts::HeadPart;
use crate::actix_ext::{BoundedMessage, ExitGuard, Mailbox, NodeRuntime, respond_later};
use crate::compaction::shared_bucket::publish::{BlockOrigin, PublishOutcome, publish};
use crate::ingest::{RefuseBefore, Truncate};
use crate::store::{NodeStorage, StorageError};

/// Bound of the mailbox.
const BOUND: usize = 4;
/// Longest time between checks whether a range is complete. With short ranges there are 20 checks per range.
const CHECK_INTERVAL_MAX: Duration = Duration::from_secs(5);
const CHECK_INTERVAL_MIN: Duration = Duration::from_millis(100);
const TIMEOUT: Duration = Duration::from_secs(60);
/// How long the uploader waits for peers to see a new block before it removes the samples from the head
/// anyway. Peers refresh every 10 s, and a dead peer must not keep the samples in the head for ever.
const PEERS_TIMEOUT: Duration = Duration::from_secs(45);

/// Number of ids tried per block. An id cannot be used again after its upload was treated as abandoned.
const ATTEMPTS: u32 = 8;

/// Dependencies of the uploader.
pub struct BlockUploaderSetup {
    /// The head and the blocks of this node.
    pub storage: Arc<NodeStorage>,
    /// Counts failed attempts.
    pub failures: Arc<AtomicU64>,
    /// Name of this node and number of its WAL. Both are part of block ids, so a node that lost its disk
    /// writes different blocks.
    pub writer: String,
    /// When series that have ended leave the head.
    pub early_cuts: EarlyCuts,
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
        let work = me.setup.storage.net.spawn(async move { setup.cut_complete_ranges().await });
        let done = work.into_actor(me).map(|joined, me, ctx| {
            match joined {
                Ok(Ok(report)) if !report.blocks.is_empty() => {
                    tracing::info!(
                        blocks = report.blocks.len(),
                        samples = report.samples,
                        "head written to a block and uploaded"
                    );
                }
                Ok(Ok(_)) => {}
                Ok(Err(why)) => {
                    me.setup.failures.fetch_add(1, Ordering::Relaxed);
                    tracing::warn!(
                        err = %why,
                        "could not write the head to a block, will retry. No samples are lost"
                    );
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
        let _turn = self.storage.cutting.lock().await;
        while let Some((mint, maxt)) = self.next_range() {
            self.cut(mint, maxt, false, &mut report).await?;
        }
        self.cut_ended_series(&mut report).await?;
        Ok(report)
    }

    fn next_range(&self) -> Option<(i64, i64)> {
        let stats = self.storage.heads.stats()?;
        // A sample from a fast clock must not end a range for all others.
        let newest = stats.max_time.min(self.storage.clock.now_ms());
        next_cut_range(stats.min_time, newest, self.storage.block_range_ms, stats.out_of_order_window_ms)
    }

    async fn cut_everything(&self) -> Result<CutReport, StorageError> {
        let _turn = self.storage.cutting.lock().await;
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
            cause: format!("blocks cannot be written to the bucket {}: {why}", self.storage.bucket.place()),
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
        for shard in self.storage.router.shards() {
            shard.ask(RefuseBefore(maxt), TIMEOUT).await??;
        }
        let views = self.storage.heads.all().map_err(StorageError::other)?;
        let mut made = Vec::new();
        for part in HeadPart::all(&views) {
            made.extend(self.cut_part(&views, &part, part.series(), (mint, maxt)).await?);
        }
        let truncate = |_| if is_stopping { Truncate::AtStop(maxt) } else { Truncate::Before(maxt) };
        self.truncate(made, (mint, maxt), report, &truncate).await
    }

    /// Waits until the blocks are served, and has each shard remove their samples. `made` are ids and numbers of samples.
    pub(super) async fn truncate(
        &self,
        made: Vec<(BlockId, u64)>,
        range: (i64, i64),
        report: &mut CutReport,
        message: &(dyn Fn(usize) -> Truncate + Sync),
    ) -> Result<(), StorageError> {
        let (made, samples): (Vec<_>, Vec<_>) = made.into_iter().unzip();
        report.samples += samples.iter().sum::<u64>();
        self.wait_until_visible(&made).await?;
        self.wait_for_peers().await;
        self.storage.recently_cut.add(&made, range)?;
        for (number, shard) in self.storage.router.shards().iter().enumerate() {
            let truncated = shard.ask(message(number), TIMEOUT).await?;
            let (_, checkpoint) = truncated?;
            let written = self.storage.pool.run(move || checkpoint.run()).await?;
            self.storage.heads.wal_metrics.count_truncation(written.is_ok());
            if let Err(e) = written {
                tracing::warn!(err = %e, "could not truncate the WAL; will retry after the next block");
            }
        }
        report.blocks.extend(made);
        Ok(())
    }

    /// Writes and uploads the `wanted` series of a part.
    pub(super) async fn cut_part(
        &self,
        views: &[Arc<HeadView>],
        part: &HeadPart,
        wanted: CutSeries,
        (mint, maxt): (i64, i64),
    ) -> Result<Option<(BlockId, u64)>, StorageError> {
        let (storage, counted, series) = (&self.storage, views.to_vec(), wanted.clone());
        let count = storage.pool.run(move || sample_count_and_digest(&counted, series, mint, maxt));
        let (samples, digest) = count.await??;
        if samples == 0 {
            return Ok(None);
        }
        let origin = part.origin(&format!("{}/{samples}/{digest}", self.writer));
        for attempt in 0..ATTEMPTS {
            let id = block_id(&origin, part.slot, (mint, maxt), attempt);
            // Written before a crash. It may have been compacted since.
            if self.storage.view().contains_samples_of(id) {
                return Ok(Some((id, 0)));
            }
            let out_dir = storage.dir.join("cut");
            let dir = out_dir.join(id.to_string());
            let _ = std::fs::remove_dir_all(&dir);
            std::fs::create_dir_all(&out_dir).map_err(StorageError::file(&out_dir))?;
            let (series, views) = (wanted.clone(), views.to_vec());
            let mut extras = part.extras(&storage.external.get());
            let thanos = extras.thanos.get_or_insert_default();
            storage.own_blocks().describe(thanos, (mint, maxt), &storage.node, storage.view().blocks());
            let cut =
                storage.pool.run(move || cut_block(&views, series, mint, maxt, &out_dir, id, extras)).await;
            let Some(meta) = cut?? else {
                return Ok(None);
            };
            storage.expect_copy(&meta);
            let outcome = self.upload(&dir, &meta).await?;
            // Removing large files takes long, and this is a network thread.
            let _ = tokio::fs::remove_dir_all(&dir).await;
            if outcome == PublishOutcome::Published {
                return Ok(Some((id, meta.stats.num_samples)));
            }
        }
        Err(format!(
            "{ATTEMPTS} uploads of this block were aborted from outside. Check which program deletes \
             objects in the bucket"
        )
        .into())
    }

    async fn upload(&self, dir: &Path, meta: &BlockMeta) -> Result<PublishOutcome, StorageError> {
        if !self.storage.own_bucket {
            let origin = BlockOrigin::of_node(&self.writer);
            return Ok(publish(&self.storage.bucket, dir, meta, &origin).await?.0);
        }
        let uploaded = block_transfer::upload_block(&self.storage.bucket, dir, meta.ulid).await;
        Ok(uploaded.map(|_| PublishOutcome::Published)?)
    }

    /// Waits until this node can serve the blocks.
    async fn wait_until_visible(&self, ids: &[BlockId]) -> Result<(), StorageError> {
        let mut view = self.storage.view();
        if !ids.iter().all(|id| view.contains_samples_of(*id)) {
            view = self.storage.catalogue.refresh().await?;
        }
        for id in ids {
            if view.blocks().contains_key(id) {
                self.storage
                    .block_pool
                    .get(*id)
                    .await
                    .map_err(|e| StorageError::context("uploaded block cannot be opened", e))?;
            } else if !view.contains_samples_of(*id) {
                return Err(format!("uploaded block {id} is not in the bucket").into());
            }
        }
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

/// Waits until the peers see the blocks that this node sees. False if they do not within `timeout`.
pub(crate) async fn wait_for_peers(peers_see: &(dyn Fn() -> bool + Send + Sync), timeout: Duration) -> bool {
    let seen = async {
        while !peers_see() {
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    };
    tokio::time::timeout(timeout, seen).await.is_ok()
}

/// Thanos section of `meta.json`: the external labels of the cluster and the replica slot.
pub fn block_meta_extras(external: &Labels, slot: ReplicaSlot) -> BlockMetaExtras {
    let mut labels: std::collections::BTreeMap<String, String> =
        external.iter().map(|(n, v)| (n.to_owned(), v.to_owned())).collect();
    labels.insert(REPLICA_LABEL.to_owned(), slot.to_string());
    let thanos = ThanosMeta { labels, source: KOIOS_SOURCE.to_owned(), ..ThanosMeta::default() };
    BlockMetaExtras { thanos: Some(thanos), ..BlockMetaExtras::default() }
}

/// Id of a block. The same origin, slot, range and attempt always give the same id.
pub fn block_id(origin: &str, slot: ReplicaSlot, (mint, maxt): (i64, i64), attempt: u32) -> BlockId {
    let mut text = format!("{origin}\n{slot}\n{mint}\n{maxt}");
    if attempt > 0 {
        text = format!("{text}\n{attempt}");
    }
    derived_block_id(maxt, "cut", &text)
}

/// An id made of a time and a hash of `what`: the same input gives the same id.
pub(crate) fn derived_block_id(ms: i64, what: &str, text: &str) -> BlockId {
    let hash = |name| u128::from(Labels::from_pairs([(name, text)]).hash64());
    BlockId::from_parts(ms.max(0) as u64, hash(what) << 64 | hash("again"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_depend_on_all_that_makes_a_cut() {
        let id = block_id("a", ReplicaSlot(0), (0, 7_200_000), 0);
        assert_eq!(id, block_id("a", ReplicaSlot(0), (0, 7_200_000), 0));
        assert_eq!(id.timestamp_ms(), 7_200_000);
        for other in [
            block_id("b", ReplicaSlot(0), (0, 7_200_000), 0),
            block_id("a", ReplicaSlot(1), (0, 7_200_000), 0),
            block_id("a", ReplicaSlot(0), (1, 7_200_000), 0),
            block_id("a", ReplicaSlot(0), (0, 7_200_001), 0),
            block_id("a", ReplicaSlot(0), (0, 7_200_000), 1),
        ] {
            assert_ne!(id, other);
        }
    }
}
