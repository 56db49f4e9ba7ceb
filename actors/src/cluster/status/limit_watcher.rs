//! Reports on `/cluster` that this node refuses samples or requests, with the cause and the fix.
//!
//! - Samples of new series, because the node has its maximum number of series. The report names the metric
//!   and the target with the most. It is also the error of targets whose samples are refused.
//! - Samples of new series of one source (`refused_sources`). The watcher also measures the memory for them.
//! - Samples that the disk does not take.
//! - Queries and other requests for which there was no memory.
//! - Writes, because too many others are in progress.
//! - Scrapes that it has missed.
//! - Samples that were dropped on any path in or out (`sample_accounts`).

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use koios_cluster::{Gossip, NodeProblems, Problem};
use koios_heads::{HeadViews, refused_sources};
use koios_model::{METRIC_NAME, RequestMemory};
use koios_runtime::{Tasks, Ticker};
use koios_status::sample_accounts;
use koios_targets::{TargetRegistry, missed_scrapes};
use koios_tenant::SharedCapacity;
use koios_tsdb::{RejectReason, SeriesLimit};
use tokio::sync::Mutex;

use crate::actix_ext::NodeRuntime;
use crate::ingest::ShardRouter;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Number of checks after which the largest metric is determined again. That visits all label pairs.
const RECOUNT_CHECKS: u32 = 60;
/// Number of checks for which a failure is reported.
const FAILURE_SHOWN: u32 = 60;

/// Most sources that are logged while series are refused without a pause.
const LOGGED_MAX: usize = 100;

/// The limits of a node, and where they are reported.
pub struct LimitWatcher {
    /// The maximum number of series.
    pub limit: Arc<SeriesLimit>,
    /// For the metric and the target with the most series.
    pub heads: Arc<HeadViews>,
    /// Knows the errors of the disk, and gets the error for targets.
    pub router: ShardRouter,
    /// Has the memory of requests and the sample accounts.
    pub runtime: Arc<NodeRuntime>,
    /// For the name of the node.
    pub gossip: Arc<Gossip>,
    /// The memory and the connections of pushed requests.
    pub write_capacities: [Arc<SharedCapacity>; 2],
    /// Knows whether scrapes are missed.
    pub targets: Arc<TargetRegistry>,
    /// Gets the reports.
    pub problems: Arc<NodeProblems>,
}

/// What earlier checks have found. It outlasts a restart, so that a report ends when its cause does.
#[derive(Default)]
struct Findings {
    fullness: Fullness,
    /// The refused sources that are in the log.
    logged: BTreeSet<String>,
    failed_requests: u64,
    memory: RecentFailure,
    disk: RecentFailure,
    refused_writes: u64,
    writes: RecentFailure,
    scrapes: RecentFailure,
}

/// The last failure of one kind, and the number of checks since.
#[derive(Default)]
struct RecentFailure(Option<(Problem, u32)>);

impl RecentFailure {
    /// Takes the failure since the last check, if any. Returns what is to be reported.
    fn update(&mut self, new: Option<Problem>) -> Option<Problem> {
        let old = self.0.take().filter(|(_, checks)| *checks < FAILURE_SHOWN);
        self.0 = new.map(|problem| (problem, 0)).or(old.map(|(problem, checks)| (problem, checks + 1)));
        self.0.as_ref().map(|(problem, _)| problem.clone())
    }
}

fn storage_problem(me: &str, why: &str) -> Problem {
    Problem {
        is_failing: true,
        cause: format!("{me} could not store samples in the last minute ({why})"),
        advice: "free space on its disk, or repair the disk. The node goes on by itself".to_owned(),
    }
}

fn memory_problem(me: &str, memory: &RequestMemory) -> Problem {
    Problem {
        is_failing: true,
        cause: format!(
            "{me} refused queries or other requests in the last minute, because it has too little memory for them \
             ({} MiB left)",
            memory.available() >> 20
        ),
        advice: "give it more memory, or run fewer queries at a time (koios.query.max_concurrency)"
            .to_owned(),
    }
}

fn write_problem(me: &str) -> Problem {
    Problem::degraded(
        &format!("{me} refused writes with 503 in the last minute, because too many were in progress"),
        "look for a slow disk or for senders that do not finish their requests, or spread the writes over more nodes",
    )
}

/// Whether samples were refused since the maximum number of series was reached.
#[derive(Debug, Default, PartialEq)]
struct Fullness {
    refused: u64,
    /// Number of checks since the first refusal; `None` while new series are accepted.
    checks: Option<u32>,
}

impl Fullness {
    fn update(&mut self, limit: &SeriesLimit) {
        let refused = std::mem::replace(&mut self.refused, limit.refused(RejectReason::SeriesLimit));
        self.checks = match self.checks {
            _ if limit.taken() < limit.max() => None,
            Some(n) => Some(n.wrapping_add(1)),
            None => (self.refused > refused).then_some(0),
        };
    }
}

