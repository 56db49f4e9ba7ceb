//! Discovery: owns the jobs of the configuration and their targets.
//!
//! Messages: `ApplyConfig` (a configuration) and `StopAllJobs` (shutdown). Every second it collects the
//! targets of each job (`job_sources`) and the Alertmanagers (`alertmanager_discovery`).
//! The jobs of the Prometheus operator's objects are added to the configured ones. Without a configuration, the
//! nodes of the cluster are scraped, and their list follows the member list. Each job has one scrape pool, which gets
//! its targets from here. The pool of a removed job stays until other nodes that know its targets have taken them
//! over. Bound: 8 messages. After a panic it starts again with the configuration that was applied last.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use actix::{Actor, ArbiterHandle, AsyncContext, Context, Handler, Message};
use koios_cluster::view::known_targets::TargetKeys;
use koios_cluster::{ClusterView, NodeProblems, Problem};
use koios_config::{GlobalConfig, ScrapeConfig};
use koios_kubernetes::operator::{OperatorObjects, OperatorOptions};
use koios_notifier::Notifier;
use koios_placement::loopback_claims::{LoopbackUse, Machines};
use koios_runtime::until_tick;
use koios_scrape::{TargetCache, group_list};
use koios_targets::failing_scrapes::FailingScrapes;
use koios_targets::loopback_targets::{self, LoopbackTargets, LoopbackUses};
use koios_targets::scrape_jobs::{ScrapeJobs, own_group};
use koios_targets::scrape_metrics::{NOTIFY, SCRAPE};
use koios_targets::sources::alertmanager_discovery::AlertmanagerDiscovery;
use koios_targets::sources::job_sources::{DiscoveredGroups, JobSources};
use koios_targets::{SharedSources, TargetKnowledge};
use parking_lot::Mutex;
use tokio::sync::watch;

use super::pool::{self, ScrapePool, SetJobTargets, StopPool};
use super::pool_setup::PoolSetup;
use crate::actix_ext::{BoundedMessage, ExitGuard, Mailbox, Supervisor};

/// Bound of the mailbox.
pub const BOUND: usize = 8;
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How long a changed job goes on as it was while a new source has not answered, so that no series ends meanwhile.
const PENDING_NS: u64 = 15_000_000_000;

/// Dependencies of discovery.
#[derive(Clone)]
pub struct DiscoverySetup {
    /// Dependencies of the scrape pools.
    pub pool: PoolSetup,
    /// Arbiter (thread) that runs the pools.
    pub arbiter: ArbiterHandle,
    /// The configuration applied last. It survives a restart of the actor.
    pub applied: Arc<Mutex<ScrapeJobs>>,
    /// Service discovery over the network.
    pub sources: Arc<SharedSources>,
    /// Which objects of the Prometheus operator are read, if any.
    pub operator: Option<OperatorOptions>,
    /// Gets the text of each PrometheusRule object, by name.
    pub rule_files: watch::Sender<BTreeMap<String, String>>,
    /// Reports to peers which targets this node knows.
    pub knowledge: Arc<TargetKnowledge>,
    /// Gets the discovered Alertmanagers.
    pub notifier: Arc<Notifier>,
    /// Gets the failures of sources, for `/cluster`.
    pub problems: Arc<NodeProblems>,
    /// The directory with the state of the cluster.
    pub state_dir: PathBuf,
}

struct DiscoveredJob {
    sources: JobSources,
    mailbox: Mailbox<ScrapePool>,
    supervisor: Supervisor,
    cache: TargetCache,
    /// What the pool got last.
    last: Option<DiscoveredGroups>,
    posted_restarts: u64,
    pending_until_ns: u64,
    /// Hashes of the targets that the pool got last.
    keys: Vec<u64>,
    loopback: LoopbackUses,
    /// The job is no longer in the configuration.
    is_leaving: bool,
}

