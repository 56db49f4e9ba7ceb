//! ScrapePool: owns the scrapers of one job on this node.
//!
//! Messages: `SetJobTargets` from discovery, and `StopPool`. Every 500 ms the pool also checks the version of
//! the member list that assigns targets to nodes. The pure type `koios_placement::ScrapeHandover` decides which
//! targets are scraped here for which replica slot. If a target disappears from service discovery, its
//! scraper stops with stale markers, unless other nodes still know the target. If another node takes over a
//! slot, the scraper continues with its last configuration until that node reports its first stored scrape
//! (`handover_notices`), and then stops without stale markers. Bound: 16 messages. After a panic the scrapers
//! are gone too, and discovery sends the job again.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use actix::{Actor, AsyncContext, Context, Handler, Message};
use koios_cluster::view::known_targets::KnownTargets;
use koios_config::ScrapeConfig;
use koios_heads::ShardWriter;
use koios_model::ReplicaSlot;
use koios_placement::ScrapeHandover;
use koios_placement::scrape_balancer::{HeldSlot, SlotAssignments};
use koios_placement::scrape_handover::{HandoverAction, HandoverTarget};
use koios_runtime::until_tick;
use koios_scrape::{Fetcher, IngestSettings, Target, TargetSet};
use koios_targets::failure_log::FailureLog;
use koios_targets::handover_notices::{Covered, CoveredSlots, HandoverNotice, SLOTS_PER_MESSAGE};
use koios_targets::job_targets::{ActiveTarget, JobTargets};
use xxhash_rust::xxh3::xxh3_64;

use super::pool_setup::PoolSetup;
use super::scraper::{self, JobContext, Reconfigure, Scraper, StopScraper};
use crate::actix_ext::{BoundedMessage, ExitGuard, Mailbox, Supervisor};

/// Bound of the mailbox.
pub const BOUND: usize = 16;
const FOLLOW: Duration = Duration::from_millis(500);

struct ScrapeLoop {
    target: Arc<Target>,
    mailbox: Mailbox<Scraper>,
    supervisor: Supervisor,
    active: Arc<ActiveTarget>,
    /// The last value of `active.stored` that `handover` knows.
    known_stored: i64,
}

/// The actor that decides which targets of one job this node scrapes, and runs their scrapers.
pub struct ScrapePool {
    name: String,
    setup: Arc<PoolSetup>,
    job: Option<(Arc<ScrapeConfig>, Arc<JobContext>, Arc<TargetSet>)>,
    loops: BTreeMap<(u64, ReplicaSlot), ScrapeLoop>,
    handover: ScrapeHandover,
    /// The ring hash, known targets and assignments that the last decision was based on.
    ring_hash: Option<u64>,
    known: Arc<KnownTargets>,
    moves: Arc<SlotAssignments>,
    /// Number of the last view whose ring hash was compared with that. The hash takes time for each node.
    checked_view: Option<u64>,
    _exit_guard: ExitGuard,
}

impl ScrapePool {
    /// A pool without targets.
    pub fn new(name: String, setup: PoolSetup, exit_guard: ExitGuard) -> Self {
        Self {
            name,
            setup: Arc::new(setup),
            job: None,
            loops: BTreeMap::new(),
            handover: ScrapeHandover::default(),
            ring_hash: None,
            checked_view: None,
            known: Arc::default(),
            moves: Arc::default(),
            _exit_guard: exit_guard,
        }
    }

    fn reconcile(&mut self) {
        let Some((_, runtime, set)) = self.job.clone() else { return };
        let view = self.setup.views.borrow().clone();
        (self.ring_hash, self.known) = (Some(view.ring_hash()), view.known.clone());
        let wanted: Vec<HandoverTarget> =
            set.active.iter().map(|t| HandoverTarget { key: t.key, interval_ms: t.interval_ms }).collect();
        let targets: BTreeMap<u64, &Target> = set.active.iter().map(|t| (t.key, t)).collect();
        let now_ns = self.setup.clock.mono_ns();
        self.moves = self.setup.scrape_load.moves();
        let steps =
            self.handover.update_with_assignments(now_ns, &view, self.setup.replicas, &wanted, &self.moves);
        for step in &steps {
            if let HandoverAction::Start { key, slot } = *step {
                let started = self.open_loop(slot, Arc::new(targets[&key].clone()), runtime.clone());
                self.loops.insert((key, slot), started);
            }
        }
        self.stop_and_notify(steps);
        self.publish();
    }

