//! `prometheus_tsdb_*` for the head, its exemplars and its WAL: sums over all shards.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use koios_telemetry::{Counter, MetricWriter, Summary};
use koios_tsdb::{ExemplarStats, HeadStats, HeadTotals, HeadView};

/// Work on the WALs of all shards. Clones share the values.
#[derive(Clone, Default)]
pub struct WalMetrics {
    /// Durations of the syncs.
    pub syncs: Summary,
    /// Durations of the truncations of the head, each of one shard.
    pub head_truncations: Summary,
    /// Checks whether a part of the head is due for a block.
    pub cut_checks: Counter,
    truncations: Counter,
    truncations_failed: Counter,
}

impl WalMetrics {
    /// Counts an attempt to replace the older segments of one WAL by a checkpoint.
    pub fn count_truncation(&self, succeeded: bool) {
        self.truncations.inc();
        self.truncations_failed.inc_by(u64::from(!succeeded));
    }

    fn export(&self, e: &mut MetricWriter) {
        let help = "Duration of syncs of the WAL.";
        e.summary("prometheus_tsdb_wal_fsync_duration_seconds", help, &[], &[0.5, 0.9, 0.99], &self.syncs);
        let help = "Time to remove from a shard of the head what is in blocks.";
        e.summary("prometheus_tsdb_head_gc_duration_seconds", help, &[], &[], &self.head_truncations);
        let help = "Checks whether a part of the head is due for a block.";
        e.counter("prometheus_tsdb_compactions_triggered_total", help, &[], self.cut_checks.get());
        // What Prometheus does in two steps is one here.
        for name in ["prometheus_tsdb_wal_truncations", "prometheus_tsdb_checkpoint_creations"] {
            let help = "Attempts to replace WAL segments of a shard by a checkpoint.";
            e.counter(&format!("{name}_total"), help, &[], self.truncations.get());
            let help = "Failures to replace WAL segments of a shard by a checkpoint.";
            e.counter(&format!("{name}_failed_total"), help, &[], self.truncations_failed.get());
        }
    }
}

pub(crate) fn export(e: &mut MetricWriter, views: &[Arc<HeadView>], stats: &HeadStats, wal: &WalMetrics) {
    size(e, stats);
    totals(e, views);
    exemplars(e, &views.iter().map(|v| v.exemplar_stats()).collect::<Vec<_>>());
    wal.export(e);
}

fn size(e: &mut MetricWriter, stats: &HeadStats) {
    e.gauge("prometheus_tsdb_head_series", "Series in the head.", &[], stats.series as f64);
    e.gauge("prometheus_tsdb_head_chunks", "Chunks in the head.", &[], stats.chunks as f64);
    let (help, late) = ("Samples appended out of order.", stats.out_of_order_appended as f64);
    e.counter("prometheus_tsdb_head_out_of_order_samples_appended_total", help, &[], late);
    if stats.min_time <= stats.max_time {
        for (name, help, ms) in [
            ("prometheus_tsdb_head_min_time", "Oldest sample in the head.", stats.min_time),
            ("prometheus_tsdb_head_max_time", "Newest sample in the head.", stats.max_time),
        ] {
            e.gauge(name, help, &[], ms as f64);
            e.gauge(&format!("{name}_seconds"), help, &[], ms as f64 / 1000.0);
        }
    }
}

fn totals(e: &mut MetricWriter, views: &[Arc<HeadView>]) {
    let mut counter =
        |name: &str, help: &str, labels: &[(&str, &str)], of: &dyn Fn(&HeadTotals) -> &AtomicU64| {
            let sum: u64 = views.iter().map(|v| of(v.totals()).load(Relaxed)).sum();
            e.counter(&format!("prometheus_tsdb_{name}_total"), help, labels, sum as f64);
        };
    counter("head_series_created", "Series created in the head.", &[], &|t| &t.series_created);
    counter("head_series_removed", "Series removed from the head.", &[], &|t| &t.series_removed);
    counter("head_chunks_created", "Chunks created in the head.", &[], &|t| &t.chunks_created);
    counter("head_chunks_removed", "Chunks removed from the head.", &[], &|t| &t.chunks_removed);
    for (i, kind) in ["float", "histogram"].into_iter().enumerate() {
        let kind = &[("type", kind)];
        counter("head_samples_appended", "Samples appended to the head.", kind, &|t| &t.appended[i]);
        counter("out_of_order_samples", "Samples refused as out of order.", kind, &|t| &t.out_of_order[i]);
        counter("too_old_samples", "Samples refused as too old.", kind, &|t| &t.too_old[i]);
        counter("out_of_bound_samples", "Samples refused as too new.", kind, &|t| &t.out_of_bounds[i]);
    }
}

fn exemplars(e: &mut MetricWriter, shards: &[ExemplarStats]) {
    let sum = |of: fn(&ExemplarStats) -> u64| shards.iter().map(of).sum::<u64>() as f64;
    let name = |end: &str| format!("prometheus_tsdb_exemplar_{end}");
    e.gauge(&name("exemplars_in_storage"), "Exemplars in memory.", &[], sum(|s| s.stored));
    e.gauge(&name("series_with_exemplars_in_storage"), "Series with exemplars.", &[], sum(|s| s.series));
    e.gauge(&name("max_exemplars"), "Limit on exemplars in memory.", &[], sum(|s| s.max));
    e.counter(&name("exemplars_appended_total"), "Exemplars appended.", &[], sum(|s| s.appended));
    let help = "Exemplars refused as out of order.";
    e.counter(&name("out_of_order_exemplars_total"), help, &[], sum(|s| s.out_of_order));
}
