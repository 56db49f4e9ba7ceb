//! ShardActor: owns one part of the head and its WAL.
//!
//! Messages: `Append` (a batch), `AwaitAppends`, `AppendExemplars`, `AppendMetadata`, `DeleteSamples`, `RefuseBefore`, `EndCut`,
//! `SetHeadLimits`, `Truncate`, `Checkpoint`, `GetWalSyncer`, `SyncWal`, `CheckWal`, and that of `snapshots`. An append is
//! acknowledged when it is as durable as the configured sync mode promises. Truncation and large appends
//! (`large_append`) run in small steps, so that other messages are handled in between.
//! After a failed sync the actor repairs the WAL by itself. It publishes its `HeadView` in `HeadViews`;
//! queries do not use the mailbox. Bound: 128 messages. After a panic the supervisor opens the shard again
//! from its WAL, which has everything that was acknowledged.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use actix::{Actor, ActorFutureExt, AsyncContext, Context, Handler, Message, ResponseFuture, WrapFuture};
use koios_heads::large_append::{LargeAppend, part_len};
use koios_heads::{HeadViews, IngestError};
use koios_model::metadata::MetricMetadata;
use koios_remote_write_queue::ArrivalLog;
use koios_runtime::{AskError, Tasks};
use koios_telemetry::Summary;
use koios_tsdb::{
    AppendBatch, AppendResult, CheckpointJob, EndedSeries, ExemplarAppendResult, ExemplarEntry, HeadDeletion,
    SeriesKey, Shard, SyncMode, TruncateReport, TsdbError, WalSyncer,
};
use tokio::sync::oneshot;

use super::group_commit::GroupCommitter;
use crate::actix_ext::{BoundedMessage, ExitGuard};

/// Time between checks whether the WAL needs a repair.
const REPAIR_INTERVAL: Duration = Duration::from_secs(2);
/// Bound of the mailbox of a shard.
pub const BOUND: usize = 128;

/// The actor that makes all changes to one shard of the head.
pub struct ShardActor {
    number: usize,
    shard: Result<(Shard, GroupCommitter), String>,
    /// Durations of the syncs of the WAL.
    syncs: Summary,
    tasks: Tasks,
    /// The batches that are being appended in parts.
    large: VecDeque<(LargeAppend, oneshot::Sender<Result<AppendResult, IngestError>>)>,
    arrivals: Option<Arc<ArrivalLog>>,
    _exit_guard: ExitGuard,
}

impl ShardActor {
    /// Opens the shard and publishes its view. If the shard cannot be opened, every message fails with the
    /// reason.
    pub fn new(
        number: usize,
        open: impl FnOnce() -> Result<Shard, TsdbError>,
        heads: &Arc<HeadViews>,
        tasks: Tasks,
        exit_guard: ExitGuard,
    ) -> Self {
        let syncs = heads.wal_metrics.syncs.clone();
        let shard = open().map_err(|e| e.to_string()).and_then(|mut shard| {
            heads.all().iter().for_each(|earlier| shard.continue_after(&earlier[number]));
            let committer = GroupCommitter::start(&tasks, shard.syncer(), syncs.clone())
                .map_err(|e| format!("cannot start the thread that syncs the WAL: {e}"))?;
            heads.publish(number, shard.view());
            Ok((shard, committer))
        });
        if let Err(why) = &shard {
            tracing::error!(shard = number, err = why, "cannot open a shard of the head; writes to it fail");
        }
        let arrivals = heads.arrivals.get().cloned();
        Self { number, shard, syncs, tasks, large: VecDeque::new(), arrivals, _exit_guard: exit_guard }
    }

    /// Passes samples that have become readable on to remote write.
    fn log_arrival(&self, batch: &AppendBatch, result: &AppendResult) {
        if let Some(log) = &self.arrivals {
            let (shard, slot) =
                (self.number as u16, batch.reserve.map(|scrape| scrape.slot).unwrap_or_default());
            if !result.zeros.is_empty() {
                let (refs, zeros): (Vec<_>, Vec<_>) = result.zeros.iter().cloned().unzip();
                log.add_samples(shard, slot, &zeros, &AppendResult { refs, ..AppendResult::default() });
            }
            log.add_samples(shard, slot, &batch.entries, result);
        }
    }