/// The actor that finds the targets of all jobs and gives them to the pools.
pub struct Discovery {
    setup: DiscoverySetup,
    jobs: BTreeMap<String, DiscoveredJob>,
    alertmanagers: AlertmanagerDiscovery,
    operator: Option<OperatorObjects>,
    loopback: LoopbackTargets,
    failing: FailingScrapes,
    stopped: bool,
    _exit_guard: ExitGuard,
}

impl Discovery {
    /// Starts with the configuration in `setup.applied`.
    pub fn new(setup: DiscoverySetup, exit_guard: ExitGuard) -> Self {
        Self {
            operator: setup.operator.as_ref().map(|options| setup.sources.kubernetes.open_operator(options)),
            loopback: LoopbackTargets::open(&setup.state_dir),
            failing: FailingScrapes::default(),
            alertmanagers: AlertmanagerDiscovery::new(
                setup.notifier.clone(),
                setup.sources.clone(),
                setup.pool.target_registry.clone(),
            ),
            setup,
            jobs: BTreeMap::new(),
            stopped: false,
            _exit_guard: exit_guard,
        }
    }

    fn apply(&mut self, jobs: &ScrapeJobs) {
        let of_objects = self.operator.iter().flat_map(OperatorObjects::jobs);
        // The file wins over an object with the same job name.
        let wanted: BTreeMap<String, Arc<ScrapeConfig>> = of_objects
            .chain(&jobs.configured)
            .chain(&jobs.own)
            .map(|c| (c.job_name.clone(), c.clone()))
            .collect();
        for (_, job) in self.jobs.iter_mut().filter(|(name, _)| !wanted.contains_key(*name)) {
            job.is_leaving = true;
        }
        let metrics = &self.setup.pool.target_registry.metrics;
        for (name, config) in wanted {
            match self.jobs.get_mut(&name) {
                Some(job) if job.sources.config == config && !job.is_leaving => {}
                Some(job) => {
                    (job.sources, job.is_leaving) = (JobSources::new(config, &self.setup.sources), false);
                    (job.cache, job.last) = (TargetCache::default(), None);
                    job.pending_until_ns = self.setup.pool.clock.mono_ns() + PENDING_NS;
                    metrics.pool_reloads.inc();
                }
                None => {
                    let job = self.open(&name, config);
                    metrics.pools.inc();
                    self.jobs.insert(name, job);
                }
            }
        }
        self.update_sources();
    }

    fn open(&self, name: &str, config: Arc<ScrapeConfig>) -> DiscoveredJob {
        let mailbox = Mailbox::new("scrape-pool", pool::BOUND);
        let (pool_setup, pool_name) = (self.setup.pool.clone(), name.to_owned());
        let supervisor = Supervisor::start(
            &self.setup.pool.tasks,
            mailbox.clone(),
            self.setup.arbiter.clone(),
            move |exit_guard| ScrapePool::new(pool_name.clone(), pool_setup.clone(), exit_guard),
        );
        DiscoveredJob {
            sources: JobSources::new(config, &self.setup.sources),
            mailbox,
            supervisor,
            cache: TargetCache::default(),
            last: None,
            posted_restarts: 0,
            pending_until_ns: 0,
            keys: Vec::new(),
            loopback: Vec::new(),
            is_leaving: false,
        }
    }

    /// Starts the shared sources that jobs and Alertmanagers need, and stops the others.
    fn update_sources(&self) {
        let jobs = self.jobs.values().filter(|job| !job.is_leaving).map(|job| &*job.sources.config);
        let metrics = &self.setup.pool.target_registry.metrics;
        metrics.count_invalid(SCRAPE, jobs.clone());
        metrics.count_invalid(NOTIFY, self.alertmanagers.configs());
        self.setup.sources.polled.set_sources(jobs.chain(self.alertmanagers.configs()));
    }

