//! Metrics of a node on `/metrics`.
//!
//! Metrics with the same meaning as in Prometheus have the same name.

mod blocks;

use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use koios_actors::actix_ext::{Mailbox, NodeRuntime};
use koios_actors::compaction::{LocalBucket, LocalCompactor};
use koios_actors::configuration::{LoadStatus, NodeConfiguration};
use koios_actors::ingest::HeadViews;
use koios_actors::ingest::scrape::{ScrapeLoad, SharedSources as TargetSources, TargetRegistry};
use koios_cluster::Gossip;
use koios_http::Readiness;
use koios_model::{Clock, RequestMemory};
use koios_query::Querier;
use koios_remote::Receiver;
use koios_runtime::TaskStatus;
use koios_store::{BlockPool, CatalogueView};
use koios_telemetry::{MetricWriter, Registry, process_collector};
use koios_tsdb::SeriesLimit;

use crate::components::NodeComponents;
use koios_security::counted_stream::PeerBytes;

/// Sources of the metrics.
pub struct MetricSources {
    pub version: String,
    pub revision: String,
    pub heads: Arc<HeadViews>,
    pub actors: Arc<NodeRuntime>,
    pub target_registry: Arc<TargetRegistry>,
    pub targets: Arc<TargetSources>,
    pub scrape_load: Arc<ScrapeLoad>,
    pub gossip: Arc<Gossip>,
    pub catalogue: Arc<arc_swap::ArcSwap<CatalogueView>>,
    pub block_pool: Arc<BlockPool>,
    pub compactor: Arc<OnceLock<(Mailbox<LocalCompactor>, Arc<LocalBucket>)>>,
    pub leading: crate::shared_bucket::SharedCompactionStats,
    pub shipping: crate::wal_archive::WalArchivingStats,
    pub configuration: Arc<NodeConfiguration>,
    pub wal_corruptions: Arc<AtomicU64>,
    pub receiver: Option<Arc<Receiver>>,
    pub querier: Arc<Querier>,
    pub cuts_failed: Arc<AtomicU64>,
    pub peer_bytes: Arc<PeerBytes>,
    pub clock: Arc<dyn Clock>,
    pub series_limit: Arc<SeriesLimit>,
    pub memory: Arc<RequestMemory>,
}

pub fn register(registry: &Registry, s: MetricSources) {
    process_collector(registry);
    registry.collector(move |e| {
        let build = [("version", s.version.as_str()), ("revision", s.revision.as_str())];
        e.gauge("koios_build_info", "Version of this node.", &build, 1.0);
        e.gauge("prometheus_build_info", "Version of Koios on this node.", &build, 1.0);
        s.heads.export(e);
        s.target_registry.export(e);
        limits(e, &s.series_limit, &s.memory);
        if let Some((_, local)) = s.compactor.get() {
            blocks::local_bucket(e, &local.stats);
        }
        if let Some(receiver) = &s.receiver {
            koios_actors::ingest::receiver_metrics::export(e, receiver);
        }
        crate::wal_archive::export(e, &s.shipping, s.clock.mono_ns());
        crate::shared_bucket::export(e, &s.leading);
        koios_status::membership_metrics::export(e, &s.gossip);
        s.targets.export(e);
        scrape_balance(e, &s.scrape_load);
        koios_status::metrics::export(e, &s.querier, s.clock.now_ms());
        let help = "Replica slots that this node scrapes only until the new node has started.";
        e.gauge("koios_scrape_replica_slots_in_handover", help, &[], s.target_registry.lingering() as f64);
        for (slot, targets) in s.target_registry.slot_counts().0 {
            let labels = [("slot", &*slot.to_string())];
            e.gauge(
                "koios_scrape_replica_slots",
                "Number of targets scraped by this node, by replica slot.",
                &labels,
                targets as f64,
            );
        }
        for (direction, bytes) in [("received", &s.peer_bytes.received), ("sent", &s.peer_bytes.sent)] {
            let help = "Bytes received from and sent to peers, on connections that the peers opened.";
            let n = bytes.load(Ordering::Relaxed) as f64;
            e.counter("koios_peer_bytes_total", help, &[("direction", direction)], n);
        }
        actors(e, &s.actors);
        reloads(e, s.configuration.status(), s.wal_corruptions.load(Ordering::Relaxed) as f64);
        let help = "Number of replica slots scraped by this node, over all targets.";
        e.gauge("koios_scrape_target_replicas", help, &[], s.target_registry.active() as f64);
        let catalogue = s.catalogue.load();
        e.gauge(
            "koios_bucket_blocks",
            "Number of blocks in the bucket.",
            &[],
            catalogue.blocks().len() as f64,
        );
        e.gauge(
            "koios_bucket_blocks_damaged",
            "Number of corrupted blocks in the bucket. They are not read.",
            &[],
            catalogue.damaged_blocks().len() as f64,
        );
        let failed = s.cuts_failed.load(Ordering::Relaxed) as f64;
        e.counter(
            "koios_uploads_failed_total",
            "Total number of failures to write the head to a block and upload it.",
            &[],
            failed,
        );
        blocks::block_pool(e, &s.block_pool);
        e.counter(
            "koios_panics_total",
            "Total number of panics since the start.",
            &[],
            koios_telemetry::panic_count() as f64,
        );
    });
}

