//! Says which peers have changed a `Report` since this node has looked at it. Bound: one entry for each member.

use std::collections::BTreeMap;
use std::marker::PhantomData;
use std::sync::Arc;

use koios_cluster::{ClusterView, Member};

use crate::{NodeReports, Report};

#[derive(Default)]
struct TakenState {
    /// Generation of the peer, and version of its report if it has one; `None` if nothing was taken.
    version: Option<(u64, Option<u64>)>,
    /// Orders the attempts.
    turn: u64,
}

/// Which state this node has taken from each peer. `R` is the report.
pub struct PeerStates<R> {
    taken: BTreeMap<String, TakenState>,
    turn: u64,
    report: PhantomData<fn() -> R>,
}

impl<R> Default for PeerStates<R> {
    fn default() -> Self {
        Self { taken: BTreeMap::new(), turn: 0, report: PhantomData }
    }
}

impl<R: Report> PeerStates<R> {
    /// At most `limit` living peers whose state has changed since it was taken, each with its report. They count as
    /// taken from now on.
    pub fn changed(
        &mut self,
        view: &ClusterView,
        reports: &NodeReports,
        limit: usize,
    ) -> Vec<(Arc<Member>, Option<R>)> {
        self.taken.retain(|name, _| view.members.contains_key(name));
        let mut changed = Vec::new();
        for peer in view.living_peers() {
            let version = Some((peer.generation, reports.version::<R>(peer)));
            let taken = self.taken.entry(peer.name.clone()).or_default();
            if version != taken.version {
                changed.push((taken.turn, peer, version));
            }
        }
        // The one that has waited longest comes first. Nodes begin with their successors, so not all ask the same.
        changed.sort_by_key(|(turn, peer, _)| (*turn, peer.name < view.me));
        changed.truncate(limit);
        for (_, peer, version) in &changed {
            self.turn += 1;
            self.taken.insert(peer.name.clone(), TakenState { version: *version, turn: self.turn });
        }
        changed.into_iter().map(|(_, peer, _)| (peer.clone(), reports.get(peer))).collect()
    }

    /// Lets a peer count as changed again, because its state could not be taken.
    pub fn forget(&mut self, peer: &Member) {
        self.taken.entry(peer.name.clone()).or_default().version = None;
    }
}

#[cfg(test)]
mod tests {
    use koios_test_members::{member, view_of};
    use serde::{Deserialize, Serialize};

    use super::*;

    #[derive(Serialize, Deserialize)]
    struct Revision(u64);

    impl Report for Revision {
        const NAME: &'static str = "revision";
    }

    #[test]
    fn a_peer_is_asked_once_and_after_a_change_or_a_failure() {
        let members = ["a", "b", "c"].map(|name| member(name, "z", 1));
        let [of_a, own] = ["a", "b"].map(|name| {
            let reports = NodeReports::default();
            reports.set_members(&view_of(name, members.clone()));
            reports
        });
        let publish = |revision| {
            of_a.publish(Some(&Revision(revision)));
            own.apply(of_a.changes_since(own.versions("a", usize::MAX)));
        };
        let view = view_of("b", members.clone());
        let mut states = PeerStates::<Revision>::default();
        let mut asked = |limit, failing: &str| {
            let peers = Vec::from_iter(states.changed(&view, &own, limit).into_iter().map(|(peer, _)| peer));
            peers.iter().filter(|peer| peer.name == failing).for_each(|peer| states.forget(peer));
            String::from_iter(peers.iter().map(|peer| &*peer.name))
        };
        publish(1);
        assert_eq!([asked(1, ""), asked(1, ""), asked(2, "")], ["c", "a", ""]);
        publish(2);
        assert_eq!([asked(2, "a"), asked(2, ""), asked(2, "")], ["a", "a", ""]);
    }
}
