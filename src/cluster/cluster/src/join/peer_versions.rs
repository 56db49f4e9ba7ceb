//! Keeps nodes apart whose versions cannot run in one cluster.
//!
//! The version of a node is in its gossip record, which comes by every way of joining. One that is too old is left out
//! of the view, so it gets no work and no node counts on its copies. If it has been a member, it counts as down. A new
//! one never becomes ready, because it waits until most members see it.
//!
//! The first node of this version does not join a cluster in which such nodes still work. Later ones do, so that one
//! forgotten machine cannot keep an upgraded cluster from starting.

use std::sync::Arc;

use semver::Version;

use crate::{Gossip, Member, NodeRecord, Notice};

/// The oldest version that runs in one cluster with this one: the previous release.
pub const OLDEST_PEER_VERSION: Version = Version::new(0, 4, 0);
/// Most nodes that a notice names.
const NAMED_MAX: usize = 5;

fn version(record: &NodeRecord) -> Option<Version> {
    record.version.parse().ok()
}

/// Whether a node may not run in one cluster with this one.
pub(crate) fn is_too_old(record: &NodeRecord) -> bool {
    version(record).is_some_and(|version| version < OLDEST_PEER_VERSION)
}

/// What the node with the record `own` says of the living nodes that are `too_old`. `peers` are the last records of all
/// other nodes, also of those that are down.
pub(crate) fn notice<'a>(
    too_old: &[Arc<Member>],
    own: &NodeRecord,
    mut peers: impl Iterator<Item = &'a NodeRecord>,
) -> Option<Notice> {
    too_old.first()?;
    let named = too_old
        .iter()
        .take(NAMED_MAX)
        .map(|m| format!("{} ({}) runs {}", m.name, m.gossip, m.record.version));
    let more = (too_old.len() > NAMED_MAX).then(|| format!("and {} more", too_old.len() - NAMED_MAX));
    let nodes = Vec::from_iter(named.chain(more)).join(", ");
    let rule = format!("Koios {} runs in one cluster only with {OLDEST_PEER_VERSION} or later", own.version);
    let is_waiting = !own.state.can_answer()
        && too_old.iter().any(|m| m.is_ready())
        && !peers.any(|peer| peer.state.can_answer() && version(peer) >= version(own));
    let (cause, advice) = if is_waiting {
        (
            format!("{rule}, but {nodes}"),
            format!("upgrade those nodes to {OLDEST_PEER_VERSION} first, and then start this one"),
        )
    } else {
        (
            format!("a node is refused: {nodes}, but {rule}"),
            format!("stop it, and upgrade it to {OLDEST_PEER_VERSION} first"),
        )
    };
    Some(Notice { is_waiting, cause, advice })
}

/// Waits until this node finds that it must not join its cluster. Returns the message for the operator.
pub async fn wait_for_too_old_cluster(gossip: &Gossip) -> String {
    let mut views = gossip.subscribe();
    loop {
        if let Some(Notice { is_waiting: true, cause, advice }) = &views.borrow_and_update().too_old {
            return format!("{cause}; {advice}");
        }
        if views.changed().await.is_err() {
            // Gossip has stopped, so the process stops too.
            return std::future::pending().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::NodeState::{self, Joining, Ready};
    use crate::testing::member;

    const OWN: &str = "7.1.0";

    fn node(version: &str, state: NodeState) -> Arc<Member> {
        let mut m = member("a", "z", 1);
        (m.record.version, m.record.state) = (version.to_owned(), state);
        Arc::new(m)
    }

    #[test]
    fn versions_are_compared_as_numbers() {
        let oldest = OLDEST_PEER_VERSION.to_string();
        let versions =
            ["0.0.99", &format!("{oldest}-rc.1"), &oldest, "0.100.0", env!("CARGO_PKG_VERSION"), ""];
        assert_eq!(
            versions.map(|v| is_too_old(&node(v, Ready).record)),
            [true, true, false, false, false, false]
        );
    }

    #[test]
    fn only_the_first_node_of_its_version_gives_way() {
        let gives_way = |old, own, (version, state)| {
            let peer = node(version, state);
            notice(&[node("0.0.1", old)], &node(OWN, own).record, [&peer.record].into_iter())
                .unwrap()
                .is_waiting
        };
        assert!(gives_way(Ready, Joining, ("7.0.0", Ready)));
        assert!(gives_way(Ready, Joining, (OWN, Joining)), "the peer gives way too");
        assert!(!gives_way(Ready, Joining, (OWN, Ready)));
        assert!(!gives_way(Ready, Ready, ("7.0.0", Ready)));
        assert!(!gives_way(Joining, Joining, ("7.0.0", Ready)));
        assert_eq!(notice(&[], &node(OWN, Joining).record, [].into_iter()), None);
    }
}
