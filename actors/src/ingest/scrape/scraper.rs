//! Scraper: scrapes one target for one replica slot and owns the staleness cache.
//!
//! Wakes at the first tick after the scheduled time of the target (absolute, the same on every node), fetches on its own
//! thread, and has the result stored (`scrape_writer`). There is one scrape at a time. One that ends when the next is
//! due already delays it; times that have passed before are left out and counted. `lastScrape` in `/api/v1/targets` changes only when
//! the samples are acknowledged. Bound: 2 messages. After a panic it starts with an empty cache and writes no stale
//! markers.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use actix::{Actor, ActorFutureExt, AsyncContext, Context, Handler, Message, SpawnHandle, WrapFuture};
use koios_scrape::{
    FetchResult, Fetcher, IngestSettings, Target, due_after, next_due, start_time, timeout_when_late,
    write_time,
};
use koios_targets::failure_log::FailureLog;
use koios_targets::job_targets::ActiveTarget;
use koios_targets::missed_scrapes::RecentGaps;
use koios_targets::scrape_writer::{ScrapeOutcome, ScrapeWriter};
use koios_tsdb::RejectReason;

use super::pool_setup::PoolSetup;
use crate::actix_ext::{BoundedMessage, ExitGuard};

/// Bound of the mailbox.
pub const BOUND: usize = 2;

/// After a larger page the target is fetched on the network runtime, because decompressing it takes over 5 ms. Bytes.
const INLINE_PAGE_BYTES: usize = 2 << 20;
/// So is a target whose fetch failed after a longer time. The cause may be a name lookup that hangs, and the thread of
/// the scrapers would wait for it at shutdown.
const INLINE_FAILURE_SECONDS: f64 = 1.0;

/// Shared by all scrapers of a job.
pub struct JobContext {
    /// Fetches the metrics.
    pub fetcher: Fetcher,
    /// Whether the first request to each target builds a TLS client, which is too slow for the thread of the scrapers.
    pub builds_clients: bool,
    /// Settings for parsing and relabelling.
    pub settings: Arc<IngestSettings>,
    /// Why no target of the job is scraped: it has too many. Each then is down with this error.
    pub refused: Option<String>,
    /// Where failed scrapes are written.
    pub failure_log: Option<FailureLog>,
}

/// The actor that scrapes one target for one replica slot.
pub(super) struct Scraper {
    setup: Arc<PoolSetup>,
    job: Arc<JobContext>,
    target: Arc<Target>,
    active: Arc<ActiveTarget>,
    /// Scrape once before the first scheduled time (`first_scrapes`).
    at_once: bool,
    /// `None` while it stores a scrape.
    writer: Option<Box<ScrapeWriter>>,
    /// Whether the next fetch runs on the network runtime.
    is_heavy: bool,
    /// Size of the last page of which no series was refused, bytes. So much is fetched even when memory is short.
    usual_bytes: u64,
    last_due: i64,
    gaps: RecentGaps,
    /// When the last scrape with the current interval began, monotonic nanoseconds.
    last_start_ns: Option<u64>,
    /// Starts the next scrape; `None` while one runs.
    timer: Option<SpawnHandle>,
    /// The settings of the job as they apply to this target.
    settings: Arc<IngestSettings>,
    stopping: bool,
    /// Staleness markers are to be written once the writer is free.
    ends: bool,
    _exit_guard: ExitGuard,
}

impl Scraper {
    /// A scraper with an empty cache.
    pub fn new(
        setup: Arc<PoolSetup>,
        job: Arc<JobContext>,
        target: Arc<Target>,
        active: Arc<ActiveTarget>,
        at_once: bool,
        exit_guard: ExitGuard,
    ) -> Self {
        Self {
            writer: Some(ScrapeWriter::new(&setup.writer, &target, &active, job.settings.clone())),
            settings: job.settings.for_target(&target),
            setup,
            job,
            target,
            active,
            at_once,
            last_start_ns: None,
            timer: None,
            is_heavy: false,
            usual_bytes: 0,
            last_due: i64::MIN,
            gaps: RecentGaps::default(),
            stopping: false,
            ends: false,
            _exit_guard: exit_guard,
        }
    }

