//! Members and views for the tests of this crate. Other crates get them from `koios_test_members`.

use std::sync::Arc;

use crate::{ClusterView, Liveness, Member, NodeRecord, NodeState};

/// A living member that is ready.
pub fn member(name: &str, zone: &str, weight: u16) -> Member {
    Member {
        name: name.into(),
        generation: 1,
        gossip: ([127, 0, 0, 1], 1).into(),
        liveness: Liveness::Alive,
        record: NodeRecord {
            weight,
            state: NodeState::Ready,
            ..NodeRecord::new(zone, ([127, 0, 0, 1], 2).into(), ([127, 0, 0, 1], 3).into())
        },
    }
}

/// The view that `me` has of `members`.
pub fn view_of(me: &str, members: impl IntoIterator<Item = Member>) -> ClusterView {
    let members = members.into_iter().map(|m| (m.name.clone(), Arc::new(m))).collect();
    ClusterView { seq: 1, me: me.into(), cluster: "test".into(), members, ..ClusterView::default() }
}
