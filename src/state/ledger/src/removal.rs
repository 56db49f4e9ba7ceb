//! Takes over the time of nodes and disks that never come back, by the rules of `removed_nodes`. Pure.

use koios_cluster::ClusterView;
use koios_cluster::view::removed_nodes::{self, RemovedNode};

use crate::ledger::{Event, Ledger, Scope};

/// What this node has to add to the removed nodes that it lists; `None` if that list can stay. It follows other nodes first.
/// See `removed_nodes::due` for the times.
pub fn due(
    view: &ClusterView,
    listed: &[RemovedNode],
    now_ms: i64,
    after_ms: i64,
    dead_ms_max: i64,
) -> Option<Vec<RemovedNode>> {
    let mut new = removed_nodes::listed_by_others(view, listed, now_ms);
    if new.is_empty() {
        new = removed_nodes::due(view, listed, now_ms, after_ms, dead_ms_max);
    }
    let is_back = listed.iter().any(|r| removed_nodes::is_alive(view, r));
    (is_back || !new.is_empty()).then_some(new)
}

/// Whether this node may share data with a removed one. It does not if it never knew that node.
pub fn is_shared_with(view: &ClusterView, removed: &RemovedNode) -> bool {
    view.members.keys().any(|name| *name != view.me && removed.is_named(name))
}

/// Declares the times of the `new` nodes, and adds these to `listed`. Save the ledger before the list, and publish the list
/// with it: a peer that no longer counts a removed node must know what this node may hold alone.
pub fn take_over(
    ledger: &mut Ledger,
    view: &ClusterView,
    listed: &mut Vec<RemovedNode>,
    new: &[RemovedNode],
    now_ms: i64,
) {
    listed.retain(|r| !removed_nodes::is_alive(view, r));
    for removed in new {
        if is_shared_with(view, removed) {
            ledger.apply(Event::HolderLost(Scope::Node, removed.range()));
        }
        removed_nodes::add(listed, *removed, now_ms);
    }
}
