//! Applies the zone policy to the connections between this node and its peers.
//!
//! A node shows the certificate of the operator's CA if it has one, and otherwise one that it makes from the cluster secret.
//! Nodes of the previous release cannot do the latter. They get plain connections, but only after they have proved the
//! secret themselves, so that nobody else can make a node give up encryption.

mod former_key;
mod handshake;
pub(crate) mod links;

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use arc_swap::{ArcSwap, ArcSwapOption};
use async_trait::async_trait;
use koios_cluster::{ClusterView, Gossip, JoinProblem, KeyRing, Protections, RequiredProtections};
use koios_config::ZonePolicy;
use koios_model::Clock;
use koios_peer_calls::peer_connector::{ByteStream, Dialer, PeerConnector};
use koios_tls::{NodeName, NodeTls};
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
/// For this long after a plain call with a valid token, there may be a peer that gossip has not told of yet, nanoseconds.
const PLAIN_CALL_NS: u64 = 10_000_000_000;

/// Opens and accepts the connections between this node and its peers.
pub struct PeerSecurity {
    name: NodeName,
    pub(super) certificates: Option<Arc<NodeCertificates>>,
    pub(super) ring: Arc<KeyRing>,
    required: Arc<RequiredProtections>,
    /// Set before the servers start. Gossip cannot come first, because a starting node must be admitted by its seeds.
    pub(super) gossip: OnceLock<Arc<Gossip>>,
    pub(super) links: Links,
    /// Why the last handshake with an address failed.
    pub(super) failures: Mutex<BTreeMap<SocketAddr, String>>,
    pub(super) policy: ArcSwap<ZonePolicy>,
    from_secret: Mutex<Option<SecretTls>>,
    /// The certificates at the last review: those made from the secret, and those of the operator.
    reviewed: [ArcSwapOption<NodeTls>; 2],
    /// Until when the last plain call of a node counts, monotonic nanoseconds.
    plain_calls_until_ns: AtomicU64,
    revision: AtomicU64,
    clock: Arc<dyn Clock>,
}

/// The certificates that are made from these seeds of the key ring.
struct SecretTls {
    seeds: Vec<[u8; 32]>,
    tls: Arc<NodeTls>,
}

impl PeerSecurity {
    pub(super) fn new(
        name: NodeName,
        certificates: Option<Arc<NodeCertificates>>,
        ring: Arc<KeyRing>,
        required: Arc<RequiredProtections>,
        clock: Arc<dyn Clock>,
    ) -> Self {
        Self {
            name,
            certificates,
            ring,
            required,
            gossip: OnceLock::new(),
            links: Links::default(),
            failures: Mutex::default(),
            policy: ArcSwap::default(),
            from_secret: Mutex::default(),
            reviewed: Default::default(),
            plain_calls_until_ns: AtomicU64::new(0),
            revision: AtomicU64::new(0),
            clock,
        }
    }

    pub(super) fn view(&self) -> Arc<ClusterView> {
        self.gossip.get().map(|gossip| gossip.view()).unwrap_or_default()
    }

    pub(super) fn set_policy(&self, policy: Option<ZonePolicy>) {
        let policy = Arc::new(policy.unwrap_or_default());
        if self.policy.swap(policy.clone()) != policy {
            self.revision.fetch_add(1, Relaxed);
        }
    }

    /// Whether connections without a certificate of the operator's CA are refused.
    pub fn requires_certificates(&self) -> bool {
        let has_had = self.required.get().has(Protections::NODE_CERTIFICATES);
        (self.certificates.is_some() || has_had) && !self.policy.load().permissive
    }

    pub(super) fn has_required_certificates(&self) -> bool {
        self.certificates.is_some() && self.requires_certificates()
    }

    /// Whether a call with a valid token counts without a handshake. Where the policy lets traffic go unencrypted, anybody
    /// may have read the token.
    pub(super) fn admits_plain_call(&self) -> bool {
        let has_old_peer = || self.view().peers().any(|peer| !peer.record.protection.uses_secret);
        let is_admitted = self.ring.has_former_key() || !self.policy.load().allows_plain() || has_old_peer();
        if is_admitted {
            self.plain_calls_until_ns.store(self.clock.mono_ns() + PLAIN_CALL_NS, Relaxed);
        }
        is_admitted
    }

    /// Whether the node at this address takes TLS with keys from the secret; `None` unless it is known to be alive.
    fn takes_tls(&self, address: SocketAddr) -> Option<bool> {
        let view = self.view();
        let member = view.members.values().find(|m| m.is_alive() && m.record.rpc == address)?;
        Some(member.record.protection.knows_secret)
    }

    fn tls_from_secret(&self) -> io::Result<Arc<NodeTls>> {
        let (seeds, mut known) = (self.ring.tls_seeds(), self.from_secret.lock());
        if seeds.is_empty() {
            return Err(io::Error::other(
                "the peer has a cluster secret, and this node lacks --cluster.secret-file",
            ));
        }
        if let Some(known) = known.as_ref().filter(|known| known.seeds == seeds) {
            return Ok(known.tls.clone());
        }
        let tls = Arc::new(NodeTls::from_seeds(&self.name, &seeds).map_err(io::Error::other)?);
        Ok(known.insert(SecretTls { seeds, tls }).tls.clone())
    }

