//! The open connections between this node and its peers, and whether they are still allowed.
//!
//! One with a revoked certificate is closed at once. One that is outdated in another way is closed after `GRACE_NS`,
//! in which its requests end and new ones move to a new connection.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, OnceLock, Weak};

use koios_config::Transport;
use parking_lot::Mutex;
use rustls::pki_types::CertificateDer;

use crate::tagged_stream::StreamTag;

const GRACE_NS: u64 = 10_000_000_000;

/// What the handshake has shown of a peer.
pub struct VerifiedPeer {
    pub node: String,
    pub zone: String,
    pub chain: Vec<CertificateDer<'static>>,
    /// Whether the chain is from a CA of the operator, and not made from the cluster secret.
    pub is_certified: bool,
    /// What the policy of the peer asks for.
    pub wanted: Transport,
    /// What is used.
    pub transport: Transport,
}

/// One connection.
#[derive(Default)]
pub struct Link {
    /// The address that this node has called. `None` if the peer has called.
    pub called: Option<SocketAddr>,
    /// `None` without a handshake.
    pub peer: Option<VerifiedPeer>,
    outdated_at_ns: OnceLock<u64>,
    is_closed: AtomicBool,
}

impl StreamTag for Link {
    fn is_closed(&self) -> bool {
        self.is_closed.load(Relaxed)
    }
}

/// What the settings in force say of a connection.
pub enum LinkState {
    Allowed,
    Outdated,
    Revoked,
}

/// All open links of a node.
#[derive(Default)]
pub struct Links(Mutex<Vec<Weak<Link>>>);

impl Links {
    /// A link that is listed until it is dropped.
    pub fn add(&self, called: Option<SocketAddr>, peer: Option<VerifiedPeer>) -> Arc<Link> {
        let link = Arc::new(Link { called, peer, ..Link::default() });
        self.0.lock().push(Arc::downgrade(&link));
        link
    }

    /// All that can carry data.
    pub fn open(&self) -> Vec<Arc<Link>> {
        let mut all = self.0.lock();
        all.retain(|link| link.strong_count() > 0);
        all.iter().filter_map(Weak::upgrade).filter(|link| !link.is_closed()).collect()
    }

    /// Closes what is not allowed. Returns whether a connection that this node has opened has become outdated.
    pub fn review(&self, now_ns: u64, state: impl Fn(&Link) -> LinkState) -> bool {
        let mut needs_new = false;
        for link in self.open() {
            match state(&link) {
                LinkState::Allowed => {}
                LinkState::Outdated => {
                    needs_new |= link.outdated_at_ns.set(now_ns).is_ok() && link.called.is_some()
                }
                LinkState::Revoked => link.is_closed.store(true, Relaxed),
            }
            link.is_closed
                .fetch_or(link.outdated_at_ns.get().is_some_and(|at| now_ns >= at + GRACE_NS), Relaxed);
        }
        needs_new
    }
}
