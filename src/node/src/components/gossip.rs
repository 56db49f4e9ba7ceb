//! Starts the handshake server and gossip: selects the addresses, and publishes the first node record.

use std::net::{SocketAddr, TcpListener};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use koios_cluster::gossip::gossip_keys::HeadSummary;
use koios_cluster::join::advertised_addresses::{
    AddressWatcher, Addresses, Exposure, ListenAddresses, choose_for, limit_exposure, lookup,
};
use koios_cluster::join::handshake::{self, Caller, HandshakeResponse, Host};
use koios_cluster::join::own_addresses::KnownAddresses;
use koios_cluster::join::peer_book::PeerBook;
use koios_cluster::join::received_calls::Callers;
use koios_cluster::join::{Contacts, Joiner, LocalMembership, duplicate_name};
use koios_cluster::{Gossip, GossipOptions, Membership, NodeRecord, join};
use koios_objstore::Bucket;

use super::{ClusterComponents, NodeComponents};
use crate::identity::Identity;
use crate::settings::Settings;

/// Threshold of the phi accrual failure detector: a silent node counts as dead after 5 to 8 seconds.
const PHI: f64 = 8.0;

/// A running gossip service and warnings for the user.
pub struct GossipStart {
    pub gossip: Arc<Gossip>,
    pub rpc: SocketAddr,
    pub warnings: Vec<String>,
    pub joiner: Joiner,
    pub contacts: Contacts,
    /// Whether a node of the same cluster has responded.
    pub has_running_peers: bool,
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
    components: &NodeComponents,
    bucket: &Bucket,
    handshakes: TcpListener,
) -> Result<GossipStart, String> {
    let (cluster, clock, ring) = (&components.cluster, &components.runtime.clock, &settings.ring);
    let state_dir = settings.args.storage_path.join("cluster");
    let contacts = Contacts { seeds: settings.join.clone(), static_peers: settings.peers.clone() };
    let membership = LocalMembership::open(&state_dir, ring.clone(), &contacts, me.generation, &**clock)
        .map_err(|e| e.to_string())?;
    let callers = Arc::new(Callers::new(clock.clone()));
    let book = PeerBook::open(&state_dir);
    let (saved, peers) = (book.seeds(), lookup(settings.peers.iter().cloned()).await);
    cluster.security.peers.find_former_key(&book, &peers).await;
    // The handshake server starts before this node calls others. Otherwise nodes that start together would
    // wait for each other.
    let gossip_for_handshakes = start_handshake_server(handshakes, settings, me, components, &callers);
    let seeds = lookup(settings.join.iter().map(|seed| join::with_port(seed))).await;
    let listening = listen_addresses(settings);
    let advertise = listening.fixed().unwrap_or_else(|| {
        let towards = [&seeds, &saved, &peers].into_iter().find(|list| !list.is_empty()).unwrap_or(&peers);
        let known = KnownAddresses::collect(&[], towards, Vec::new());
        SocketAddr::new(choose_for(&known, None, ring), listening.cluster.port())
    });
    let Exposure { listen, advertise, warning } =
        limit_exposure(listening.cluster, advertise, ring, &contacts).map_err(|e| e.to_string())?;
    let responses = check_with_peers(settings, me, cluster, advertise, [&seeds, &peers, &saved])
        .await
        .map_err(|why| format!("cannot join: {why}"))?;
    if let Some(id) =
        responses.iter().find_map(|a| a.1.membership.cluster()).filter(|_| membership.is_guessed)
    {
        membership.set(Membership::Member(id));
    }
    let has_running_peers = ring.membership().cluster().is_some_and(|id| {
        responses.iter().any(|(_, peer)| peer.node != me.name && peer.membership.cluster() == Some(id))
    });
    let record = first_record(settings, me, cluster, bucket, listening.addresses(advertise));
    let rpc = record.rpc;
    let options = GossipOptions {
        node: me.name.clone(),
        listen,
        advertise,
        seeds: saved,
        interval: interval(settings),
        phi: PHI,
        dead_grace: Duration::from_millis(settings.config.koios.cluster.dead_node_retention_ms.max(1) as u64),
        ring: ring.clone(),
        state_dir,
        clock: clock.clone(),
        tasks: cluster.runtime.tasks.clone(),
        generation: me.generation.value,
        packet_drop: None,
    };
    let started =
        cluster.runtime.net.spawn(Gossip::start(options, record)).await.map_err(|e| e.to_string())?;
    let gossip = Arc::new(started.map_err(|e| format!("cannot listen on --cluster.listen-address: {e}"))?);
    if listen == listening.cluster {
        let (gossip, callers) = (gossip.clone(), callers.clone());
        AddressWatcher { listening, seeds: settings.join.clone(), gossip, ring: ring.clone(), callers }
            .start(&cluster.runtime.tasks);
    }
    let _ = gossip_for_handshakes.set(gossip.clone());
    let caller = Caller::new(&me.name, me.generation.value);
    let joiner =
        Joiner::new(settings.join.clone(), caller, callers, membership, gossip.clone(), clock.clone());
    Ok(GossipStart { gossip, rpc, warnings: Vec::from_iter(warning), joiner, contacts, has_running_peers })
}