    /// Whether the assignment of targets to nodes may have changed.
    fn is_outdated(&mut self) -> bool {
        let view = self.setup.views.borrow().clone();
        let is_new_view = self.checked_view.replace(view.seq) != Some(view.seq);
        (is_new_view && self.ring_hash != Some(view.ring_hash()))
            || !Arc::ptr_eq(&self.known, &view.known)
            || !Arc::ptr_eq(&self.moves, &self.setup.scrape_load.moves())
    }

    /// Stops scrapers, notifies previous owners of slots that are now scraped here, and requests such notices
    /// from new owners.
    fn stop_and_notify(&mut self, steps: Vec<HandoverAction>) {
        let mut notices: BTreeMap<String, Vec<HandoverNotice>> = BTreeMap::new();
        let mut requests: BTreeMap<String, Vec<(u64, ReplicaSlot)>> = BTreeMap::new();
        for step in steps {
            match step {
                HandoverAction::Start { .. } => {}
                HandoverAction::Stop { key, slot, mark_stale } => {
                    if let Some(mut l) = self.loops.remove(&(key, slot)) {
                        l.end(mark_stale);
                    }
                }
                HandoverAction::NotifyOwner { to, key, slot, since_ms } => {
                    notices.entry(to).or_default().push(HandoverNotice { key, slot, since_ms });
                }
                HandoverAction::Ask { to, key, slot } => requests.entry(to).or_default().push((key, slot)),
            }
        }
        for (to, slots) in notices {
            for part in slots.chunks(SLOTS_PER_MESSAGE) {
                self.setup.peers.send::<Covered>(&to, CoveredSlots::notices(&self.name, part));
            }
        }
        let me = self.setup.views.borrow().me.clone();
        for (to, slots) in requests {
            for part in slots.chunks(SLOTS_PER_MESSAGE) {
                self.setup.peers.send::<Covered>(&to, CoveredSlots::request(&self.name, &me, part));
            }
        }
    }

    /// Processes scrapes that were stored here and notices from other nodes. Returns whether a scraper was
    /// stopped.
    fn apply_handover(&mut self) -> bool {
        let mut steps = Vec::new();
        for (&(key, slot), l) in &mut self.loops {
            let stored = l.active.stored.load(Ordering::Acquire);
            if stored > l.known_stored {
                l.known_stored = stored;
                steps.extend(self.handover.scrape_stored(key, slot, stored));
            }
        }
        for c in self.setup.handover_notices.drain(&self.name) {
            steps.extend(self.handover.covered_by_peer(c.key, c.slot, c.since_ms));
        }
        for (key, slot, by) in self.setup.handover_notices.take_awaited(&self.name) {
            self.handover.asked(key, slot, &by);
        }
        if self.handover.is_waiting() {
            steps.extend(self.handover.wait(self.setup.clock.mono_ns()));
        }
        let ended = steps.iter().any(|s| matches!(s, HandoverAction::Stop { .. }));
        self.stop_and_notify(steps);
        ended
    }

    /// Reports the load of the slots that are assigned to this node.
    fn report_load(&self) {
        let rate = |l: &ScrapeLoop| {
            let samples = u32::try_from(l.active.samples.load(Ordering::Relaxed)).ok()?;
            Some(f64::from(samples) * 1000.0 / l.target.interval_ms.max(1) as f64)
        };
        let own = self.loops.iter().filter(|((key, slot), _)| !self.handover.is_lingering(*key, *slot));
        let held = own.map(|(&(key, slot), l)| HeldSlot { key, slot, rate: rate(l) }).collect();
        self.setup.scrape_load.set_job_load(&self.name, held);
    }

    fn open_loop(&self, slot: ReplicaSlot, target: Arc<Target>, job: Arc<JobContext>) -> ScrapeLoop {
        let active = ActiveTarget::new(&target, slot, &self.setup.external_host);
        let view = self.setup.views.borrow().clone();
        let now_ms = self.setup.clock.now_ms();
        // Cleared by the first scraper, so that a restart does not repeat the extra scrape.
        let at_once =
            AtomicBool::new(self.setup.first_scrapes.admit(&view, target.key, target.interval_ms, now_ms));
        // The targets of a host share connections, and a connection belongs to the thread that has opened it.
        let arbiter = &self.setup.arbiters
            [(xxh3_64(target.host().as_bytes()) % self.setup.arbiters.len() as u64) as usize];
        let mailbox = Mailbox::new("scraper", scraper::BOUND);
        let (setup, scraped, shown) = (self.setup.clone(), target.clone(), active.clone());
        let supervisor =
            Supervisor::start(&self.setup.tasks, mailbox.clone(), arbiter.clone(), move |exit_guard| {
                let at_once = at_once.swap(false, Ordering::Relaxed);
                Scraper::new(setup.clone(), job.clone(), scraped.clone(), shown.clone(), at_once, exit_guard)
            });
        ScrapeLoop { target, mailbox, supervisor, active, known_stored: i64::MIN }
    }

