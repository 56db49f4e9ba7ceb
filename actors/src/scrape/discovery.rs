//! Discovery: owns the jobs of the configuration and their targets.
//!
//! Messages: `ApplyConfig` (a configuration) and `StopAllJobs` (shutdown). Every second it collects the
//! targets of each job (`job_sources`) and the Alertmanagers (`alertmanager_discovery`).
//! Without any configured job, the nodes of the cluster are
//! scraped, and their list follows the member list. Each job has one scrape pool, which gets its targets from
//! here. The pool of a job that was removed from the configuration stays until other nodes that know its
//! targets have taken them over. Bound: 8 messages. After a panic it starts again with the configuration that
//! was applied last.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use actix::{Actor, ArbiterHandle, AsyncContext, Context, Handler, Message};
use koios_cluster::ClusterView;
use koios_cluster::known_targets::TargetKeys;
use koios_config::ScrapeConfig;
use koios_model::Labels;
use koios_notifier::Notifier;
use koios_scrape::{TargetCache, TargetGroup, group_list};
use parking_lot::Mutex;

use super::alertmanager_discovery::AlertmanagerDiscovery;
use super::http_sd_sources::HttpSdSources;
use super::job_sources::{DiscoveredGroups, JobSources};
use super::pool::{self, PoolSetup, ScrapePool, SetJobTargets, StopPool};
use super::scrape_metrics::SCRAPE;
use super::target_knowledge::TargetKnowledge;
use crate::actix_ext::{BoundedMessage, ExitGuard, Mailbox, Supervisor};

/// Bound of the mailbox.
pub const BOUND: usize = 8;
const LOOK: Duration = Duration::from_secs(1);

/// Dependencies of discovery.
#[derive(Clone)]
pub struct DiscoverySetup {
    /// Dependencies of the scrape pools.
    pub pool: PoolSetup,
    /// Arbiter (thread) that runs the pools.
    pub arbiter: ArbiterHandle,
    /// The configuration applied last. It survives a restart of the actor.
    pub applied: Arc<Mutex<ScrapeJobs>>,
    /// HTTP service discovery.
    pub sources: Arc<HttpSdSources>,
    /// Tells peers which targets this node knows.
    pub knowledge: Arc<TargetKnowledge>,
    /// Gets the discovered Alertmanagers.
    pub notifier: Arc<Notifier>,
}

/// The jobs of a configuration.
#[derive(Clone, Debug, Default)]
pub struct ScrapeJobs {
    /// Jobs in the configuration file.
    pub configured: Vec<Arc<ScrapeConfig>>,
    /// The job that scrapes the nodes of the cluster, if no job is configured.
    pub own: Option<Arc<ScrapeConfig>>,
}

struct DiscoveredJob {
    sources: JobSources,
    mailbox: Mailbox<ScrapePool>,
    supervisor: Supervisor,
    cache: TargetCache,
    /// What the pool got last.
    last: Option<DiscoveredGroups>,
    posted_restarts: u64,
    /// Hashes of the targets that the pool got last.
    keys: Vec<u64>,
    /// The job is no longer in the configuration.
    is_leaving: bool,
}

/// The actor; see the module documentation.
pub struct Discovery {
    setup: DiscoverySetup,
    jobs: BTreeMap<String, DiscoveredJob>,
    alertmanagers: AlertmanagerDiscovery,
    stopped: bool,
    _exit_guard: ExitGuard,
}

impl Discovery {
    /// Starts with the configuration in `setup.applied`.
    pub fn new(setup: DiscoverySetup, exit_guard: ExitGuard) -> Self {
        Self {
            setup,
            jobs: BTreeMap::new(),
            alertmanagers: AlertmanagerDiscovery::default(),
            stopped: false,
            _exit_guard: exit_guard,
        }
    }

    fn apply(&mut self, jobs: &ScrapeJobs) {
        let wanted: BTreeMap<String, Arc<ScrapeConfig>> =
            jobs.configured.iter().chain(&jobs.own).map(|c| (c.job_name.clone(), c.clone())).collect();
        for (_, job) in self.jobs.iter_mut().filter(|(name, _)| !wanted.contains_key(*name)) {
            job.is_leaving = true;
        }
        let metrics = &self.setup.pool.target_registry.metrics;
        for (name, config) in wanted {
            match self.jobs.get_mut(&name) {
                Some(job) if job.sources.config == config && !job.is_leaving => {}
                Some(job) => {
                    (job.sources, job.is_leaving) = (JobSources::new(config), false);
                    (job.cache, job.last) = (TargetCache::default(), None);
                    metrics.pool_reloads.inc();
                }
                None => {
                    let job = self.open(&name, config);
                    metrics.pools.inc();
                    self.jobs.insert(name, job);
                }
            }
        }
        self.alertmanagers.follow_config(&self.setup);
        self.update_sources();
        self.poll();
    }

