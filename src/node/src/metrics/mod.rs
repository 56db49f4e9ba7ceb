//! Metrics of a node on `/metrics`.
//!
//! Metrics with the same meaning as in Prometheus have the same name.

mod blocks;

use std::sync::Arc;
use std::sync::atomic::Ordering;

use koios_actors::actix_ext::NodeRuntime;
use koios_cluster::Gossip;
use koios_cluster_config::{LoadStatus, NodeConfiguration};
use koios_distributor::receiver_metrics;
use koios_http::Readiness;
use koios_model::RequestMemory;
use koios_remote_api::Receiver;
use koios_runtime::TaskStatus;
use koios_targets::sources::shared_sources::SharedSources as TargetSources;
use koios_targets::{ScrapeLoad, TargetRegistry};
use koios_telemetry::{MetricWriter, Registry, process_collector};

use crate::components::{NodeComponents, Wiring};
use crate::version::{REVISION, VERSION};

/// Sources of the metrics.
pub struct MetricSources {
    components: Arc<NodeComponents>,
    frontend: Arc<koios_frontend::Frontend>,
    configuration: Arc<NodeConfiguration>,
    gossip: Arc<Gossip>,
    targets: Arc<TargetSources>,
    receiver: Option<Arc<Receiver>>,
}

impl MetricSources {
    /// The sources of the node with these `components`.
    pub fn of(
        components: Arc<NodeComponents>,
        wiring: Wiring<'_>,
        targets: Arc<TargetSources>,
        receiver: Option<Arc<Receiver>>,
    ) -> Self {
        let (frontend, gossip) = (wiring.frontend.clone(), wiring.gossip.clone());
        Self {
            components,
            frontend,
            configuration: wiring.settings.configuration.clone(),
            gossip,
            targets,
            receiver,
        }
    }

    /// Registers the metrics of the process and of all sources.
    pub fn register(self, registry: &Registry) {
        process_collector(registry);
        registry.collector(koios_objstore::export_operations);
        registry.collector(move |e| self.export(e));
    }

    fn export(&self, e: &mut MetricWriter) {
        let NodeComponents { runtime, ingest, blocks, cluster, queries, .. } = &*self.components;
        let build = [("version", VERSION), ("revision", REVISION)];
        e.gauge("koios_build_info", "Version of this node.", &build, 1.0);
        e.gauge("prometheus_build_info", "Version of Koios on this node.", &build, 1.0);
        ingest.heads.export(e);
        let help = "Batches of samples and other changes that the shards of the head have not finished.";
        e.gauge("prometheus_tsdb_head_active_appenders", help, &[], runtime.mailbox_depth("shard") as f64);
        ingest.target_registry.export(e);
        koios_heads::export_series_limits(e, &ingest.series_limit);
        koios_status::export_sample_accounts(e, &runtime.accounts);
        request_memory(e, &runtime.memory);
        if let Some(local) = blocks.compaction.own() {
            blocks::local_bucket(e, &local.stats);
        }
        if let Some(receiver) = &self.receiver {
            receiver_metrics::export(e, receiver);
        }
        blocks.wal_archiving.export(e, runtime.clock.mono_ns());
        blocks.shared_compaction.export(e);
        koios_status::membership_metrics::export(e, &self.gossip);
        self.targets.export(e);
        scrape_balance(e, &ingest.scrape_load);
        koios_status::metrics::export(e, self.frontend.querier(), runtime.clock.now_ms());
        replica_slots(e, &ingest.target_registry);
        for (direction, bytes) in
            [("received", &cluster.peer_bytes.received), ("sent", &cluster.peer_bytes.sent)]
        {
            let help = "Bytes received from and sent to peers, on connections that the peers opened.";
            let n = bytes.load(Ordering::Relaxed) as f64;
            e.counter("koios_peer_bytes_total", help, &[("direction", direction)], n);
        }
        actors(e, runtime);
        reloads(e, self.configuration.status(), ingest.wal_corruptions.load(Ordering::Relaxed) as f64);
        blocks::bucket(e, blocks);
        blocks::compactions(e, blocks);
        blocks::block_pool(e, &blocks.storage.block_pool);
        let help = "Total number of panics since the start.";
        e.counter("koios_panics_total", help, &[], koios_telemetry::panic_count() as f64);
        let help = "Total number of log lines that standard error did not take.";
        e.counter("koios_log_lines_dropped_total", help, &[], koios_telemetry::dropped_log_lines() as f64);
        let is_ready = runtime.readiness.load(Ordering::Acquire) == Readiness::Ready as u8;
        e.gauge(
            "prometheus_ready",
            "Whether the node has started and is not stopping.",
            &[],
            is_ready.into(),
        );
        queries.metrics.export(e);
        self.frontend.export(e);
        blocks.export(e);
        self.components.notifier.export(e);
    }
}

fn replica_slots(e: &mut MetricWriter, targets: &TargetRegistry) {
    let help = "Number of targets that this node holds only until their new holder has started.";
    e.gauge("koios_scrape_replica_slots_in_handover", help, &[], targets.lingering() as f64);
    for (slot, count) in targets.slot_counts().0 {
        let labels = [("slot", &*slot.to_string())];
        e.gauge(
            "koios_scrape_replica_slots",
            "Number of targets that this node holds, by its position among their holders; the owner has 0.",
            &labels,
            count as f64,
        );
    }
    let help = "Number of targets that this node holds.";
    e.gauge("koios_scrape_target_replicas", help, &[], targets.active() as f64);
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

fn request_memory(e: &mut MetricWriter, memory: &RequestMemory) {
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
        let help = "Number of messages that wait or are processed.";
        e.gauge("koios_actor_mailbox_messages", help, &labels, runtime.mailbox_depth(name) as f64);
        let help = "Total number of restarts after a crash.";
        e.counter("koios_actor_restarts_total", help, &labels, restarts as f64);
        e.gauge("koios_actors_running", "Number of running instances.", &labels, running as f64);
    }
}
