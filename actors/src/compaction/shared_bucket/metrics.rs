//! Metrics of the compaction in a shared bucket.

use std::sync::atomic::Ordering;

use koios_telemetry::MetricWriter;

use super::CompactionStats;

impl CompactionStats {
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
