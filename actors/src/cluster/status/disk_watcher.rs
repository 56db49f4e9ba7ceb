//! Reports on `/cluster` what no failed request shows: the disk hangs, a state file was unreadable, or work in the
//! background keeps failing.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::future::join_all;
use koios_cluster::{NodeProblems, Problem, state_file};
use koios_node_storage::BlockStorage;
use koios_runtime::{AskError, Tasks, next_tick};

use super::recorder::on_thread;
use crate::ingest::ShardRouter;
use crate::ingest::shard::CheckWal;

const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// A WAL that takes longer counts as hanging. With usual intervals, scrapes are skipped from about then on.
const WAL_TIMEOUT: Duration = Duration::from_secs(10);

/// What is checked, and where it is reported.
#[derive(Clone)]
pub struct DiskWatcher {
    /// Has the directory, and gets `disk_hangs`.
    pub storage: Arc<BlockStorage>,
    /// Has the shards.
    pub router: ShardRouter,
    /// Gets the reports.
    pub problems: Arc<NodeProblems>,
}

impl DiskWatcher {
    /// Checks until the process ends.
    pub fn start(self, tasks: &Tasks) {
        tasks.supervise("disk-watcher", self, |watcher| async move {
            futures::join!(watcher.watch_wals(), watcher.watch_state_files(), watcher.watch_failures());
        });
    }

    async fn watch_wals(&self) {
        loop {
            next_tick(CHECK_INTERVAL).await;
            let responses = join_all(self.router.shards().iter().map(|s| s.ask(CheckWal, WAL_TIMEOUT))).await;
            let hangs = responses.iter().any(|response| matches!(response, Err(AskError::TimedOut { .. })));
            self.storage.disk_hangs.store(hangs, Ordering::Relaxed);
            let why = hangs.then(|| format!("writes wait for it for more than {} s", WAL_TIMEOUT.as_secs()));
            koios_telemetry::log_state!(level: ERROR, why.as_ref(), "the WAL does not respond");
            let problem = why.map(|why| Problem {
                is_failing: true,
                cause: format!("the WAL of {} does not respond: {why}", self.storage.node),
                advice: "check whether its disk hangs or is overloaded. The node goes on by itself"
                    .to_owned(),
            });
            self.problems.set("hanging disk", problem);
        }
    }

    async fn watch_failures(&self) {
        let mut from_ms = i64::MIN;
        loop {
            next_tick(CHECK_INTERVAL).await;
            let now_ms = self.storage.clock.now_ms();
            // Most of this work fails with the bucket, which has its own problem.
            from_ms = if self.storage.view().status().is_away() { now_ms } else { from_ms.min(now_ms) };
            let failures = koios_telemetry::lasting_failures(from_ms, now_ms).into_iter();
            let problem =
                |(cause, advice)| Problem::degraded(&format!("{}: {cause}", self.storage.node), advice);
            self.problems.set("work that keeps failing", failures.map(problem));
        }
    }

    async fn watch_state_files(&self) {
        loop {
            let (node, dir) = (self.storage.node.clone(), self.storage.dir.join("cluster"));
            let problem = on_thread(move || state_file::problem(&node, &dir)).await;
            self.problems.set("state files", problem.flatten());
            next_tick(CHECK_INTERVAL).await;
        }
    }
}
