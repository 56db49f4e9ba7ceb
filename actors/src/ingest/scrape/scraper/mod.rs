//! Scraper: makes or takes the scrapes of one target.
//!
//! Carries out the actions of `koios_placement::scrape_turns`: it calls the other holders (`scrape_exchange`), fetches on
//! its own thread (`fetching`), and has scrapes stored (`storing`). `lastScrape` in `/api/v1/targets` changes only when
//! the samples are acknowledged. Bound: 2 messages. After a panic it knows no scrape, and leaves the staleness markers of the next one
//! to the other holder.

mod fetching;
mod storing;

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use actix::{Actor, ActorFutureExt, AsyncContext, Context, Handler, Message, SpawnHandle, WrapFuture};
use koios_placement::scrape_turns::{Progress, TurnAction};
use koios_scrape::{Fetcher, IngestSettings, Target};
use koios_targets::failure_log::FailureLog;
use koios_targets::job_targets::ActiveTarget;
use koios_targets::missed_scrapes::RecentGaps;
use koios_targets::scrape::Scrape;
use koios_targets::scrape_exchange::SharedTurns;
use koios_targets::scrape_writer::ScrapeWriter;
use koios_versions::TargetEnd;

use super::pool_setup::PoolSetup;
use crate::actix_ext::{BoundedMessage, ExitGuard};

/// Bound of the mailbox.
pub const BOUND: usize = 2;
/// How often a scraper that is paused looks whether it may go on.
const PAUSE: Duration = Duration::from_millis(500);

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

/// What a scraper starts with.
#[derive(Clone)]
pub(super) struct ScraperSetup {
    pub pool: Arc<PoolSetup>,
    pub job: Arc<JobContext>,
    pub target: Arc<Target>,
    pub active: Arc<ActiveTarget>,
    pub shared: Arc<SharedTurns>,
}

/// The actor for one target.
pub(super) struct Scraper {
    setup: Arc<PoolSetup>,
    job: Arc<JobContext>,
    target: Arc<Target>,
    active: Arc<ActiveTarget>,
    shared: Arc<SharedTurns>,
    /// The scrape before the first scheduled time (`first_scrapes`) is not stored yet.
    at_once: bool,
    writer: ScrapeWriter,
    /// The `settings` when the last scrape was stored. `None` while no series has to be ended.
    stored_settings: Option<Arc<IngestSettings>>,
    request: Option<fetching::Request>,
    /// Whether the next fetch runs on the network runtime.
    is_heavy: bool,
    /// The scheduled times for which this node shows that it has not reached the target or was refused, and why.
    unreached: Option<(RangeInclusive<i64>, String)>,
    /// Whether the last request of this node has used up its time.
    has_timed_out: bool,
    last_due: i64,
    /// The scheduled time after that, unless the schedule has changed.
    expected_due: Option<i64>,
    gaps: RecentGaps,
    /// When the last scrape began, if this node has made it with the current interval. Monotonic nanoseconds.
    last_start_ns: Option<u64>,
    /// Calls `proceed` when there may be something to do.
    timer: Option<SpawnHandle>,
    /// The settings of the job as they apply to this target.
    settings: Arc<IngestSettings>,
    /// Staleness markers are to be written after the last scrape.
    end: Option<EndSeries>,
    _exit_guard: ExitGuard,
}

impl Scraper {
    /// A scraper with an empty cache.
    pub fn new(setup: ScraperSetup, at_once: bool, exit_guard: ExitGuard) -> Self {
        let ScraperSetup { pool, job, target, active, shared } = setup;
        // Nothing that a scraper had begun before a panic will end.
        shared.turns.lock().abandon();
        shared.turns.lock().stored();
        Self {
            settings: job.settings.for_target(&target),
            writer: ScrapeWriter::new(pool.writer.clone(), target.clone(), active.families.clone()),
            setup: pool,
            job,
            target,
            active,
            shared,
            at_once,
            stored_settings: None,
            request: None,
            is_heavy: false,
            unreached: None,
            has_timed_out: false,
            last_due: i64::MIN,
            expected_due: None,
            gaps: RecentGaps::default(),
            last_start_ns: None,
            timer: None,
            end: None,
            _exit_guard: exit_guard,
        }
    }

