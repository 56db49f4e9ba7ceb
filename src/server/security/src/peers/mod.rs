//! Applies the zone policy to the connections between this node and its peers.
//!
//! Only the node's own configuration decides what it accepts. Gossip has no part in that.

mod handshake;
pub(crate) mod links;

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use arc_swap::ArcSwapOption;
use async_trait::async_trait;
use koios_cluster::{Gossip, KeyRing};
use koios_config::ZonePolicy;
use koios_model::Clock;
use koios_peer_calls::peer_connector::{ByteStream, Dialer, PeerConnector};
use koios_tls::NodeTls;
use parking_lot::Mutex;
use tokio_rustls::StartHandshake;

use self::handshake::PeerHandshake;
use self::links::{Link, LinkState, Links};
use crate::SecurityError;
use crate::certificates::NodeCertificates;
use crate::tagged_stream::TaggedStream;

pub const NO_CERTIFICATE: &str = "this node has no certificate. Run `koios certs init`, and start it with \
                                  --cluster.tls-dir, --cluster.ca-dir or --cluster.join-token-file";
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// Peers that a starting node asks whether they accept it.
const ADMISSION_PEERS_MAX: usize = 5;
/// Addresses whose last failure is remembered.
const FAILURES_MAX: usize = 4096;

/// Opens and accepts the connections between this node and its peers.
pub struct PeerSecurity {
    pub(super) certificates: Option<Arc<NodeCertificates>>,
    pub(super) ring: Arc<KeyRing>,
    pub(super) links: Links,
    /// Why the last handshake with an address failed.
    pub(super) failures: Mutex<BTreeMap<SocketAddr, String>>,
    /// `None` for a node with neither a policy nor a certificate.
    pub(super) policy: ArcSwapOption<ZonePolicy>,
    /// The certificates at the last review.
    reviewed: ArcSwapOption<NodeTls>,
    revision: AtomicU64,
    clock: Arc<dyn Clock>,
}

impl PeerSecurity {
    pub(super) fn new(
        certificates: Option<Arc<NodeCertificates>>,
        ring: Arc<KeyRing>,
        clock: Arc<dyn Clock>,
    ) -> Self {
        let (links, failures, policy, reviewed, revision) = Default::default();
        Self { certificates, ring, links, failures, policy, reviewed, revision, clock }
    }

    pub(super) fn set_policy(&self, policy: Option<ZonePolicy>) {
        let policy =
            policy.or_else(|| self.certificates.as_ref().map(|_| ZonePolicy::default())).map(Arc::new);
        if self.policy.swap(policy.clone()) != policy {
            self.revision.fetch_add(1, Relaxed);
        }
    }

    /// Whether connections without certificates are refused.
    pub fn requires_certificates(&self) -> bool {
        let requires =
            |p: &ZonePolicy| p.needs_certificate() || (self.certificates.is_some() && !p.permissive);
        self.policy.load().as_deref().is_some_and(requires)
    }

