//! Members for the tests of this crate and of those above it.

use crate::{Liveness, Member, NodeRecord, NodeState};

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