    fn open(&self, name: &str, config: Arc<ScrapeConfig>) -> DiscoveredJob {
        let mailbox = Mailbox::new("scrape-pool", pool::BOUND);
        let (pool_setup, pool_name) = (self.setup.pool.clone(), name.to_owned());
        let supervisor = Supervisor::start(mailbox.clone(), self.setup.arbiter.clone(), move |exit_guard| {
            ScrapePool::new(pool_name.clone(), pool_setup.clone(), exit_guard)
        });
        DiscoveredJob {
            sources: JobSources::new(config),
            mailbox,
            supervisor,
            cache: TargetCache::default(),
            last: None,
            posted_restarts: 0,
            keys: Vec::new(),
            is_leaving: false,
        }
    }

    /// Starts the shared sources that jobs and Alertmanagers need, and stops the others.
    fn update_sources(&self) {
        let jobs = self.jobs.values().filter(|job| !job.is_leaving).map(|job| &*job.sources.config);
        let configs = jobs.chain(self.alertmanagers.configs());
        self.setup.sources.set_sources(configs.flat_map(|c| &c.http_sd_configs));
    }

    fn poll(&mut self) {
        if self.stopped {
            return;
        }
        if self.alertmanagers.follow_config(&self.setup) {
            self.update_sources();
        }
        let view = self.setup.pool.views.borrow().clone();
        let own = self.setup.applied.lock().own.clone();
        self.setup.sources.poll();
        self.setup.pool.scrape_load.rebalance(&view, self.setup.pool.replicas, &self.setup.pool.tell);
        let mut changed = self.end_jobs();
        self.alertmanagers.poll(&self.setup);
        for (name, job) in &mut self.jobs {
            let mut found =
                if job.is_leaving { DiscoveredGroups::default() } else { job.sources.poll(&self.setup) };
            if own.as_ref().is_some_and(|o| o.job_name == *name) {
                found.lists.push(group_list([own_group(&view)]));
            }
            changed |= job.post(found, &self.setup.pool);
        }
        if changed {
            let keys: TargetKeys = self.jobs.values().flat_map(|job| job.keys.iter().copied()).collect();
            self.setup.knowledge.set_own(keys);
        }
        self.setup.knowledge.update();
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
    fn post(&mut self, found: DiscoveredGroups, pool: &PoolSetup) -> bool {
        let restarts = self.supervisor.restarts();
        if self.last.as_ref().is_some_and(|last| last.is_same(&found)) && self.posted_restarts == restarts {
            self.last = Some(found);
            return false;
        }
        let (config, metrics) = (&self.sources.config, &pool.target_registry.metrics);
        let name = &config.job_name;
        metrics.record_discovered(SCRAPE, name, found.count(), pool.clock.now_ms());
        let seconds = metrics.jobs.lock().entry(name.clone()).or_default().sync_seconds.clone();
        let set = Arc::new(seconds.time(|| self.cache.update(config, &found.lists)));
        metrics.target_limit_exceeded.inc_by(u64::from(set.limit_error.is_some()));
        if let Some(job) = metrics.jobs.lock().get_mut(name) {
            job.syncs += 1;
            job.invalid_targets += set.errors.len();
            job.target_limit = config.limits.targets;
        }
        for (labels, e) in &set.errors {
            tracing::warn!(
                job = config.job_name,
                target = %labels,
                err = %e,
                "invalid target, skipped"
            );
        }
        let keys = set.active.iter().map(|t| t.key).collect();
        let is_told = self.mailbox.send(SetJobTargets { config: config.clone(), set }).is_ok();
        if is_told {
            (self.last, self.keys, self.posted_restarts) = (Some(found), keys, restarts);
        }
        is_told
    }
}

/// All nodes that were not shut down in order, so that a dead node has `up` = 0.
fn own_group(view: &ClusterView) -> TargetGroup {
    let shown = view.members.values().filter(|m| m.shown_state() != "left");
    let targets = shown.map(|m| Labels::from_pairs([("__address__", m.record.http.to_string())])).collect();
    TargetGroup { source: "cluster".to_owned(), labels: Labels::empty(), targets }
}

impl Actor for Discovery {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Context<Self>) {
        let jobs = self.setup.applied.lock().clone();
        self.apply(&jobs);
        again(ctx);
    }
}

fn again(ctx: &mut Context<Discovery>) {
    ctx.run_later(LOOK, |me, ctx| {
        me.poll();
        again(ctx);
    });
}

/// Applies a configuration.
pub struct ApplyConfig(pub ScrapeJobs);

impl Message for ApplyConfig {
    type Result = ();
}

impl Handler<BoundedMessage<ApplyConfig>> for Discovery {
    type Result = ();

    fn handle(&mut self, m: BoundedMessage<ApplyConfig>, _: &mut Context<Self>) {
        *self.setup.applied.lock() = m.body.0.clone();
        self.apply(&m.body.0);
    }
}

/// Stops all scraping on this node; other nodes take over the targets.
pub struct StopAllJobs;

impl Message for StopAllJobs {
    type Result = ();
}

impl Handler<BoundedMessage<StopAllJobs>> for Discovery {
    type Result = ();

    fn handle(&mut self, _: BoundedMessage<StopAllJobs>, _: &mut Context<Self>) {
        self.stopped = true;
        for job in self.jobs.values() {
            let _ = job.mailbox.send(StopPool { mark_stale: false });
        }
    }
}
