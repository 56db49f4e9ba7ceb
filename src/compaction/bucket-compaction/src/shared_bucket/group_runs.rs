//! The runs of this node on groups of a shared bucket, from a lease that was taken to the report of the result.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use koios_compact::bucket_plan::CompactionStep;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::scheduler::SharedCompactorSetup;
use super::shared_backend::SharedBackend;
use crate::activity::Run;
use crate::failures::CompactionFailures;
use crate::group_worker::{GroupWorker, WorkStopped};

/// The work that runs outside the actor. It outlives a restart of the actor, so that no work is started twice.
pub struct RunningWork {
    /// Held during a round.
    pub(super) round: tokio::sync::Mutex<()>,
    pub(super) permits: Arc<Semaphore>,
    /// Groups that this node is working on.
    pub(super) groups: Mutex<BTreeSet<String>>,
    /// Whether work has ended since the last round.
    pub(super) has_ended: AtomicBool,
    pub(super) failures: CompactionFailures,
}

impl RunningWork {
    /// Allows work on `groups_max` groups at a time.
    pub fn new(groups_max: usize) -> Self {
        let permits = Arc::new(Semaphore::new(groups_max.max(1)));
        Self {
            round: Default::default(),
            permits,
            groups: Mutex::default(),
            has_ended: AtomicBool::new(false),
            failures: CompactionFailures::default(),
        }
    }
}

/// Marks a group as being worked on. Its drop frees the slot, however the work ends.
pub(super) struct GroupPermit {
    running: Arc<RunningWork>,
    group: String,
    _permit: OwnedSemaphorePermit,
}

impl GroupPermit {
    pub(super) fn begin(running: &Arc<RunningWork>, group: &str, permit: OwnedSemaphorePermit) -> Self {
        running.groups.lock().insert(group.to_owned());
        Self { running: running.clone(), group: group.to_owned(), _permit: permit }
    }
}

impl Drop for GroupPermit {
    fn drop(&mut self) {
        self.running.has_ended.store(true, Ordering::Relaxed);
        self.running.groups.lock().remove(&self.group);
    }
}

pub(super) async fn run_group(
    mut work: GroupWorker<SharedBackend>,
    run: Run,
    setup: Arc<SharedCompactorSetup>,
    permit: GroupPermit,
) {
    let (about, stats, catalogue) = (run.group.as_str(), &setup.stats, &setup.catalogue);
    let on_step = |step: &CompactionStep| {
        tracing::debug!(group = about, %step, "compaction");
        // By the step before this one.
        catalogue.role.note_changed_blocks();
    };
    let outcome = work.run(&on_step).await;
    // Before a failure is told, because the last event of a group says how its run has ended.
    stats.activity.tell_result(&run, setup.worker.clock.now_ms(), &work.did);
    match outcome {
        Ok(()) | Err(WorkStopped::Stopped) => {}
        Err(WorkStopped::LeaseLost) => {
            tracing::info!(group = about, "another node took over this compaction group")
        }
        Err(WorkStopped::Failed(why)) => {
            permit.running.failures.add(about, &why, std::mem::take(&mut work.postponed));
            stats.failures.fetch_add(1, Ordering::Relaxed);
            stats.activity.tell_failure(&run, setup.worker.clock.now_ms(), why.to_string());
        }
    }
    // Without the new marks, the estimates of other nodes would have steps that are done.
    catalogue.refresh_flag.store(true, Ordering::Release);
    catalogue.role.note_changed_blocks();
    let did = work.finish().await;
    for (block, why) in &did.passed_over {
        tracing::error!(%block, err = %why, "block skipped; the other blocks of its group are compacted");
    }
    let coarse = did.coarse[0] + did.coarse[1];
    if did.merges + coarse + did.deleted > 0 {
        let (merges, deleted, samples) = (did.merges, did.deleted, did.samples);
        tracing::info!(
            group = about,
            compactions = merges,
            downsampled = coarse,
            deleted,
            samples,
            "compaction group finished"
        );
    }
    stats.did.lock().add(did);
}