    /// Reads the objects of the operator. Returns whether their jobs may have changed.
    fn update_operator(&mut self, global: &GlobalConfig) -> bool {
        let Some(operator) = &mut self.operator else { return false };
        let has_changed = operator.update(global);
        if has_changed && *self.setup.rule_files.borrow() != *operator.rule_files() {
            self.setup.rule_files.send_replace(operator.rule_files().clone());
        }
        has_changed
    }

    fn poll(&mut self, has_new_config: bool) {
        if self.stopped {
            return;
        }
        let jobs = self.setup.applied.lock().clone();
        let has_new_sets = self.alertmanagers.follow_config();
        if self.update_operator(&jobs.global) || has_new_config || has_new_sets {
            self.apply(&jobs);
        }
        let view = self.setup.pool.views.borrow().clone();
        let mut warnings = self.operator.iter().flat_map(OperatorObjects::failures).collect();
        self.setup.sources.poll();
        self.setup.pool.scrape_load.rebalance(&view, self.setup.pool.replicas, &self.setup.pool.peers);
        let mut changed = self.end_jobs();
        self.alertmanagers.poll(&mut warnings);
        let (members, reports) = (self.setup.pool.peers.gossip.view(), self.setup.pool.peers.peers.reports());
        let machines =
            self.loopback.learn(&members, reports, jobs.is_followed, self.setup.pool.clock.now_ms());
        for (name, job) in &mut self.jobs {
            let mut found = if job.is_leaving {
                DiscoveredGroups::default()
            } else {
                job.sources.poll(&self.setup.pool.target_registry.metrics, "job", &mut warnings)
            };
            if jobs.own.as_ref().is_some_and(|o| o.job_name == *name) {
                found.lists.push(group_list([own_group(&view)], &[]));
            }
            changed |= job.post(found, &self.setup.pool, &mut self.loopback, machines.as_ref());
        }
        self.loopback.publish(reports, self.jobs.values().map(|job| &job.loopback));
        self.report_peers(&members, &jobs);
        self.report(warnings);
        if changed {
            let keys: TargetKeys = self.jobs.values().flat_map(|job| job.keys.iter().copied()).collect();
            self.setup.knowledge.set_own(keys);
        }
        self.setup.knowledge.update();
    }

    /// Shows on `/cluster` where the nodes do not reach the same servers.
    fn report_peers(&mut self, view: &ClusterView, jobs: &ScrapeJobs) {
        let DiscoverySetup { pool, problems, .. } = &self.setup;
        let mut uses = self.jobs.values().flat_map(|job| &job.loopback);
        let leaves_targets = uses.any(|(_, decision)| *decision == Some(LoopbackUse::Never));
        let [of_targets, of_servers] = loopback_targets::problems(view, jobs, leaves_targets);
        problems.set("loopback targets", of_targets);
        problems.set("loopback servers", of_servers);
        let (reports, now_ms) = (pool.peers.peers.reports(), pool.clock.now_ms());
        problems.set("scrapes of peers", self.failing.check(view, &pool.target_registry, reports, now_ms));
    }

    /// Shows the failures of sources and the invalid objects of the operator on `/cluster` and `/targets`.
    fn report(&self, mut failures: BTreeSet<String>) {
        let advice =
            "check that server or file, and its entry in the configuration. /targets lists all failures";
        self.setup
            .problems
            .set("service discovery", failures.iter().map(|cause| Problem::degraded(cause, advice)));
        // Such an object belongs to one team, and says nothing about the health of the cluster.
        let invalid = Vec::from_iter(self.operator.iter().flat_map(OperatorObjects::invalid_objects));
        let notes = invalid.iter().map(|cause| Problem::note(cause, "correct the object".to_owned()));
        self.setup.problems.set("operator objects", notes);
        failures.extend(invalid);
        self.setup.pool.target_registry.set_warnings(failures);
    }

