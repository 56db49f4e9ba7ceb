//! Metrics of the blocks in the bucket, of those that the node has loaded, and of local compaction.

use std::sync::atomic::{AtomicU64, Ordering};

use koios_bucket_compaction::LocalBucketStats;
use koios_store::BlockPool;
use koios_store::fetch_stats::BlockPart;
use koios_store::index_cache::IndexCache;
use koios_telemetry::MetricWriter;

use crate::components::BlockComponents;

pub(super) fn bucket(e: &mut MetricWriter, blocks: &BlockComponents) {
    let catalogue = blocks.storage.catalogue.view.load();
    e.gauge("koios_bucket_blocks", "Number of blocks in the bucket.", &[], catalogue.blocks().len() as f64);
    e.gauge(
        "koios_bucket_blocks_damaged",
        "Number of corrupted blocks in the bucket. They are not read.",
        &[],
        catalogue.damaged_blocks().len() as f64,
    );
    let failed = blocks.cuts_failed.load(Ordering::Relaxed) as f64;
    e.counter(
        "koios_uploads_failed_total",
        "Total number of failures to write the head to a block and upload it.",
        &[],
        failed,
    );
}

pub(super) fn block_pool(e: &mut MetricWriter, block_pool: &BlockPool) {
    e.gauge(
        "thanos_bucket_store_blocks_loaded",
        "Number of currently loaded blocks.",
        &[],
        block_pool.len() as f64,
    );
    let loads = &block_pool.fetch_stats().loads;
    for (name, help, count) in [
        ("thanos_bucket_store_block_loads_total", "Total number of attempts to load a block.", &loads.tried),
        (
            "thanos_bucket_store_block_load_failures_total",
            "Total number of failed attempts to load a block.",
            &loads.failed,
        ),
        ("thanos_bucket_store_block_drops_total", "Total number of blocks unloaded.", &loads.dropped),
    ] {
        e.counter(name, help, &[], count.load(Ordering::Relaxed) as f64);
    }
    let cached = block_pool.cached_bytes() as f64;
    e.gauge("koios_store_disk_cache_bytes", "Size of the disk cache for blocks of the bucket.", &[], cached);
    index_cache(e, block_pool.index_cache());
    for data in BlockPart::ALL {
        let (counts, labels) = (block_pool.fetch_stats().part(data), [("data_type", data.name())]);
        let counter = |e: &mut MetricWriter, name: &str, help: &str, count: &AtomicU64| {
            e.counter(name, help, &labels, count.load(Ordering::Relaxed) as f64);
        };
        let help = "Total number of range requests to the bucket.";
        counter(e, "koios_store_bucket_requests_total", help, &counts.requests);
        let help = "Total bytes downloaded from the bucket.";
        counter(e, "koios_store_series_data_size_fetched_bytes_total", help, &counts.fetched_bytes);
        let help = "Total number of postings lists, series and chunks that requests read.";
        counter(e, "koios_store_series_data_touched_total", help, &counts.touched);
        let help = "Total bytes of postings lists, series and chunks that requests read.";
        counter(e, "koios_store_series_data_size_touched_bytes_total", help, &counts.touched_bytes);
    }
}

fn index_cache(e: &mut MetricWriter, cache: &IndexCache) {
    for (kind, counts) in [("ExpandedPostings", &cache.postings), ("Questions", &cache.walked)] {
        let labels = [("item_type", kind)];
        let count = |c: &AtomicU64| c.load(Ordering::Relaxed) as f64;
        let help = "Total number of requests to the index cache.";
        e.counter("koios_store_index_cache_requests_total", help, &labels, count(&counts.requests));
        let help = "Total number of requests that were found in the index cache.";
        e.counter("koios_store_index_cache_hits_total", help, &labels, count(&counts.hits));
    }
    let help = "Number of items in the index cache.";
    e.gauge("koios_store_index_cache_items", help, &[], cache.len() as f64);
    let help = "Size of the items in the index cache.";
    e.gauge("koios_store_index_cache_items_size_bytes", help, &[], cache.bytes() as f64);
}

pub(super) fn compactions(e: &mut MetricWriter, blocks: &BlockComponents) {
    let (done, failed) = match blocks.compaction.own() {
        Some(local) => (local.stats.compactions.load(Ordering::Relaxed), &local.stats.failed),
        None => (blocks.shared_compaction.did.lock().merges as u64, &blocks.shared_compaction.failures),
    };
    e.counter(
        "prometheus_tsdb_compactions_total",
        "Total number of compactions by this node.",
        &[],
        done as f64,
    );
    let failed = failed.load(Ordering::Relaxed) as f64;
    e.counter("prometheus_tsdb_compactions_failed_total", "Total number of failed compactions.", &[], failed);
}

pub(super) fn local_bucket(e: &mut MetricWriter, stats: &LocalBucketStats) {
    for (name, help, counter) in [
        (
            "prometheus_tsdb_time_retentions_total",
            "Total number of blocks deleted because of the time retention.",
            &stats.expired_by_time,
        ),
        (
            "prometheus_tsdb_size_retentions_total",
            "Total number of blocks deleted because of the size retention.",
            &stats.expired_by_size,
        ),
        ("koios_local_blocks_removed_total", "Total number of local blocks deleted.", &stats.removed),
    ] {
        e.counter(name, help, &[], counter.load(Ordering::Relaxed) as f64);
    }
    let bytes = stats.bytes.load(Ordering::Relaxed) as f64;
    e.gauge("prometheus_tsdb_storage_blocks_bytes", "Bytes of the local bucket's blocks.", &[], bytes);
}
