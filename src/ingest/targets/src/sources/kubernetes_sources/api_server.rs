//! The collections of one API server on this node, and their exchange with the leader.
//!
//! One request has the cursors of all collections, and the response their changes. Bound: about `RESPONSE_BYTES` of
//! objects in a response; the rest follows at once in further requests.

use std::collections::BTreeMap;
use std::sync::Arc;

use koios_cluster::Member;
use koios_kubernetes::{ApiClient, Collection, ObjectChanges, StoreCursor, WatchHealth};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;

use super::saved_objects::SavedObjects;
use super::takeover::{LeaderState, Takeover};
use crate::peer_messages::CALL_TIMEOUT;
use crate::sources::setup::{SourceReaders, SourcesSetup};

const RESPONSE_BYTES: usize = 1 << 20;

koios_peer_calls::peer_call! {
    /// The objects that have changed, from the leader.
    pub KubernetesChanges = Read("kubernetes", ChangesRequest) -> ChangesResponse;
}

#[derive(Serialize, Deserialize)]
pub struct ChangesRequest {
    pub server: u64,
    /// By path of the scope: the cursor, and whether the node has any list.
    collections: BTreeMap<String, (StoreCursor, bool)>,
}

/// By path of the scope, for those that the node watches.
pub(super) type ChangesResponse = BTreeMap<String, (WatchHealth, Option<ObjectChanges>)>;

pub(super) struct SharedCollection {
    pub collection: Arc<Collection>,
    pub saved: SavedObjects,
    pub takeover: Takeover,
    /// Has the task while this node watches. Dropping it ends the watch.
    pub watch: JoinSet<()>,
}

pub(super) struct ApiServer {
    /// The same on every node. It does not cover secrets.
    pub key: u64,
    /// The nodes that have this one share a leader. Those in different clusters of Kubernetes each mean their own API server.
    pub leader_key: u64,
    pub client: Arc<ApiClient>,
    pub collections: Mutex<BTreeMap<String, SharedCollection>>,
    /// The name of the leader, and the request to it.
    pub leader: Mutex<(String, JoinSet<()>)>,
}

impl ApiServer {
    /// Starts the watches and the request that are due. Without `is_shared` the objects stay in this process.
    pub fn poll(self: &Arc<Self>, setup: &Arc<SourcesSetup>, readers: &SourceReaders, is_shared: bool) {
        let (view, now_ns) = (setup.views.borrow().clone(), setup.clock.mono_ns());
        let mut ranks = readers.ranks(&view, self.leader_key);
        ranks.retain(|member| is_shared || member.name == view.me);
        let Some(leader) = ranks.first() else { return };
        let rank = ranks.iter().position(|member| member.name == view.me).unwrap_or(ranks.len());
        let (followed, request) = &mut *self.leader.lock();
        let is_new_leader = *followed != leader.name;
        if is_new_leader {
            (*followed, *request) = (leader.name.clone(), JoinSet::new());
        }
        for shared in self.collections.lock().values_mut() {
            if is_new_leader {
                shared.takeover = Takeover::new(now_ns);
            }
            // A watch ends only by a panic.
            shared.watch.try_join_next();
            if shared.watch.is_empty() && shared.takeover.is_due(rank, now_ns) {
                // The failure of the leader stands until this node knows better.
                if shared.collection.error().is_none() {
                    shared.collection.state.lock().health = WatchHealth::Starting;
                }
                shared.watch.spawn_on(
                    Collection::clone(&shared.collection).watch(self.client.clone()),
                    setup.tasks.net(),
                );
            }
            if is_shared {
                shared.saved.save_if_due(&shared.collection, now_ns, setup.tasks.net());
            }
        }
        request.try_join_next();
        if rank > 0 && request.is_empty() {
            request.spawn_on(self.clone().follow(leader.clone(), setup.clone()), setup.tasks.net());
        }
    }

    async fn follow(self: Arc<Self>, leader: Arc<Member>, setup: Arc<SourcesSetup>) {
        loop {
            let response =
                setup.peers.call::<KubernetesChanges>(&leader, &self.request(), CALL_TIMEOUT).await;
            if let Err(err) = &response {
                tracing::debug!(
                    peer = leader.name,
                    err = err.message(),
                    "the node that watches Kubernetes does not respond"
                );
            }
            if !self.apply(response.ok(), setup.clock.mono_ns()) {
                return;
            }
        }
    }

    fn request(&self) -> ChangesRequest {
        let cursor = |(path, shared): (&String, &SharedCollection)| {
            let store = &shared.collection.state.lock().store;
            (path.clone(), (store.source(), store.revision().is_some()))
        };
        ChangesRequest { server: self.key, collections: self.collections.lock().iter().map(cursor).collect() }
    }

    pub fn respond(&self, request: &ChangesRequest) -> ChangesResponse {
        let (mut response, mut room) = (ChangesResponse::new(), RESPONSE_BYTES);
        for (path, shared) in self.collections.lock().iter().filter(|(_, shared)| !shared.watch.is_empty()) {
            let Some(&(cursor, has_list)) = request.collections.get(path) else { continue };
            let state = shared.collection.state.lock();
            // Outdated objects, such as those from the disk, must not replace newer ones.
            let is_newer =
                state.health == WatchHealth::Current || !has_list || state.store.is_source_of(cursor);
            let changes = (is_newer && state.store.revision().is_some())
                .then(|| state.store.changes(cursor, &mut room));
            response.insert(path.clone(), (state.health.clone(), changes));
        }
        response
    }

    /// Returns whether the leader has more.
    fn apply(&self, mut response: Option<ChangesResponse>, now_ns: u64) -> bool {
        let mut has_more = false;
        for (path, shared) in self.collections.lock().iter_mut() {
            let Some((health, changes)) = response.as_mut().and_then(|response| response.remove(path)) else {
                let state = if response.is_some() { LeaderState::NotWatching } else { LeaderState::Silent };
                shared.takeover.record(state, now_ns);
                continue;
            };
            if health == WatchHealth::Current {
                shared.takeover.record(LeaderState::Current, now_ns);
                shared.watch = JoinSet::new();
            } else {
                shared.takeover.record(LeaderState::Outdated, now_ns);
            }
            let mut state = shared.collection.state.lock();
            if shared.watch.is_empty() {
                state.health = health;
            }
            if let Some(changes) =
                changes.filter(|_| shared.watch.is_empty() || state.store.revision().is_none())
            {
                has_more |= !changes.is_complete;
                state.store.apply(changes);
            }
        }
        has_more
    }
}
