//! Discovery: owns the jobs of the configuration and their targets.
//!
//! Messages: `ApplyConfig` (a configuration) and `StopAllJobs` (shutdown). Every second it collects the
//! targets of each job (`job_sources`) and the Alertmanagers (`alertmanager_discovery`).
//! The jobs of the Prometheus operator's objects are added to the configured ones. Without a configuration, the
//! nodes of the cluster are scraped, and their list follows the member list. Each job has one scrape pool, which gets
//! its targets from here. The pool of a removed job stays until other nodes that know its targets have taken them
//! over. Bound: 8 messages. After a panic it starts again with the configuration that was applied last.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use actix::{Actor, ActorFutureExt, ArbiterHandle, AsyncContext, Context, Handler, Message, WrapFuture};
use koios_cluster::view::known_targets::TargetKeys;
use koios_cluster::{ClusterView, NodeProblems, Problem};
use koios_config::{GlobalConfig, ScrapeConfig};
use koios_kubernetes::operator::{OperatorObjects, OperatorOptions};
use koios_notifier::Notifier;
use koios_placement::loopback_claims::LoopbackUse;
use koios_ruler::alertmanager_discovery::AlertmanagerDiscovery;
use koios_runtime::until_tick;
use koios_scrape::group_list;
use koios_targets::failing_scrapes::FailingScrapes;
use koios_targets::loopback_targets::{self, LoopbackTargets};
use koios_targets::scrape_jobs::{ScrapeJobs, own_group};
use koios_targets::scrape_metrics::{NOTIFY, SCRAPE};
use koios_targets::sources::job_sources::DiscoveredGroups;
use koios_targets::{SharedSources, TargetKnowledge};
use parking_lot::Mutex;
use tokio::sync::watch;

use super::discovered_job::DiscoveredJob;
use super::pool::StopPool;
use super::pool_setup::PoolSetup;
use crate::actix_ext::{BoundedMessage, ExitGuard};

/// Bound of the mailbox.
pub const BOUND: usize = 8;
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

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
    /// Decides which loopback targets this node scrapes.
    pub loopback: LoopbackTargets,
}

/// The actor that finds the targets of all jobs and gives them to the pools.
pub struct Discovery {
    setup: DiscoverySetup,
    jobs: BTreeMap<String, DiscoveredJob>,
    alertmanagers: AlertmanagerDiscovery,
    operator: Option<OperatorObjects>,
    failing: FailingScrapes,
    stopped: bool,
    _exit_guard: ExitGuard,
}