/// Registers the metrics that the components keep.
pub fn register_components(registry: &Registry, node: Arc<NodeComponents>, storage: PathBuf) {
    registry.collector(move |e| {
        let is_ready = node.runtime.readiness.load(Ordering::Acquire) == Readiness::Ready as u8;
        e.gauge(
            "prometheus_ready",
            "Whether the node has started and is not stopping.",
            &[],
            is_ready.into(),
        );
        node.queries.metrics.export(e);
        node.queries.frontend.get().into_iter().for_each(|frontend| frontend.export(e));
        crate::storage_metrics::export(e, &node, &storage);
        node.notifier.export(e);
    });
}

fn reloads(e: &mut MetricWriter, status: LoadStatus, corruptions: f64) {
    e.counter("prometheus_tsdb_wal_corruptions_total", "Total number of WAL corruptions.", &[], corruptions);
    let ok = f64::from(u8::from(status.is_ok));
    e.gauge(
        "prometheus_config_last_reload_successful",
        "Whether the last configuration reload attempt was successful.",
        &[],
        ok,
    );
    let at = status.loaded_ms as f64 / 1000.0;
    e.gauge(
        "prometheus_config_last_reload_success_timestamp_seconds",
        "Timestamp of the last successful configuration reload.",
        &[],
        at,
    );
}

/// Limits of the node that refuse samples or requests.
fn limits(e: &mut MetricWriter, series: &SeriesLimit, memory: &RequestMemory) {
    let help = "Maximum number of series in the head.";
    e.gauge("koios_head_series_max", help, &[], series.max() as f64);
    let help = "Total number of samples refused because the head had its maximum number of series.";
    e.counter("koios_head_series_limit_refused_samples_total", help, &[], series.refused() as f64);
    let help = "Memory that queries and other requests can still take.";
    e.gauge("koios_request_memory_available_bytes", help, &[], memory.available() as f64);
    let help = "Total number of times that there was no memory for a request.";
    e.counter("koios_request_memory_refused_total", help, &[], memory.refused() as f64);
    let help = "Total number of requests that failed because there was no memory for them.";
    e.counter("koios_request_memory_failed_total", help, &[], memory.failed() as f64);
}

fn scrape_balance(e: &mut MetricWriter, scrape_load: &ScrapeLoad) {
    if let Some(load) = scrape_load.gossiped_load() {
        let help = "Scrape load that this node reports to its peers, in samples per second.";
        e.gauge("koios_scrape_samples_per_second", help, &[], f64::from(load));
    }
    let (given, taken) = scrape_load.moved_slot_counts();
    let help = "Number of replica slots that moved to balance the scrape load.";
    e.gauge("koios_scrape_replica_slots_rebalanced", help, &[("direction", "given")], given as f64);
    e.gauge("koios_scrape_replica_slots_rebalanced", help, &[("direction", "taken")], taken as f64);
}

fn actors(e: &mut MetricWriter, runtime: &NodeRuntime) {
    for TaskStatus { name, running, restarts } in runtime.tasks.statuses() {
        let labels = [("actor", name)];
        e.gauge(
            "koios_actor_mailbox_messages",
            "Number of messages that wait or are processed.",
            &labels,
            runtime.mailbox_depth(name) as f64,
        );
        e.counter(
            "koios_actor_restarts_total",
            "Total number of restarts after a crash.",
            &labels,
            restarts as f64,
        );
        e.gauge("koios_actors_running", "Number of running instances.", &labels, running as f64);
    }
}
