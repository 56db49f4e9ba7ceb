//! Starts the loops that report events and problems on `/cluster`.

use std::sync::Arc;

use koios_actors::status::{EventWatcher, LimitWatcher};
use koios_cluster::{EventLog, Gossip};
use koios_peer::PeerClients;

use super::NodeComponents;

impl NodeComponents {
    /// Starts the event watcher and the limit watcher.
    pub fn start_watchers(&self, gossip: &Arc<Gossip>, peers: &Arc<PeerClients>, events: &Arc<EventLog>) {
        let event_watcher = EventWatcher {
            gossip: gossip.clone(),
            peers: peers.clone(),
            target_registry: self.ingest.target_registry.clone(),
            catalogue: self.blocks.storage.catalogue.view.clone(),
            local: self.blocks.compaction.own().cloned(),
            cuts_failed: self.blocks.cuts_failed.clone(),
            ownership_view: self.cluster.ownership_view.subscribe(),
            events: events.clone(),
        };
        event_watcher.start(&self.runtime.tasks);
        let limit_watcher = LimitWatcher {
            limit: self.ingest.series_limit.clone(),
            heads: self.ingest.heads.clone(),
            router: self.ingest.router.clone(),
            memory: self.runtime.memory.clone(),
            gossip: gossip.clone(),
            problems: self.queries.problems.clone(),
        };
        limit_watcher.start(&self.runtime.tasks);
    }
}