    /// After a failed sync: writes the WAL again on a separate thread, and retries later if that fails. Reads
    /// continue meanwhile.
    fn repair_wal(&mut self, ctx: &mut Context<Self>) {
        ctx.run_later(REPAIR_INTERVAL, |me, ctx| {
            let number = me.number;
            let Ok((shard, _)) = &mut me.shard else { return };
            if !shard.is_poisoned() {
                return me.repair_wal(ctx);
            }
            let job = match shard.begin_repair() {
                Ok(job) => job,
                Err(e) => {
                    me.log_repair(Some(e.to_string()));
                    return me.repair_wal(ctx);
                }
            };
            let (reply, done) = oneshot::channel();
            let work = move || drop(reply.send(job.run().map_err(|e| e.to_string())));
            if let Err(e) = std::thread::Builder::new().name(format!("wal-repair-{number}")).spawn(work) {
                me.log_repair(Some(format!("cannot start a thread: {e}")));
            }
            ctx.spawn(done.into_actor(me).map(move |rewritten, me, ctx| {
                match rewritten.unwrap_or_else(|_| Err("the thread ended".to_owned())) {
                    Ok(report) => me.finish_repair(report.series),
                    Err(why) => me.log_repair(Some(why)),
                }
                me.repair_wal(ctx);
            }));
        });
    }

    /// In the sync mode `interval`: syncs regularly. A failed sync closes the WAL, and `repair_wal` repairs
    /// it.
    fn sync_at_intervals(&self, ctx: &mut Context<Self>) {
        let Ok((shard, _)) = &self.shard else { return };
        let SyncMode::Interval(every) = shard.sync_mode() else { return };
        ctx.run_later(every, |me, ctx| {
            let Ok((shard, committer)) = &me.shard else { return };
            let (lsn, committer) = (shard.lsn(), committer.clone());
            let synced = async move { committer.wait_durable(lsn).await };
            ctx.spawn(synced.into_actor(me).map(|_, me, ctx| me.sync_at_intervals(ctx)));
        });
    }

    fn log_repair(&self, error: Option<String>) {
        koios_telemetry::log_state!(error, "could not repair the WAL, will retry", shard = self.number);
    }

    fn finish_repair(&mut self, series: u64) {
        let Ok((shard, committer)) = &mut self.shard else { return };
        // The WAL of the old sync thread stays closed.
        match GroupCommitter::start(&self.tasks, shard.syncer(), self.syncs.clone()) {
            Ok(new) => {
                *committer = new;
                shard.end_repair();
                self.log_repair(None);
                tracing::info!(
                    shard = self.number,
                    series,
                    "WAL repaired after a failed sync; accepting writes again"
                );
            }
            Err(e) => self.log_repair(Some(format!("cannot start the thread that syncs the WAL: {e}"))),
        }
    }

    pub(super) fn open_shard(&mut self) -> Result<(&mut Shard, &GroupCommitter), IngestError> {
        let number = self.number;
        match &mut self.shard {
            Ok((shard, committer)) => Ok((shard, committer)),
            Err(why) => Err(IngestError::Storage(format!("shard {number} is closed: {why}"))),
        }
    }
}

impl Actor for ShardActor {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Context<Self>) {
        self.repair_wal(ctx);
        self.sync_at_intervals(ctx);
    }
}

/// Appends a batch. Responds when it is durable.
#[derive(Message)]
#[rtype(result = "Result<AppendResult, IngestError>")]
pub struct Append(pub AppendBatch);

impl Handler<BoundedMessage<Append>> for ShardActor {
    type Result = ResponseFuture<Result<AppendResult, IngestError>>;

    fn handle(&mut self, m: BoundedMessage<Append>, ctx: &mut Context<Self>) -> Self::Result {
        let permit = m.permit;
        let wait = self
            .open_shard()
            .map(|(shard, committer)| (shard.sync_mode() == SyncMode::Batch).then(|| committer.clone()));
        let appended = match m.body.0 {
            large if part_len(&large.entries) < large.entries.len() => Err(self.append_in_parts(large, ctx)),
            batch => {
                let appended = self.open_shard().and_then(|(shard, _)| Ok(shard.append(&batch)?));
                Ok(appended.inspect(|result| self.log_arrival(&batch, result)))
            }
        };
        Box::pin(async move {
            let (wait, appended) = match appended {
                Ok(appended) => (wait?, appended?),
                Err(later) => (wait?, later.await.unwrap_or(Err(AskError::Down { actor: "shard" }.into()))?),
            };
            if let Some(committer) = wait {
                committer.wait_durable(appended.lsn).await?;
            }
            drop(permit);
            Ok(appended)
        })
    }
}