impl LimitWatcher {
    /// Checks until the process ends.
    pub fn start(self, tasks: &Tasks) {
        self.measure();
        let state = (Arc::new(self), Arc::new(Mutex::new(Findings::default())));
        tasks.supervise("limit-watcher", state, |(watcher, findings)| async move {
            let mut findings = findings.lock().await;
            let mut ticker = Ticker::new(CHECK_INTERVAL);
            loop {
                ticker.tick().await;
                watcher.measure();
                watcher.check_sources(&mut findings.logged);
                watcher.check_series(&mut findings.fullness).await;
                watcher.check_memory_and_disk(&mut findings);
                watcher.check_writes(&mut findings);
                watcher.check_scrapes(&mut findings.scrapes);
                let drops =
                    sample_accounts::problems(&watcher.runtime.accounts, watcher.runtime.clock.now_ms());
                watcher.problems.set("unstored samples", drops);
            }
        });
    }

    fn measure(&self) {
        self.limit.tick(self.runtime.memory.available(), koios_runtime::free_memory::used_bytes());
    }

    fn check_sources(&self, logged: &mut BTreeSet<String>) {
        let me = &self.gossip.view().me;
        let problems = Vec::from_iter(
            self.limit.refused_sources().iter().map(|source| refused_sources::problem(me, source)),
        );
        if problems.is_empty() && !std::mem::take(logged).is_empty() {
            tracing::info!("no source of series is refused any more");
        }
        for Problem { cause, advice, .. } in &problems {
            if logged.len() < LOGGED_MAX && logged.insert(cause.clone()) {
                tracing::warn!("{cause}: {advice}");
            }
        }
        self.problems.set("series of sources", problems);
    }

    fn check_memory_and_disk(&self, findings: &mut Findings) {
        let me = &self.gossip.view().me;
        let earlier = std::mem::replace(&mut findings.failed_requests, self.runtime.memory.failed());
        let shortage = (earlier < findings.failed_requests).then(|| memory_problem(me, &self.runtime.memory));
        self.problems.set("memory", findings.memory.update(shortage));
        let error = self.router.take_storage_error();
        self.problems.set("disk", findings.disk.update(error.map(|why| storage_problem(me, &why))));
    }

    fn check_writes(&self, findings: &mut Findings) {
        let refused = self.write_capacities.iter().map(|capacity| capacity.shortages()).sum();
        let is_new = std::mem::replace(&mut findings.refused_writes, refused) < refused;
        self.problems
            .set("writes", findings.writes.update(is_new.then(|| write_problem(&self.gossip.view().me))));
    }

    fn check_scrapes(&self, recent: &mut RecentFailure) {
        let is_behind = self.targets.metrics.is_behind.swap(false, Ordering::Relaxed);
        let problem = recent.update(is_behind.then(|| missed_scrapes::problem(&self.gossip.view().me)));
        self.problems.set("missed scrapes", problem);
    }

    async fn check_series(&self, fullness: &mut Fullness) {
        let was_full = fullness.checks.is_some();
        fullness.update(&self.limit);
        match fullness.checks {
            Some(n) if n.is_multiple_of(RECOUNT_CHECKS) => {
                let (limit, heads) = (self.limit.clone(), self.heads.clone());
                let cause = tokio::task::spawn_blocking(move || describe(&limit, &heads)).await;
                self.report(cause.unwrap_or_default());
            }
            None if was_full => {
                self.router.set_series_notice(None);
                self.problems.set("series", None);
                log_series_limit(None);
            }
            _ => {}
        }
    }

    fn report(&self, cause: String) {
        let advice =
            "remove the label that creates the series, or raise koios.storage.max_head_series. Series that \
                      have ended leave the head within minutes"
                .to_owned();
        log_series_limit(Some(format!("{cause}: {advice}")));
        self.router.set_series_notice(Some(cause.clone()));
        let cause = format!("{} refuses samples: {cause}", self.gossip.view().me);
        self.problems.set("series", Some(Problem { is_failing: true, cause, advice }));
    }
}

fn log_series_limit(why: Option<String>) {
    koios_telemetry::log_state!(why, "new series are refused");
}

/// The limit, and which metric and which target have the most series.
fn describe(limit: &SeriesLimit, heads: &HeadViews) -> String {
    let mut text = format!("no new series are accepted, because the node has its maximum of {}", limit.max());
    for (label, what) in [(METRIC_NAME, "metric"), ("instance", "target")] {
        if let Some((value, series)) = heads.largest_value(label) {
            text.push_str(&format!(", {series} of them in the {what} {value}"));
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_node_is_reported_once_something_is_refused() {
        let limit = SeriesLimit::new(0);
        let mut fullness = Fullness::default();
        fullness.update(&limit);
        assert_eq!(fullness.checks, None, "full, but nothing was refused");
        let mut refused = Fullness { refused: 0, checks: Some(5) };
        refused.update(&limit);
        assert_eq!(refused.checks, Some(6), "it stays full without further refusals");
        refused.update(&SeriesLimit::new(1));
        assert_eq!(refused.checks, None);
    }

    #[test]
    fn a_failure_is_shown_for_a_minute() {
        let (mut recent, problem) = (RecentFailure::default(), Some(storage_problem("a", "full")));
        for _ in 0..2 {
            assert_eq!((recent.update(None), recent.update(problem.clone())), (None, problem.clone()));
            assert_eq!((0..100).position(|_| recent.update(None).is_none()), Some(FAILURE_SHOWN as usize));
        }
    }
}
