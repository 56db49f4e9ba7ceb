//! Members and views for the tests of this crate.

use std::sync::Arc;

use koios_cluster::{ClusterView, Liveness, Member, NodeRecord, NodeState};

/// A ready member on a bucket.
pub fn member(name: &str, bucket: &str) -> Member {
    Member {
        name: name.into(),
        generation: 1,
        gossip: ([127, 0, 0, 1], 1).into(),
        liveness: Liveness::Alive,
        record: NodeRecord {
            state: NodeState::Ready,
            bucket: bucket.into(),
            ..NodeRecord::new("z", ([127, 0, 0, 1], 2).into(), ([127, 0, 0, 1], 3).into())
        },
    }
}

/// A view of `me` over `members`.
pub fn view(me: &str, members: Vec<Member>) -> ClusterView {
    let members = members.into_iter().map(|m| (m.name.clone(), Arc::new(m))).collect();
    ClusterView { seq: 1, me: me.into(), cluster: "test".into(), members, ..ClusterView::default() }
}
