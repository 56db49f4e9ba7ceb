//! Group commit: one thread per shard syncs the WAL for all waiting writers.
//!
//! A sync takes as long for one batch as for a hundred. Writers that arrive while a sync is running share the
//! next one. An arbiter never waits for the disk. Bound: 1,024 waiting writers; further ones get an error.
//! After a failed sync the storage engine closes the WAL: all waiting writers get the error. A panic during a sync
//! counts as such a failure. After any other panic the writers of that group get an error, and the thread goes on.

use std::sync::Arc;

use koios_heads::IngestError;
use koios_runtime::{AskError, Tasks};
use koios_telemetry::Summary;
use koios_tsdb::{Lsn, WalSyncer};
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::mpsc::{Receiver, Sender, channel};
use tokio::sync::{Mutex, oneshot};

/// Most writers that wait for a sync.
pub const WAITERS_MAX: usize = 1024;

struct CommitWaiter {
    /// `None` needs no sync and no result.
    lsn: Option<Lsn>,
    reply: oneshot::Sender<Result<(), IngestError>>,
}

/// Handle to a sync thread. The thread ends when the last handle is dropped.
#[derive(Clone)]
pub struct GroupCommitter {
    queue: Sender<CommitWaiter>,
}

impl GroupCommitter {
    /// Starts the sync thread for the WAL of a shard.
    ///
    /// # Errors
    /// When the operating system cannot start a thread.
    pub fn start(tasks: &Tasks, syncer: WalSyncer, durations: Summary) -> std::io::Result<Self> {
        let (queue, waiters) = channel(WAITERS_MAX);
        let state = (Arc::new(Mutex::new(waiters)), syncer, durations);
        tasks.supervise_on_thread("wal-sync", state, |(waiters, syncer, durations)| async move {
            run(&mut *waiters.lock().await, &syncer, &durations).await;
        })?;
        Ok(Self { queue })
    }

    /// Waits until everything up to `lsn` is on disk.
    ///
    /// # Errors
    /// When the sync failed, or too many writers wait.
    pub async fn wait_durable(&self, lsn: Lsn) -> Result<(), IngestError> {
        self.wait(Some(lsn)).await
    }

    /// Waits until the running sync has ended, whatever its result.
    pub async fn wait_for_running(&self) {
        let _ = self.wait(None).await;
    }

    async fn wait(&self, lsn: Option<Lsn>) -> Result<(), IngestError> {
        let (reply, done) = oneshot::channel();
        match self.queue.try_send(CommitWaiter { lsn, reply }) {
            Ok(()) => done.await.unwrap_or(Err(AskError::Down { actor: "wal-sync" }.into())),
            Err(TrySendError::Full(_)) => {
                Err(AskError::Overloaded { actor: "wal-sync", bound: WAITERS_MAX }.into())
            }
            Err(TrySendError::Closed(_)) => Err(AskError::Down { actor: "wal-sync" }.into()),
        }
    }
}

async fn run(waiters: &mut Receiver<CommitWaiter>, syncer: &WalSyncer, durations: &Summary) {
    let mut group = Vec::new();
    while waiters.recv_many(&mut group, WAITERS_MAX).await > 0 {
        let mut outcome = None;
        for w in group.drain(..) {
            let Some(lsn) = w.lsn else { continue };
            let sync = || durations.time(|| syncer.sync()).map_err(IngestError::from);
            let result = match outcome.get_or_insert_with(sync) {
                Ok(durable) if *durable >= lsn => Ok(()),
                Ok(durable) => Err(IngestError::Storage(format!(
                    "WAL synced up to {}, but {} is needed",
                    durable.0, lsn.0
                ))),
                Err(e) => Err(e.clone()),
            };
            let _ = w.reply.send(result);
        }
    }
}
