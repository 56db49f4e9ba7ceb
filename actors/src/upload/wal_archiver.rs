//! WalArchiver: keeps a copy of this node's WAL in the bucket (`koios_wal_archive::archiver`).
//!
//! Message: `FinishArchive` (at shutdown). Every second, and when a push waits, the actor checks whether an upload is due.
//! Bound: 4 messages.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use actix::{Actor, ActorFutureExt, AsyncContext, Context, Handler, Message, ResponseFuture, WrapFuture};
use koios_node_storage::StorageError;
use koios_runtime::until_tick;
use koios_wal_archive::WalArchiverSetup;
use koios_wal_archive::archiver::ArchiverState;
use tokio::sync::Mutex;

use crate::actix_ext::{BoundedMessage, ExitGuard, Mailbox, NodeRuntime, respond_later};

/// Bound of the mailbox.
const BOUND: usize = 4;
/// Time between checks whether an upload is due.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Uploads the WAL at intervals.
pub struct WalArchiver {
    setup: Arc<WalArchiverSetup>,
    /// Outlives a restart, so that the next upload waits for one that still runs.
    state: Arc<Mutex<ArchiverState>>,
    _exit_guard: ExitGuard,
}

impl WalArchiver {
    /// Starts the actor.
    pub fn start(runtime: &NodeRuntime, setup: WalArchiverSetup) -> Mailbox<Self> {
        setup.begin();
        let setup = Arc::new(setup);
        let state = Arc::new(Mutex::default());
        let mailbox = Mailbox::new("wal-archiver", BOUND);
        runtime.start_actor(&mailbox, "background", move |exit_guard| Self {
            setup: setup.clone(),
            state: state.clone(),
            _exit_guard: exit_guard,
        });
        mailbox
    }
}

impl Actor for WalArchiver {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Context<Self>) {
        schedule_archive(self, ctx);
    }
}

fn schedule_archive(me: &WalArchiver, ctx: &mut Context<WalArchiver>) {
    let every = Duration::from_millis((me.setup.interval_ms / 4).max(1) as u64).min(CHECK_INTERVAL);
    let pushes = me.setup.storage.heads.pushes.clone();
    let pause = async move { tokio::time::timeout(until_tick(every), pushes.awaited()).await };
    ctx.spawn(pause.into_actor(me).map(|_, me, ctx| {
        let (setup, state) = (me.setup.clone(), me.state.clone());
        let work =
            me.setup.storage.net.spawn(async move { setup.archive_if_due(&mut *state.lock().await).await });
        ctx.spawn(work.into_actor(me).map(|joined, me, ctx| {
            let outcome = joined.unwrap_or_else(|e| Err(e.into()));
            me.setup.stats.failures.fetch_add(outcome.is_err().into(), Relaxed);
            if !matches!(outcome, Ok(false)) {
                me.setup.report(outcome.as_ref().err());
                koios_telemetry::log_state!(outcome.err(), "WAL archive failed, will retry");
            }
            schedule_archive(me, ctx);
        }));
    }));
}

/// Sent at the end of a shutdown. Deletes the archive if the head is in the bucket, otherwise uploads the
/// rest of the WAL.
#[derive(Message)]
#[rtype(result = "Result<(), StorageError>")]
pub struct FinishArchive;

impl Handler<BoundedMessage<FinishArchive>> for WalArchiver {
    type Result = ResponseFuture<Result<(), StorageError>>;

    fn handle(&mut self, m: BoundedMessage<FinishArchive>, _: &mut Context<Self>) -> Self::Result {
        let (setup, state) = (self.setup.clone(), self.state.clone());
        let work = async move { setup.finish(&mut *state.lock().await).await };
        respond_later(&self.setup.storage.net, m.permit, work)
    }
}

#[cfg(test)]
mod tests;
