//! The backups that `koios.backup` asks for.
//!
//! Of the ready nodes with that section, the first by rendezvous hashing does the work, as for compaction. The place itself says
//! when the last complete backup was made, so neither a restart nor another node changes the schedule. Two nodes that both
//! take themselves for the first only make two backups. Bound: one backup at a time.

mod own_cluster;

use std::sync::Arc;
use std::time::Duration;

use koios_cluster::{NodeRole, Problem, ranked};
use koios_config::{BackupPlace, BackupSection};
use koios_import_export::TransferError;
use koios_import_export::backup::{self, Backup, BackupSummary, Manifest};
use koios_model::Labels;
use koios_model::timestamp::rfc3339;
use koios_objstore::BucketConfig;
use koios_objstore::config::flags::{BucketFlagError, read_bucket};
use koios_peer_calls::{NodeReports, Report};
use koios_runtime::disk::{create_dir, remove_dir};
use koios_telemetry::{MetricWriter, Registry};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

pub use own_cluster::OwnCluster;
use own_cluster::Unwatched;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The pause after a failure, unless the interval is shorter. Milliseconds.
const RETRY_MS: i64 = 900_000;
/// A node that has become the first waits so many checks, until it has the reports of its peers.
const SETTLING_CHECKS: u32 = 3;
/// The temporary directory below the storage path.
const SCRATCH: &str = "backup-scratch";

/// Published by each node that has the section.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct BackupState {
    /// The last complete backup that the node knows, Unix milliseconds; 0 for none.
    complete_ms: i64,
    /// Why its last attempt has not given one.
    #[serde(skip)]
    failure: Option<String>,
    /// What that attempt has said about earlier backups.
    #[serde(skip)]
    notes: Vec<String>,
    #[serde(skip)]
    failures: u64,
}

impl Report for BackupState {
    const NAME: &'static str = "backup";
}

/// The schedule on one node.
pub struct ScheduledBackups {
    cluster: OwnCluster,
    place: BucketConfig,
    section: BackupSection,
    state: Mutex<BackupState>,
}

impl ScheduledBackups {
    /// Starts the schedule, and exports its metrics.
    ///
    /// # Errors
    /// When the file that describes the bucket is invalid.
    pub fn start(
        section: &BackupSection,
        cluster: OwnCluster,
        registry: &Registry,
    ) -> Result<(), BucketFlagError> {
        let place = match &section.place {
            BackupPlace::Directory(dir) => BucketConfig::directory(dir.clone()),
            BackupPlace::BucketFile(file) => read_bucket(Some(file), None, "".as_ref())?,
        };
        let backups = Arc::new(Self { cluster, place, section: section.clone(), state: Mutex::default() });
        backups.cluster.copies.deletions.setup.tasks.supervise("backups", backups.clone(), Self::run);
        registry.collector(move |e| backups.export(e));
        Ok(())
    }

    fn reports(&self) -> &NodeReports {
        self.cluster.calls.reports()
    }

    fn now_ms(&self) -> i64 {
        self.cluster.copies.receiver.storage.clock.now_ms()
    }

    /// Takes the time of the last backup from the peers, and passes it on. Returns whether this node does the work.
    fn follow_peers(&self) -> bool {
        let (view, mut state) = (self.cluster.copies.gossip.view(), self.state.lock());
        let mut able = Vec::new();
        for member in view.members.values().filter(|member| member.is_ready()) {
            let is_me = member.name == view.me;
            let Some(other) = self.reports().get::<BackupState>(member).or(is_me.then(BackupState::default))
            else {
                continue;
            };
            state.complete_ms = state.complete_ms.max(other.complete_ms);
            able.push(member.clone());
        }
        self.reports().publish(Some(&*state));
        if able.iter().any(|member| member.record.roles.has(NodeRole::Compact)) {
            able.retain(|member| member.record.roles.has(NodeRole::Compact));
        }
        let key = Labels::from_pairs([("group", "backups")]).hash64();
        ranked(&able, key).first().is_some_and(|first| first.name == view.me)
    }