    fn handshake(&self, is_certified: bool) -> io::Result<PeerHandshake<'_>> {
        let tls = if is_certified {
            let certificates = self.certificates.as_ref().ok_or_else(|| io::Error::other(NO_CERTIFICATE))?;
            certificates
                .files
                .last_good()
                .ok_or_else(|| io::Error::other("this node waits for its certificate"))?
        } else {
            self.tls_from_secret()?
        };
        Ok(PeerHandshake {
            name: &self.name,
            ring: &self.ring,
            tls,
            is_certified,
            policy: self.policy.load_full(),
            now_s: self.clock.now_ms() / 1000,
        })
    }

    pub(super) async fn accept(
        &self,
        start: StartHandshake<Box<dyn ByteStream>>,
        is_certified: bool,
    ) -> io::Result<(Box<dyn ByteStream>, Arc<Link>)> {
        let (stream, peer) = self.handshake(is_certified)?.answer(start).await?;
        Ok((stream, self.links.add(None, Some(peer))))
    }

    async fn call(&self, dialer: &Dialer, is_certified: bool) -> io::Result<Box<dyn ByteStream>> {
        let handshake = self.handshake(is_certified)?;
        let call = handshake.call(dialer.dial().await?, dialer.address.ip());
        let called = tokio::time::timeout(HANDSHAKE_TIMEOUT, call).await?;
        let mut failures = self.failures.lock();
        if failures.len() >= FAILURES_MAX {
            failures.clear();
        }
        match &called {
            // Why the operator's certificate has failed stays of interest.
            _ if self.certificates.is_some() && !is_certified => None,
            Ok(_) => failures.remove(&dialer.address),
            Err(why) => failures.insert(dialer.address, why.to_string()),
        };
        let (stream, peer) = called?;
        Ok(Box::new(TaggedStream { stream, tag: self.links.add(Some(dialer.address), Some(peer)) }))
    }

    /// A connection without a certificate of the operator's CA.
    async fn call_without_certificate(&self, dialer: &Dialer) -> io::Result<Box<dyn ByteStream>> {
        let takes_tls = self.takes_tls(dialer.address);
        if self.ring.knows_secret() && takes_tls != Some(false) {
            let expects_old_peers = self.ring.sends_with_former_key()
                || self.clock.mono_ns() < self.plain_calls_until_ns.load(Relaxed);
            match self.call(dialer, false).await {
                Err(why)
                    if why.kind() != io::ErrorKind::TimedOut && takes_tls.is_none() && expects_old_peers => {}
                called => return called,
            }
        }
        if !self.ring.admits(dialer.address.ip()) {
            return Err(io::Error::other(JoinProblem::OtherMachine { addr: dialer.address }));
        }
        self.failures.lock().remove(&dialer.address);
        Ok(Box::new(TaggedStream {
            stream: dialer.dial().await?,
            tag: self.links.add(Some(dialer.address), None),
        }))
    }

    /// Repeats the handshake with these addresses, whose nodes may have a new certificate by now.
    pub(super) async fn call_again(self: Arc<Self>, addresses: Vec<SocketAddr>) {
        let call = async |at| drop(self.call(&Dialer::new(at, HANDSHAKE_TIMEOUT), true).await);
        futures::future::join_all(addresses.into_iter().map(call)).await;
    }

    /// Compares open connections with the settings. Signatures are verified if `is_thorough`, or files have changed.
    pub(super) fn review(&self, is_thorough: bool) {
        let own = [false, true].map(|is_certified| self.handshake(is_certified).ok());
        let changes = own.iter().zip(&self.reviewed).filter(|(own, reviewed)| {
            let tls = own.as_ref().map(|own| &own.tls);
            tls.zip(reviewed.swap(tls.cloned())).is_some_and(|(tls, last)| !Arc::ptr_eq(&last, tls))
        });
        let is_new = changes.count() > 0;
        let needs_new = self.links.review(self.clock.mono_ns(), |link| {
            let is_certified = link.peer.as_ref().is_some_and(|peer| peer.is_certified);
            if self.requires_certificates() && !is_certified {
                return LinkState::Outdated;
            }
            let Some((peer, own)) = link.peer.as_ref().zip(own[usize::from(is_certified)].as_ref()) else {
                let takes_tls = link.called.and_then(|address| self.takes_tls(address)) == Some(true);
                return if takes_tls && self.ring.knows_secret() {
                    LinkState::Outdated
                } else {
                    LinkState::Allowed
                };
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
        let try_peer = |at: SocketAddr| async move {
            (at, self.call(&Dialer::new(at, HANDSHAKE_TIMEOUT), true).await.err())
        };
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
        if self.certificates.is_some() || self.requires_certificates() {
            match self.call(dialer, true).await {
                Err(why) if why.kind() != io::ErrorKind::TimedOut && !self.requires_certificates() => {}
                called => return called,
            }
        }
        self.call_without_certificate(dialer).await
    }

    fn revision(&self) -> u64 {
        self.revision.load(Relaxed)
    }
}
