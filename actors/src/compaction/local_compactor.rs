//! LocalCompactor: schedules compaction and retention of the local bucket.
//!
//! A round runs every minute, and on request. Messages: `CompactNow`,
//! `CleanTombstones` and `SnapshotBlocks`; they run one after the other. A running merge stops for a deletion
//! and starts again after it. Bound: 8 messages. After a panic the supervisor starts the actor again, and the
//! next round continues unfinished work.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use actix::{Actor, ActorFutureExt, AsyncContext, Context, Handler, Message, ResponseFuture, WrapFuture};
use koios_bucket_compaction::LocalBucket;
use koios_bucket_compaction::local_round::CompactionReport;
use koios_model::BlockId;
use koios_node_storage::StorageError;

use crate::actix_ext::{BoundedMessage, ExitGuard, Mailbox, NodeRuntime, respond_later};

/// Bound of the mailbox.
const BOUND: usize = 8;
/// The first round starts soon, because it finds damaged blocks.
const FIRST_CHECK_DELAY: Duration = Duration::from_secs(5);

/// Runs the rounds on the local bucket, and the changes that operators request.
pub struct LocalCompactor {
    blocks: Arc<LocalBucket>,
    _exit_guard: ExitGuard,
}

impl LocalCompactor {
    /// A mailbox, without an actor yet.
    pub fn mailbox() -> Mailbox<Self> {
        Mailbox::new("compactor", BOUND)
    }

    /// Starts the compactor of this bucket.
    pub fn start(runtime: &NodeRuntime, mailbox: &Mailbox<Self>, bucket: &Arc<LocalBucket>) {
        let blocks = bucket.clone();
        runtime.start_actor(mailbox, "background", move |exit_guard| Self {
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
            // The round has reported its own errors.
            if let Err(e) = joined {
                tracing::error!(err = %e, "internal error during compaction");
            }
            tick(ctx, me.blocks.round_interval());
        });
        ctx.spawn(done);
    });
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
