//! Status and metrics of the compaction in a shared bucket.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use arc_swap::ArcSwap;
use koios_compact::bucket_plan::CompactionStep;
use koios_peer_calls::api_calls::{CompactionJob, Jobs};
use koios_peer_calls::{Json, PeerCalls};
use koios_status::overview::compaction::{self as shown, Backlog, GroupList, GroupState};
use koios_telemetry::MetricWriter;
use parking_lot::Mutex;

use crate::activity::{CompactionActivity, shared_group, step_summary};
use crate::work_report::WorkReport;

/// The group as `/cluster` shows it.
pub(super) fn shown_group(
    job: &CompactionJob,
    next: &CompactionStep,
    backlog: Backlog,
) -> shown::CompactionGroup {
    let is_led = !job.leader.is_empty();
    shown::CompactionGroup {
        name: shared_group(&job.about),
        state: if is_led { GroupState::Running } else { GroupState::Waiting },
        leader: is_led.then(|| job.leader.clone()),
        term: (job.term > 0).then_some(job.term),
        step: Some(step_summary(next)),
        percent: job.percent.filter(|_| is_led),
        remaining_ms: job.remaining_ms.filter(|_| is_led),
        waits: (!is_led).then(|| "no node has taken it yet".to_owned()),
        backlog,
    }
}

/// Status and counters of the compaction on a node.
#[derive(Debug, Default)]
pub struct CompactionStats {
    /// Groups with pending steps at the last scan.
    pub jobs: ArcSwap<Vec<CompactionJob>>,
    /// The groups at the last scan, also those without work; `None` before the first.
    pub groups: Mutex<Option<GroupList>>,
    /// The running steps and the recent events.
    pub activity: CompactionActivity,
    /// What this node has done since its start.
    pub did: Mutex<WorkReport>,
    /// Number of runs that ended with an error.
    pub failures: AtomicU64,
    /// Partial uploads that were deleted.
    pub cleaned: AtomicU64,
    /// Set to rewrite all blocks with deletions.
    pub clean: AtomicBool,
}

impl CompactionStats {
    /// Lets peers and the API read the groups with pending steps.
    pub fn register_calls(self: Arc<Self>, calls: &PeerCalls) {
        calls.register_blocking::<Jobs>(move |()| Json::new(&*self.jobs.load_full()));
    }

    /// Exports metrics, with the names of Thanos' compactor where the meaning is the same.
    pub fn export(&self, e: &mut MetricWriter) {
        let did = self.did.lock().clone();
        let failures = self.failures.load(Ordering::Relaxed);
        let cleaned = self.cleaned.load(Ordering::Relaxed);
        let help = "Total number of blocks that this node downsampled.";
        for (resolution, blocks) in [("300000", did.coarse[0]), ("3600000", did.coarse[1])] {
            e.counter("thanos_compact_downsample_total", help, &[("resolution", resolution)], blocks as f64);
        }
        for (name, help, n) in [
            (
                "thanos_compact_group_compactions_total",
                "Total number of compactions by this node in the shared bucket.",
                did.merges as u64,
            ),
            (
                "thanos_compact_group_compactions_failures_total",
                "Total number of failed group compactions.",
                failures,
            ),
            (
                "thanos_compact_blocks_cleaned_total",
                "Blocks deleted from the shared bucket.",
                did.deleted as u64,
            ),
            (
                "thanos_compact_aborted_partial_uploads_deletion_attempts_total",
                "Total number of partial uploads that were deleted.",
                cleaned,
            ),
            ("thanos_compact_blocks_marked_total", "Blocks marked for deletion.", did.marked as u64),
            (
                "koios_compact_samples_total",
                "Total number of samples written by compactions in the shared bucket.",
                did.samples,
            ),
            (
                "koios_compact_read_bytes_total",
                "Total bytes read by compaction and downsampling.",
                did.bytes_read,
            ),
            ("koios_compact_written_bytes_total", "Bytes uploaded by compaction.", did.bytes_written),
        ] {
            e.counter(name, help, &[], n as f64);
        }
        let jobs = self.jobs.load();
        let help = "Number of compaction groups with pending work.";
        e.gauge("koios_compact_groups_todo", help, &[], jobs.len() as f64);
        // Koios never halts compaction. The metric exists for alerts that use it.
        e.gauge("thanos_compact_halted", "Always 0: a corrupted block does not stop compaction.", &[], 0.0);
    }
}
