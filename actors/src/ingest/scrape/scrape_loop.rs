//! What a pool keeps of each of its scrapers.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use koios_placement::scrape_handover::overlap_ms;
use koios_scrape::Target;
use koios_targets::job_targets::ActiveTarget;
use koios_targets::scrape_exchange::SharedTurns;
use koios_versions::{Scraper as _, TargetEnd};
use xxhash_rust::xxh3::xxh3_64;

use super::pool_setup::PoolSetup;
use super::scraper::{self, EndSeries, JobContext, Reconfigure, Scraper, ScraperSetup};
use crate::actix_ext::{Mailbox, Supervisor};

/// A scraper. Dropping it stops the scraper without stale markers.
pub(super) struct ScrapeLoop {
    pub job: Arc<JobContext>,
    pub target: Arc<Target>,
    pub active: Arc<ActiveTarget>,
    pub shared: Arc<SharedTurns>,
    /// It asks the target only after this time, Unix milliseconds.
    pub begins_ms: i64,
    /// The settings that it gets later, each with the time after which they hold. Bound: the changes of one interval and 5 s.
    planned: VecDeque<(i64, Reconfigure)>,
    /// The last value of `active.stored` that `is_unused` has seen, and when; monotonic nanoseconds.
    known_stored: i64,
    stored_ns: u64,
    mailbox: Mailbox<Scraper>,
    pool: Arc<PoolSetup>,
    _supervisor: Supervisor,
}

impl ScrapeLoop {
    /// Starts a scraper that only takes the scrapes of others. `at_once`: see `first_scrapes`.
    pub fn start(pool: &Arc<PoolSetup>, job: &Arc<JobContext>, target: &Target, at_once: bool) -> Self {
        let setup = ScraperSetup {
            pool: pool.clone(),
            job: job.clone(),
            target: Arc::new(target.clone()),
            active: ActiveTarget::new(target, &pool.external_host),
            shared: pool.exchange.open(target),
        };
        let ScraperSetup { target, active, shared, .. } = setup.clone();
        // Cleared by the first scraper, so that a restart does not repeat the extra scrape.
        let at_once = AtomicBool::new(at_once);
        // The targets of a host share connections, and a connection belongs to the thread that has opened it.
        let arbiter =
            &pool.arbiters[(xxh3_64(target.host().as_bytes()) % pool.arbiters.len() as u64) as usize];
        let mailbox = Mailbox::new("scraper", scraper::BOUND);
        let supervisor =
            Supervisor::start(&pool.tasks, mailbox.clone(), arbiter.clone(), move |exit_guard| {
                Scraper::new(setup.clone(), at_once.swap(false, Ordering::Relaxed), exit_guard)
            });
        Self {
            job: job.clone(),
            target,
            active,
            shared,
            begins_ms: i64::MAX,
            planned: VecDeque::new(),
            known_stored: i64::MIN,
            stored_ns: pool.clock.mono_ns(),
            mailbox,
            pool: pool.clone(),
            _supervisor: supervisor,
        }
    }

    /// Notes the settings for the scrapes after `begin_ms`. Service discovery can change some of a target too.
    pub fn plan_settings(&mut self, begin_ms: i64, job: &Arc<JobContext>, target: &Target) {
        self.planned.retain(|(from_ms, _)| *from_ms < begin_ms);
        let last =
            self.planned.back().map_or((&self.job, &self.target), |(_, last)| (&last.job, &last.target));
        if !Arc::ptr_eq(last.0, job) || **last.1 != *target {
            self.planned
                .push_back((begin_ms, Reconfigure { job: job.clone(), target: Arc::new(target.clone()) }));
        }
    }

    /// Takes planned settings right after the last scrape with the old ones, because the next may be due before the next call.
    /// Returns whether there were any.
    pub fn take_due_settings(&mut self, now_ms: i64) -> bool {
        let (interval_ms, last_ms) = (self.target.interval_ms, self.last_stored());
        let is_due = |(begin_ms, next): &mut (i64, Reconfigure)| {
            *begin_ms <= now_ms
                || (next.target.interval_ms == interval_ms && last_ms.saturating_add(interval_ms) > *begin_ms)
        };
        let Some((_, settings)) = self.planned.pop_front_if(is_due) else { return false };
        (self.job, self.target) = (settings.job.clone(), settings.target.clone());
        self.active.status.lock().reconfigure(&self.target);
        let _ = self.mailbox.send(settings);
        true
    }

    /// Whether it gets no scrapes any more. Call it about once a second.
    pub fn is_unused(&mut self, now_ns: u64) -> bool {
        let stored = self.last_stored();
        if std::mem::replace(&mut self.known_stored, stored) != stored {
            self.stored_ns = now_ns;
        }
        now_ns.saturating_sub(self.stored_ns) / 1_000_000 > overlap_ms(self.target.interval_ms).unsigned_abs()
    }

    /// Samples per second; `None` before the first scrape.
    pub fn rate(&self) -> Option<f64> {
        let samples = u32::try_from(self.active.samples.load(Ordering::Relaxed)).ok()?;
        Some(f64::from(samples) * 1000.0 / self.target.interval_ms.max(1) as f64)
    }
}

impl koios_versions::Scraper for ScrapeLoop {
    fn schedule(&self) -> (u64, i64) {
        (self.target.key, self.target.interval_ms)
    }

    fn last_stored(&self) -> i64 {
        self.active.stored.load(Ordering::Acquire)
    }

    fn limit_times(&self, last_ms: i64) {
        // One that has stored a scrape has begun, whatever this node has decided.
        let first_ms =
            if self.last_stored() == i64::MIN { self.begins_ms.saturating_add(1) } else { i64::MIN };
        self.shared.turns.lock().limit_times(first_ms..=last_ms);
    }

    fn unschedule(&self) {
        self.shared.unschedule();
    }

    fn end_series(self, end: TargetEnd) {
        self.shared.stop();
        if self.mailbox.send(EndSeries(end, self.pool.writer.unfinished.subscribe())).is_err() {
            tracing::debug!(url = %self.target.url, "scraper had already stopped");
        }
    }
}

impl Drop for ScrapeLoop {
    fn drop(&mut self) {
        self.shared.stop();
    }
}
