//! Takes over the time of nodes and disks that never come back, by the rules of `removed_nodes`. Pure.

use koios_cluster::view::removed_nodes::{self, RemovedNode};
use koios_cluster::{ClusterView, TimeRange};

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
        let both = lost_by_both(ledger, view, removed);
        ledger.apply(Event::Lost { all: &[], unreplicated: &both });
        removed_nodes::add(listed, *removed, now_ms);
    }
}

/// The times that this node and a running peer have both lost from their present disks, as with two damaged WALs, before the peer
/// has taken over the loss of this node. Neither can make up for the other, so these stay lost.
fn lost_by_both(ledger: &Ledger, view: &ClusterView, removed: &RemovedNode) -> Vec<TimeRange> {
    let peer =
        view.living_peers().find(|m| RemovedNode::from_lost_disk(m).is_some() && removed.is_named(&m.name));
    let Some((me, peer)) = view.local_member().zip(peer) else { return Vec::new() };
    if removed_nodes::has_taken_over(&peer.record, &me.name, &me.record) {
        return Vec::new();
    }
    // What earlier disks have lost together follows from the peer books.
    let on_both =
        TimeRange { from: (me.record.born.max(peer.record.born) / 1_000_000) as i64, until: i64::MAX };
    ledger.ranges.lost.within(&peer.record.head.lost).within(&[on_both]).to_vec()
}

#[cfg(test)]
mod tests {
    use koios_test_members::{member, view_of};

    use super::*;

    #[test]
    fn what_two_wals_have_both_lost_stays_lost() {
        let range = |from_s: i64, until_s: i64| TimeRange { from: from_s * 1000, until: until_s * 1000 };
        let stays_lost = |peer_born_s: u64, is_taken_over: bool| {
            let [mut me, mut peer] = ["a", "b"].map(|name| member(name, name, 1));
            (me.record.born, me.record.head.lost) = (1, vec![range(10, 30)]);
            (peer.record.born, peer.record.head.lost) = (peer_born_s * 1_000_000_000, vec![range(20, 40)]);
            let listed = RemovedNode::from_lost_disk(&me).filter(|_| is_taken_over);
            peer.record.copies.get_or_insert_default().removed.extend(listed);
            let mut ledger = Ledger::default();
            ledger.apply(Event::Lost { all: &me.record.head.lost, unreplicated: &[] });
            let new = RemovedNode::from_lost_disk(&peer);
            take_over(&mut ledger, &view_of("a", [me, peer]), &mut Vec::new(), new.as_slice(), 50_000);
            ledger.ranges.lost_unreplicated.to_vec()
        };
        assert_eq!(stays_lost(1, false), [range(20, 30)]);
        assert_eq!(stays_lost(1, true), [], "the first loss had new copies");
        assert_eq!(stays_lost(45, false), [], "a new disk");
    }
}
