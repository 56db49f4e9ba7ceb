//! Follows state that all nodes have and merge in any order, such as stored rules or deletions.
//!
//! Each node publishes a `Report` that changes with its state. A small state is that report; a large one is fetched with
//! a call of its subject. `koios_cluster::state_file` saves the result. Bound: one entry for each member.

use std::collections::BTreeMap;
use std::marker::PhantomData;
use std::sync::Arc;

use koios_cluster::{ClusterView, Member};

use crate::{NodeReports, Report};

#[derive(Default)]
struct TakenState {
    /// Generation of the peer and version of its report; `None` if it has no report, or could not be asked.
    version: Option<(u64, u64)>,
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
    /// taken from now on. A peer without a report, such as one of an earlier version, always counts as changed.
    pub fn changed(
        &mut self,
        view: &ClusterView,
        reports: &NodeReports,
        limit: usize,
    ) -> Vec<(Arc<Member>, Option<R>)> {
        self.taken.retain(|name, _| view.members.contains_key(name));
        let mut changed = Vec::new();
        for peer in view.living_peers() {
            let version = reports.version::<R>(peer).map(|version| (peer.generation, version));
            let taken = self.taken.entry(peer.name.clone()).or_default();
            if version.is_none() || version != taken.version {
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

    /// Runs `fetch` for the `changed` peers at the same time, and returns whether it has succeeded for all. The others
    /// still count as changed.
    pub async fn fetch_changed<E, F: Future<Output = Result<(), E>>>(
        &mut self,
        view: &ClusterView,
        reports: &NodeReports,
        limit: usize,
        fetch: impl Fn(Arc<Member>, Option<R>) -> F,
    ) -> bool {
        let mut names = Vec::new();
        let mut fetches = Vec::new();
        for (peer, report) in self.changed(view, reports, limit) {
            names.push(peer.name.clone());
            fetches.push(fetch(peer, report));
        }
        let mut have_all_succeeded = true;
        for (name, result) in names.into_iter().zip(futures::future::join_all(fetches).await) {
            if result.is_err() {
                self.taken.entry(name).or_default().version = None;
                have_all_succeeded = false;
            }
        }
        have_all_succeeded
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
    fn a_peer_is_asked_after_a_change_or_a_failure_and_always_without_a_report() {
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
            let names = std::cell::RefCell::new(String::new());
            let fetch = |peer: Arc<Member>, _| {
                names.borrow_mut().push_str(&peer.name);
                std::future::ready(if peer.name == failing { Err(()) } else { Ok(()) })
            };
            let is_complete = futures::executor::block_on(states.fetch_changed(&view, &own, limit, fetch));
            assert_eq!(is_complete, failing.is_empty());
            names.into_inner()
        };
        publish(1);
        assert_eq!([asked(1, ""), asked(1, ""), asked(2, "")], ["c", "a", "c"]);
        publish(2);
        assert_eq!([asked(2, "a"), asked(2, ""), asked(2, "")], ["ac", "ac", "c"]);
    }
}
