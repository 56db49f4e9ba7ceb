//! Starts gossip: selects the addresses, checks their exposure, and publishes the first node record.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use koios_cluster::gossip::gossip_keys::HeadSummary;
use koios_cluster::join::duplicate_name;
use koios_cluster::join::handshake::HandshakeResponse;
use koios_cluster::join::own_addresses::KnownAddresses;
use koios_cluster::join::peer_book::PeerBook;
use koios_cluster::join::received_calls::Callers;
use koios_cluster::{Gossip, GossipOptions, Membership, NodeRecord, UnreplicatedTracker, join};
use koios_objstore::Bucket;
use parking_lot::Mutex;

use crate::advertised_addresses::{self, Addresses, ListenAddresses, choose_for, lookup};
use crate::components::ClusterComponents;
use crate::identity::Identity;
use crate::local_membership::LocalMembership;
use crate::settings::Settings;

/// Threshold of the phi accrual failure detector: a silent node counts as dead after 5 to 8 seconds.
const PHI: f64 = 8.0;

/// A running gossip service and warnings for the user.
pub struct GossipStart {
    pub gossip: Arc<Gossip>,
    pub rpc: SocketAddr,
    pub warnings: Vec<String>,
}

/// Time between gossip rounds.
pub fn interval(settings: &Settings) -> Duration {
    Duration::from_millis(settings.config.koios.cluster.gossip_interval_ms.clamp(50, 9_000) as u64)
}

/// Starts gossip on the network runtime as `starting`.
///
/// # Errors
/// The port is in use, or the address must not be used without a cluster secret.
pub async fn start(
    settings: &Settings,
    me: &Identity,
    (cluster, bucket): (&ClusterComponents, &Bucket),
    membership: &LocalMembership,
    callers: &Arc<Callers>,
) -> Result<GossipStart, String> {
    let state_dir = settings.args.storage_path.join("cluster");
    let saved = PeerBook::open(&state_dir).seeds();
    let seeds = lookup(settings.join.iter().map(|s| join::with_port(s))).await;
    let peers = lookup(settings.peers.iter().cloned()).await;
    let listening = ListenAddresses::from_settings(settings);
    let advertise = listening.fixed().unwrap_or_else(|| {
        let towards: Vec<SocketAddr> =
            [&seeds, &saved, &peers].into_iter().find(|l| !l.is_empty()).cloned().unwrap_or_default();
        let known = KnownAddresses::collect(&[], &towards, Vec::new());
        SocketAddr::new(choose_for(&known, None, &settings.ring), listening.cluster.port())
    });
    let (listen, advertise, warnings) = exposure(settings, listening.cluster, advertise)?;
    let asked: Vec<SocketAddr> = seeds.iter().chain(&saved).copied().collect();
    let answers = ask_peers(settings, me, cluster, advertise, &asked)
        .await
        .map_err(|why| format!("cannot join: {why}"))?;
    if let Some(id) = answers.iter().find_map(|a| a.1.membership.cluster()).filter(|_| membership.is_guessed)
    {
        membership.set(Membership::Member(id));
    }
    let Addresses { http, rpc, .. } = listening.addresses(advertise);
    let record = NodeRecord {
        version: crate::version::VERSION.to_owned(),
        revision: crate::version::short_revision(),
        born: me.generation.born,
        roles: settings.roles,
        protection: cluster.security.protection(),
        since: cluster.runtime.clock.now_ms(),
        head: unread_head(settings, cluster),
        bucket: bucket.id().to_owned(),
        ..NodeRecord::new(&settings.zone, rpc, http)
    };
    let options = GossipOptions {
        node: me.name.clone(),
        listen,
        advertise,
        seeds: saved,
        interval: interval(settings),
        phi: PHI,
        dead_grace: Duration::from_millis(settings.config.koios.cluster.dead_node_retention_ms.max(1) as u64),
        ring: settings.ring.clone(),
        state_dir,
        clock: cluster.runtime.clock.clone(),
        generation: me.generation.value,
        weather: None,
    };
    let started =
        cluster.runtime.net.spawn(Gossip::start(options, record)).await.map_err(|e| e.to_string())?;
    let gossip = Arc::new(started.map_err(|e| format!("cannot listen on --cluster.listen-address: {e}"))?);
    if listen == listening.cluster {
        let trusted = (settings.ring.clone(), callers.clone());
        advertised_addresses::watch_addresses(
            &cluster.runtime.net,
            listening,
            settings.join.clone(),
            &gossip,
            trusted,
        );
    }
    Ok(GossipStart { gossip, rpc, warnings })
}

/// Checks the name and the certificate of this node before gossip starts, so that a refused node never becomes a member.
async fn ask_peers(
    settings: &Settings,
    me: &Identity,
    cluster: &ClusterComponents,
    advertise: SocketAddr,
    peers: &[SocketAddr],
) -> Result<Vec<(SocketAddr, HandshakeResponse)>, String> {
    let answers =
        duplicate_name::check_name_is_free((&me.name, me.generation.value), advertise, peers, &settings.ring);
    let answers = answers.await.map_err(|problem| problem.to_string())?;
    let strict =
        Vec::from_iter(answers.iter().filter_map(|(at, a)| Some(SocketAddr::new(at.ip(), a.tls_port?))));
    cluster.security.peers.check_admission(&strict).await?;
    Ok(answers)
}

/// The head summary until the WAL is replayed: with a WAL the head may have samples of any time, without one
/// it is empty.
fn unread_head(settings: &Settings, cluster: &ClusterComponents) -> HeadSummary {
    let min_time = settings.args.storage_path.join("head").exists().then_some(0);
    let ranges = |tracker: &Mutex<UnreplicatedTracker>| tracker.lock().ranges().to_vec();
    let (unreplicated, zone_unreplicated) =
        (ranges(&cluster.unreplicated), ranges(&cluster.zone_unreplicated));
    let losses = cluster.losses.lock();
    let (holes, lost_alone) = (losses.ranges().to_vec(), losses.unreplicated_ranges().to_vec());
    HeadSummary { min_time, unreplicated, zone_unreplicated, holes, lost_alone, ..HeadSummary::default() }
}

/// Without a cluster secret, gossip only uses loopback and private addresses.
fn exposure(
    settings: &Settings,
    listen: SocketAddr,
    advertise: SocketAddr,
) -> Result<(SocketAddr, SocketAddr, Vec<String>), String> {
    match join::check_exposure(advertise, &settings.ring) {
        Ok(()) if settings.ring.has_secret() || advertise.ip().is_loopback() => {
            Ok((listen, advertise, Vec::new()))
        }
        Ok(()) => {
            let open = "node traffic is neither authenticated nor encrypted: set --cluster.secret-file on every node";
            Ok((listen, advertise, vec![open.to_owned()]))
        }
        Err(_) if settings.join.is_empty() && settings.peers.is_empty() => {
            let local = SocketAddr::from(([127, 0, 0, 1], listen.port()));
            let closed = format!(
                "the cluster port listens only on {local}, because {advertise} is a public address and there is \
                 no cluster secret. Set --cluster.secret-file so that other machines can join"
            );
            Ok((local, local, vec![closed]))
        }
        Err(e) => Err(e.to_string()),
    }
}