    /// Begins all that is due, and then waits.
    fn proceed(&mut self, ctx: &mut Context<Self>) {
        if self.at_once {
            return;
        }
        let now_ms = self.setup.clock.now_ms();
        let is_paused = !self.setup.peers.gossip.health().clock.is_usable(&*self.setup.clock)
            || (self.active.is_contested.load(Ordering::Relaxed)
                && !self.setup.versions.may_scrape_contested(now_ms));
        self.shared.turns.lock().pause(is_paused);
        if self.shared.turns.lock().position().is_none() {
            // A substitute misses nothing.
            self.expected_due = None;
        }
        self.cancel_needless_request();
        while let Some((due, action)) = self.next_action(now_ms) {
            self.begin(due, action, ctx);
        }
        if let Some(timer) = self.timer.take() {
            ctx.cancel_future(timer);
        }
        let shared = self.shared.clone();
        if shared.turns.lock().is_finished() {
            return self.write_end(ctx);
        }
        let wait_ms = shared.turns.lock().next_poll_ms().map_or(self.target.interval_ms, |at| at - now_ms);
        let wait = if is_paused { PAUSE } else { Duration::from_millis(wait_ms.max(0).unsigned_abs()) };
        let change = async move { tokio::time::timeout(wait, shared.changed.notified()).await };
        self.timer = Some(ctx.spawn(change.into_actor(self).map(|_, me, ctx| {
            me.timer = None;
            me.proceed(ctx);
        })));
    }

    fn next_action(&self, now_ms: i64) -> Option<(i64, TurnAction<Arc<Scrape>>)> {
        self.shared.turns.lock().poll(now_ms, &|node| self.setup.exchange.is_away(node))
    }

    fn begin(&mut self, due: i64, action: TurnAction<Arc<Scrape>>, ctx: &mut Context<Self>) {
        let exchange = self.setup.exchange.clone();
        match action {
            TurnAction::Inquire(nodes, turn) => {
                let call = self.setup.net.spawn(exchange.inquire(self.target.clone(), due, nodes, turn));
                ctx.spawn(call.into_actor(self).map(move |answers, me, ctx| {
                    let (progress, unreached) = answers.unwrap_or((Progress::None, Vec::new()));
                    me.shared.turns.lock().note_unreached(due, unreached);
                    me.shared.turns.lock().inquired(me.setup.clock.now_ms(), due, progress);
                    me.proceed(ctx);
                }));
            }
            TurnAction::Fetch => self.fetch(due, ctx),
            TurnAction::Offer(to, scrape) => {
                let call = exchange.offer(self.target.clone(), self.writer.clone(), to, scrape);
                ctx.spawn(call.into_actor(self).map(move |reply, me, ctx| {
                    me.shared.turns.lock().offered(me.setup.clock.now_ms(), due, reply);
                    me.proceed(ctx);
                }));
            }
            TurnAction::Store(slot, scrape) => self.store(due, slot, scrape, ctx),
            TurnAction::Skip | TurnAction::SkipAndEnd => {
                self.skip(due, matches!(action, TurnAction::SkipAndEnd), ctx)
            }
        }
    }
}

impl Actor for Scraper {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Context<Self>) {
        if self.at_once {
            self.fetch_at_once(ctx);
        } else {
            self.proceed(ctx);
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

    fn handle(&mut self, m: BoundedMessage<Reconfigure>, _: &mut Context<Self>) {
        let has_new_interval = m.body.target.interval_ms != self.target.interval_ms;
        self.settings = m.body.job.settings.for_target(&m.body.target);
        self.job = m.body.job;
        self.target = m.body.target;
        if has_new_interval {
            self.last_start_ns = None;
            self.expected_due = None;
        }
    }
}

/// Has a scraper that was stopped write stale markers, because its target is gone or gives way to another. The receiver is
/// that of `WriterSetup::unfinished`.
#[derive(Message)]
#[rtype(result = "()")]
pub struct EndSeries(pub TargetEnd, pub tokio::sync::watch::Receiver<()>);

impl Handler<BoundedMessage<EndSeries>> for Scraper {
    type Result = ();

    fn handle(&mut self, m: BoundedMessage<EndSeries>, ctx: &mut Context<Self>) {
        self.end = Some(m.body);
        self.shared.turns.lock().abandon_requests();
        self.proceed(ctx);
    }
}
