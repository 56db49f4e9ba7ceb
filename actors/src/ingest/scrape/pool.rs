//! ScrapePool: owns the scrapers of one job on this node.
//!
//! Messages: `SetJobTargets` from discovery, and `StopPool`. Every 500 ms the pool also checks the version of
//! the member list that assigns targets to nodes. The pure type `koios_placement::ScrapeHandover` decides which
//! targets this node holds. It also runs scrapers for targets whose scrapes come here while a holder is away.
//! If a target disappears from service discovery, its
//! series end (`EndingScrapers`), unless other nodes still know the target. If another node takes over a
//! target, the scraper continues with its last configuration until an interval has got its scrape without it,
//! and then is a substitute until it gets no more scrapes. Bound: 16 messages. After a panic the scrapers
//! are gone too, and discovery sends the job again.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use actix::{Actor, AsyncContext, Context, Handler, Message};
use koios_cluster::view::known_targets::KnownTargets;
use koios_config::ScrapeConfig;
use koios_placement::ScrapeHandover;
use koios_placement::scrape_balancer::{HeldSlot, SlotAssignments};
use koios_placement::scrape_handover::HandoverTarget;
use koios_placement::scrape_turns::TargetNodes;
use koios_runtime::until_tick;
use koios_scrape::{Fetcher, IngestSettings, Target, TargetSet};
use koios_targets::failure_log::FailureLog;
use koios_targets::job_targets::JobTargets;
use koios_versions::{EndingScrapers, JobTimes, Scraper as _};

use super::pool_setup::PoolSetup;
use super::scrape_loop::ScrapeLoop;
use super::scraper::JobContext;
use crate::actix_ext::{BoundedMessage, ExitGuard};

/// Bound of the mailbox.
pub const BOUND: usize = 16;
const FOLLOW: Duration = Duration::from_millis(500);

/// The actor that decides which targets of one job this node scrapes, and runs their scrapers.
pub struct ScrapePool {
    name: String,
    setup: Arc<PoolSetup>,
    job: Option<(Arc<ScrapeConfig>, Arc<JobContext>, Arc<TargetSet>)>,
    loops: BTreeMap<u64, ScrapeLoop>,
    ending: EndingScrapers<ScrapeLoop>,
    times: Arc<JobTimes>,
    /// Whether no target begins yet.
    is_idle: bool,
    handover: ScrapeHandover,
    /// The ring hash, known targets and assignments that the last decision was based on.
    ring_hash: Option<u64>,
    known: Arc<KnownTargets>,
    moves: Arc<SlotAssignments>,
    all_moves: Arc<SlotAssignments>,
    /// Number of members then. The ring hash does not show that a dead one was removed.
    members: usize,
    /// Number of the last view whose ring hash was compared with that. The hash takes time for each node.
    checked_view: Option<u64>,
    /// `ClockVerdict::set_backs` at the last check.
    clock_set_backs: u64,
    _exit_guard: ExitGuard,
}

impl ScrapePool {
    /// A pool without targets.
    pub fn new(name: String, setup: PoolSetup, exit_guard: ExitGuard) -> Self {
        Self {
            name,
            clock_set_backs: setup.peers.gossip.health().clock.set_backs(&*setup.clock),
            setup: Arc::new(setup),
            job: None,
            loops: BTreeMap::new(),
            ending: EndingScrapers::default(),
            times: Arc::default(),
            is_idle: true,
            handover: ScrapeHandover::default(),
            ring_hash: None,
            checked_view: None,
            known: Arc::default(),
            moves: Arc::default(),
            all_moves: Arc::default(),
            members: 0,
            _exit_guard: exit_guard,
        }
    }

