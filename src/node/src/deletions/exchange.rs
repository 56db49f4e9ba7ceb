//! Finds the deletions that the other nodes made while this one was away.
//!
//! A node that starts asks its peers and a shared bucket for their lists, and applies what it has missed before it is
//! ready, before peers read its data and before it cuts a block. Later it goes on asking, because it may have been cut
//! off. A list travels only when it has changed.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use koios_actors::store::bucket_mirror::MirroredContent;
use koios_model::Clock;
use koios_placement::{DeletionLog, KnownDeletion};
use parking_lot::{Mutex, MutexGuard};
use serde_json::{Value, json};

use super::Deletions;

/// `deletions {"count": n, "newest": id}`: the list of a node, unless it has this summary.
pub(super) const REPORT: &str = "deletions";
/// Timeout for the list of one peer, or of the bucket.
const LIST_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a node that has run before waits for its first peer.
const FIRST_PEER_TIMEOUT: Duration = Duration::from_secs(5);
/// Requests to a peer that does not answer, before the node becomes ready without its list.
const TRIES: usize = 5;
const RETRY_INTERVAL: Duration = Duration::from_millis(300);
const EXCHANGE_INTERVAL: Duration = Duration::from_secs(2);
/// Pause after a deletion has failed on this node, nanoseconds.
const FAILURE_PAUSE_NS: u64 = 10_000_000_000;

/// The list of this node.
pub(super) struct SharedLog {
    pub log: Mutex<DeletionLog>,
    pub clock: Arc<dyn Clock>,
}

impl SharedLog {
    pub fn lock(&self) -> MutexGuard<'_, DeletionLog> {
        self.log.lock()
    }

    pub fn learn(&self, deletions: Vec<KnownDeletion>) {
        if let Err(e) = self.lock().learn(deletions, self.clock.now_ms()) {
            tracing::warn!(err = %e, "could not save which series the other nodes deleted");
        }
    }
}

#[async_trait]
impl MirroredContent for SharedLog {
    fn revision(&self) -> u64 {
        self.lock().revision()
    }

    async fn merge(&self, object: &[u8]) -> Result<bool, String> {
        let listed: Vec<KnownDeletion> = serde_json::from_slice(object).unwrap_or_default();
        let is_complete = self.lock().all().all(|own| listed.iter().any(|d| d.id == own.id));
        self.learn(listed);
        Ok(is_complete)
    }

    fn encode(&self) -> Option<String> {
        let log = self.lock();
        let all = Vec::from_iter(log.all());
        (!all.is_empty()).then(|| json!(all).to_string())
    }
}

/// Number of deletions and id of the newest one: enough to see that a list has changed.
fn summary<'a>(list: impl Iterator<Item = &'a KnownDeletion>) -> Value {
    let (count, newest) = list.fold((0, None), |(count, _), d| (count + 1, Some(&d.id)));
    json!({ "count": count, "newest": newest })
}

impl Deletions {
    pub(super) fn list_report(&self, ask: &Value) -> Value {
        let log = self.log.lock();
        if summary(log.all()) == *ask { Value::Null } else { log.all().map(|d| json!(d)).collect() }
    }

    /// Takes the lists of the living peers. `seen` has the summary of each one's last list. Returns whether all answered.
    async fn ask_peers(&self, seen: &mut BTreeMap<String, Value>) -> bool {
        let view = self.gossip.view();
        seen.retain(|name, _| view.members.contains_key(name));
        let peers = view.members.values().filter(|m| m.name != view.me && m.is_alive());
        let asks = peers.map(|peer| {
            let known = seen.get(&peer.name).cloned().unwrap_or_else(|| summary(self.log.lock().all()));
            async move { (peer, self.peers.report(peer, &format!("{REPORT} {known}"), LIST_TIMEOUT).await) }
        });
        let answers = futures::future::join_all(Vec::from_iter(asks)).await;
        for (peer, answer) in &answers {
            let list: Option<Vec<KnownDeletion>> =
                answer.as_ref().ok().and_then(|a| serde_json::from_slice(a).ok());
            if let Some(list) = list.filter(|list| !list.is_empty()) {
                seen.insert(peer.name.clone(), summary(list.iter()));
                self.log.learn(list);
            }
        }
        answers.iter().all(|(_, answer)| answer.is_ok())
    }

    /// Applies what this node has missed or not finished; then peers may read its data. Goes on until the runtime ends.
    /// `waits`: whether the node may have peers that it does not see yet.
    pub async fn follow(self: Arc<Self>, waits: bool) {
        if !self.enabled {
            return;
        }
        let (runtime, cutting, mut seen) =
            (&self.components.runtime, &self.components.blocks.cutting, BTreeMap::new());
        let no_cut = cutting.lock().await;
        self.fetch_lists(waits, &mut seen).await;
        let _ = self.apply_unfinished(&no_cut).await;
        drop(no_cut);
        self.caught_up.send_replace(true);
        if let Some(mirror) = &self.mirror {
            runtime.net.spawn(mirror.clone().run());
        }
        let mut next_ns = 0;
        loop {
            tokio::time::sleep(EXCHANGE_INTERVAL).await;
            self.ask_peers(&mut seen).await;
            let is_due = runtime.clock.mono_ns() >= next_ns && !self.log.lock().unfinished().is_empty();
            if is_due && self.apply_unfinished(&cutting.lock().await).await.is_err() {
                next_ns = runtime.clock.mono_ns() + FAILURE_PAUSE_NS;
            }
        }
    }

    async fn fetch_lists(&self, waits: bool, seen: &mut BTreeMap<String, Value>) {
        if waits {
            tokio::select! {
                () = crate::join::first_peer(&self.gossip) => {}
                () = self.is_alone.notified() => {}
                () = tokio::time::sleep(FIRST_PEER_TIMEOUT) => {}
            }
        }
        // A peer that starts refuses the question for a moment.
        for _ in 0..TRIES {
            if self.ask_peers(seen).await {
                break;
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
        if let Some(mirror) = &self.mirror {
            // A bucket that is away is read later.
            let _ = mirror.sync(LIST_TIMEOUT).await;
        }
    }
}
