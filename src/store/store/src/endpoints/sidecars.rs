//! The sidecars of this cluster's nodes.
//!
//! Whether a node is a sidecar never changes while its process runs. So each node is asked once per generation, and
//! again until it answers. A node that stops answering keeps its last known state, because its absence must be
//! reported. One that this process has never reached is a sidecar if its record says so.
//! Bound: the number of nodes in the given list.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt, stream};
use koios_model::Labels;
use parking_lot::Mutex;
use tonic::Code;

use crate::endpoints::EndpointError;
use crate::storeapi::api_resources::ApiResource;
use crate::storeapi::client::{EndpointClient, EndpointInfo};
use crate::storeapi::{PeerAccess, SIDECAR_HEADER, SidecarSource};

/// Time limit for the answer of a node.
const TIMEOUT: Duration = Duration::from_secs(2);
/// Nodes that are asked at a time. Each needs a new connection, and all of a large cluster would make each other late.
const PROBES_MAX: usize = 16;

/// A node of this cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterPeer {
    /// Name of the node.
    pub name: String,
    /// Generation of its process.
    pub generation: u64,
    /// Address of its gRPC services, `host:port`.
    pub address: String,
    /// Whether it may be asked now.
    pub alive: bool,
    /// As `NodeRecord::sidecar`.
    pub label_sets: Option<Vec<Labels>>,
}

impl ClusterPeer {
    /// What its Prometheus may have, if it has never described itself to this process.
    pub(super) fn published_info(&self) -> Option<EndpointInfo> {
        Some(EndpointInfo {
            kind: "sidecar".to_owned(),
            label_sets: self.label_sets.clone().filter(|sets| !sets.is_empty())?,
            mint: i64::MIN,
            maxt: i64::MAX,
            has_store: true,
            slot_label: None,
            offers: ApiResource::ALL.into(),
            continuous_since: Some(i64::MAX),
            site: None,
            group: None,
        })
    }
}

#[derive(Clone)]
struct SidecarState {
    node: ClusterPeer,
    /// The generation that answered last.
    probed: Option<u64>,
    has: bool,
}

/// The nodes with a sidecar.
#[derive(Default)]
pub(super) struct SidecarRegistry {
    known: Mutex<BTreeMap<String, SidecarState>>,
    local: Mutex<Option<(ClusterPeer, Arc<dyn SidecarSource>)>>,
    access: Mutex<Option<PeerAccess>>,
}

impl SidecarRegistry {
    pub fn set_local(&self, me: ClusterPeer, source: Arc<dyn SidecarSource>) {
        *self.local.lock() = Some((me, source));
    }

    pub fn set_peer_access(&self, access: PeerAccess) {
        *self.access.lock() = Some(access);
    }

    pub fn local(&self) -> Option<Arc<dyn SidecarSource>> {
        self.local.lock().as_ref().map(|(_, source)| source.clone())
    }

    pub fn is_empty(&self) -> bool {
        self.local.lock().is_none() && !self.known.lock().values().any(|k| k.has)
    }

    /// All nodes with a sidecar.
    pub fn all(&self) -> Vec<ClusterPeer> {
        let here = self.local.lock().as_ref().map(|(me, _)| me.clone());
        let known = self.known.lock();
        let others =
            known.values().filter(|k| k.has && here.as_ref().is_none_or(|me| me.name != k.node.name));
        others.map(|k| k.node.clone()).chain(here.clone()).collect()
    }

    pub fn client(&self, node: &ClusterPeer) -> Result<EndpointClient, EndpointError> {
        match &*self.local.lock() {
            Some((me, source)) if me.name == node.name => {
                Ok(EndpointClient::local_sidecar(&me.address, source.clone()))
            }
            _ => EndpointClient::to_sidecar_of(&node.address, self.access.lock().clone()),
        }
    }

    /// Takes the current list of nodes and asks the new ones. Returns whether anything changed, and whether all have
    /// answered.
    pub async fn update_peers(&self, nodes: Vec<ClusterPeer>) -> (bool, bool) {
        let (mut changed, strangers) = self.merge_peers(nodes);
        let access = self.access.lock().clone();
        let probe = |node: ClusterPeer| {
            let access = access.clone();
            async move {
                let has = probe_sidecar(&node, access).await;
                (node, has)
            }
        };
        let probes = stream::iter(Vec::from_iter(strangers.into_iter().map(probe)));
        let probes = probes.buffer_unordered(PROBES_MAX).collect::<Vec<_>>();
        let mut all = true;
        for (node, has) in probes.await {
            let Some(has) = has else {
                all = false;
                continue;
            };
            let mut known = self.known.lock();
            let Some(k) = known.get_mut(&node.name).filter(|k| k.node == node) else { continue };
            changed |= k.has != has;
            (k.probed, k.has) = (Some(node.generation), has);
        }
        (changed, all)
    }

