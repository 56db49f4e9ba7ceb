//! Freezes ownership when half of the peers vanish at once. Pure logic without I/O.
//!
//! A node that suddenly hears less than half of its peers is more likely cut off than the only survivor. Then the last
//! view from before the loss keeps deciding ownership, until the set of ready nodes has been unchanged for a while. A
//! node that announced its departure has not vanished. Only ownership (of scrape slots and blocks) freezes; queries are
//! routed by the current view.
//!
//! Also tells whether a view is settled: ready nodes unchanged for two minutes, not frozen, this node itself ready.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use crate::gossip::gossip_keys::NodeState;
use crate::view::cluster_view::{ClusterView, Member};

/// Peers that vanish within this time count as lost at once, nanoseconds. The failure detector reports one event spread
/// over time.
pub const LOSS_WINDOW_NS: u64 = 30_000_000_000;
/// A frozen view is given up when the ready nodes have not changed for this long, nanoseconds.
pub const FREEZE_NS: u64 = 60_000_000_000;
/// A view is settled when the ready nodes have not changed for this long, nanoseconds.
pub const SETTLED_NS: u64 = 120_000_000_000;
/// Maximum number of remembered peer sets. Beyond that, the second oldest is dropped.
const CHECKS_MAX: usize = 64;

type PeerSet = BTreeSet<(String, u64)>;
type PeerNames = Arc<BTreeSet<String>>;

/// Follows the views of this node.
#[derive(Debug, Default)]
pub struct OwnershipFreeze {
    looks: VecDeque<(u64, PeerNames)>,
    /// That of the last view. While it stays the same, so do `ready` and `peers`.
    ring_hash: Option<u64>,
    ready: PeerSet,
    peers: PeerNames,
    changed_ns: Option<u64>,
    kept: Option<Arc<ClusterView>>,
    /// The peers from before the loss, while ownership is frozen.
    frozen: Option<PeerNames>,
    /// Replaces `SETTLED_NS` when set.
    settled_ns: Option<u64>,
}

impl OwnershipFreeze {
    /// Sets another time after which a view is settled, nanoseconds.
    #[must_use]
    pub fn with_settle_time(self, settled_ns: u64) -> Self {
        Self { settled_ns: Some(settled_ns), ..self }
    }

    /// Takes the view at monotonic `now_ns` and returns the one that decides ownership: `view` itself, or the last one
    /// from before the loss. Call it at least every few seconds.
    pub fn update(&mut self, now_ns: u64, view: &Arc<ClusterView>) -> Arc<ClusterView> {
        if self.ring_hash != Some(view.ring_hash()) {
            self.ring_hash = Some(view.ring_hash());
            let ready =
                view.members.values().filter(|m| m.is_ready()).map(|m| (m.name.clone(), m.generation));
            let ready: PeerSet = ready.collect();
            if ready != self.ready || self.changed_ns.is_none() {
                self.peers =
                    Arc::new(ready.iter().map(|(n, _)| n.clone()).filter(|n| *n != view.me).collect());
                (self.ready, self.changed_ns) = (ready, Some(now_ns));
            }
        }
        let peers = self.peers.clone();
        while self.looks.front().is_some_and(|(t, _)| now_ns.saturating_sub(*t) > LOSS_WINDOW_NS) {
            self.looks.pop_front();
        }
        let still = now_ns.saturating_sub(self.changed_ns.unwrap_or(now_ns));
        let most = self.looks.iter().map(|(_, p)| p).max_by_key(|p| p.len());
        let says_goodbye = |n: &str| {
            let leaves = |m: &Arc<Member>| matches!(m.record.state, NodeState::Draining | NodeState::Leaving);
            view.members.get(n).is_some_and(leaves)
        };
        let is_there = |n: &&String| peers.contains(*n) || says_goodbye(n);
        let lost_half = most.is_some_and(|m| *m != peers && 2 * m.iter().filter(is_there).count() < m.len());
        let is_back = |before: &BTreeSet<String>| 2 * before.intersection(&peers).count() >= before.len();
        match &self.frozen {
            None if lost_half && self.kept.is_some() => self.frozen = most.cloned(),
            Some(before) if still >= FREEZE_NS || is_back(before) => {
                self.frozen = None;
                self.looks.clear();
            }
            _ => {}
        }
        if self.looks.back().is_none_or(|(_, p)| *p != peers) {
            if self.looks.len() == CHECKS_MAX {
                self.looks.remove(1);
            }
            self.looks.push_back((now_ns, peers));
        } else if self.looks.len() == 1
            && let Some(last) = self.looks.back_mut()
        {
            last.0 = now_ns;
        }
        match &mut self.kept {
            // The members are frozen, but not the list of known targets.
            Some(kept) if self.frozen.is_some() => {
                if !Arc::ptr_eq(&kept.known, &view.known) {
                    Arc::make_mut(kept).known = view.known.clone();
                }
            }
            kept => *kept = Some(view.clone()),
        }
        self.kept.clone().unwrap_or_else(|| view.clone())
    }

