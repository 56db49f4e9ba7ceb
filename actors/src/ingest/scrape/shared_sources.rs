//! The sources of targets that jobs share, and that one node of each zone reads for the others.

use std::path::PathBuf;
use std::sync::Arc;

use koios_cluster::{ClusterView, Member};
use koios_model::Clock;
use koios_peer_calls::{PeerCalls, PeerClients};
use koios_placement::sd_leadership::ranks;
use koios_runtime::Tasks;
use koios_telemetry::MetricWriter;
use tokio::sync::watch;

use super::kubernetes_sources::{KubernetesChanges, KubernetesSources};
use super::polled_sources::{PolledSources, SourceTargets};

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

/// The sources of targets that are read over the network.
pub struct SharedSources {
    /// HTTP servers, DNS, clouds and registries.
    pub polled: Arc<PolledSources>,
    /// API servers.
    pub kubernetes: KubernetesSources,
}

impl SharedSources {
    /// No sources yet.
    pub fn new(setup: SourcesSetup) -> Arc<Self> {
        let setup = Arc::new(setup);
        Arc::new(Self {
            polled: PolledSources::new(setup.clone()),
            kubernetes: KubernetesSources::new(setup),
        })
    }

    /// Answers the other nodes of the zone.
    pub fn register(self: &Arc<Self>, calls: &PeerCalls) {
        let sources = self.clone();
        calls.register_blocking::<SourceTargets>(move |request| sources.polled.report(&request));
        let sources = self.clone();
        calls.register_blocking::<KubernetesChanges>(move |request| Ok(sources.kubernetes.report(&request)));
    }

    /// Starts the requests that are due. Call it once a second.
    pub(super) fn poll(&self) {
        self.polled.poll();
        self.kubernetes.poll();
    }

    /// Writes the metrics.
    pub fn export(&self, e: &mut MetricWriter) {
        self.polled.export(e);
        self.kubernetes.export(e);
    }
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
