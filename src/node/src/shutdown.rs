//! The shutdown sequence of a node after SIGTERM.
//!
//! Steps: wait until no other node is leaving (`DepartureHandle`), release the compaction of a shared
//! bucket, notify the peers, hand over the targets, stop scraping and writes, wait for remote write, and write
//! the head to blocks and upload them, unless it stays for a restart. Then finish the WAL archive or copy the blocks to the remaining nodes,
//! announce the exit, stop serving, sync the WAL, and replace it with
//! checkpoints, which the next start reads faster. Each step has a timeout, and a failed step does not stop
//! the rest. A second signal ends the process immediately. While the node waits, it already copies finished
//! blocks, so that less is missing if the shutdown is aborted.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use actix_web::dev::ServerHandle;
use futures::FutureExt;
use koios_actors::actix_ext::shutdown::{StepResult, run_step};
use koios_actors::actix_ext::{Mailbox, NodeRuntime};
use koios_actors::cluster::departure::DepartureHandle;
use koios_actors::cluster::{Membership, SetState};
use koios_actors::compaction::CompactionStop;
use koios_actors::ingest::remote_write::RemoteWriteQueues;
use koios_actors::ingest::scrape::StopAllJobs;
use koios_actors::ingest::scrape::discovery::Discovery;
use koios_actors::ingest::{Checkpoint, ShardRouter, SyncWal};
use koios_actors::upload::{BlockUploader, CutAll, FinishArchive, WalArchiver};
use koios_cluster::{EventLog, Gossip, NodeState};
use koios_http::Readiness;
use koios_notifier::Notifier;

/// Everything that the shutdown needs.
pub struct DrainContext {
    pub runtime: Arc<NodeRuntime>,
    pub router: ShardRouter,
    pub notifier: Arc<Notifier>,
    pub gossip: Arc<Gossip>,
    pub gossip_interval: Duration,
    pub membership: Mailbox<Membership>,
    pub discovery: Mailbox<Discovery>,
    pub queues: Arc<RemoteWriteQueues>,
    pub uploader: Mailbox<BlockUploader>,
    /// `None` if there is no WAL archive.
    pub archiver: Option<Mailbox<WalArchiver>>,
    /// Compaction of the shared bucket.
    pub shared_compaction: CompactionStop,
    pub http: ServerHandle,
    pub events: Arc<EventLog>,
    /// The permission to stop, and copies on the remaining nodes.
    pub departure: DepartureHandle,
    pub copies: Arc<koios_block_copies::CopyExchange>,
}

const CUT_TIMEOUT: Duration = Duration::from_secs(120);
const STEP_TIMEOUT: Duration = Duration::from_secs(10);
/// The checkpoint is small after the head was written to blocks. Otherwise it contains the whole head.
const CHECKPOINT_TIMEOUT: Duration = Duration::from_secs(30);

/// The last step, also after a second signal. A thread that waits for a disk does not keep the process alive.
pub async fn stop_threads(runtime: &Arc<NodeRuntime>) {
    let stopping = runtime.clone();
    let stopped = runtime.net.spawn_blocking(move || stopping.arbiters.stop());
    run_step("stop the threads", STEP_TIMEOUT, async { Ok(stopped.await?) }).await;
}

