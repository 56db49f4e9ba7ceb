//! The addresses that this node advertises to its peers, updated while it runs.
//!
//! Every second, the node checks which of its addresses leads to the peers (the rules are in
//! `koios_cluster::join::own_addresses`). It advertises another address if that one was better in two rounds in a row,
//! or if the machine no longer has the current one. An address set by a flag never changes:
//! `--cluster.advertise-address`, or a cluster port that listens on one address.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use koios_cluster::join::own_addresses::{KnownAddresses, choose, is_private};
use koios_cluster::join::received_calls::Callers;
use koios_cluster::{Gossip, KeyRing, join};
use tokio::runtime::Handle;

use crate::settings::Settings;

const INTERVAL: Duration = Duration::from_secs(1);
/// While there are no peers, the names of the seeds are looked up again after this many rounds.
const LOOKUP_ROUNDS: u32 = 5;
/// Maximum number of peers for which the route is checked.
const PEERS_MAX: usize = 32;

/// Cluster, HTTP and gRPC address that the node advertises.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Addresses {
    pub gossip: SocketAddr,
    pub http: SocketAddr,
    pub rpc: SocketAddr,
}

/// The listen addresses of the node, and the address set by flag.
#[derive(Clone, Copy, Debug)]
pub struct ListenAddresses {
    pub cluster: SocketAddr,
    pub web: SocketAddr,
    pub grpc: SocketAddr,
    /// `--cluster.advertise-address`.
    pub told: Option<SocketAddr>,
}

impl ListenAddresses {
    /// Reads the addresses from the flags.
    pub fn from_settings(settings: &Settings) -> Self {
        let a = &settings.args;
        Self {
            cluster: a.cluster_listen,
            web: a.web_listen[0],
            grpc: a.grpc_listen,
            told: a.cluster_advertise,
        }
    }

    /// The address, if a flag sets it.
    pub fn fixed(&self) -> Option<SocketAddr> {
        self.told.or((!self.cluster.ip().is_unspecified()).then_some(self.cluster))
    }

    /// The addresses to advertise. If peers reach this node at an address that it does not have itself (NAT),
    /// all its ports are expected at the same IP.
    pub fn addresses(&self, gossip: SocketAddr) -> Addresses {
        let same_ip = |a: SocketAddr| match self.told.is_some() || a.ip().is_unspecified() {
            true => SocketAddr::new(gossip.ip(), a.port()),
            false => a,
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
    let mut out = Vec::new();
    for name in names.take(koios_cluster::join::duplicate_name::ASKED_MAX) {
        out.extend(tokio::net::lookup_host(name).await.into_iter().flatten());
    }
    out
}

/// Updates the advertised addresses until gossip stops.
pub fn watch_addresses(
    net: &Handle,
    listening: ListenAddresses,
    seeds: Vec<String>,
    gossip: &Arc<Gossip>,
    (ring, callers): (Arc<KeyRing>, Arc<Callers>),
) {
    if listening.fixed().is_some() {
        return;
    }
    let gossip = Arc::downgrade(gossip);
    net.spawn(async move {
        let mut ticker = tokio::time::interval(INTERVAL);
        ticker.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let (mut found, mut better) = (Vec::new(), None);
        for round in 0u32.. {
            ticker.tick().await;
            let Some(gossip) = gossip.upgrade() else { return };
            let view = gossip.view();
            let living = view.members.values().filter(|m| m.name != view.me && m.is_alive());
            let peers: Vec<SocketAddr> = living.map(|m| m.gossip).take(PEERS_MAX).collect();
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
                publish_addresses(&gossip, listening.addresses(gossip_address));
            }
        }
    });
}

fn publish_addresses(gossip: &Gossip, addresses: Addresses) {
    gossip.update_record(|r| (r.http, r.rpc) = (addresses.http, addresses.rpc));
    gossip.readvertise(addresses.gossip);
}
