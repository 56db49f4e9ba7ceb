//! The shutdown sequence of a node after SIGTERM.
//!
//! Steps: wait until no other node is leaving (`DepartureHandle`), release the compaction of a shared
//! bucket, notify the peers, hand over the targets, stop scraping and writes, and write the head to blocks
//! and upload them. Then delete the WAL archive or copy the blocks to the remaining nodes,
//! announce the exit, stop serving, sync the WAL, and replace it with
//! checkpoints, which the next start reads faster. Each step has a timeout, and a failed step does not stop
//! the rest. A second signal ends the process immediately. While the node waits, it already copies finished
//! blocks, so that less is missing if the shutdown is aborted.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use actix_web::dev::ServerHandle;
use futures::FutureExt;
use koios_actors::actix_ext::{Mailbox, NodeRuntime, ShutdownSequence};
use koios_actors::cluster::departure::DepartureHandle;
use koios_actors::cluster::{Membership, SetState};
use koios_actors::compaction::shared_bucket::CompactionStop;
use koios_actors::ingest::scrape::StopAllJobs;
use koios_actors::ingest::scrape::discovery::Discovery;
use koios_actors::ingest::{Checkpoint, ShardRouter, SyncWal};
use koios_actors::upload::{BlockUploader, CutAll, FinishArchive, WalArchiver};
use koios_cluster::{EventLog, Gossip, NodeState};
use koios_http::Readiness;
use koios_notifier::Notifier;
use koios_scheduler::ComputePool;

/// Everything that the shutdown needs.
pub struct DrainContext {
    pub runtime: Arc<NodeRuntime>,
    pub router: ShardRouter,
    pub notifier: Arc<Notifier>,
    pub gossip: Arc<Gossip>,
    pub gossip_interval: Duration,
    pub membership: Mailbox<Membership>,
    pub discovery: Mailbox<Discovery>,
    pub uploader: Mailbox<BlockUploader>,
    /// `None` if there is no WAL archive.
    pub archiver: Option<Mailbox<WalArchiver>>,
    /// Compaction of the shared bucket.
    pub shared_compaction: CompactionStop,
    pub http: ServerHandle,
    pub events: Arc<EventLog>,
    /// The permission to stop, and copies on the remaining nodes.
    pub departure: DepartureHandle,
}

const CUT_TIMEOUT: Duration = Duration::from_secs(120);
const STEP_TIMEOUT: Duration = Duration::from_secs(10);
/// The checkpoint is small after the head was written to blocks. If that failed, it contains the whole head.
const CHECKPOINT_TIMEOUT: Duration = Duration::from_secs(30);

impl DrainContext {
    /// Runs all steps.
    pub async fn run(self) {
        let copy_limit = self.departure.wait_for_turn().await;
        self.runtime.readiness.store(Readiness::Stopping as u8, Ordering::Release);
        // Another node takes over its groups and starts unfinished merges again.
        self.shared_compaction.stop();
        // Gossip needs two intervals to spread the news. A node without peers does not wait. Peers without
        // heartbeats count too, because they may only be new or slow.
        let view = self.gossip.view();
        let alone = !view.members.values().any(|m| m.name != view.me && m.shown_state() != "left");
        let news = if alone { Duration::ZERO } else { self.gossip_interval * 2 };
        let mut drain = ShutdownSequence::new();
        drain.step(
            "tell peers",
            STEP_TIMEOUT,
            announce_state(self.membership.clone(), NodeState::Draining, news),
        );
        let (discovery, router) = (self.discovery.clone(), self.router.clone());
        drain.step("stop scraping", STEP_TIMEOUT, async move {
            discovery.ask(StopAllJobs, STEP_TIMEOUT).await.map_err(|e| e.to_string())?;
            router.close();
            Ok(())
        });
        let (uploader, departure) = (self.uploader.clone(), self.departure.clone());
        drain.step("write the head to a block and upload it", CUT_TIMEOUT, async move {
            let report = uploader.ask(CutAll, CUT_TIMEOUT).await.map_err(|e| e.to_string())??;
            tracing::info!(blocks = report.blocks.len(), samples = report.samples, "head uploaded");
            departure.end_single_copies().await.map_err(|e| e.to_string())
        });
        if let Some(archiver) = self.archiver.clone() {
            drain.step("finish the WAL archive", STEP_TIMEOUT, async move {
                Ok(archiver.ask(FinishArchive, STEP_TIMEOUT).await.map_err(|e| e.to_string())??)
            });
        }
        if let Some(limit) = copy_limit {
            let departure = self.departure.clone();
            drain.step("copy blocks to the remaining nodes", limit + STEP_TIMEOUT, async move {
                departure.hand_over_blocks(limit).await.map_err(|e| e.to_string())
            });
        }
        let notifier = self.notifier.clone();
        drain.step("send the waiting alerts", STEP_TIMEOUT, async move { notifier.stop().map(Ok).await });
        drain.step("leave", STEP_TIMEOUT, announce_state(self.membership.clone(), NodeState::Leaving, news));
        let (http, events) = (self.http.clone(), self.events.clone());
        drain.step("stop serving", STEP_TIMEOUT, async move {
            // Open event streams would prevent the server from stopping.
            events.close();
            http.stop(true).await;
            Ok(())
        });
        let router = self.router.clone();
        drain.step("sync the WAL", STEP_TIMEOUT, async move {
            for shard in router.shards() {
                shard
                    .ask(SyncWal, STEP_TIMEOUT)
                    .await
                    .map_err(|e| e.to_string())?
                    .map_err(|e| e.to_string())?;
            }
            Ok(())
        });
        let (router, pool) = (self.router.clone(), self.runtime.pool.clone());
        drain.step("checkpoint", CHECKPOINT_TIMEOUT, checkpoint(router, pool));
        drain.run().await;
        self.gossip.stop();
        self.runtime.stop_actors();
    }
}

async fn announce_state(
    membership: Mailbox<Membership>,
    state: NodeState,
    then: Duration,
) -> Result<(), String> {
    membership.ask(SetState(state), STEP_TIMEOUT).await.map_err(|e| e.to_string())?;
    tokio::time::sleep(then).await;
    Ok(())
}

/// Replaces the WAL of every shard with a checkpoint, all shards in parallel. If that fails, the shard keeps
/// its WAL, which has the same data.
async fn checkpoint(router: ShardRouter, pool: ComputePool) -> Result<(), String> {
    let mut writing = tokio::task::JoinSet::new();
    for shard in router.shards() {
        let (shard, pool) = (shard.clone(), pool.clone());
        writing.spawn(async move {
            let begun = shard.ask(Checkpoint, STEP_TIMEOUT).await.map_err(|e| e.to_string())?;
            let job = begun.map_err(|e| e.to_string())?;
            let written = pool.run(move || job.run()).await.map_err(|e| e.to_string())?;
            written.map(|_| ()).map_err(|e| e.to_string())
        });
    }
    let mut outcome = Ok(());
    while let Some(written) = writing.join_next().await {
        outcome = outcome.and(written.unwrap_or_else(|e| Err(e.to_string())));
    }
    outcome
}
