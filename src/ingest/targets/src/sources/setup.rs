//! What all shared sources need: their dependencies, and the nodes that read them.

use std::path::PathBuf;
use std::sync::Arc;

use koios_cluster::{ClusterView, Member};
use koios_model::Clock;
use koios_peer_calls::PeerClients;
use koios_placement::sd_leadership::ranks;
use koios_runtime::Tasks;
use tokio::sync::watch;

pub(super) const LEADS_HELP: &str = "Whether this node refreshes the targets for its zone.";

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

/// The nodes that may read a source for this node, the leader first. A ready node that does not scrape comes last in
/// its own list, because it needs Alertmanagers and rules even in a zone without scrapers.
pub(super) fn zone_ranks(view: &ClusterView, key: u64) -> Vec<Arc<Member>> {
    let mut ranks = ranks(view, key);
    if !ranks.iter().any(|member| member.name == view.me) {
        ranks.extend(view.local_member().filter(|me| me.is_ready()).cloned());
    }
    ranks
}