    fn reconcile(&mut self) {
        let Some((_, runtime, set)) = self.job.clone() else { return };
        let view = self.setup.views.borrow().clone();
        (self.ring_hash, self.known) = (Some(view.ring_hash()), view.known.clone());
        let times = self.times.clone();
        let held = |t: &Target| HandoverTarget {
            key: t.key,
            interval_ms: t.interval_ms,
            is_of_new_version: times.begins.contains_key(&t.key),
        };
        let wanted = Vec::from_iter(set.active.iter().map(held));
        let targets: BTreeMap<u64, &Target> = set.active.iter().map(|t| (t.key, t)).collect();
        let now_ns = self.setup.clock.mono_ns();
        self.moves = self.setup.scrape_load.moves();
        let now_ms = self.setup.clock.now_ms();
        for key in self.handover.update(now_ns, &view, self.setup.replicas, &wanted, &self.moves) {
            if let Some(l) = self.loops.remove(&key) {
                self.ending.add_vanished(l, now_ms);
            }
        }
        for (&key, target) in targets.iter().filter(|(key, _)| self.handover.held().contains_key(key)) {
            self.loops.entry(key).or_insert_with(|| {
                let at_once = self.setup.first_scrapes.admit(&view, key, target.interval_ms, now_ms);
                ScrapeLoop::start(&self.setup, &runtime, target, at_once)
            });
        }
        self.all_moves = self.setup.scrape_load.all_moves();
        self.members = view.members.len();
        for (&key, l) in &mut self.loops {
            l.active.is_contested.store(times.contested.contains(&key), Ordering::Relaxed);
            if !self.handover.held().contains_key(&key) {
                continue;
            }
            let target = held(&l.target);
            let is_known = targets.contains_key(&key);
            let nodes = TargetNodes::new(&view, target, is_known, self.setup.replicas, &self.all_moves);
            // A later change does not put off a target that is waiting for an earlier one.
            l.begins_ms = l.begins_ms.min(begins_ms(&times, self.is_idle, key));
            l.limit_times(i64::MAX);
            l.shared.schedule(&l.target, nodes, now_ms);
        }
        self.publish();
    }

    /// Gives scrapers the new settings whose time has come. Returns whether there were any.
    fn take_due_settings(&mut self, now_ms: i64) -> bool {
        self.loops
            .values_mut()
            .chain(self.ending.scrapers_mut())
            .fold(false, |any, l| l.take_due_settings(now_ms) | any)
    }

    /// Takes back the scrapers of targets that have returned, and returns their keys.
    fn resume(&mut self, set: &TargetSet, now_ms: i64) -> Vec<u64> {
        let mut resumed = Vec::new();
        for key in set
            .active
            .iter()
            .map(|target| target.key)
            .take_while(|_| !self.ending.is_empty())
            .collect::<Vec<_>>()
        {
            if let Some(l) = self.ending.resume(key, self.times.begins.get(&key).copied(), now_ms) {
                self.loops.insert(key, l);
                resumed.push(key);
            }
        }
        resumed
    }

    /// Starts all scrapers anew if the clock was set back. They would wait for the time of their last scrape.
    fn follow_clock(&mut self) {
        let set_backs = self.setup.peers.gossip.health().clock.set_backs(&*self.setup.clock);
        if std::mem::replace(&mut self.clock_set_backs, set_backs) != set_backs {
            tracing::warn!(job = self.name, "the clock was set back; scraping goes on at the new time");
            self.loops.clear();
            self.ending.end_due(i64::MAX);
            self.handover = ScrapeHandover::default();
            self.reconcile();
        }
    }

    /// Whether the assignment of targets to nodes may have changed.
    fn is_outdated(&mut self) -> bool {
        let view = self.setup.views.borrow().clone();
        let is_new_view = self.checked_view.replace(view.seq) != Some(view.seq);
        (is_new_view && self.ring_hash != Some(view.ring_hash()))
            || !Arc::ptr_eq(&self.known, &view.known)
            || !Arc::ptr_eq(&self.moves, &self.setup.scrape_load.moves())
            || !Arc::ptr_eq(&self.all_moves, &self.setup.scrape_load.all_moves())
            || self.members != view.members.len()
            || self.handover.is_waiting()
    }

    /// Starts and stops the scrapers that store scrapes in the place of a holder.
    fn substitute(&mut self) {
        let Some((_, runtime, _)) = &self.job else { return };
        let now_ns = self.setup.clock.mono_ns();
        self.loops.retain(|key, l| !l.is_unused(now_ns) || self.handover.held().contains_key(key));
        for substitution in self.setup.exchange.take_substitutions(&self.name) {
            let target = &substitution.target;
            self.loops
                .entry(target.key)
                .or_insert_with(|| ScrapeLoop::start(&self.setup, runtime, target, false));
        }
    }

    /// Makes this node a substitute for the targets that others have taken over. Returns whether there were any.
    fn end_handovers(&mut self) -> bool {
        let leaving = self.handover.leaving().filter_map(|key| self.loops.get(&key));
        let relieved = Vec::from_iter(leaving.filter(|l| l.shared.turns.lock().is_relieved()));
        for l in &relieved {
            self.handover.forget(l.target.key);
            // It goes on knowing its last scrape, which may be the only one that outlives the other holder.
            l.unschedule();
        }
        !relieved.is_empty()
    }

