//! The addresses that this node advertises to its peers, updated while it runs.
//!
//! Every second, the node checks which of its addresses leads to the peers (the rules are in
//! `own_addresses`). It advertises another address if that one was better in two rounds in a row,
//! or if the machine no longer has the current one. An address set by a flag never changes:
//! `--cluster.advertise-address`, or a cluster port that listens on one address.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use koios_runtime::{Tasks, Ticker};

use super::own_addresses::{KnownAddresses, choose, is_private};
use super::received_calls::Callers;
use crate::{ClusterError, Gossip, KeyRing, join};

const INTERVAL: Duration = Duration::from_secs(1);
/// While there are no peers, the names of the seeds are looked up again after this many rounds.
const LOOKUP_ROUNDS: u32 = 5;
/// Maximum number of peers for which the route is checked.
const PEERS_MAX: usize = 32;

/// Cluster, HTTP and gRPC address that the node advertises.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Addresses {
    /// The cluster port.
    pub gossip: SocketAddr,
    /// The HTTP API.
    pub http: SocketAddr,
    /// gRPC.
    pub rpc: SocketAddr,
}

/// The listen addresses of the node, and the address set by flag.
#[derive(Clone, Copy, Debug)]
pub struct ListenAddresses {
    /// `--cluster.listen-address`.
    pub cluster: SocketAddr,
    /// The first address of the HTTP API.
    pub web: SocketAddr,
    /// The address of gRPC.
    pub grpc: SocketAddr,
    /// `--cluster.advertise-address`.
    pub advertise: Option<SocketAddr>,
}

impl ListenAddresses {
    /// The address, if a flag sets it.
    pub fn fixed(&self) -> Option<SocketAddr> {
        self.advertise.or((!self.cluster.ip().is_unspecified()).then_some(self.cluster))
    }

    /// The addresses to advertise. If peers reach this node at an address that it does not have itself (NAT),
    /// all its ports are expected at the same IP.
    pub fn addresses(&self, gossip: SocketAddr) -> Addresses {
        let same_ip = |listen: SocketAddr| {
            let is_at_gossip_ip = self.advertise.is_some() || listen.ip().is_unspecified();
            if is_at_gossip_ip { SocketAddr::new(gossip.ip(), listen.port()) } else { listen }
        };
        Addresses { gossip, http: same_ip(self.web), rpc: same_ip(self.grpc) }
    }
}

/// Chooses the address to advertise. Without a cluster secret, private addresses come first, because gossip
/// must not use public ones.
pub fn choose_for(known: &KnownAddresses, current: Option<IpAddr>, ring: &KeyRing) -> IpAddr {
    let ip = choose(known, current);
    if ring.has_secret() || is_private(ip) {
        return ip;
    }
    let inner = choose(&known.private(), current.filter(|ip| is_private(*ip)));
    if inner.is_loopback() { ip } else { inner }
}

/// Looks up the current addresses of other nodes.
pub async fn lookup(names: impl Iterator<Item = String>) -> Vec<SocketAddr> {
    let names = Vec::from_iter(names.take(join::duplicate_name::ASKED_MAX));
    let found = futures::future::join_all(names.iter().map(|name| join::resolve(name))).await;
    found.into_iter().flatten().flatten().collect()
}

/// The addresses of gossip after `limit_exposure`.
pub struct Exposure {
    /// Address to listen on.
    pub listen: SocketAddr,
    /// Address that peers use.
    pub advertise: SocketAddr,
    /// What the operator should change.
    pub warning: Option<String>,
}

/// Without a cluster secret, gossip only uses loopback and private addresses. A node without `contacts` falls back to
/// loopback.
///
/// # Errors
/// `ClusterError::PublicWithoutSecret` for a node that is meant to have peers.
pub fn limit_exposure(
    listen: SocketAddr,
    advertise: SocketAddr,
    ring: &KeyRing,
    contacts: &join::Contacts,
) -> Result<Exposure, ClusterError> {
    match join::check_exposure(advertise, ring) {
        Ok(()) => {
            let is_open = ring.is_open() && !advertise.ip().is_loopback();
            let open = "--cluster.insecure: all who reach this node can join, read and delete. Set --cluster.secret-file on every node";
            Ok(Exposure { listen, advertise, warning: is_open.then(|| open.to_owned()) })
        }
        Err(_) if contacts.is_empty() => {
            let local = SocketAddr::from(([127, 0, 0, 1], listen.port()));
            let closed = format!(
                "the cluster port listens only on {local}, because {advertise} is a public address and there is \
                 no cluster secret. Set --cluster.secret-file so that other machines can join"
            );
            Ok(Exposure { listen: local, advertise: local, warning: Some(closed) })
        }
        Err(e) => Err(e),
    }
}

/// Keeps the advertised addresses up to date.
#[derive(Clone)]
pub struct AddressWatcher {
    /// Where the node listens.
    pub listening: ListenAddresses,
    /// The seeds of `--join`.
    pub seeds: Vec<String>,
    /// Publishes the addresses.
    pub gossip: Arc<Gossip>,
    /// Tells whether the cluster has a secret.
    pub ring: Arc<KeyRing>,
    /// Nodes that have called this one.
    pub callers: Arc<Callers>,
}

impl AddressWatcher {
    /// Starts the loop, unless a flag sets the address.
    pub fn start(self, tasks: &Tasks) {
        if self.listening.fixed().is_none() {
            tasks.supervise("advertised-addresses", self, Self::run);
        }
    }

    async fn run(self) {
        let Self { listening, seeds, gossip, ring, callers } = self;
        let mut ticker = Ticker::new(INTERVAL);
        let mut found = Vec::new();
        let mut better = None;
        for round in 0..u32::MAX {
            ticker.tick().await;
            let view = gossip.view();
            let peers: Vec<SocketAddr> = view.living_peers().map(|m| m.gossip).take(PEERS_MAX).collect();
            if peers.is_empty() && round.is_multiple_of(LOOKUP_ROUNDS) {
                found = lookup(seeds.iter().map(|s| join::with_port(s))).await;
            }
            let called_at = callers.lately().into_values().map(|c| c.here).collect();
            let known = KnownAddresses::collect(&peers, &found, called_at);
            let now = gossip.advertised();
            let chosen = choose_for(&known, Some(now.ip()), &ring);
            // Without a network no peer can be notified, and the old address may come back.
            if chosen.is_loopback() {
                continue;
            }
            let is_lost = !known.local.contains(&now.ip());
            if chosen == now.ip() || !(is_lost || better == Some(chosen)) {
                better = Some(chosen).filter(|ip| *ip != now.ip());
                continue;
            }
            let gossip_address = SocketAddr::new(chosen, now.port());
            if join::check_exposure(gossip_address, &ring).is_ok() {
                let addresses = listening.addresses(gossip_address);
                gossip.update_record(|r| (r.http, r.rpc) = (addresses.http, addresses.rpc));
                gossip.readvertise(addresses.gossip);
            }
        }
    }
}