    fn handshake(&self) -> io::Result<PeerHandshake<'_>> {
        let certificates = self.certificates.as_ref().ok_or_else(|| io::Error::other(NO_CERTIFICATE))?;
        let tls = certificates.files.last_good();
        Ok(PeerHandshake {
            name: &certificates.name,
            ring: &self.ring,
            tls: tls.ok_or_else(|| io::Error::other("this node waits for its certificate"))?,
            policy: self.policy.load_full().unwrap_or_default(),
            now_s: self.clock.now_ms() / 1000,
        })
    }

    pub(super) async fn accept(
        &self,
        start: StartHandshake<Box<dyn ByteStream>>,
    ) -> io::Result<(Box<dyn ByteStream>, Arc<Link>)> {
        let (stream, peer) = self.handshake()?.answer(start).await?;
        Ok((stream, self.links.add(None, Some(peer))))
    }

    async fn call(&self, dialer: &Dialer) -> io::Result<Box<dyn ByteStream>> {
        let handshake = self.handshake()?;
        let call = handshake.call(dialer.dial().await?, dialer.address.ip());
        let called = tokio::time::timeout(HANDSHAKE_TIMEOUT, call).await?;
        let mut failures = self.failures.lock();
        if failures.len() >= FAILURES_MAX {
            failures.clear();
        }
        match &called {
            Ok(_) => failures.remove(&dialer.address),
            Err(why) => failures.insert(dialer.address, why.to_string()),
        };
        let (stream, peer) = called?;
        Ok(Box::new(TaggedStream { stream, tag: self.links.add(Some(dialer.address), Some(peer)) }))
    }

    /// Repeats the handshake with these addresses, whose nodes may have a new certificate by now.
    pub(super) async fn call_again(self: Arc<Self>, addresses: Vec<SocketAddr>) {
        let call = async |at| drop(self.call(&Dialer::new(at, HANDSHAKE_TIMEOUT)).await);
        futures::future::join_all(addresses.into_iter().map(call)).await;
    }

    /// Compares open connections with the settings. Signatures are verified if `is_thorough`, or files have changed.
    pub(super) fn review(&self, is_thorough: bool) {
        let own = self.handshake().ok();
        let is_new = own.as_ref().is_some_and(|own| {
            self.reviewed.swap(Some(own.tls.clone())).is_none_or(|last| !Arc::ptr_eq(&last, &own.tls))
        });
        let needs_new = self.links.review(self.clock.mono_ns(), |link| {
            let Some((peer, own)) = link.peer.as_ref().zip(own.as_ref()) else {
                return if self.requires_certificates() { LinkState::Outdated } else { LinkState::Allowed };
            };
            let transport = own.policy.between(&own.name.zone, &peer.zone).max(peer.wanted);
            match (is_thorough || is_new).then(|| own.tls.verify(&peer.chain, own.now_s).err()).flatten() {
                Some(rustls::Error::InvalidCertificate(rustls::CertificateError::Revoked)) => {
                    LinkState::Revoked
                }
                None if transport == peer.transport => LinkState::Allowed,
                _ => LinkState::Outdated,
            }
        });
        self.revision.fetch_add(u64::from(is_new || needs_new), Relaxed);
    }

    /// Finds out whether peers that require certificates accept this node. Peers that do not answer decide nothing.
    ///
    /// # Errors
    /// Why none does.
    pub async fn check_admission(&self, peers: &[SocketAddr]) -> Result<(), SecurityError> {
        let Some(certificates) = &self.certificates else {
            return peers.first().map_or(Ok(()), |at| Err(SecurityError::CertificateRequired(*at)));
        };
        let peers = &peers[..peers.len().min(ADMISSION_PEERS_MAX)];
        certificates.enrol(peers).await?;
        let try_peer =
            |at: SocketAddr| async move { (at, self.call(&Dialer::new(at, HANDSHAKE_TIMEOUT)).await.err()) };
        let results = futures::future::join_all(peers.iter().copied().map(try_peer)).await;
        let mut result = Ok(());
        for (at, error) in results {
            let Some(why) = error else { return Ok(()) };
            if why.kind() == io::ErrorKind::PermissionDenied {
                result = Err(SecurityError::CertificateRefused(at, why));
            }
        }
        result
    }

    /// Waits until this node has its certificate, and asks the ready members as `check_admission` does.
    pub async fn wait_for_admission(&self, gossip: &Gossip) -> Result<(), SecurityError> {
        while let Some(certificates) =
            self.certificates.as_ref().filter(|c| c.is_waiting() && self.requires_certificates())
        {
            certificates.enrol(&certificates.issuers(gossip).await).await?;
            tokio::time::sleep(Duration::from_millis(500)).await;
        }
        let view = gossip.view();
        let ready = view.members.values().filter(|m| m.name != view.me && m.is_ready());
        let peers =
            Vec::from_iter(ready.filter(|m| m.record.protection.requires_certificates).map(|m| m.record.rpc));
        self.check_admission(&peers).await
    }
}

#[async_trait]
impl PeerConnector for PeerSecurity {
    async fn connect(&self, dialer: &Dialer) -> io::Result<Box<dyn ByteStream>> {
        match self.call(dialer).await {
            Err(why) if why.kind() != io::ErrorKind::TimedOut && !self.requires_certificates() => {
                let stream = dialer.dial().await?;
                Ok(Box::new(TaggedStream { stream, tag: self.links.add(Some(dialer.address), None) }))
            }
            called => called,
        }
    }

    fn revision(&self) -> u64 {
        self.revision.load(Relaxed)
    }
}
