//! Starts what restores second copies on this node: the removal of nodes that never come back, the copier for data
//! that only this node holds, and the removal of surplus copies.

use std::sync::Arc;
use std::time::Duration;

use koios_actors::cluster::NodeRemoval;
use koios_actors::cluster::SecondCopies;
use koios_actors::cluster::block_copies::{PlacementSetup, SecondCopiesSetup, SurplusCopies};
use koios_actors::cluster::membership::publish_unreplicated_now;

use super::NodeDeparture;
use crate::settings::Settings;

const LOOK: Duration = Duration::from_secs(1);
/// Time between the timestamp of a scrape and its start, and for storing its samples, milliseconds.
const STORING_MS: i64 = 1_000;

impl NodeDeparture {
    /// Starts both tasks on the network runtime. They end with it.
    pub fn start_second_copies(self: &Arc<Self>, s: &Settings) -> Arc<NodeRemoval> {
        let f = &self.components;
        let removal = Arc::new(NodeRemoval {
            gossip: self.gossip.clone(),
            unreplicated: f.cluster.unreplicated.clone(),
            state_dir: s.args.storage_path.join("cluster"),
            after_ms: s.config.koios.cluster.dead_node_retention_ms,
            clock: f.runtime.clock.clone(),
        });
        removal.load();
        let follower = removal.clone();
        f.runtime.net.spawn(async move {
            loop {
                tokio::time::sleep(LOOK).await;
                follower.follow();
            }
        });
        f.runtime.net.spawn(SecondCopies::new(self.copier(s)).run());
        removal
    }

    /// Starts to remove surplus copies, if the bucket belongs to this node alone. Its compactor must be open.
    pub fn start_surplus_removal(self: &Arc<Self>) {
        let f = &self.components;
        let Some((_, local)) = f.blocks.compactor.get() else { return };
        let deletions = self.admin.deletions.clone();
        let surplus = SurplusCopies {
            cutting: f.blocks.cutting.clone(),
            is_deleting: Box::new(move || deletions.has_unfinished()),
            local: local.clone(),
            unchecked: self.receiver.unchecked.clone(),
            heads: f.ingest.heads.clone(),
            moved: f.blocks.moved.clone(),
            gossip: self.gossip.clone(),
            connect: self.connector(),
        };
        f.runtime.net.spawn(surplus.run());
    }

    /// Ends all unreplicated ranges after the head was uploaded to a bucket that another node reads. Otherwise results
    /// would have a warning for them while this node starts again.
    ///
    /// # Errors
    /// When the ranges cannot be saved.
    pub fn end_single_copies(&self) -> Result<(), String> {
        let (f, view) = (&self.components, self.gossip.view());
        let has_reader =
            view.local_member().is_some_and(|me| view.members.values().any(|m| me.shares_bucket_with(m)));
        if !has_reader || !f.blocks.catalogue.view.load().status().former().is_empty() {
            return Ok(());
        }
        for tracker in [&f.cluster.unreplicated, &f.cluster.zone_unreplicated] {
            let mut tracker = tracker.lock();
            tracker.clear();
            tracker.save().map_err(|e| e.to_string())?;
        }
        Ok(())
    }

    /// The dependencies for copies to other nodes, with the directory `out_dir` below the storage path.
    pub(super) fn placement(self: &Arc<Self>, out_dir: &str) -> PlacementSetup {
        PlacementSetup {
            out_dir: self.admin.storage.join(out_dir),
            connect: self.connector(),
            pool: self.components.runtime.pool.clone(),
            clock: self.components.runtime.clock.clone(),
            stats: self.copied.clone(),
        }
    }

    fn copier(self: &Arc<Self>, s: &Settings) -> SecondCopiesSetup {
        let f = &self.components;
        let applied = f.ingest.applied.clone();
        SecondCopiesSetup {
            bucket: f.blocks.bucket.clone(),
            shared: self.shared_copies().cloned(),
            block_range_ms: s.config.koios.storage.block_range_ms,
            placement: self.placement("cut-copies"),
            external: f.blocks.external.clone(),
            heads: f.ingest.heads.clone(),
            router: f.ingest.distributor.clone(),
            catalogue: f.blocks.catalogue.clone(),
            change_lock: f.blocks.cutting.clone(),
            unreplicated: f.cluster.unreplicated.clone(),
            zone_unreplicated: f.cluster.zone_unreplicated.clone(),
            publish: publish_unreplicated_now(
                &self.gossip,
                &f.cluster.unreplicated,
                &f.cluster.zone_unreplicated,
            ),
            gossip: self.gossip.clone(),
            late_ms: Arc::new(move || {
                let jobs = applied.lock();
                let longest = jobs.configured.iter().chain(&jobs.own).map(|j| j.scrape_timeout_ms).max();
                longest.unwrap_or(0) + STORING_MS
            }),
            shares: s.config.koios.scrape.replicas > 1,
        }
    }
}