impl ShardActor {
    /// Begins to append a large batch, or puts it behind others. The result comes later.
    fn append_in_parts(
        &mut self,
        batch: AppendBatch,
        ctx: &mut Context<Self>,
    ) -> oneshot::Receiver<Result<AppendResult, IngestError>> {
        let (reply, later) = oneshot::channel();
        self.large.push_back((LargeAppend::new(batch), reply));
        if self.large.len() == 1 {
            self.append_next_part(ctx);
        }
        later
    }

    fn append_next_part(&mut self, ctx: &mut Context<Self>) {
        let Some((mut large, reply)) = self.large.pop_front() else { return };
        let step = self.open_shard().and_then(|(shard, _)| Ok(large.step(shard)?));
        if !matches!(step, Ok(false)) {
            self.log_arrival(&large.batch, &large.done);
        }
        match step {
            Ok(false) => self.large.push_front((large, reply)),
            Ok(true) => drop(reply.send(Ok(large.done))),
            Err(e) => drop(reply.send(Err(e))),
        }
        if !self.large.is_empty() {
            // The messages that are waiting come first.
            let next = tokio::task::yield_now().into_actor(self);
            ctx.spawn(next.map(|(), me, ctx| me.append_next_part(ctx)));
        }
    }
}

/// Responds when everything that was to be appended before is in the head.
#[derive(Message)]
#[rtype(result = "Result<(), IngestError>")]
pub struct AwaitAppends;

impl Handler<BoundedMessage<AwaitAppends>> for ShardActor {
    type Result = ResponseFuture<Result<(), IngestError>>;

    fn handle(&mut self, m: BoundedMessage<AwaitAppends>, ctx: &mut Context<Self>) -> Self::Result {
        let open = self.open_shard().map(drop);
        // An empty batch waits behind the others.
        let last = (!self.large.is_empty()).then(|| self.append_in_parts(AppendBatch::default(), ctx));
        Box::pin(async move {
            let _held = m.permit;
            open?;
            if let Some(last) = last {
                // If it cannot be appended, neither can the others be any more.
                let _ = last.await;
            }
            Ok(())
        })
    }
}

/// Appends exemplars. Responds without waiting for a sync: exemplars may be lost in a crash.
#[derive(Message)]
#[rtype(result = "Result<ExemplarAppendResult, IngestError>")]
pub struct AppendExemplars(pub Vec<ExemplarEntry>);

impl Handler<BoundedMessage<AppendExemplars>> for ShardActor {
    type Result = Result<ExemplarAppendResult, IngestError>;

    fn handle(&mut self, m: BoundedMessage<AppendExemplars>, _: &mut Context<Self>) -> Self::Result {
        let (shard, _) = self.open_shard()?;
        let (result, view) = (shard.append_exemplars(&m.body.0)?, shard.view());
        if let Some(log) = self.arrivals.as_ref().filter(|log| log.is_on() && result.stored > 0) {
            let is_accepted = |at: &usize| result.rejected.binary_search_by_key(at, |(at, _)| *at).is_err();
            let accepted = m.body.0.into_iter().enumerate().filter(|(at, _)| is_accepted(at));
            let with_labels = accepted.filter_map(|(_, entry)| match entry.series {
                SeriesKey::Ref(reference) => Some((view.series(reference)?.1, entry.exemplar)),
                SeriesKey::New(_, labels) => Some((labels, entry.exemplar)),
            });
            log.add_exemplars(&Vec::from_iter(with_labels));
        }
        Ok(result)
    }
}

/// Stores metric metadata. Responds with the number of changed families, without waiting for a sync.
#[derive(Message)]
#[rtype(result = "Result<usize, IngestError>")]
pub struct AppendMetadata(pub Vec<(String, MetricMetadata)>);

impl Handler<BoundedMessage<AppendMetadata>> for ShardActor {
    type Result = Result<usize, IngestError>;

    fn handle(&mut self, m: BoundedMessage<AppendMetadata>, _: &mut Context<Self>) -> Self::Result {
        let (shard, _) = self.open_shard()?;
        Ok(shard.append_metadata(&m.body.0)?.1)
    }
}

/// Deletes samples from the head. Responds with the number of affected series, once the deletion is durable.
#[derive(Message)]
#[rtype(result = "Result<u64, IngestError>")]
pub struct DeleteSamples(pub Arc<HeadDeletion>);

impl Handler<BoundedMessage<DeleteSamples>> for ShardActor {
    type Result = ResponseFuture<Result<u64, IngestError>>;

    fn handle(&mut self, m: BoundedMessage<DeleteSamples>, _: &mut Context<Self>) -> Self::Result {
        let deleted = self.open_shard().and_then(|(shard, committer)| {
            let done = shard.apply_deletion(&m.body.0)?;
            Ok((done, committer.clone()))
        });
        Box::pin(async move {
            let _held = m.permit;
            let (done, committer) = deleted?;
            committer.wait_durable(done.lsn).await?;
            Ok(done.series)
        })
    }
}