    /// Removes jobs that left the configuration and have no scrapers here any more. Returns whether there
    /// were any.
    fn end_jobs(&mut self) -> bool {
        let target_registry = &self.setup.pool.target_registry;
        let jobs = self.jobs.len();
        self.jobs.retain(|name, job| {
            let is_over = job.is_leaving
                && job.last.as_ref().is_some_and(|l| l.lists.is_empty())
                && target_registry.is_idle(name);
            if is_over {
                let _ = job.mailbox.send(StopPool { mark_stale: true });
                job.supervisor.stop();
                target_registry.metrics.jobs.lock().remove(name);
                target_registry.metrics.remove_discovered(SCRAPE, name);
            }
            !is_over
        });
        self.jobs.len() < jobs
    }
}

impl DiscoveredJob {
    /// Sends the targets to the pool if they changed. Returns whether they were sent.
    fn post(
        &mut self,
        found: DiscoveredGroups,
        pool: &PoolSetup,
        loopback: &mut LoopbackTargets,
        machines: Option<&Machines<'_>>,
    ) -> bool {
        if found.is_pending && pool.clock.mono_ns() < self.pending_until_ns {
            return false;
        }
        let restarts = self.supervisor.restarts();
        let is_posted = self.posted_restarts == restarts && loopback.is_current(&self.loopback, machines);
        if is_posted && self.last.as_ref().is_some_and(|last| last.is_same(&found)) {
            self.last = Some(found);
            return false;
        }
        let (config, metrics) = (&self.sources.config, &pool.target_registry.metrics);
        let name = &config.job_name;
        metrics.record_discovered(SCRAPE, name, found.count(), pool.clock.now_ms());
        let seconds = metrics.jobs.lock().entry(name.clone()).or_default().sync_seconds.clone();
        let mut set = seconds.time(|| self.cache.update(config, &found.lists));
        let uses = loopback.apply(config, &mut set, machines);
        metrics.target_limit_exceeded.inc_by(u64::from(set.limit_error.is_some()));
        if let Some(job) = metrics.jobs.lock().get_mut(name) {
            job.syncs += 1;
            job.invalid_targets += set.errors.len();
            job.target_limit = config.limits.targets;
        }
        let invalid =
            set.errors.first().map(|(labels, e)| format!("{labels}: {e} (1 of {})", set.errors.len()));
        koios_telemetry::log_state!(invalid, "invalid target, skipped", job = name);
        let keys = set.active.iter().map(|t| t.key).collect();
        let is_sent = self.mailbox.send(SetJobTargets { config: config.clone(), set: Arc::new(set) }).is_ok();
        if is_sent {
            (self.last, self.keys, self.posted_restarts) = (Some(found), keys, restarts);
            self.loopback = uses;
        }
        is_sent
    }
}

impl Actor for Discovery {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Context<Self>) {
        self.poll(true);
        again(ctx);
    }
}

fn again(ctx: &mut Context<Discovery>) {
    ctx.run_later(until_tick(CHECK_INTERVAL), |me, ctx| {
        me.poll(false);
        again(ctx);
    });
}

/// Applies a configuration.
#[derive(Message)]
#[rtype(result = "()")]
pub struct ApplyConfig(pub ScrapeJobs);

impl Handler<BoundedMessage<ApplyConfig>> for Discovery {
    type Result = ();

    fn handle(&mut self, m: BoundedMessage<ApplyConfig>, _: &mut Context<Self>) {
        *self.setup.applied.lock() = m.body.0;
        self.poll(true);
    }
}

/// Stops all scraping on this node; other nodes take over the targets.
#[derive(Message)]
#[rtype(result = "()")]
pub struct StopAllJobs;

impl Handler<BoundedMessage<StopAllJobs>> for Discovery {
    type Result = ();

    fn handle(&mut self, _: BoundedMessage<StopAllJobs>, _: &mut Context<Self>) {
        self.stopped = true;
        for job in self.jobs.values() {
            let _ = job.mailbox.send(StopPool { mark_stale: false });
        }
    }
}
