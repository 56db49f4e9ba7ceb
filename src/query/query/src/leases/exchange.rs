//! Grants and revokes the leases of this node, makes writes wait for that, and holds the leases of peers.
//!
//! A promise is checked and recorded under one lock, which a write takes after its samples are readable. So either the
//! check sees the write, or the write sees the promise.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use koios_cluster::{ClusterView, Member};
use koios_model::{Clock, Matcher};
use koios_peer_calls::{PeerCalls, PeerClients};
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::{Notify, watch};

use super::old_samples::OldSamples;
use super::{GrantedLeases, HeldLeases, Holder, Lease, LeaseTime, Promise, Revocation, TERM_NS, are_used};
use crate::request::fragment::FragmentRequest;
use crate::traits::HeadReader;

koios_peer_calls::peer_call! {
    /// Name and generation of a node, and the number below which its leases are void.
    Revoke = Read("revoke_leases", (String, u64, u64)) -> ();
}

/// Both sides of the leases of a node.
pub struct Leases {
    pub(super) peers: Arc<PeerClients>,
    pub(super) views: watch::Receiver<Arc<ClusterView>>,
    pub(super) head: Arc<dyn HeadReader>,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) old_samples: OldSamples,
    net: Handle,
    granted: Mutex<GrantedLeases>,
    confirmed: Notify,
    held: Mutex<HeldLeases>,
}

impl Leases {
    /// The leases on `head`. No earlier process of this node may be running. Revocations are sent on `net`.
    pub fn new(
        peers: Arc<PeerClients>,
        views: watch::Receiver<Arc<ClusterView>>,
        head: Arc<dyn HeadReader>,
        clock: Arc<dyn Clock>,
        net: Handle,
    ) -> Arc<Self> {
        let granted = Mutex::new(GrantedLeases::new(clock.mono_ns()));
        let (old_samples, confirmed, held) = Default::default();
        Arc::new(Self { peers, views, head, clock, old_samples, net, granted, confirmed, held })
    }

    /// Answers the calls with which peers keep their promises.
    pub(crate) fn register(self: &Arc<Self>, calls: &PeerCalls) {
        let leases = self.clone();
        calls.register::<Revoke, _>(move |(name, generation, number)| {
            leases.held.lock().revoke(&name, generation, number, leases.now());
            std::future::ready(Ok(()))
        });
        self.register_old_samples(calls);
    }

    pub(super) fn view(&self) -> Arc<ClusterView> {
        self.views.borrow().clone()
    }

    /// The address of a node, if this one knows it.
    pub(crate) fn address_of(&self, name: &str) -> Option<SocketAddr> {
        self.views.borrow().members.get(name).map(|m| m.record.rpc)
    }

    /// Promises that no series of the head matches an equality matcher, if that is so. The head must be open.
    pub(crate) fn promise_lack(&self, holder: &Holder, label: &Matcher) -> Option<u64> {
        let (view, promise) = (self.view(), Promise(label.name.clone(), label.value.clone()));
        let mut granted = self.granted.lock();
        if self.head.matching_at_most(std::slice::from_ref(label)) > 0 {
            return None;
        }
        granted.grant(&view, holder, promise, self.clock.mono_ns())
    }

    /// Revokes the leases that new series break, after these have become readable. Returns the number for `until_revoked`.
    pub fn record_change(self: &Arc<Self>, may_create_series: bool) -> u64 {
        let is_broken = |Promise(name, value): &Promise| {
            may_create_series && self.head.matching_at_most(&[Matcher::equal(name, value)]) > 0
        };
        let mut granted = self.granted.lock();
        for revocation in granted.revoke(self.clock.mono_ns(), &is_broken) {
            self.net.spawn(self.clone().send(revocation));
        }
        granted.number()
    }

    async fn send(self: Arc<Self>, Revocation { holder: (name, generation), number, .. }: Revocation) {
        let view = self.view();
        let holder = view.members.get(&name).filter(|m| m.generation == generation);
        let Some((holder, me)) = holder.zip(view.local_member()) else { return };
        let revocation = (me.name.clone(), me.generation, number);
        match self.peers.call::<Revoke>(holder, &revocation, Duration::from_nanos(TERM_NS)).await {
            Ok(()) => {
                self.granted.lock().confirm(number);
                self.confirmed.notify_waiters();
            }
            Err(e) => {
                tracing::warn!(node = name, err = %e, "could not revoke a lease; writes wait until it runs out")
            }
        }
    }

    /// How long the revocations up to `number` take at most; `None` if they are done.
    fn blocked_for(&self, number: u64) -> Option<Duration> {
        let (view, now_ns) = (self.view(), self.clock.mono_ns());
        let until_ns = self.granted.lock().blocked_until(&view, number, now_ns)?;
        Some(Duration::from_nanos(until_ns - now_ns))
    }

    /// Waits until no peer uses a lease that was revoked up to `number`: at most `TERM_NS`.
    pub async fn until_revoked(&self, number: u64) {
        let mut confirmed = self.confirmed.notified();
        while let Some(left) = self.blocked_for(number) {
            let _ = tokio::time::timeout(left, confirmed).await;
            confirmed = self.confirmed.notified();
        }
    }

    /// Whether no peer leaves out this node although its head has a series for the query by now.
    pub fn are_kept(self: &Arc<Self>) -> bool {
        self.blocked_for(self.record_change(true)).is_none()
    }

    /// The current moment, for leases.
    pub(crate) fn now(&self) -> LeaseTime {
        LeaseTime::now(&*self.clock)
    }

    /// See `HeldLeases::add`.
    pub(crate) fn hold(&self, node: &Member, label: &Matcher, lease: Lease) {
        self.held.lock().add(node, label, lease, self.now());
    }

    /// Whether `node` has promised that it has nothing for a request.
    pub fn excludes(
        &self,
        view: &ClusterView,
        node: &Member,
        scope: &FragmentRequest,
        matchers: &[Matcher],
    ) -> bool {
        are_used(view) && self.held.lock().excludes(node, scope, matchers, self.now())
    }
}
