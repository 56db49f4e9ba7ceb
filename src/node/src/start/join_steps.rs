//! What a node waits for between the replay of its WAL and being ready.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use koios_actors::store::endpoints;
use koios_cluster::join::JoinResult;
use koios_documents::Documents;
use koios_membership::join::{ClusterJoin, wait_for_bucket};
use koios_node_bucket::Installation;
use tokio::sync::Notify;

use crate::components::NodeComponents;
use crate::node_api::NodeApiHandler;

/// How long a node that has had peers waits for one of them, before it goes by its own documents.
const FIRST_PEER_TIMEOUT: Duration = Duration::from_secs(5);

/// The parts of a node that take part in joining.
pub(super) struct JoinSteps {
    pub join: ClusterJoin,
    pub components: Arc<NodeComponents>,
    pub api: Arc<NodeApiHandler>,
    pub installation: Arc<Installation>,
    pub documents: Arc<Documents>,
}

impl JoinSteps {
    /// Returns when the node may become ready.
    pub async fn run(self) -> Result<JoinResult, String> {
        let (admitted, had_peers) = (Notify::new(), self.join.had_peers());
        // Side by side, because peers cannot read the data of this node until it has applied the deletions.
        let documents = self.catch_up(&admitted, had_peers).map(Ok);
        Ok(tokio::try_join!(self.take_steps(&admitted, had_peers), documents)?.0)
    }

    async fn take_steps(&self, admitted: &Notify, had_peers: bool) -> Result<JoinResult, String> {
        let Self { components, api, installation, .. } = self;
        let (mut join, tasks) = (self.join.clone(), &components.runtime.tasks);
        let (security, storage) = (&components.cluster.security, &components.blocks.storage);
        // All else is asked of peers, or is in the bucket.
        let joined = tokio::join!(join.meet_peers(), installation.recall()).0.map_err(cannot_join)?;
        // Peers may answer only a node with a certificate.
        security.peers.wait_for_admission(&join.gossip).await.map_err(cannot_join)?;
        admitted.notify_one();
        join.start_peer_checks(tasks);
        // Clients must log in as they do on the other nodes.
        security.follow_users(&join.peers).await;
        // It has the external labels, by which the cluster finds its place in the bucket.
        api.configuration.wait_for_decision(joined == JoinResult::Met).await;
        installation.clone().start(tasks).await.map_err(|e| format!("cannot open the bucket: {e}"))?;
        // Queries need the blocks, and whether the node has any decides which retention it follows.
        wait_for_bucket(&storage.bucket, &storage.catalogue).await;
        api.loader.follow_settings(joined != JoinResult::Alone || had_peers).await;
        // Its copies count for a quorum only if most nodes know it, and its disk may have had more data before.
        join.finish_first_join().await;
        // The data of nodes that are down, and that of sidecars, must not be left out of an answer unnoticed.
        join.follow_peer_books(tasks).await;
        endpoints::wait_for_sidecars(&components.queries.endpoints, &join.gossip).await;
        // Some settings of the cluster take effect only at a start.
        api.configuration.restart_if_needed();
        Ok(joined)
    }

    /// Takes the shared documents, and applies the deletions that the node has missed.
    async fn catch_up(&self, admitted: &Notify, had_peers: bool) {
        let deletions = &self.api.departure.admin.deletions;
        deletions.follow();
        if had_peers {
            let _ = tokio::time::timeout(FIRST_PEER_TIMEOUT, self.join.gossip.first_peer()).await;
        } else {
            admitted.notified().await;
        }
        self.documents.catch_up().await;
        let _ = deletions.caught_up().wait_for(|done| *done).await;
    }
}

fn cannot_join(problem: impl std::fmt::Display) -> String {
    format!("cannot join: {problem}")
}
