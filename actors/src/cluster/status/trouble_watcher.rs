//! Has this node step aside while its clock, disk, network or memory keeps it from its work, and notes how far its disk has come.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use koios_cluster::join::disk_position;
use koios_cluster::view::trouble::{Trouble, TroubleState, kept_roles};
use koios_cluster::{ClusterView, Gossip, Member, NodeRoles};
use koios_node_storage::BlockStorage;
use koios_peer_calls::PeerClients;
use koios_runtime::{Tasks, next_tick};

use super::recorder::on_thread;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const POSITION_INTERVAL: Duration = Duration::from_secs(5);
/// With less memory than this for requests, even small rules fail. Bytes.
const MEMORY_MIN: u64 = 8 << 20;

/// What is checked.
#[derive(Clone)]
pub struct TroubleWatcher {
    /// Gets the roles and the reason.
    pub gossip: Arc<Gossip>,
    /// Knows which peers answer.
    pub peers: Arc<PeerClients>,
    /// Has the directory and `disk_hangs`.
    pub storage: Arc<BlockStorage>,
    /// Says how much memory requests can get, in bytes.
    pub free_memory: Arc<dyn Fn() -> u64 + Send + Sync>,
    /// Those with which the node was started.
    pub roles: NodeRoles,
}

impl TroubleWatcher {
    /// Checks from the first peer on, until the process ends.
    pub fn start(self, tasks: &Tasks) {
        tasks.supervise("trouble-watcher", self, |watcher| async move {
            watcher.gossip.first_peer().await;
            futures::join!(watcher.watch(), watcher.save_positions());
        });
    }

    fn seen(&self, view: &ClusterView) -> Option<Trouble> {
        let ready = Vec::from_iter(view.peers().filter(|m| m.is_ready()));
        // A node that is cut off completely goes on with its work, for all that it can still reach.
        let is_silent = |m: &Member| {
            self.gossip.health().hears(m) && self.peers.reachability().is_ejected(&m.name, m.generation)
        };
        let silent = ready.iter().filter(|m| is_silent(m)).count();
        Trouble::ALL.into_iter().find(|trouble| match trouble {
            Trouble::Clock => self.gossip.health().clock.is_wrong(),
            Trouble::Disk => self.storage.disk_hangs.load(Ordering::Relaxed),
            // One silent peer may have the fault itself.
            Trouble::Network => silent > 1 && 2 * silent > ready.len(),
            Trouble::Memory => (self.free_memory)() < MEMORY_MIN,
        })
    }

    async fn watch(&self) {
        let mut state = TroubleState::default();
        loop {
            next_tick(CHECK_INTERVAL).await;
            let view = self.gossip.view();
            let trouble = state.update(self.seen(&view), self.storage.clock.mono_ns());
            let roles = kept_roles(self.roles, trouble, &view);
            self.gossip.update_record(|record| (record.roles, record.trouble) = (roles, trouble));
        }
    }

    async fn save_positions(&self) {
        loop {
            let Some(generation) = self.gossip.view().local_member().map(|me| me.generation) else { return };
            let dir = self.storage.dir.join("cluster");
            let is_clock_right = self.gossip.health().clock.is_usable(&*self.storage.clock);
            let now_ms = is_clock_right.then(|| self.storage.clock.now_ms());
            on_thread(move || disk_position::save(&dir, generation, now_ms)).await;
            next_tick(POSITION_INTERVAL).await;
        }
    }
}