    async fn run(self: Arc<Self>) {
        let (mut checks_as_first, mut next_ms) = (0, i64::MIN);
        loop {
            koios_runtime::next_tick(CHECK_INTERVAL).await;
            checks_as_first = if self.follow_peers() { SETTLING_CHECKS.min(checks_as_first + 1) } else { 0 };
            if checks_as_first == SETTLING_CHECKS && self.now_ms() >= next_ms {
                let (backups, net) = (self.clone(), self.cluster.copies.receiver.storage.net.clone());
                // It reads and writes files, so it gets a thread of its own.
                let work = tokio::task::spawn_blocking(move || net.block_on(backups.back_up_if_due()));
                let outcome = work.await.map_err(|why| why.to_string());
                next_ms = self.record(outcome.and_then(|done| done.map_err(|why| why.to_string())));
            }
            self.cluster.copies.deletions.setup.problems.set("backups", self.problems(checks_as_first > 0));
        }
    }

    async fn back_up_if_due(&self) -> Result<Option<BackupSummary>, TransferError> {
        let (copies, storage) = (&self.cluster.copies, &self.cluster.copies.receiver.storage);
        let labels = storage.external.get();
        let external_labels =
            labels.iter().map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
        let own = Manifest { cluster: (copies.cluster)(), external_labels, ..Manifest::default() };
        // The backup makes a place that is not there yet, and names any other fault.
        let earlier = backup::list(&self.place).await.unwrap_or_default();
        let is_last = |old: &&Manifest| {
            old.missing.is_empty() && old.has_cluster_of(&own) && old.time_ms <= self.now_ms()
        };
        if let Some(last) = earlier.iter().rfind(is_last) {
            self.state.lock().complete_ms = last.time_ms;
            if self.now_ms() - last.time_ms < self.section.interval_ms {
                return Ok(None);
            }
        }
        let scratch = storage.dir.join(SCRATCH);
        remove_dir(&scratch);
        create_dir(&scratch)
            .map_err(|source| TransferError::Io { what: scratch.display().to_string(), source })?;
        let backup = Backup {
            place: self.place.clone(),
            keep: self.section.keep as usize,
            verifies_all: false,
            scratch,
        };
        backup.run(&self.cluster, &Unwatched).await.map(Some)
    }

    /// Returns the time of the next attempt, milliseconds.
    fn record(&self, outcome: Result<Option<BackupSummary>, String>) -> i64 {
        let mut state = self.state.lock();
        state.failure = match outcome {
            Err(why) => Some(why),
            Ok(None) => None,
            Ok(Some(BackupSummary { manifest, copied_bytes, pruned, notes, .. })) => {
                state.notes = notes;
                if manifest.missing.is_empty() {
                    tracing::info!(blocks = manifest.blocks.len(), copied_bytes, pruned, "backup complete");
                    state.complete_ms = manifest.time_ms;
                }
                manifest.missing.into_iter().next()
            }
        };
        koios_telemetry::log_state!(state.failure.as_ref(), "backup is not complete, will retry");
        if state.failure.is_none() {
            return state.complete_ms.saturating_add(self.section.interval_ms);
        }
        state.failures += 1;
        self.now_ms() + RETRY_MS.min(self.section.interval_ms)
    }

    fn problems(&self, is_first: bool) -> Vec<Problem> {
        let state = self.state.lock();
        if !is_first {
            return Vec::new();
        }
        let list = || "`koios restore --list` shows the backups".to_owned();
        let last = match state.complete_ms {
            0 => "there is no complete backup yet".to_owned(),
            ms => format!("the last complete backup is of {}", rfc3339(ms)),
        };
        let failure = state.failure.iter().map(|why| {
            Problem::degraded(
                &format!("the last backup is not complete: {why}"),
                "remove that cause. It is tried again",
            )
        });
        failure
            .chain([&last].into_iter().chain(&state.notes).map(|note| Problem::note(note, list())))
            .collect()
    }

    fn export(&self, e: &mut MetricWriter) {
        let state = self.state.lock();
        let help = "Time of the last complete backup of the cluster; 0 if there is none.";
        e.gauge("koios_backup_last_success_timestamp_seconds", help, &[], state.complete_ms as f64 / 1000.0);
        let help = "Configured time between two backups.";
        e.gauge("koios_backup_interval_seconds", help, &[], self.section.interval_ms as f64 / 1000.0);
        let help = "Total number of backups of this node that failed or were incomplete.";
        e.counter("koios_backup_failures_total", help, &[], state.failures as f64);
    }
}
