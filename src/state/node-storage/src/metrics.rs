//! `prometheus_tsdb_*` for the blocks and the files of a node. The head exports its own.

use std::sync::atomic::Ordering::Relaxed;

use koios_compact::disk_usage::{dir_bytes, file_system_bytes, used_and_available_bytes};
use koios_compact::retention::Retention;
use koios_telemetry::MetricWriter;

use crate::node_storage::NodeStorage;

/// Writes the metrics. Only a node's own bucket has a `retention`.
pub fn export(e: &mut MetricWriter, storage: &NodeStorage, retention: Option<Retention>) {
    let (heads, dir, catalogue) = (&storage.heads, &storage.dir, storage.view());
    let loads = &storage.block_pool.fetch_stats().loads;
    let help = "Attempts to read the list of blocks.";
    e.counter("prometheus_tsdb_reloads_total", help, &[], loads.listings.load(Relaxed) as f64);
    let (help, failed) = ("Failures to read the list of blocks.", loads.listings_failed.load(Relaxed));
    e.counter("prometheus_tsdb_reloads_failures_total", help, &[], failed as f64);
    if let Ok((used, available)) = used_and_available_bytes(dir) {
        let help = "Used bytes of the file system of the storage directory.";
        e.gauge("koios_storage_disk_used_bytes", help, &[], used as f64);
        let help = "Bytes that the node can still write to the file system of the storage directory.";
        e.gauge("koios_storage_disk_available_bytes", help, &[], available as f64);
    }

    let mut gauge =
        |name: &str, help: &str, v: f64| e.gauge(&format!("prometheus_tsdb_{name}"), help, &[], v);
    gauge("blocks_loaded", "Blocks that queries read.", catalogue.active_blocks().count() as f64);
    let in_head = heads.stats().filter(|s| s.min_time <= s.max_time).map(|s| s.min_time);
    if let Some(ms) = in_head.into_iter().chain(catalogue.min_time()).min() {
        gauge("lowest_timestamp", "Oldest time in head and bucket, milliseconds.", ms as f64);
        gauge("lowest_timestamp_seconds", "Oldest time in head and bucket.", ms as f64 / 1000.0);
    }
    let wals: Vec<_> = (0..heads.shards()).map(|n| dir.join(format!("head/shard-{n}/wal"))).collect();
    let bytes: u64 = wals.iter().map(|dir| dir_bytes(dir)).sum();
    gauge("wal_storage_size_bytes", "Size of the WALs of all shards.", bytes as f64);
    if let Some(last) = wals.iter().filter_map(|dir| Some(koios_tsdb::segment_numbers(dir)?.1)).max() {
        gauge("wal_segment_current", "Highest number of a WAL segment in any shard.", last as f64);
    }
    if let Some(retention) = retention {
        gauge(
            "retention_limit_seconds",
            "Retention by time; 0 means none.",
            retention.time_ms as f64 / 1000.0,
        );
        if let Ok(disk) = file_system_bytes(dir) {
            gauge(
                "retention_limit_bytes",
                "Retention by size; 0 means none.",
                retention.bytes_max(disk) as f64,
            );
        }
    }
}
