//! Tells peers about samples that are older than gossip says, before these are acknowledged.
//!
//! Queries leave out a head whose published time range begins later. That range covers all samples that come in time, but
//! an empty or idle head takes much older ones, and gossip needs seconds. So the node sends a notice to each living peer,
//! which corrects its view with it. Limit: a peer that does not answer within `TIMEOUT` learns it by gossip.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use koios_cluster::ClusterView;
use koios_model::Clock;
use koios_peer_calls::{PeerCalls, PeerClients};
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::traits::HeadReader;

/// `NodeRecord::may_hold_from` is at least this long before the present and before the published time. Milliseconds.
const COVERED_MS: i64 = 30 * 60_000;
/// How long the sender relies on a notice, nanoseconds. Peers keep it twice as long; by then gossip has told them.
const NOTICE_NS: u64 = 30_000_000_000;
const TIMEOUT: Duration = Duration::from_secs(1);

koios_peer_calls::peer_call! {
    /// The name of a node, and the time of a sample in its head.
    HoldsFrom = Read("holds_from", (String, i64)) -> ();
}

/// The time of a sample in milliseconds, and the end of the notice in monotonic nanoseconds.
type Notice = (i64, u64);

/// The notices of this node and of its peers.
pub struct OldSamples {
    peers: Arc<PeerClients>,
    views: watch::Receiver<Arc<ClusterView>>,
    head: Arc<dyn HeadReader>,
    clock: Arc<dyn Clock>,
    /// Locked while a notice is on its way.
    sent: tokio::sync::Mutex<Option<Notice>>,
    received: Mutex<BTreeMap<String, Notice>>,
}

impl OldSamples {
    /// The notices about `head`.
    pub fn new(
        peers: Arc<PeerClients>,
        views: watch::Receiver<Arc<ClusterView>>,
        head: Arc<dyn HeadReader>,
        clock: Arc<dyn Clock>,
    ) -> Arc<Self> {
        let (sent, received) = Default::default();
        Arc::new(Self { peers, views, head, clock, sent, received })
    }

    /// The address of a node, if this one knows it.
    pub(crate) fn address_of(&self, name: &str) -> Option<SocketAddr> {
        self.views.borrow().members.get(name).map(|m| m.record.rpc)
    }

    /// Receives the notices of peers.
    pub(crate) fn register(self: &Arc<Self>, calls: &PeerCalls) {
        let notices = self.clone();
        calls.register::<HoldsFrom, _>(move |(name, from)| {
            let now_ns = notices.clock.mono_ns();
            let mut received = notices.received.lock();
            received.retain(|_, (_, until_ns)| *until_ns > now_ns);
            let from = received.get(&name).map_or(from, |(earlier, _)| from.min(*earlier));
            received.insert(name, (from, now_ns + 2 * NOTICE_NS));
            std::future::ready(Ok(()))
        });
    }

    /// Waits until the peers know that this head has the samples of a write, whose lowest timestamp is `oldest`.
    pub async fn announce(&self, oldest: i64) {
        if oldest >= self.clock.now_ms().saturating_sub(COVERED_MS) {
            return;
        }
        // What is older than the head was refused.
        let from = oldest.max(self.head.time_range().0);
        let mut sent = self.sent.lock().await;
        let now_ns = self.clock.mono_ns();
        if sent.is_some_and(|(told, until_ns)| now_ns < until_ns && from >= told.saturating_sub(COVERED_MS)) {
            return;
        }
        let view = self.views.borrow().clone();
        let notice = (view.me.clone(), from);
        let calls =
            Vec::from_iter(view.living_peers().map(|m| self.peers.call::<HoldsFrom>(m, &notice, TIMEOUT)));
        join_all(calls).await;
        *sent = Some((from, now_ns + NOTICE_NS));
    }

    /// `view` with the notices that gossip has not confirmed yet.
    pub(crate) fn correct(&self, mut view: Arc<ClusterView>) -> Arc<ClusterView> {
        for (name, (from, until_ns)) in self.received.lock().iter() {
            let published = view.members.get(name).and_then(|m| m.record.head.min_time);
            if published.is_some_and(|t| t > *from)
                && self.clock.mono_ns() < *until_ns
                && let Some(member) = Arc::make_mut(&mut view).members.get_mut(name)
            {
                Arc::make_mut(member).record.head.min_time = Some(*from);
            }
        }
        view
    }
}
