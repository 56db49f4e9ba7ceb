//! Metrics of the WAL archive and of the recovery from it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use koios_telemetry::MetricWriter;

/// Counters and status of the WAL archive.
#[derive(Debug, Default)]
pub struct WalArchiveStats {
    /// Number of this node's current WAL; 0 before it is known.
    pub log: AtomicU64,
    /// Whether the archive was compared with the disk (`restored_disk`). It must not change before that.
    pub(crate) is_compared: AtomicBool,
    /// Bytes uploaded.
    pub bytes: AtomicU64,
    /// Objects uploaded.
    pub objects: AtomicU64,
    /// Objects deleted.
    pub removed: AtomicU64,
    /// Failed attempts.
    pub failures: AtomicU64,
    /// When all durable data was last in the bucket, monotonic nanoseconds; `None` while nothing is archived.
    pub(crate) current_ns: parking_lot::Mutex<Option<u64>>,
}

impl WalArchiveStats {
    /// Time since all durable data was in the bucket. It grows also while an upload hangs.
    pub fn lag(&self, now_ns: u64) -> Duration {
        Duration::from_nanos(self.current_ns.lock().map_or(0, |at| now_ns.saturating_sub(at)))
    }
}

/// Counters of the WAL recovery.
#[derive(Debug, Default)]
pub struct WalRecoveryStats {
    /// Number of recovered WALs.
    pub logs: AtomicU64,
    /// Number of blocks written from them.
    pub blocks: AtomicU64,
    /// Number of failed checks.
    pub failures: AtomicU64,
}

/// Statistics of the archive of this node's WAL, and of the recovery of others.
#[derive(Clone, Default)]
pub struct WalArchivingStats {
    /// Uploads of this node's WAL.
    pub archiver: Arc<WalArchiveStats>,
    /// Recoveries of the WALs of dead nodes.
    pub recovery: Arc<WalRecoveryStats>,
}

impl WalArchivingStats {
    /// Exports the metrics of both.
    pub fn export(&self, e: &mut MetricWriter, now_ns: u64) {
        let Self { archiver, recovery } = self;
        for (name, help, counter) in [
            ("koios_wal_archived_bytes_total", "Total bytes of WAL uploaded to the bucket.", &archiver.bytes),
            (
                "koios_wal_archived_objects_total",
                "Total number of WAL objects uploaded to the bucket.",
                &archiver.objects,
            ),
            (
                "koios_wal_archived_objects_deleted_total",
                "Total number of archived WAL objects that were deleted.",
                &archiver.removed,
            ),
            ("koios_wal_archive_failures_total", "Total number of failed WAL archives.", &archiver.failures),
            (
                "koios_wal_recoveries_total",
                "Total number of WALs of dead nodes that were recovered into blocks.",
                &recovery.logs,
            ),
            (
                "koios_wal_recovered_blocks_total",
                "Total number of blocks created from WALs of dead nodes.",
                &recovery.blocks,
            ),
            (
                "koios_wal_recovery_failures_total",
                "Total number of failures to check or recover archived WALs.",
                &recovery.failures,
            ),
        ] {
            e.counter(name, help, &[], counter.load(Ordering::Relaxed) as f64);
        }
        let lag = archiver.lag(now_ns).as_secs_f64();
        e.gauge("koios_wal_archive_lag_seconds", "Time since the whole WAL was uploaded.", &[], lag);
    }
}