impl DrainContext {
    /// Runs all steps.
    pub async fn run(self) {
        let copy_limit = self.departure.wait_to_stop().await;
        self.runtime.readiness.store(Readiness::Stopping as u8, Ordering::Release);
        // Another node takes over its groups and starts unfinished merges again.
        self.shared_compaction.stop();
        // Gossip needs two intervals to spread the news. A node without peers does not wait. Peers without
        // heartbeats count too, because they may only be new or slow.
        let view = self.gossip.view();
        let alone = view.peers().all(|m| m.has_left());
        let news = if alone { Duration::ZERO } else { self.gossip_interval * 2 };
        run_step("tell peers", STEP_TIMEOUT, self.announce(NodeState::Draining, news)).await;
        run_step("stop scraping", 3 * STEP_TIMEOUT, self.stop_scraping()).await;
        run_step("send the waiting samples", CUT_TIMEOUT, self.queues.stop().map(Ok)).await;
        if self.departure.keeps_head().await {
            tracing::info!("the head stays on the disk for the restart; other nodes have its samples");
        } else {
            run_step("write the head to a block and upload it", CUT_TIMEOUT, self.upload_head()).await;
        }
        if let Some(archiver) = &self.archiver {
            let finish = async { Ok(archiver.ask(FinishArchive, STEP_TIMEOUT).await??) };
            run_step("finish the WAL archive", STEP_TIMEOUT, finish).await;
        }
        if let Some(limit) = copy_limit {
            let copy = async { Ok(self.departure.hand_over_blocks(limit).await?) };
            run_step("copy blocks to the remaining nodes", limit + STEP_TIMEOUT, copy).await;
        }
        let kept = async { Ok(self.copies.hand_over_kept(copy_limit.is_some()).await?) };
        run_step("pass on what an undo needs", copy_limit.unwrap_or(STEP_TIMEOUT), kept).await;
        run_step("send the waiting alerts", STEP_TIMEOUT, self.notifier.stop().map(Ok)).await;
        run_step("leave", STEP_TIMEOUT, self.announce(NodeState::Leaving, news)).await;
        // Open event streams would prevent the server from stopping.
        self.events.close();
        run_step("stop serving", STEP_TIMEOUT, self.http.stop(true).map(Ok)).await;
        run_step("sync the WAL", STEP_TIMEOUT, self.sync_wals()).await;
        run_step("checkpoint", CHECKPOINT_TIMEOUT, self.checkpoint()).await;
        self.gossip.stop();
        self.runtime.stop_actors();
    }

    /// Publishes a state, and gives gossip the time `spread` to pass it on.
    async fn announce(&self, state: NodeState, spread: Duration) -> StepResult {
        self.membership.ask(SetState(state), STEP_TIMEOUT).await?;
        tokio::time::sleep(spread).await;
        Ok(())
    }

    async fn stop_scraping(&self) -> StepResult {
        let unfinished = loop {
            match self.discovery.ask(StopAllJobs, STEP_TIMEOUT).await? {
                Some(unfinished) => break unfinished,
                None => tokio::time::sleep(self.gossip_interval / 2).await,
            }
        };
        // Without its staleness markers, a series would count beside its successor. A scrape would have only its other copy.
        if tokio::time::timeout(STEP_TIMEOUT / 2, unfinished.closed()).await.is_err() {
            tracing::warn!(
                targets = unfinished.receiver_count(),
                "stopping before all scrapes and staleness markers are written; queries may show ended series until the lookback has passed"
            );
        }
        self.router.close();
        Ok(())
    }

    async fn upload_head(&self) -> StepResult {
        let report = self.uploader.ask(CutAll, CUT_TIMEOUT).await??;
        tracing::info!(blocks = report.blocks.len(), samples = report.samples, "head uploaded");
        Ok(self.departure.end_unreplicated_ranges().await?)
    }

    async fn sync_wals(&self) -> StepResult {
        for shard in self.router.shards() {
            shard.ask(SyncWal, STEP_TIMEOUT).await??;
        }
        Ok(())
    }

    /// Replaces the WAL of every shard with a checkpoint, all shards in parallel. If that fails, the shard keeps its WAL,
    /// which has the same data.
    async fn checkpoint(&self) -> StepResult {
        let writes = self.router.shards().iter().map(|shard| async {
            let job = shard.ask(Checkpoint, STEP_TIMEOUT).await??;
            self.runtime.pool.run(move || job.run()).await??;
            Ok(())
        });
        futures::future::join_all(writes).await.into_iter().collect()
    }
}