impl Discovery {
    /// Starts with the configuration in `setup.applied`.
    pub fn new(setup: DiscoverySetup, exit_guard: ExitGuard) -> Self {
        Self {
            operator: setup.operator.as_ref().map(|options| setup.sources.kubernetes.open_operator(options)),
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
            job.sources.close();
        }
        let metrics = &self.setup.pool.target_registry.metrics;
        for (name, config) in wanted {
            match self.jobs.get_mut(&name) {
                Some(job) if job.sources.config == config && !job.is_leaving => {}
                Some(job) => {
                    job.reconfigure(config, &self.setup);
                    metrics.pool_reloads.inc();
                }
                None => {
                    let job = DiscoveredJob::open(config, &self.setup);
                    metrics.pools.inc();
                    self.jobs.insert(name, job);
                }
            }
        }
        self.update_sources();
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

    fn poll(&mut self, has_new_config: bool, ctx: &mut Context<Self>) {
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
        let has_lost_jobs = self.end_jobs();
        self.alertmanagers.poll(&mut warnings);
        let (members, now_ms) = (self.setup.pool.peers.gossip.view(), self.setup.pool.clock.now_ms());
        let machines = self.setup.loopback.machines(&members, jobs.is_followed, now_ms);
        for (name, job) in &mut self.jobs {
            let mut found = if job.is_leaving {
                DiscoveredGroups::default()
            } else {
                job.sources.poll(&self.setup.pool.target_registry.metrics, "job", &mut warnings)
            };
            if jobs.own.as_ref().is_some_and(|o| o.job_name == *name) {
                found.lists.push(group_list([own_group(&view)], &[]));
            }
            job.take_groups(found, &self.setup.pool, &self.setup.loopback, machines.as_ref());
        }
        self.post(has_lost_jobs, ctx);
        self.setup.loopback.publish(self.jobs.values().map(|job| &job.loopback), now_ms);
        self.report_peers(&members);
        self.report(warnings);
    }

    /// Gives the pools the targets that no other version has taken the place of, and tells the peers which these are.
    fn post(&mut self, has_lost_jobs: bool, ctx: &mut Context<Self>) {
        let (versions, is_followed) = (&self.setup.pool.versions, self.setup.applied.lock().is_followed);
        for request in versions
            .update(&Vec::from_iter(self.jobs.values().filter_map(DiscoveredJob::version)), is_followed)
        {
            // The time until a change takes effect is too short to wait for the next poll.
            ctx.spawn(request.into_actor(self).map(|has_arrived, me, ctx| {
                if has_arrived.unwrap_or_default() && !me.stopped {
                    me.post(false, ctx);
                }
            }));
        }
        let is_idle = versions.is_idle();
        if self.jobs.values_mut().fold(has_lost_jobs, |changed, job| job.post(versions, is_idle) | changed) {
            let keys: TargetKeys = self.jobs.values().flat_map(|job| job.keys.iter().copied()).collect();
            self.setup.knowledge.set_own(keys);
        }
        self.setup.knowledge.update();
    }

    /// Shows on `/cluster` where the nodes do not reach the same servers.
    fn report_peers(&mut self, view: &ClusterView) {
        let DiscoverySetup { pool, problems, .. } = &self.setup;
        let mut uses = self.jobs.values().flat_map(|job| &job.loopback);
        let leaves_targets = uses.any(|(_, decision)| *decision == Some(LoopbackUse::Never));
        problems.set("loopback targets", leaves_targets.then(loopback_targets::note));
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
            let is_over = job.has_left() && target_registry.is_idle(name);
            if is_over {
                let _ = job.mailbox.send(StopPool {
                    mark_stale: true,
                    _pending: self.setup.pool.writer.unfinished.subscribe(),
                });
                job.supervisor.stop();
                target_registry.metrics.jobs.lock().remove(name);
                target_registry.metrics.remove_discovered(SCRAPE, name);
            }
            !is_over
        });
        self.jobs.len() < jobs
    }
}

impl Actor for Discovery {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Context<Self>) {
        self.poll(true, ctx);
        again(ctx);
    }
}

fn again(ctx: &mut Context<Discovery>) {
    ctx.run_later(until_tick(CHECK_INTERVAL), |me, ctx| {
        me.poll(false, ctx);
        again(ctx);
    });
}

/// Applies a configuration.
#[derive(Message)]
#[rtype(result = "()")]
pub struct ApplyConfig(pub ScrapeJobs);

impl Handler<BoundedMessage<ApplyConfig>> for Discovery {
    type Result = ();

    fn handle(&mut self, m: BoundedMessage<ApplyConfig>, ctx: &mut Context<Self>) {
        *self.setup.applied.lock() = m.body.0;
        self.poll(true, ctx);
    }
}

/// Stops all scraping on this node; other nodes take over the targets.
///
/// Returns `WriterSetup::unfinished`. Does nothing and returns `None` while this node is the last with a version in force, and the
/// others have not begun theirs. That takes some seconds.
#[derive(Message)]
#[rtype(result = "Option<Arc<watch::Sender<()>>>")]
pub struct StopAllJobs;

impl Handler<BoundedMessage<StopAllJobs>> for Discovery {
    type Result = Option<Arc<watch::Sender<()>>>;

    fn handle(&mut self, _: BoundedMessage<StopAllJobs>, ctx: &mut Context<Self>) -> Self::Result {
        if !self.stopped {
            self.post(false, ctx);
        }
        if self.setup.pool.versions.is_awaited() {
            return None;
        }
        self.stopped = true;
        for job in self.jobs.values() {
            let _ = job.mailbox.send(StopPool {
                mark_stale: false,
                _pending: self.setup.pool.writer.unfinished.subscribe(),
            });
        }
        Some(self.setup.pool.writer.unfinished.clone())
    }
}