/// Applies the settings of a shard that a reload can change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Message)]
#[rtype(result = "Result<(), IngestError>")]
pub struct SetHeadLimits {
    /// Out-of-order window, milliseconds.
    pub out_of_order_window_ms: i64,
    /// Number of exemplars in this shard.
    pub exemplars_max: u32,
}

impl Handler<BoundedMessage<SetHeadLimits>> for ShardActor {
    type Result = Result<(), IngestError>;

    fn handle(&mut self, m: BoundedMessage<SetHeadLimits>, _: &mut Context<Self>) -> Self::Result {
        let (shard, _) = self.open_shard()?;
        Ok(shard.set_limits(m.body.out_of_order_window_ms, m.body.exemplars_max)?)
    }
}

/// Rejects samples older than this time from now on, because older samples are about to be written to a
/// block.
#[derive(Message)]
#[rtype(result = "Result<(), IngestError>")]
pub struct RefuseBefore(pub i64);

impl Handler<BoundedMessage<RefuseBefore>> for ShardActor {
    type Result = Result<(), IngestError>;

    fn handle(&mut self, m: BoundedMessage<RefuseBefore>, _: &mut Context<Self>) -> Self::Result {
        let (shard, _) = self.open_shard()?;
        shard.refuse_before(m.body.0);
        Ok(())
    }
}

/// Takes backlogs again for the times of `RefuseBefore`.
#[derive(Message)]
#[rtype(result = "()")]
pub struct EndCut;

impl Handler<BoundedMessage<EndCut>> for ShardActor {
    type Result = ();

    fn handle(&mut self, _: BoundedMessage<EndCut>, _: &mut Context<Self>) {
        self.shard.iter_mut().for_each(|(shard, _)| shard.end_cut());
    }
}

/// Removes samples from the head, in small steps; a block that is served must contain them. Returns the job
/// that truncates the WAL; run it on the compute pool.
#[derive(Message)]
#[rtype(result = "TruncateResult")]
pub enum Truncate {
    /// Samples older than this time, milliseconds.
    Before(i64),
    /// The same when the node is shutting down, so samples within the window for late ones are removed too. They are
    /// accepted again after the next start.
    AtStop(i64),
    /// Those of the ended series of all shards that the shard with this number has.
    Ended(Arc<[EndedSeries]>, usize),
}

/// What was removed, and the job that truncates the WAL.
pub type TruncateResult = Result<(TruncateReport, CheckpointJob), IngestError>;

impl Handler<BoundedMessage<Truncate>> for ShardActor {
    type Result = ResponseFuture<TruncateResult>;

    fn handle(&mut self, m: BoundedMessage<Truncate>, ctx: &mut Context<Self>) -> Self::Result {
        let (reply, done) = oneshot::channel();
        let begun = self.open_shard().and_then(|(shard, _)| {
            Ok(match m.body {
                Truncate::Before(t) => shard.begin_truncate(t),
                Truncate::AtStop(t) => shard.begin_flush(t),
                Truncate::Ended(all, number) => shard.begin_removal(&all[number]),
            }?)
        });
        match begun {
            Ok(()) => self.truncate_on(reply, ctx),
            Err(e) => drop(reply.send(Err(e))),
        }
        Box::pin(async move {
            let _held = m.permit;
            done.await.unwrap_or(Err(AskError::Down { actor: "shard" }.into()))
        })
    }
}

impl ShardActor {
    /// Runs one step. The next one follows after the messages that are waiting.
    fn truncate_on(&mut self, reply: oneshot::Sender<TruncateResult>, ctx: &mut Context<Self>) {
        match self.open_shard().and_then(|(shard, _)| Ok(shard.truncate_step()?)) {
            Ok(Some(done)) => drop(reply.send(Ok(done))),
            Ok(None) => {
                ctx.run_later(Duration::ZERO, move |me, ctx| me.truncate_on(reply, ctx));
            }
            Err(e) => drop(reply.send(Err(e))),
        }
    }
}

/// Starts a new WAL segment and returns the job that replaces all others by a checkpoint; run it on the
/// compute pool. Makes the start after a planned shutdown faster.
#[derive(Message)]
#[rtype(result = "Result<CheckpointJob, IngestError>")]
pub struct Checkpoint;

impl Handler<BoundedMessage<Checkpoint>> for ShardActor {
    type Result = Result<CheckpointJob, IngestError>;

