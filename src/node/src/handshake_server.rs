//! The server side of the handshake on the cluster port (`koios_cluster::join::handshake`).

use std::net::TcpListener;
use std::sync::{Arc, OnceLock};

use koios_cluster::Gossip;
use koios_cluster::join::handshake;
use koios_cluster::join::handshake::Host;
use koios_cluster::join::received_calls::Callers;

use crate::components::ClusterComponents;
use crate::identity::Identity;
use crate::settings::Settings;

/// Starts the handshake server. It knows other nodes as soon as the returned cell is set.
pub fn start_handshake_server(
    listener: TcpListener,
    settings: &Settings,
    me: &Identity,
    cluster: &ClusterComponents,
    callers: &Arc<Callers>,
) -> Arc<OnceLock<Arc<Gossip>>> {
    let met = Arc::new(OnceLock::<Arc<Gossip>>::new());
    let gossip = met.clone();
    let known = move |asked: &str| gossip.get()?.view().members.get(asked).map(|m| m.gossip);
    let (peers, grpc_port) = (cluster.security.peers.clone(), settings.args.grpc_listen.port());
    let host = Host {
        node: me.name.clone(),
        generation: me.generation.value,
        ring: settings.ring.clone(),
        known: Arc::new(known),
        callers: callers.clone(),
        tls_port: Arc::new(move || peers.requires_certificates().then_some(grpc_port)),
    };
    cluster.runtime.net.spawn(async move {
        match tokio::net::TcpListener::from_std(listener) {
            Ok(l) => handshake::serve(l, host).await,
            Err(e) => {
                tracing::error!(err = %e, "cannot listen for joining nodes on the cluster port (TCP)")
            }
        }
    });
    met
}