    fn schedule_next(&mut self, ctx: &mut Context<Self>) {
        if self.stopping {
            return;
        }
        let (target, now) = (&self.target, self.setup.clock.now_ms());
        let due = match self.last_start_ns {
            None => next_due(target.key, target.interval_ms, now.max(self.last_due)),
            Some(_) => due_after(target.key, target.interval_ms, self.last_due, now),
        };
        let wait = Duration::from_millis((start_time(target.interval_ms, due) - now).max(0) as u64);
        self.timer = Some(ctx.run_later(wait, move |me, ctx| me.fetch(due, ctx)));
    }

    fn fetch(&mut self, due: i64, ctx: &mut Context<Self>) {
        self.timer = None;
        if self.stopping {
            return;
        }
        let (job, target) = (self.job.clone(), self.target.clone());
        let late = self.setup.clock.now_ms() - start_time(target.interval_ms, due);
        if late >= target.interval_ms {
            // The process was stopped meanwhile. What the target exposes now belongs to a later time.
            return self.schedule_next(ctx);
        }
        let last_due = std::mem::replace(&mut self.last_due, due);
        let now_ns = self.setup.clock.mono_ns();
        if let Some(last) = self.last_start_ns.replace(now_ns) {
            let metrics = &self.setup.target_registry.metrics;
            metrics.record_interval(target.interval_ms, now_ns.saturating_sub(last));
            let missed = ((due - last_due) / target.interval_ms.max(1) - 1).max(0);
            metrics.missed.inc_by(missed.unsigned_abs());
            if self.gaps.record(missed * target.interval_ms) {
                metrics.is_behind.store(true, Ordering::Relaxed);
            }
        }
        if let Some(cause) = job.refused.clone() {
            return self.store(due, FetchResult { body: Err(cause.into()), seconds: 0.0 }, ctx);
        }
        let timeout = timeout_when_late(target.timeout_ms, target.interval_ms, late.max(0));
        let net = (self.is_heavy || job.builds_clients).then(|| self.setup.net.clone());
        // Buffers grow by half.
        let memory = self.setup.memory.request_beyond(self.usual_bytes * 2);
        let work = async move {
            // Boxed, so that the large future is not copied.
            let fetch = Box::pin(async move { job.fetcher.fetch_within(&target, timeout, memory).await });
            match net {
                Some(net) => net.spawn(fetch).await,
                None => Ok(fetch.await),
            }
        };
        ctx.spawn(work.into_actor(self).map(move |fetched, me, ctx| match fetched {
            Ok(fetched) => me.store(due, fetched, ctx),
            Err(e) => {
                tracing::error!(err = %e, url = %me.target.url, "internal error while scraping");
                me.schedule_next(ctx);
            }
        }));
    }

    fn store(&mut self, due: i64, fetched: FetchResult, ctx: &mut Context<Self>) {
        // After the staleness markers of a removed target, nothing may follow.
        let Some(writer) = self.writer.take_if(|_| !self.ends) else { return };
        self.is_heavy = match &fetched.body {
            Ok(page) => page.bytes.len() > INLINE_PAGE_BYTES,
            Err(failure) => failure.too_big || fetched.seconds > INLINE_FAILURE_SECONDS,
        };
        let now = self.setup.clock.now_ms();
        let is_extra = std::mem::take(&mut self.at_once);
        let wait_ms = if is_extra { 0 } else { write_time(self.target.interval_ms, due, now) - now };
        let pause = (wait_ms > 0).then(|| tokio::time::sleep(Duration::from_millis(wait_ms as u64)));
        let work = writer.store(due, self.settings.clone(), fetched, pause);
        ctx.spawn(work.into_actor(self).map(move |stored, me, ctx| {
            match stored {
                Ok((writer, outcome)) => {
                    me.writer = Some(writer);
                    me.finish(due, outcome);
                }
                Err(e) => {
                    tracing::error!(err = %e, url = %me.target.url, "internal error while scraping");
                    me.writer = Some(ScrapeWriter::new(
                        &me.setup.writer,
                        &me.target,
                        &me.active,
                        me.settings.clone(),
                    ));
                }
            }
            if me.ends {
                me.write_end(ctx);
            }
            me.schedule_next(ctx);
        }));
    }

