//! What all shared sources need: their dependencies, and the nodes that read them.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use koios_cluster::{ClusterView, Member};
use koios_model::Clock;
use koios_peer_calls::{PeerClients, PeerStates, Report};
use koios_placement::sd_leadership::ranks;
use koios_runtime::Tasks;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

pub(super) const LEADS_HELP: &str = "Whether this node refreshes the targets for the cluster.";

/// Dependencies of the sources.
pub struct SourcesSetup {
    /// The current member list.
    pub views: watch::Receiver<Arc<ClusterView>>,
    /// Calls the other nodes.
    pub peers: Arc<PeerClients>,
    /// Directory of the saved target lists.
    pub dir: PathBuf,
    /// Runs the requests and loops.
    pub tasks: Tasks,
    /// Source of the current time.
    pub clock: Arc<dyn Clock>,
}

/// The keys of the sources that a node has, each with whether its last request has failed.
#[derive(Serialize, Deserialize)]
struct OwnSources(BTreeMap<u64, bool>);

impl Report for OwnSources {
    const NAME: &'static str = "sources";
}

/// Which nodes have which sources. Bound: one report for each member.
#[derive(Default)]
pub(super) struct SourceReaders {
    taken: PeerStates<OwnSources>,
    by_node: BTreeMap<String, BTreeMap<u64, bool>>,
}

impl SourceReaders {
    /// Reports the sources of this node, and reads those of the peers.
    pub fn update(&mut self, own: BTreeMap<u64, bool>, setup: &SourcesSetup) {
        let (view, reports) = (setup.views.borrow().clone(), setup.peers.reports());
        if self.by_node.get(&view.me) != Some(&own) {
            reports.publish(Some(&OwnSources(own.clone())));
            self.by_node.insert(view.me.clone(), own);
        }
        for (peer, report) in self.taken.changed(&view, reports, usize::MAX) {
            match report {
                Some(OwnSources(sources)) => self.by_node.insert(peer.name.clone(), sources),
                None => self.by_node.remove(&peer.name),
            };
        }
        self.by_node.retain(|name, _| view.members.contains_key(name));
    }

    /// The nodes that may read a source for this node, the leader first. A node without a report may have any. A ready node that
    /// does not scrape comes last in its own list, because it needs Alertmanagers and rules even if no scraper has them.
    pub fn ranks(&self, view: &ClusterView, key: u64) -> Vec<Arc<Member>> {
        let has_failed =
            |node: &Member| self.by_node.get(&node.name).map_or(Some(false), |all| all.get(&key).copied());
        let mut ranks = ranks(view, key, has_failed);
        if !ranks.iter().any(|member| member.name == view.me) {
            ranks.extend(view.local_member().filter(|me| me.is_ready()).cloned());
        }
        ranks
    }
}