    fn handle(&mut self, _: BoundedMessage<Checkpoint>, _: &mut Context<Self>) -> Self::Result {
        let (shard, _) = self.open_shard()?;
        Ok(shard.begin_checkpoint()?)
    }
}

/// Returns the handle to the WAL, for reading and archiving it. A repair after a failed sync replaces the
/// handle.
#[derive(Message)]
#[rtype(result = "Result<WalSyncer, IngestError>")]
pub struct GetWalSyncer;

impl Handler<BoundedMessage<GetWalSyncer>> for ShardActor {
    type Result = Result<WalSyncer, IngestError>;

    fn handle(&mut self, _: BoundedMessage<GetWalSyncer>, _: &mut Context<Self>) -> Self::Result {
        let (shard, _) = self.open_shard()?;
        Ok(shard.syncer())
    }
}

/// Syncs everything that was written. Used at shutdown.
#[derive(Message)]
#[rtype(result = "Result<(), IngestError>")]
pub struct SyncWal;

impl Handler<BoundedMessage<SyncWal>> for ShardActor {
    type Result = ResponseFuture<Result<(), IngestError>>;

    fn handle(&mut self, m: BoundedMessage<SyncWal>, _: &mut Context<Self>) -> Self::Result {
        let wait = self.open_shard().map(|(shard, committer)| (shard.lsn(), committer.clone()));
        Box::pin(async move {
            let _held = m.permit;
            let (lsn, committer) = wait?;
            committer.wait_durable(lsn).await
        })
    }
}

/// Responds when the running write and the running sync have ended. It causes neither.
#[derive(Message)]
#[rtype(result = "()")]
pub struct CheckWal;

impl Handler<BoundedMessage<CheckWal>> for ShardActor {
    type Result = ResponseFuture<()>;

    fn handle(&mut self, m: BoundedMessage<CheckWal>, _: &mut Context<Self>) -> Self::Result {
        let committer = self.open_shard().map(|(_, committer)| committer.clone());
        Box::pin(async move {
            let _held = m.permit;
            if let Ok(committer) = committer {
                committer.wait_for_running().await;
            }
        })
    }
}

#[cfg(test)]
pub(super) mod tests {
    use actix::Arbiter;
    use koios_model::{Labels, ManualClock, ReplicaSlot};
    use koios_tsdb::{SampleEntry, SeriesKey, ShardOptions, WalOptions};
    use parking_lot::Mutex;

    use super::*;
    use crate::actix_ext::{Mailbox, Supervisor};

    pub(in crate::ingest) const TIMEOUT: Duration = Duration::from_secs(30);

    /// Starts the actor of a shard. Returns its mailbox, and what stops it.
    pub(in crate::ingest) fn start(shard: Shard) -> (Mailbox<ShardActor>, impl FnOnce()) {
        let (heads, first) = (Arc::new(HeadViews::new(1)), Mutex::new(Some(shard)));
        let (mailbox, arbiter) = (Mailbox::new("shard", BOUND), Arbiter::new());
        let actor = move |exit_guard| {
            let open = || first.lock().take().ok_or_else(|| TsdbError::Poisoned("died".to_owned()));
            ShardActor::new(0, open, &heads, Tasks::current(), exit_guard)
        };
        let supervisor = Supervisor::start(&Tasks::current(), mailbox.clone(), arbiter.handle(), actor);
        (mailbox, move || {
            supervisor.stop();
            arbiter.stop();
        })
    }

    #[actix::test]
    async fn the_interval_mode_syncs_without_being_asked() {
        let dir = tempfile::tempdir().unwrap();
        let wal = WalOptions { sync: SyncMode::Interval(Duration::from_millis(20)), ..WalOptions::default() };
        let options = ShardOptions { wal, ..ShardOptions::new(dir.path(), 0) };
        let (shard, _) = Shard::open(options, ManualClock::at(2_000)).unwrap();
        let syncer = shard.syncer();
        let (mailbox, stop) = start(shard);
        let series = SeriesKey::New(ReplicaSlot(0), Labels::from_pairs([("__name__", "m")]));
        let batch = AppendBatch {
            entries: vec![SampleEntry { series, t: 1_000, v: 1.0.into() }],
            ..AppendBatch::default()
        };
        let appended = mailbox.ask(Append(batch), TIMEOUT).await.unwrap().unwrap();
        let synced = async {
            while syncer.durable() < appended.lsn {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        tokio::time::timeout(TIMEOUT, synced).await.expect("a sync in time");
        stop();
    }
}