fn listen_addresses(settings: &Settings) -> ListenAddresses {
    let args = &settings.args;
    ListenAddresses {
        cluster: args.cluster_listen(),
        web: args.web_listen[0],
        grpc: args.grpc_listen(),
        advertise: args.cluster_advertise,
    }
}

fn first_record(
    settings: &Settings,
    me: &Identity,
    cluster: &ClusterComponents,
    bucket: &Bucket,
    addresses: Addresses,
) -> NodeRecord {
    let now_ms = cluster.runtime.clock.now_ms();
    NodeRecord {
        version: crate::version::VERSION.to_owned(),
        revision: crate::version::short_revision(),
        born: me.generation.born,
        resumed_ms: me.generation.resumed_ms,
        roles: settings.roles,
        protection: cluster.security.protection(),
        since: now_ms,
        head: unread_head(settings, cluster),
        bucket: bucket.id().to_owned(),
        stored_blocks: (!settings.own_bucket).then(|| settings.roles.unread_blocks(now_ms)),
        ..NodeRecord::new(&settings.zone, addresses.rpc, addresses.http)
    }
}

/// Starts the handshake server. It knows other nodes as soon as the returned cell is set.
fn start_handshake_server(
    listener: TcpListener,
    settings: &Settings,
    me: &Identity,
    NodeComponents { cluster, events, .. }: &NodeComponents,
    callers: &Arc<Callers>,
) -> Arc<OnceLock<Arc<Gossip>>> {
    let cell = Arc::new(OnceLock::<Arc<Gossip>>::new());
    let gossip = cell.clone();
    let known = move |name: &str| gossip.get()?.view().members.get(name).map(|m| m.gossip);
    let (peers, grpc_port) = (cluster.security.peers.clone(), settings.args.grpc_listen().port());
    let (security, events) = (cluster.security.clone(), events.clone());
    let host = Host {
        node: me.name.clone(),
        generation: me.generation.value,
        ring: settings.ring.clone(),
        known: Arc::new(known),
        callers: callers.clone(),
        tls_port: Arc::new(move || peers.requires_certificates().then_some(grpc_port)),
        refused: Arc::new(move |event| {
            security.count_refused_join();
            event.into_iter().for_each(|event| events.push(event));
        }),
    };
    let server = async move {
        handshake::serve(tokio::net::TcpListener::from_std(listener)?, host).await;
        Ok::<(), std::io::Error>(())
    };
    cluster.runtime.net.spawn(crate::servers::serve_or_exit(
        "handshake",
        cluster.runtime.readiness.clone(),
        server,
    ));
    cell
}

/// Checks the addresses, the name and the certificate of this node before gossip starts, so that a refused node never becomes a member.
async fn check_with_peers(
    settings: &Settings,
    me: &Identity,
    cluster: &ClusterComponents,
    advertise: SocketAddr,
    known @ [seeds, _, saved]: [&[SocketAddr]; 3],
) -> Result<Vec<(SocketAddr, HandshakeResponse)>, String> {
    let (caller, peers) = (Caller::new(&me.name, me.generation.value), &[seeds, saved].concat());
    let checked =
        join::check_machines(&caller, &settings.ring, known, settings.args.has_unnamed_loopback_port());
    checked.await.map_err(|problem| problem.to_string())?;
    let responses =
        duplicate_name::check_name_is_free(&me.name, me.generation.value, advertise, peers, &settings.ring);
    let responses = responses.await.map_err(|problem| problem.to_string())?;
    let strict =
        Vec::from_iter(responses.iter().filter_map(|(at, a)| Some(SocketAddr::new(at.ip(), a.tls_port?))));
    cluster.security.peers.check_admission(&strict).await?;
    Ok(responses)
}

/// The head summary until the WAL is replayed: with a WAL the head may have samples of any time, without one
/// it is empty.
fn unread_head(settings: &Settings, cluster: &ClusterComponents) -> HeadSummary {
    let min_time = settings.args.storage_path.join("head").exists().then_some(0);
    let mut head = HeadSummary { min_time, ..HeadSummary::default() };
    cluster.ledger.lock().describe(&mut head);
    head
}