    /// Whether a view from before a loss decides ownership.
    pub fn is_frozen(&self) -> bool {
        self.frozen.is_some()
    }

    /// Whether the view is stable enough to give something up, such as a loaded block.
    pub fn is_settled(&self, now_ns: u64) -> bool {
        let me_ready = self.kept.as_ref().is_some_and(|v| v.local_member().is_some_and(|m| m.is_ready()));
        let settled_ns = self.settled_ns.unwrap_or(SETTLED_NS);
        let still = self.changed_ns.is_some_and(|t| now_ns.saturating_sub(t) >= settled_ns);
        self.frozen.is_none() && me_ready && still
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::member;
    use crate::view::cluster_view::Liveness;

    const S: u64 = 1_000_000_000;

    fn view(up: &[&str]) -> Arc<ClusterView> {
        let members = ["me", "a", "b", "c", "d"].map(|n| {
            let mut m = member(n, "z", 1);
            if n != "me" && !up.contains(&n) {
                m.liveness = Liveness::Dead { since: 1 };
            }
            (n.to_owned(), Arc::new(m))
        });
        Arc::new(ClusterView { me: "me".into(), members: members.into(), ..ClusterView::default() })
    }

    fn ready(v: &ClusterView) -> usize {
        v.ready_members(crate::NodeRole::Scrape).len()
    }

    #[test]
    fn one_or_two_of_four_may_go_and_three_at_once_freeze() {
        let mut f = OwnershipFreeze::default();
        assert_eq!(ready(&f.update(0, &view(&["a", "b", "c", "d"]))), 5);
        assert_eq!(ready(&f.update(S, &view(&["b", "c", "d"]))), 4);
        assert_eq!(ready(&f.update(2 * S, &view(&["c", "d"]))), 3, "half is left");
        assert_eq!(ready(&f.update(3 * S, &view(&["d"]))), 3, "the third within the window");
        assert!(f.is_frozen() && !f.is_settled(3 * S));
        assert_eq!(ready(&f.update(62 * S, &view(&["d"]))), 3);
        assert_eq!(ready(&f.update(63 * S, &view(&["d"]))), 2, "it has stood still");
        assert!(!f.is_frozen());
    }

    #[test]
    fn who_leaves_as_planned_has_not_vanished() {
        let mut f = OwnershipFreeze::default();
        f.update(0, &view(&["a", "b", "c", "d"]));
        let mut last = (*view(&["a"])).clone();
        for n in ["b", "c", "d"] {
            let mut m = (*last.members[n]).clone();
            m.record.state = NodeState::Leaving;
            last.members.insert(n.to_owned(), Arc::new(m));
        }
        assert_eq!(ready(&f.update(S, &Arc::new(last))), 2);
        assert!(!f.is_frozen());
    }

    #[test]
    fn slow_losses_do_not_freeze() {
        let mut f = OwnershipFreeze::default();
        let mut up = vec!["a", "b", "c", "d"];
        let mut now = 0;
        while !up.is_empty() {
            for _ in 0..40 {
                f.update(now, &view(&up));
                now += S;
            }
            assert!(!f.is_frozen(), "{up:?}");
            up.pop();
        }
    }

    #[test]
    fn it_thaws_when_they_come_back_and_settles_later() {
        let mut f = OwnershipFreeze::default();
        f.update(0, &view(&["a", "b", "c", "d"]));
        assert_eq!(ready(&f.update(S, &view(&[]))), 5);
        assert_eq!(ready(&f.update(10 * S, &view(&["a"]))), 5);
        assert_eq!(ready(&f.update(11 * S, &view(&["a", "b"]))), 3, "half is enough");
        assert!(!f.is_frozen() && !f.is_settled(130 * S));
        assert!(f.is_settled(131 * S));
        assert!(!OwnershipFreeze::default().is_settled(u64::MAX));
    }

    #[test]
    fn the_first_views_of_a_growing_cluster_are_taken() {
        let mut f = OwnershipFreeze::default();
        for (i, up) in [&[][..], &["a"], &["a", "b"], &["a", "b", "c"]].iter().enumerate() {
            assert_eq!(ready(&f.update(i as u64 * S, &view(up))), i + 1);
        }
    }
}
