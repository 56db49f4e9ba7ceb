//! SharedCompactor: schedules the compaction rounds on a bucket that other nodes use too.
//!
//! Messages: `RoundDue` from its timer, and `RoundFinished`. A round runs every minute, and more often if blocks are
//! short. The work on groups runs on the network runtime and the compute pool and may take longer than a round. After
//! a panic the supervisor starts the actor again. Running work continues with its leases and still counts for the
//! limit of groups, and the next round finds unfinished work.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use actix::{Actor, ActorFutureExt, AsyncContext, Context, Handler, Message, WrapFuture};
use koios_bucket_compaction::SharedCompactorSetup;
use koios_bucket_compaction::shared_bucket::group_runs::RunningWork;
use koios_bucket_compaction::shared_bucket::scheduler::{CompactionScheduler, round_interval_ms};
use koios_objstore::BucketAccess;
use tokio::task::JoinError;

use crate::actix_ext::{ExitGuard, Mailbox, NodeRuntime};

/// Bound of the mailbox. Only the actor itself sends messages.
const BOUND: usize = 1;

/// Stops the compaction of the shared bucket.
#[derive(Clone, Default)]
pub struct CompactionStop(Arc<AtomicBool>);

impl CompactionStop {
    /// Stops running merges after the current series and releases the leases.
    pub fn stop(&self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Owns what a node has seen of the blocks and leases in the bucket, and lends it to one round at a time.
pub struct SharedCompactor {
    setup: Arc<SharedCompactorSetup>,
    running: Arc<RunningWork>,
    /// `None` before the first round, during a round, and after one that panicked.
    scheduler: Option<CompactionScheduler>,
    _exit_guard: ExitGuard,
}

impl SharedCompactor {
    /// Starts the actor when the bucket is writable. Only then is it known whether the store has conditional writes.
    pub fn start(runtime: Arc<NodeRuntime>, setup: SharedCompactorSetup) -> CompactionStop {
        let _ = std::fs::remove_dir_all(&setup.worker.scratch);
        let stop = CompactionStop(setup.worker.stop.clone());
        actix::spawn(async move {
            let bucket = &setup.worker.bucket;
            bucket.wait_for_access(BucketAccess::Writable).await;
            bucket.wait_for_installation().await;
            if !bucket.is_conditional() && !setup.is_only_node {
                let why = "the object store does not support conditional writes. Set koios.compact.only_node to \
                     the one node that should compact";
                tracing::warn!(err = %why, "compaction is off on this node");
            } else if !setup.worker.stop.load(Ordering::Relaxed) {
                let running = Arc::new(RunningWork::new(setup.config.at_once));
                let setup = Arc::new(setup);
                runtime.start_actor(
                    &Mailbox::new("shared-compactor", BOUND),
                    "background",
                    move |exit_guard| Self {
                        setup: setup.clone(),
                        running: running.clone(),
                        scheduler: None,
                        _exit_guard: exit_guard,
                    },
                );
            }
        });
        stop
    }

    fn schedule_round(&self, ctx: &mut Context<Self>) {
        let interval_ms = round_interval_ms(self.setup.block_range_ms, self.setup.leases.ttl_ms);
        ctx.notify_later(RoundDue, Duration::from_millis(interval_ms));
    }
}

impl Actor for SharedCompactor {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Context<Self>) {
        self.schedule_round(ctx);
    }
}

/// The pause after the last round is over.
#[derive(Message)]
#[rtype(result = "()")]
struct RoundDue;

impl Handler<RoundDue> for SharedCompactor {
    type Result = ();

    fn handle(&mut self, _: RoundDue, ctx: &mut Context<Self>) {
        let new = || CompactionScheduler::new(self.setup.clone(), self.running.clone());
        let mut scheduler = self.scheduler.take().unwrap_or_else(new);
        let round = self.setup.leases.net.spawn(async move {
            scheduler.run_round().await;
            scheduler
        });
        ctx.spawn(round.into_actor(self).map(|joined, _, ctx| ctx.notify(RoundFinished(joined))));
    }
}

/// A round has started the work on its groups, and returns the scheduler unless it panicked.
#[derive(Message)]
#[rtype(result = "()")]
struct RoundFinished(Result<CompactionScheduler, JoinError>);

impl Handler<RoundFinished> for SharedCompactor {
    type Result = ();

    fn handle(&mut self, RoundFinished(joined): RoundFinished, ctx: &mut Context<Self>) {
        match joined {
            Ok(scheduler) => self.scheduler = Some(scheduler),
            Err(e) => tracing::error!(err = %e, "internal error in a compaction round"),
        }
        self.schedule_round(ctx);
    }
}
