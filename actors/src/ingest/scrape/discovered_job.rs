//! What `Discovery` keeps of each job: its sources, its targets and its pool.

use std::sync::Arc;

use koios_config::ScrapeConfig;
use koios_placement::loopback_claims::Machines;
use koios_scrape::TargetCache;
use koios_targets::job_versions::{JobVersions, VersionedJob, found_job};
use koios_targets::loopback_targets::{LoopbackTargets, LoopbackUses};
use koios_targets::scrape_metrics::SCRAPE;
use koios_targets::sources::job_sources::{DiscoveredGroups, JobSources};
use koios_versions::JobTimes;

use super::discovery::DiscoverySetup;
use super::pool::{self, ScrapePool, SetJobTargets};
use super::pool_setup::PoolSetup;
use crate::actix_ext::{Mailbox, Supervisor};

/// How long a changed job goes on as it was while a new source has not answered, so that no series ends meanwhile.
const PENDING_NS: u64 = 15_000_000_000;

pub(super) struct DiscoveredJob {
    pub sources: JobSources,
    pub mailbox: Mailbox<ScrapePool>,
    pub supervisor: Supervisor,
    cache: TargetCache,
    /// The groups of `found`, unless the job has changed since.
    groups: Option<DiscoveredGroups>,
    found: Option<VersionedJob>,
    /// What the pool got with `found`, whether the node was idle, and how often the pool had been restarted then.
    posted: Option<(Option<Arc<JobTimes>>, bool, u64)>,
    pending_until_ns: u64,
    /// Hashes of the targets that the pool got last.
    pub keys: Vec<u64>,
    pub loopback: LoopbackUses,
    /// The job is no longer in the configuration.
    pub is_leaving: bool,
}

impl DiscoveredJob {
    /// Starts the pool.
    pub fn open(config: Arc<ScrapeConfig>, setup: &DiscoverySetup) -> Self {
        let mailbox = Mailbox::new("scrape-pool", pool::BOUND);
        let pool_setup = setup.pool.clone();
        let pool_name = config.job_name.clone();
        let supervisor =
            Supervisor::start(&setup.pool.tasks, mailbox.clone(), setup.arbiter.clone(), move |exit_guard| {
                ScrapePool::new(pool_name.clone(), pool_setup.clone(), exit_guard)
            });
        Self {
            sources: JobSources::new(config, &setup.sources),
            mailbox,
            supervisor,
            cache: TargetCache::default(),
            groups: None,
            found: None,
            posted: None,
            pending_until_ns: 0,
            keys: Vec::new(),
            loopback: Vec::new(),
            is_leaving: false,
        }
    }

    pub fn reconfigure(&mut self, config: Arc<ScrapeConfig>, setup: &DiscoverySetup) {
        self.sources = JobSources::new(config, &setup.sources);
        self.is_leaving = false;
        self.cache = TargetCache::default();
        self.groups = None;
        self.pending_until_ns = setup.pool.clock.mono_ns() + PENDING_NS;
    }

    /// Makes targets of the groups if they have changed.
    pub fn take_groups(
        &mut self,
        groups: DiscoveredGroups,
        pool: &PoolSetup,
        loopback: &LoopbackTargets,
        machines: Option<&Machines<'_>>,
    ) {
        if groups.is_pending && pool.clock.mono_ns() < self.pending_until_ns {
            return;
        }
        let is_same = self.groups.as_ref().is_some_and(|last| last.is_same(&groups));
        let groups = self.groups.insert(groups);
        if is_same && loopback.is_current(&self.loopback, machines) {
            return;
        }
        let (config, metrics) = (&self.sources.config, &pool.target_registry.metrics);
        let name = &config.job_name;
        metrics.record_discovered(SCRAPE, name, groups.count(), pool.clock.now_ms());
        let seconds = metrics.jobs.lock().entry(name.clone()).or_default().sync_seconds.clone();
        let mut set = seconds.time(|| self.cache.update(config, &groups.lists));
        self.loopback = loopback.apply(config, &mut set, machines);
        metrics.target_limit_exceeded.inc_by(u64::from(set.limit_error.is_some()));
        if let Some(job) = metrics.jobs.lock().get_mut(name) {
            job.syncs += 1;
            job.invalid_targets += set.errors.len();
            job.target_limit = config.limits.targets;
        }
        let invalid =
            set.errors.first().map(|(labels, e)| format!("{labels}: {e} (1 of {})", set.errors.len()));
        koios_telemetry::log_state!(invalid, "invalid target, skipped", job = name);
        let machine = pool.peers.gossip.view().local_member().map(|me| me.record.rpc.ip());
        let found = found_job(config, self.sources.file_groups().as_ref(), &set.active, machine).into();
        self.found = Some(VersionedJob { config: config.clone(), set: Arc::new(set), found });
        self.posted = None;
    }

    /// `None` for a job that is leaving.
    pub fn version(&self) -> Option<&VersionedJob> {
        if self.is_leaving { None } else { self.found.as_ref() }
    }

    /// Sends the targets to the pool if they or their times are new to it. Returns whether they were sent.
    pub fn post(&mut self, versions: &JobVersions, is_idle: bool) -> bool {
        let Some(job) = &self.found else { return false };
        let posted = (versions.times(job.found.register), is_idle, self.supervisor.restarts());
        if self.posted.as_ref() == Some(&posted) {
            return false;
        }
        let (mut set, times) = (job.set.clone(), posted.0.clone().unwrap_or_default());
        if !times.left_out.is_empty() {
            Arc::make_mut(&mut set).active.retain(|target| !times.left_out.contains(&target.key));
        }
        let keys = set.active.iter().map(|target| target.key).collect();
        let is_sent =
            self.mailbox.send(SetJobTargets { config: job.config.clone(), set, times, is_idle }).is_ok();
        if is_sent {
            self.keys = keys;
            self.posted = Some(posted);
        }
        is_sent
    }

    /// Whether it is leaving, and its pool knows that.
    pub fn has_left(&self) -> bool {
        self.is_leaving
            && self.posted.is_some()
            && self.groups.as_ref().is_some_and(|last| last.lists.is_empty())
    }
}
