//! Waits for a node that is heard again after a network fault.
//!
//! Gossip brings what such a node has declared while it was cut off some seconds before the node counts as alive and
//! answers health calls. A query in between would warn of data that it can have in a moment. Bound: `RETURN_MS`.

use std::sync::Arc;
use std::time::Duration;

use koios_cluster::{ClusterView, Member, NodeState};

use super::querier::Querier;

/// The time for two heartbeats, or for a health call that was sent during the fault and the next one. Milliseconds.
const RETURN_MS: i64 = 5_000;
const CHECK_MS: i64 = 100;

impl Querier {
    /// `view`, or a later one if that spares a request for `mint..=maxt` a warning.
    pub(crate) async fn after_returns(
        &self,
        mut view: Arc<ClusterView>,
        mint: i64,
        maxt: i64,
    ) -> Arc<ClusterView> {
        for _ in 0..RETURN_MS / CHECK_MS {
            let since_ms = self.clock.now_ms() - RETURN_MS;
            let recent = view.declared_ms.iter().filter(|(_, at_ms)| **at_ms > since_ms);
            if !recent.filter_map(|(name, _)| view.members.get(name)).any(|m| self.is_missed(m, mint, maxt)) {
                break;
            }
            tokio::time::sleep(Duration::from_millis(CHECK_MS as u64)).await;
            view = self.view();
        }
        view
    }

    fn is_missed(&self, node: &Member, mint: i64, maxt: i64) -> bool {
        let head = &node.record.head;
        node.record.state == NodeState::Ready
            && (!node.is_alive()
                || self.coordinator.peers.reachability().is_ejected(&node.name, node.generation))
            && head
                .unreplicated
                .iter()
                .chain(&head.zone_unreplicated)
                .any(|r| r.from <= maxt && mint <= r.until)
    }
}
