//! Keeps the metadata of endpoints fresh: those outside the cluster, and the sidecars of its nodes.

use std::sync::Arc;
use std::time::Duration;

use koios_cluster::{Gossip, Member, Problem};
use koios_query::{Coordinator, LocalQuerier, Querier};
use koios_runtime::Tasks;
use koios_store::endpoints::sidecars::ClusterPeer;
use koios_store::endpoints::{CHECK_INTERVAL, EndpointSet};

/// Shortest time between two checks of the list of nodes.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Time between the checks of an endpoint that is absent.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Longest wait at the start for the nodes to report their sidecars.
const MEET_TIMEOUT: Duration = Duration::from_secs(5);

/// Refreshes the endpoints until the runtime ends.
pub fn start(tasks: &Tasks, querier: &Arc<Querier>, gossip: &Arc<Gossip>) {
    let endpoints = &querier.coordinator().endpoints;
    tasks.supervise("endpoints", (querier.clone(), gossip.clone()), |(querier, gossip)| async move {
        let Coordinator { endpoints, local_querier: LocalQuerier { problems, block_pool, .. }, .. } =
            querier.coordinator();
        loop {
            if !endpoints.is_empty() {
                endpoints.refresh().await;
                let view = endpoints.view();
                let sites =
                    view.values().filter_map(|e| e.site()).map(|s| (s.cluster.clone(), s.labels.clone()));
                block_pool.own_blocks().set_sites(sites.collect());
                publish_sidecar(endpoints, &gossip);
                let advice =
                    "check the name, the name servers or the file. Queries go to the known endpoints";
                let causes = endpoints.lookup_problems();
                problems.set("endpoint lookup", causes.iter().map(|cause| Problem::degraded(cause, advice)));
                problems
                    .set("labels of sites", endpoints.label_problems(&querier.limits().replica_labels.names));
            }
            let next = tokio::time::sleep(CHECK_INTERVAL).deadline();
            while tokio::time::timeout_at(next, tokio::time::sleep(RETRY_INTERVAL)).await.is_ok() {
                endpoints.refresh_absent().await;
            }
        }
    });
    tasks.supervise("peer-sidecars", (endpoints.clone(), gossip.clone()), |(endpoints, gossip)| async move {
        let (mut reported, mut views) = (None, gossip.subscribe());
        loop {
            let peers = cluster_peers(&gossip);
            if reported.as_ref() != Some(&peers) {
                let have_all_reported = endpoints.update_peers(peers.clone()).await;
                reported = have_all_reported.then_some(peers);
            }
            tokio::time::sleep(gossip.view().paced(POLL_INTERVAL)).await;
            if reported.is_some() && views.changed().await.is_err() {
                return;
            }
        }
    });
}

/// Lets nodes that start while this one is down know which Prometheus they lack.
fn publish_sidecar(endpoints: &EndpointSet, gossip: &Gossip) {
    let (view, me) = (endpoints.view(), &gossip.view().me);
    if let Some(own) = view.values().find(|e| e.sidecar.as_ref() == Some(me)) {
        let label_sets = own.info.as_ref().map(|info| info.label_sets.clone());
        gossip.update_record(|record| record.sidecar = Some(label_sets.unwrap_or_default()));
    }
}

/// Waits until all live nodes have reported whether they are a sidecar.
pub async fn wait_for_sidecars(endpoints: &EndpointSet, gossip: &Gossip) {
    let met = async {
        while !endpoints.update_peers(cluster_peers(gossip)).await {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        endpoints.refresh().await;
    };
    if tokio::time::timeout(MEET_TIMEOUT, met).await.is_err() {
        tracing::warn!("some nodes have not reported yet whether they are a sidecar");
    }
}

fn cluster_peers(gossip: &Gossip) -> Vec<ClusterPeer> {
    let view = gossip.view();
    let others = view.peers();
    let neighbour = |m: &Arc<Member>| ClusterPeer {
        name: m.name.clone(),
        generation: m.generation,
        address: m.record.rpc.to_string(),
        alive: m.can_answer(),
        // A new node counts when it is ready.
        label_sets: m.record.sidecar.clone().filter(|_| m.can_answer() || !m.is_alive()),
    };
    others.map(neighbour).collect()
}