    /// Replaces the list of nodes. Returns whether a node with a sidecar left or moved, and which nodes must be asked.
    fn merge_peers(&self, nodes: Vec<ClusterPeer>) -> (bool, Vec<ClusterPeer>) {
        let mut known = self.known.lock();
        let before: Vec<ClusterPeer> = known.values().filter(|k| k.has).map(|k| k.node.clone()).collect();
        let next = nodes.into_iter().map(|node| {
            let last = known.get(&node.name).cloned();
            let (probed, has) = last.map_or((None, false), |k| (k.probed, k.has));
            (node.name.clone(), SidecarState { has: has || node.label_sets.is_some(), node, probed })
        });
        *known = next.collect();
        let after = known.values().filter(|k| k.has).map(|k| &k.node);
        let changed = !before.iter().map(|n| (&n.name, &n.address)).eq(after.map(|n| (&n.name, &n.address)));
        let strangers = known.values().filter(|k| k.node.alive && k.probed != Some(k.node.generation));
        (changed, strangers.map(|k| k.node.clone()).collect())
    }
}

/// Whether a node has a sidecar; `None` when it does not answer.
async fn probe_sidecar(node: &ClusterPeer, access: Option<PeerAccess>) -> Option<bool> {
    let client = EndpointClient::to_sidecar_of(&node.address, access).ok()?;
    match client.info(TIMEOUT).await {
        Ok(_) => Some(true),
        Err(e) if e.code() == Code::FailedPrecondition => Some(false),
        // The node has a sidecar whose Prometheus does not answer.
        Err(e) => e.metadata().contains_key(SIDECAR_HEADER).then_some(true),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(name: &str, generation: u64, port: u16) -> ClusterPeer {
        ClusterPeer {
            name: name.into(),
            generation,
            address: format!("127.0.0.1:{port}"),
            alive: true,
            label_sets: None,
        }
    }

    #[test]
    fn a_node_is_asked_once_in_a_generation_and_what_it_had_is_remembered() {
        let sidecars = SidecarRegistry::default();
        let names = |l: Vec<ClusterPeer>| l.into_iter().map(|n| n.name).collect::<Vec<_>>();
        let (changed, strangers) = sidecars.merge_peers(vec![node("a", 1, 1), node("b", 1, 2)]);
        assert_eq!((changed, names(strangers)), (false, vec!["a".into(), "b".into()]));
        for k in sidecars.known.lock().values_mut() {
            (k.probed, k.has) = (Some(1), k.node.name == "a");
        }
        assert_eq!(names(sidecars.all()), ["a"]);
        let (changed, strangers) = sidecars.merge_peers(vec![node("a", 1, 1), node("b", 1, 2)]);
        assert!(!changed && strangers.is_empty());
        let (_, strangers) = sidecars.merge_peers(vec![node("a", 2, 1), node("b", 1, 2)]);
        assert_eq!((names(strangers), names(sidecars.all())), (vec!["a".into()], vec!["a".into()]));
        assert!(sidecars.merge_peers(vec![node("a", 2, 9), node("b", 1, 2)]).0, "it moved");
        assert!(sidecars.merge_peers(vec![node("b", 1, 2)]).0, "it left");
        assert!(sidecars.is_empty());
        assert!(
            sidecars
                .merge_peers(vec![ClusterPeer {
                    alive: false,
                    label_sets: Some(Vec::new()),
                    ..node("c", 1, 3)
                }])
                .0
        );
        assert_eq!(names(sidecars.all()), ["c"], "it was down before this process began");
    }

    #[tokio::test]
    async fn who_does_not_answer_is_asked_again() {
        let held = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let port = held.local_addr().unwrap().port();
        drop(held);
        let sidecars = SidecarRegistry::default();
        assert_eq!(sidecars.update_peers(vec![node("a", 1, port)]).await, (false, false));
        assert_eq!(sidecars.merge_peers(vec![node("a", 1, port)]).1.len(), 1);
    }
}
