//! Keeps nodes out that have the keys of gossip: those with a revoked certificate, and all new ones once logins were added
//! to a node that runs without a cluster secret.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use koios_cluster::gossip::transport::AddressFilter;
use koios_cluster::{Gossip, Protections};

use super::NodeSecurity;

/// How `certificates::explain` words it. A peer that refuses this node says it in a longer text.
pub(super) const REVOKED: &str = "the certificate is revoked";

#[derive(Default)]
pub(super) struct ExcludedNodes {
    /// The gossip address for the gRPC address of each revoked node.
    revoked: BTreeMap<SocketAddr, SocketAddr>,
    /// The gRPC and gossip addresses of the peers that there were when logins were added.
    earlier_peers: Option<Vec<(SocketAddr, SocketAddr)>>,
}

impl NodeSecurity {
    /// Whether the node has got logins that anybody could avoid by acting as a node.
    pub(super) fn has_late_logins(&self) -> bool {
        let has_logins = || self.web.config.last_good().is_some_and(|web| web.requires_login());
        !self.peers.ring.knows_secret() && (self.required.get().has(Protections::LOGINS) || has_logins())
    }

    /// Whether calls of nodes are taken from this address.
    pub(super) fn admits_node_at(&self, ip: Option<IpAddr>) -> bool {
        // Logins hold from the next request on, so this cannot wait for the next regular review.
        let is_open = self.excluded.lock().earlier_peers.is_none();
        if let Some(gossip) = self.peers.gossip.get().filter(|_| is_open && self.has_late_logins()) {
            self.exclude_nodes(gossip);
        }
        let is_at = |address: &SocketAddr| ip.is_some_and(|ip| ip.to_canonical() == address.ip());
        let excluded = self.excluded.lock();
        excluded.earlier_peers.as_ref().is_none_or(|all| all.iter().any(|(rpc, _)| is_at(rpc)))
    }

    /// Tells gossip whom not to hear. Returns the gRPC addresses of the revoked nodes.
    pub(super) fn exclude_nodes(&self, gossip: &Gossip) -> Vec<SocketAddr> {
        let view = gossip.view();
        let has_late_logins = self.has_late_logins();
        let peers = || view.members.values().filter(|m| m.name != view.me).map(|m| (m.record.rpc, m.gossip));
        let failures = self.peers.failures.lock();
        let mut excluded = self.excluded.lock();
        let is_revoked = |rpc: &SocketAddr| failures.get(rpc).is_some_and(|why| why == REVOKED);
        excluded.revoked.extend(peers());
        excluded.revoked.retain(|rpc, _| is_revoked(rpc));
        excluded.earlier_peers =
            has_late_logins.then(|| excluded.earlier_peers.take().unwrap_or_else(|| peers().collect()));
        gossip.stats().set_filter(AddressFilter {
            only: excluded.earlier_peers.as_ref().map(|all| all.iter().map(|(_, gossip)| *gossip).collect()),
            except: BTreeSet::from_iter(excluded.revoked.values().copied()),
        });
        excluded.revoked.keys().copied().collect()
    }
}
