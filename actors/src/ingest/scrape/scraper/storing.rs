//! How a scraper stores a scrape, and what it then shows on `/targets`.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use actix::{ActorFutureExt, AsyncContext, Context, WrapFuture};
use koios_model::ReplicaSlot;
use koios_scheduler::compute_pool::ComputeError;
use koios_scrape::write_time;
use koios_targets::scrape::Scrape;
use koios_targets::scrape_writer::{ScrapeOutcome, ScrapeWriter};
use koios_tsdb::RejectReason;
use tokio::sync::watch;
use tokio::time::Sleep;

use super::{EndSeries, Scraper};

/// How long the markers wait for a scrape that only other nodes store. They hide the series that go on from a query that has not read
/// that scrape: busy nodes store it late, and a query reads the nodes at different moments.
const MARKER_PAUSE: Duration = Duration::from_secs(5);

impl Scraper {
    pub(super) fn store(
        &mut self,
        due: i64,
        slot: ReplicaSlot,
        scrape: Arc<Scrape>,
        ctx: &mut Context<Self>,
    ) {
        self.advance(due, scrape.is_own());
        self.stored_settings = Some(self.settings.clone());
        if slot != ReplicaSlot(0) {
            self.setup.target_registry.metrics.without_majority.inc();
        }
        let now = self.setup.clock.now_ms();
        let wait_ms = if self.at_once { 0 } else { write_time(self.target.interval_ms, due, now) - now };
        let pause = (wait_ms > 0).then(|| tokio::time::sleep(Duration::from_millis(wait_ms as u64)));
        let work = self.writer.clone().store(scrape.clone(), slot, pause);
        ctx.spawn(work.into_actor(self).map(move |stored, me, ctx| {
            match stored {
                Ok(outcome) => {
                    me.setup.exchange.conclude(&me.target, &me.shared, &scrape, &outcome);
                    me.finish(due, outcome);
                }
                Err(e) => me.replace_writer(&e),
            }
            me.at_once = false;
            me.shared.turns.lock().stored();
            me.proceed(ctx);
        }));
    }

    pub(super) fn replace_writer(&mut self, error: &ComputeError) {
        tracing::error!(err = %error, url = %self.target.url, "internal error while scraping");
        self.writer =
            ScrapeWriter::new(self.setup.writer.clone(), self.target.clone(), self.active.families.clone());
    }

    /// Notes that the interval of `due` has its scrape, and counts those before it that have got none here.
    pub(super) fn advance(&mut self, due: i64, is_own: bool) {
        let interval_ms = self.target.interval_ms.max(1);
        let is_scheduled = self.shared.turns.lock().position().is_some() && !self.at_once;
        if let Some(expected) =
            std::mem::replace(&mut self.expected_due, is_scheduled.then_some(due + interval_ms))
        {
            let metrics = &self.setup.target_registry.metrics;
            let missed = (due - expected).max(0) / interval_ms;
            metrics.missed.inc_by(missed.unsigned_abs());
            if self.gaps.record(missed * interval_ms) {
                metrics.is_behind.store(true, Ordering::Relaxed);
            }
        }
        if !is_own {
            self.last_start_ns = None;
        }
        self.last_due = due;
    }

    fn finish(&mut self, due: i64, outcome: ScrapeOutcome) {
        let ScrapeOutcome { mut report, seconds, error, refused, .. } = outcome;
        match error {
            None => self.active.stored.store(due, Ordering::Release),
            Some(e) => {
                report.up = false;
                report.error = Some(format!("the samples were not stored: {e}"));
            }
        }
        self.setup.target_registry.metrics.record_scrape(&report);
        if report.up && !refused.keys().any(|why| why.refuses_series()) {
            self.shared.usual_bytes.store(report.body_size.max(0) as u64, Ordering::Relaxed);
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
        // A target that is down keeps its last count, because it will probably have as many samples later.
        let samples = if report.up { report.post_relabel as i64 } else { 0 };
        if report.up || self.active.samples.load(Ordering::Relaxed) < 0 {
            self.active.samples.store(samples, Ordering::Relaxed);
        }
        // If the other holder has failed too, the cause lies with the target, and may end before this node asks again.
        let own = self.unreached.take_if(|(times, _)| !report.up && *times.start() == due);
        // Another node may have made up for it, but this one should show its own trouble.
        if let Some((_, cause)) =
            own.as_ref().or(self.unreached.as_ref()).filter(|(times, _)| times.contains(&due))
        {
            report.up = false;
            report.error = Some(cause.clone());
        }
        if let (Some(log), Some(error)) = (&self.job.failure_log, &report.error) {
            log.record(self.setup.clock.now_ms(), &self.target, error);
        }
        self.active.status.lock().update(due, seconds, &report);
    }

    /// Only other nodes have this scrape. If it is the first with new settings, they do not know the series that end with it.
    pub(super) fn skip(&mut self, due: i64, must_end: bool, ctx: &mut Context<Self>) {
        self.advance(due, false);
        self.active.stored.store(due, Ordering::Release);
        if self.stored_settings.as_ref().is_some_and(|stored| must_end || *stored != self.settings) {
            let pause = tokio::time::sleep(MARKER_PAUSE);
            self.write_markers(due, Some(pause), self.setup.writer.unfinished.subscribe(), ctx);
        }
    }

    /// Writes the staleness markers of a removed target.
    pub(super) fn write_end(&mut self, ctx: &mut Context<Self>) {
        if let Some(EndSeries(end, pending)) = self.end.take().filter(|_| self.stored_settings.is_some()) {
            self.write_markers(end.time(self.last_due), None, pending, ctx);
        }
    }

    fn write_markers(
        &mut self,
        at: i64,
        pause: Option<Sleep>,
        pending: watch::Receiver<()>,
        ctx: &mut Context<Self>,
    ) {
        self.stored_settings = None;
        ctx.spawn(self.writer.clone().end(at, pause).into_actor(self).map(move |ended, _, _| {
            drop(pending);
            if let Err(err) = ended {
                tracing::warn!(%err, "could not write stale markers for a removed or changed target");
            }
        }));
    }
}