    fn finish(&mut self, due: i64, outcome: ScrapeOutcome) {
        let ScrapeOutcome { mut report, seconds, stored, refused } = outcome;
        match stored {
            Ok(()) => self.active.stored.store(due, Ordering::Release),
            Err(e) => {
                report.up = false;
                report.error = Some(format!("the samples were not stored: {e}"));
            }
        }
        self.setup.target_registry.metrics.record_scrape(&report);
        if report.up && !refused.keys().any(|why| why.refuses_series()) {
            self.usual_bytes = report.body_size.max(0) as u64;
        }
        let rejected = refused.keys().find(|why| !why.refuses_series());
        koios_telemetry::log_state!(rejected, "samples rejected", url = self.target.url);
        for (why, samples) in refused {
            self.setup.target_registry.metrics.record_rejected(why, samples);
            if why.refuses_series() {
                // A target is not down because one of its metrics has too many series.
                report.up &= why != RejectReason::SeriesLimit;
                let notice = self.setup.router.series_notice().filter(|_| why == RejectReason::SeriesLimit);
                let why = notice.map_or_else(|| why.to_string(), |notice| notice.to_string());
                report.error = Some(format!(
                    "{} could not be stored: {why}",
                    koios_model::format::counted(samples, "sample")
                ));
            }
        }
        if let (Some(log), Some(error)) = (&self.job.failure_log, &report.error) {
            log.record(self.setup.clock.now_ms(), &self.target, error);
        }
        // A target that is down keeps its last count, because it will probably have as many samples later.
        let samples = if report.up { report.post_relabel as i64 } else { 0 };
        if report.up || self.active.samples.load(Ordering::Relaxed) < 0 {
            self.active.samples.store(samples, Ordering::Relaxed);
        }
        self.active.status.lock().update(due, seconds, &report);
    }

    /// Writes the staleness markers of a removed target.
    fn write_end(&mut self, ctx: &mut Context<Self>) {
        let Some(writer) = self.writer.take_if(|_| self.last_due > i64::MIN) else { return };
        let target = &self.target;
        let work = writer.end(next_due(target.key, target.interval_ms, self.last_due));
        ctx.spawn(work.into_actor(self).map(|ended, _, _| {
            let ended = ended.map_err(|e| e.to_string()).and_then(|(_, e)| e.map_err(|e| e.to_string()));
            if let Err(err) = ended {
                tracing::warn!(err, "could not write stale markers for a removed target");
            }
        }));
    }
}

impl Actor for Scraper {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Context<Self>) {
        if self.at_once {
            self.fetch(self.setup.clock.now_ms(), ctx);
            // The time until the next scrape is no interval.
            self.last_start_ns = None;
        } else {
            self.schedule_next(ctx);
        }
    }
}

/// Applies a new configuration of the job or the target.
#[derive(Message)]
#[rtype(result = "()")]
pub struct Reconfigure {
    /// Shared by the job.
    pub job: Arc<JobContext>,
    /// The same target; its interval may have changed.
    pub target: Arc<Target>,
}

impl Handler<BoundedMessage<Reconfigure>> for Scraper {
    type Result = ();

    fn handle(&mut self, m: BoundedMessage<Reconfigure>, ctx: &mut Context<Self>) {
        let has_new_interval = m.body.target.interval_ms != self.target.interval_ms;
        self.settings = m.body.job.settings.for_target(&m.body.target);
        self.job = m.body.job;
        self.target = m.body.target;
        if has_new_interval {
            self.last_start_ns = None;
            if let Some(timer) = self.timer.take() {
                ctx.cancel_future(timer);
                self.schedule_next(ctx);
            }
        }
    }
}

/// Ends a scraper.
#[derive(Message)]
#[rtype(result = "()")]
pub struct StopScraper {
    /// Write stale markers, because the target disappeared from service discovery. Not set when another node
    /// scrapes it now.
    pub mark_stale: bool,
}

impl Handler<BoundedMessage<StopScraper>> for Scraper {
    type Result = ();

    fn handle(&mut self, m: BoundedMessage<StopScraper>, ctx: &mut Context<Self>) {
        if std::mem::replace(&mut self.stopping, true) {
            return;
        }
        self.ends = m.body.mark_stale;
        if self.ends {
            self.write_end(ctx);
        }
    }
}