    /// Reports the load of the slots that are assigned to this node.
    fn report_load(&self) {
        let own = self.handover.held().iter().filter(|(_, held)| !held.is_leaving);
        let slots = own.filter_map(|(&key, held)| {
            Some(HeldSlot { key, slot: held.slot, rate: self.loops.get(&key)?.rate() })
        });
        self.setup.scrape_load.set_job_load(&self.name, slots.collect());
    }

    fn publish(&self) {
        let Some((config, _, known)) = self.job.clone() else { return };
        let mut active = Vec::new();
        let mut lingering = Vec::new();
        for (l, held) in
            self.handover.held().iter().filter_map(|(key, held)| Some((self.loops.get(key)?, held)))
        {
            l.active.slot.store(held.slot.0, Ordering::Relaxed);
            if held.is_leaving { &mut lingering } else { &mut active }.push(l.active.clone());
        }
        let external_host = self.setup.external_host.clone();
        let ending = self.ending.scrapers().map(|l| l.active.clone()).collect();
        self.setup.target_registry.set_job(JobTargets {
            config,
            active,
            lingering,
            ending,
            known,
            times: self.times.clone(),
            external_host,
        });
    }
}

impl Actor for ScrapePool {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Context<Self>) {
        follow(ctx);
    }
}

/// The time after which a target is scraped, or has its new settings.
fn begins_ms(times: &JobTimes, is_idle: bool, key: u64) -> i64 {
    if is_idle { i64::MAX } else { times.begins.get(&key).copied().unwrap_or(i64::MIN) }
}

fn follow(ctx: &mut Context<ScrapePool>) {
    ctx.run_later(until_tick(FOLLOW), |me, ctx| {
        me.follow_clock();
        me.report_load();
        let now_ms = me.setup.clock.now_ms();
        let has_stopped_one = me.end_handovers() | me.ending.end_due(now_ms);
        me.substitute();
        // Another interval needs another schedule.
        if me.take_due_settings(now_ms) | me.is_outdated() {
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
    /// Targets found by service discovery, without those that give way.
    pub set: Arc<TargetSet>,
    /// When targets begin and end.
    pub times: Arc<JobTimes>,
    /// Whether no target begins yet.
    pub is_idle: bool,
}

impl Handler<BoundedMessage<SetJobTargets>> for ScrapePool {
    type Result = ();

    fn handle(&mut self, m: BoundedMessage<SetJobTargets>, _: &mut Context<Self>) {
        let SetJobTargets { config, set, times, is_idle } = m.body;
        let config = self.setup.with_features(config);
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
        let now_ms = self.setup.clock.now_ms();
        (self.times, self.is_idle) = (times, is_idle);
        let resumed = self.resume(&set, now_ms);
        for key in self.ending.update(&self.times.ends, &mut self.loops, now_ms) {
            self.handover.forget(key);
        }
        self.ending.end_due(now_ms);
        for target in set.active.iter().filter(|_| !is_idle) {
            if let Some(l) = self.loops.get_mut(&target.key) {
                l.plan_settings(begins_ms(&self.times, is_idle, target.key), &runtime, target);
            }
        }
        self.take_due_settings(now_ms);
        koios_telemetry::log_state!(level: ERROR, set.limit_error.as_ref(), "cannot scrape any target of this job", job = self.name);
        self.job = Some((config, runtime, set));
        self.reconcile();
        let substitutes = resumed.iter().filter(|key| !self.handover.held().contains_key(key));
        substitutes.filter_map(|key| self.loops.get(key)).for_each(|l| l.unschedule());
    }
}

/// Stops all scrapers of the job.
#[derive(Message)]
#[rtype(result = "()")]
pub struct StopPool {
    /// Write stale markers, because the job was removed from the configuration.
    pub mark_stale: bool,
    /// Of `WriterSetup::unfinished`, until the scrapers have their own.
    pub _pending: tokio::sync::watch::Receiver<()>,
}

impl Handler<BoundedMessage<StopPool>> for ScrapePool {
    type Result = ();

    fn handle(&mut self, m: BoundedMessage<StopPool>, _: &mut Context<Self>) {
        for (key, l) in std::mem::take(&mut self.loops) {
            if m.body.mark_stale && self.handover.held().contains_key(&key) {
                self.ending.add_vanished(l, self.setup.clock.now_ms());
            }
        }
        self.ending.end_due(i64::MAX);
        self.handover = ScrapeHandover::default();
        self.job = None;
        self.setup.target_registry.remove(&self.name);
        self.setup.exchange.take_substitutions(&self.name);
        self.setup.scrape_load.remove(&self.name);
    }
}
