//! Endpoints outside the cluster, from flags and files, and the sidecars of its nodes. Their metadata is
//! refreshed while the node runs.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use koios_cluster::Gossip;
use koios_cluster::view::cluster_view::Member;
use koios_store::endpoints::sidecars::ClusterPeer;
use koios_store::endpoints::spec::{EndpointSpec, EndpointTls, read_yaml};
use koios_store::endpoints::{CHECK_INTERVAL, EndpointSet};
use tokio::runtime::Handle;

use crate::cli::RunArgs;

/// The endpoints that the flags configure.
///
/// # Errors
/// The flag, the error and how to fix it.
pub fn specs(args: &RunArgs) -> Result<Vec<EndpointSpec>, String> {
    let mut all = Vec::new();
    for (flag, addresses, strict) in
        [("endpoint", &args.endpoint, false), ("endpoint-strict", &args.endpoint_strict, true)]
    {
        for address in addresses {
            all.push(EndpointSpec::parse(address, strict).map_err(|e| format!("--{flag}: {e}"))?);
        }
    }
    for (flag, addresses, strict) in [
        ("endpoint-group", &args.endpoint_group, false),
        ("endpoint-group-strict", &args.endpoint_group_strict, true),
    ] {
        for address in addresses {
            let text = if address.contains('+') { address.clone() } else { format!("dns+{address}") };
            let spec = EndpointSpec::parse(&text, false).map_err(|e| format!("--{flag}: {e}"))?;
            all.push(EndpointSpec { strict, ..spec });
        }
    }
    let tls = &args.endpoint_tls;
    for (flag, file) in [("ca", &tls.ca), ("cert", &tls.cert), ("key", &tls.key)] {
        let Some(file) = file else { continue };
        std::fs::read(file)
            .map_err(|e| format!("--grpc-client-tls-{flag} {}: {e}. Check the path", file.display()))?;
    }
    if let Some(text) = &args.endpoint_sd_config {
        all.extend(read_yaml(text, Path::new(".")).map_err(|e| format!("--endpoint.sd-config: {e}"))?);
    }
    if let Some(file) = &args.endpoint_sd_config_file {
        let named = |e: String| format!("--endpoint.sd-config-file {}: {e}", file.display());
        let text = std::fs::read_to_string(file).map_err(|e| named(format!("{e}. Check the path")))?;
        all.extend(read_yaml(&text, file.parent().unwrap_or(Path::new("."))).map_err(named)?);
    }
    Ok(all)
}

/// TLS settings for endpoints that have none of their own.
pub fn default_tls(args: &RunArgs) -> Option<EndpointTls> {
    let tls = args.endpoint_tls.clone();
    tls.secure.then_some(EndpointTls {
        ca_file: tls.ca,
        cert_file: tls.cert,
        key_file: tls.key,
        server_name: tls.server_name,
    })
}

/// How often the list of nodes is checked.
const LOOK: Duration = Duration::from_millis(250);
/// Longest wait at the start for the nodes to report their sidecars.
const MEET_PATIENCE: Duration = Duration::from_secs(5);

/// Refreshes the endpoints until the runtime ends.
pub fn start(net: &Handle, endpoints: &Arc<EndpointSet>, gossip: &Arc<Gossip>) {
    let refreshed = endpoints.clone();
    net.spawn(async move {
        loop {
            if !refreshed.is_empty() {
                refreshed.refresh().await;
            }
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    });
    let (endpoints, gossip) = (endpoints.clone(), gossip.clone());
    net.spawn(async move {
        let mut met = None;
        loop {
            let now = cluster_peers(&gossip);
            if met.as_ref() != Some(&now) {
                let all = endpoints.update_peers(now.clone()).await;
                met = all.then_some(now);
            }
            tokio::time::sleep(LOOK).await;
        }
    });
}

/// Waits until all live nodes have reported whether they are a sidecar.
pub async fn wait_for_sidecars(endpoints: &EndpointSet, gossip: &Gossip) {
    let met = async {
        while !endpoints.update_peers(cluster_peers(gossip)).await {
            tokio::time::sleep(LOOK).await;
        }
        endpoints.refresh().await;
    };
    if tokio::time::timeout(MEET_PATIENCE, met).await.is_err() {
        tracing::warn!("some nodes have not reported yet whether they are a sidecar");
    }
}

fn cluster_peers(gossip: &Gossip) -> Vec<ClusterPeer> {
    let view = gossip.view();
    let others = view.members.values().filter(|m| m.name != view.me);
    let neighbour = |m: &Arc<Member>| ClusterPeer {
        name: m.name.clone(),
        generation: m.generation,
        address: m.record.rpc.to_string(),
        alive: m.can_answer(),
    };
    others.map(neighbour).collect()
}
