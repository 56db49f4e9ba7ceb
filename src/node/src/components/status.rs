//! Starts the loops that report events and problems on `/cluster`.

use std::sync::Arc;

use koios_actors::cluster::status::{
    DiskWatcher, EventWatcher, LimitWatcher, NodeReporter, ReportSources, TroubleWatcher,
};
use koios_status::audit::AuditTrail;
use koios_status::overview::collector::ReportCollector;

use super::{NodeComponents, Wiring};
use crate::node_api::NodeApiHandler;

/// Flags that give up a protection.
const AUDITED_FLAGS: [&str; 3] = ["cluster.end-protection", "cluster.insecure", "objstore.take-over"];

impl NodeComponents {
    /// Answers `koios doctor --url`.
    pub fn register_doctor(&self, settings: &crate::settings::Settings) {
        let (bucket, notifier) = (self.blocks.storage.bucket.clone(), self.notifier.clone());
        koios_tools::doctor::register(&self.cluster.calls, settings.doctor_setup(), bucket, notifier);
    }

    /// Starts the audit trail.
    pub fn start_audit(&self, Wiring { settings, me, querier, .. }: Wiring<'_>) -> Arc<AuditTrail> {
        let (dir, generation) = (self.blocks.storage.dir.join("cluster"), me.generation.value);
        let trail = AuditTrail::open(&dir, generation, querier.clone(), self.runtime.clock.clone());
        trail.start(&self.runtime.tasks, &self.cluster.calls, self.events.clone());
        self.cluster.security.record_refusals_in(trail.clone());
        for (name, value) in
            settings.args.changed_flags.iter().filter(|(name, _)| AUDITED_FLAGS.contains(&&**name))
        {
            self.events.audit("setting", &me.name, &format!("--{name}={value}"), None);
        }
        trail
    }

    /// Starts the watchers and the reporter. Returns what asks all nodes for their reports.
    pub fn start_status(
        &self,
        wiring: Wiring<'_>,
        api: &NodeApiHandler,
        requests: &koios_http::RequestMetrics,
        write_capacities: [Arc<koios_tenant::SharedCapacity>; 2],
    ) -> Arc<ReportCollector> {
        let Wiring { me, gossip, peers, querier, .. } = wiring;
        let event_watcher = EventWatcher {
            gossip: gossip.clone(),
            peers: peers.clone(),
            target_registry: self.ingest.target_registry.clone(),
            catalogue: self.blocks.storage.catalogue.view.clone(),
            local: self.blocks.compaction.own().cloned(),
            cuts_failed: self.blocks.cuts_failed.clone(),
            ownership_view: self.cluster.ownership_view.subscribe(),
            events: self.events.clone(),
        };
        event_watcher.start(&self.runtime.tasks);
        let limit_watcher = LimitWatcher {
            limit: self.ingest.series_limit.clone(),
            heads: self.ingest.heads.clone(),
            router: self.ingest.router.clone(),
            runtime: self.runtime.clone(),
            gossip: gossip.clone(),
            write_capacities,
            targets: self.ingest.target_registry.clone(),
            problems: self.queries.problems.clone(),
        };
        limit_watcher.start(&self.runtime.tasks);
        let storage = self.blocks.storage.blocks.clone();
        let roles = wiring.settings.roles;
        let memory = self.runtime.memory.clone();
        let free_memory = Arc::new(move || memory.available());
        TroubleWatcher { gossip: gossip.clone(), peers: peers.clone(), storage, free_memory, roles }
            .start(&self.runtime.tasks);
        let disk_watcher = DiskWatcher {
            storage: self.blocks.storage.blocks.clone(),
            router: self.ingest.router.clone(),
            problems: self.queries.problems.clone(),
        };
        disk_watcher.start(&self.runtime.tasks);
        let sources = ReportSources {
            runtime: self.runtime.clone(),
            storage: self.blocks.storage.clone(),
            querier: querier.clone(),
            queries: self.queries.metrics.clone(),
            latencies: requests.latencies.clone(),
            targets: self.ingest.target_registry.clone(),
            rules: api.rules.rules.clone(),
            departure: api.departure.actor.clone(),
            own_bucket: self.blocks.compaction.own().cloned(),
            shared_compaction: self.blocks.shared_compaction.clone(),
            log: self.events.clone(),
            is_restarted: me.generation.restarted,
        };
        let history = NodeReporter::start(sources, &self.cluster.calls).history.clone();
        ReportCollector::new(querier.clone(), self.cluster.calls.clone(), self.runtime.clock.clone(), history)
    }
}