    fn publish(&self) {
        let Some((config, _, known)) = self.job.clone() else { return };
        let targets = self.loops.values().map(|l| l.active.clone());
        let (lingering, active) = targets.partition(|t| self.handover.is_lingering(t.key, t.slot));
        let external_host = self.setup.external_host.clone();
        self.setup.target_registry.set_job(JobTargets { config, active, lingering, known, external_host });
    }
}

impl ScrapeLoop {
    fn end(&mut self, mark_stale: bool) {
        if self.mailbox.send(StopScraper { mark_stale }).is_err() {
            tracing::debug!(url = %self.target.url, "scraper had already stopped");
        }
        self.supervisor.stop();
    }
}

impl Actor for ScrapePool {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Context<Self>) {
        follow(ctx);
    }

    fn stopped(&mut self, _: &mut Context<Self>) {
        for l in self.loops.values_mut() {
            l.end(false);
        }
    }
}

fn follow(ctx: &mut Context<ScrapePool>) {
    ctx.run_later(until_tick(FOLLOW), |me, ctx| {
        me.report_load();
        let has_stopped_one = me.apply_handover();
        if me.is_outdated() {
            me.reconcile();
        } else if has_stopped_one {
            me.publish();
        }
        follow(ctx);
    });
}

/// Sets the configuration and the targets of the job.
#[derive(Message)]
#[rtype(result = "()")]
pub struct SetJobTargets {
    /// Configuration.
    pub config: Arc<ScrapeConfig>,
    /// Targets found by service discovery.
    pub set: Arc<TargetSet>,
}

impl Handler<BoundedMessage<SetJobTargets>> for ScrapePool {
    type Result = ();

    fn handle(&mut self, m: BoundedMessage<SetJobTargets>, _: &mut Context<Self>) {
        let SetJobTargets { config, set } = m.body;
        let config = if self.setup.router.stores_start_timestamps() {
            Arc::new(config.with_start_timestamps())
        } else {
            config
        };
        let runtime = match &self.job {
            Some((old, runtime, _)) if **old == *config && runtime.refused == set.limit_error => {
                runtime.clone()
            }
            _ => {
                let fetcher =
                    Fetcher::new(&config, self.setup.clock.clone()).with_direct(self.setup.direct_on_net());
                let builds_clients = config.http.tls.server_name.is_some();
                let (settings, refused) = (IngestSettings::from_job(&config), set.limit_error.clone());
                let failure_log = config
                    .scrape_failure_log_file
                    .clone()
                    .map(|path| FailureLog::open(path, &self.setup.tasks));
                Arc::new(JobContext { fetcher, builds_clients, settings, refused, failure_log })
            }
        };
        let is_same_job = self.job.as_ref().is_some_and(|(_, old, _)| Arc::ptr_eq(old, &runtime));
        let targets: BTreeMap<u64, &Target> = set.active.iter().map(|t| (t.key, t)).collect();
        for ((key, _), l) in &mut self.loops {
            // Service discovery can change interval, timeout and histogram options of a target too.
            if let Some(&target) = targets.get(key).filter(|t| !is_same_job || ***t != *l.target) {
                l.target = Arc::new(target.clone());
                l.active.status.lock().reconfigure(target);
                let _ = l.mailbox.send(Reconfigure { job: runtime.clone(), target: l.target.clone() });
            }
        }
        koios_telemetry::log_state!(level: ERROR, set.limit_error.as_ref(), "cannot scrape any target of this job", job = self.name);
        self.job = Some((config, runtime, set));
        self.reconcile();
    }
}

/// Stops all scrapers of the job.
#[derive(Message)]
#[rtype(result = "()")]
pub struct StopPool {
    /// Write stale markers, because the job was removed from the configuration.
    pub mark_stale: bool,
}

impl Handler<BoundedMessage<StopPool>> for ScrapePool {
    type Result = ();

    fn handle(&mut self, m: BoundedMessage<StopPool>, _: &mut Context<Self>) {
        for l in self.loops.values_mut() {
            l.end(m.body.mark_stale);
        }
        self.loops.clear();
        self.handover = ScrapeHandover::default();
        self.job = None;
        self.setup.target_registry.remove(&self.name);
        self.setup.scrape_load.remove(&self.name);
        self.setup.handover_notices.forget(&self.name);
    }
}
