//! Which peers get a health call, so that the calls of a node do not grow with the cluster. Pure.
//!
//! In each round a node calls one peer. All nodes go the same distance along the members in name order, so each node
//! also gets one call. The distances come in a mixed order: that spreads a report to twice as many nodes in a round.
//!
//! A node that is the first to eject a peer calls up to `INFORMED_MAX` others at once. All calls name the ejected peers,
//! and a called node checks those itself. Bound: one time for each member.

use std::collections::{BTreeMap, BTreeSet};

use koios_cluster::{ClusterView, pause_factor};

/// For this long after others have named a peer as unreachable, that is no news. Nanoseconds.
const NAMED_NS: u64 = 10_000_000_000;

/// Peers that are called at once after an ejection. The others learn of it from the calls in turn.
const INFORMED_MAX: usize = 16;
/// A node that has ejected more peers than this calls none at once: the fault is known by then, or is its own.
const EJECTED_MAX: usize = 3;

/// For each such time that answers take on average, a timeout grows by its usual length. Nanoseconds.
const SLOW_NS: u64 = 50_000_000;
/// Two failures must follow each other within `reachability::KEPT_NS` to count together.
const SLOWDOWN_MAX: u32 = 5;

/// The position of the node that the one at `own` calls in this round, among `nodes` nodes. `None` without peers.
pub(crate) fn peer_of_round(own: usize, nodes: usize, round: u64) -> Option<usize> {
    let mut distances = Vec::from_iter(1..nodes);
    distances.sort_by_key(|distance| mixed(*distance as u64));
    Some((own + distances[round.checked_rem(distances.len() as u64)? as usize]) % nodes)
}

fn mixed(number: u64) -> u64 {
    let product = number.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    (product ^ (product >> 29)).wrapping_mul(0xbf58_476d_1ce4_e5b9)
}

/// How long the peers have lately taken to answer.
///
/// On overloaded machines all answers are late. Ejections would then cause more calls and new connections, and keep a
/// large cluster overloaded. So there the timeout follows the answers, as in Lifeguard (Dadgar and others, 2018).
#[derive(Debug, Default)]
pub(crate) struct ResponseTime {
    /// Moving average, nanoseconds.
    mean_ns: u64,
    members: usize,
}

impl ResponseTime {
    pub fn set_members(&mut self, members: usize) {
        self.members = members;
    }

    /// Takes the duration of a call that was answered.
    pub fn record(&mut self, took_ns: u64) {
        self.mean_ns = self.mean_ns - self.mean_ns / 8 + took_ns / 8;
    }

    /// By how much timeouts and the pauses between rounds are lengthened. Always 1 in a small cluster.
    pub fn slowdown(&self) -> u32 {
        let most = (2 * pause_factor(self.members) - 1).min(SLOWDOWN_MAX);
        (self.mean_ns / SLOW_NS + 1).min(most.into()) as u32
    }
}

/// What this node and its peers have found out about unreachable nodes.
#[derive(Default)]
pub(crate) struct Suspicions {
    /// When other nodes named each peer, monotonic nanoseconds.
    named_ns: BTreeMap<String, u64>,
    ejected: BTreeSet<String>,
}

impl Suspicions {
    /// Takes the peers that this node has `ejected`, and those that calls have `named` since the last update. Returns
    /// the peers to call now.
    pub fn update(
        &mut self,
        view: &ClusterView,
        ejected: BTreeSet<String>,
        mut named: BTreeSet<String>,
        now_ns: u64,
    ) -> BTreeSet<String> {
        self.named_ns.retain(|_, at_ns| now_ns.saturating_sub(*at_ns) < NAMED_NS);
        named.retain(|name| view.members.contains_key(name) && !self.named_ns.contains_key(name));
        self.named_ns.extend(named.iter().map(|name| (name.clone(), now_ns)));
        // A node that starts or stops is expected not to answer.
        let is_news = |name: &String| {
            !self.named_ns.contains_key(name) && view.members.get(name).is_some_and(|m| m.is_ready())
        };
        if ejected.len() <= EJECTED_MAX && ejected.difference(&self.ejected).any(is_news) {
            let (earlier, later): (Vec<_>, Vec<_>) = view.living_peers().partition(|m| m.name < view.me);
            named.extend(later.iter().chain(&earlier).take(INFORMED_MAX).map(|m| m.name.clone()));
        }
        self.ejected = ejected;
        named
    }
}

#[cfg(test)]
mod tests {
    use koios_test_members::{member, view_of};

    use super::*;

    #[test]
    fn each_node_gets_one_call_in_a_turn_and_each_pair_has_its_turn() {
        assert_eq!(peer_of_round(0, 1, 5), None);
        for nodes in [2, 3, 24, 100] {
            let in_one_turn = BTreeSet::from_iter((0..nodes).filter_map(|own| peer_of_round(own, nodes, 7)));
            assert_eq!(in_one_turn.len(), nodes);
            let by_first =
                BTreeSet::from_iter((1..nodes as u64).filter_map(|round| peer_of_round(0, nodes, round)));
            assert!(by_first.into_iter().eq(1..nodes));
        }
    }

    /// The worst case: all nodes call at the same moment, so a report goes one step in a round.
    #[test]
    fn a_report_reaches_all_nodes_in_a_few_turns() {
        for (nodes, rounds_max) in [(3, 2), (12, 6), (24, 8), (100, 12)] {
            for first_round in 0..nodes as u64 {
                let mut knows = Vec::from_iter((0..nodes).map(|node| node == 0));
                for round in first_round..first_round + rounds_max {
                    let learns = |own: usize| knows[own] || knows[peer_of_round(own, nodes, round).unwrap()];
                    knows = (0..nodes).map(learns).collect();
                }
                assert!(knows.iter().all(|knows| *knows), "{nodes} nodes, from turn {first_round}");
            }
        }
    }

    #[test]
    fn ejections_in_a_large_cluster_cause_a_bounded_number_of_calls() {
        let names = Vec::from_iter((0..100).map(|n| format!("n{n:02}")));
        let view = view_of("n95", names.iter().map(|name| member(name, "z", 1)));
        let mut suspicions = Suspicions::default();
        let calls = (1..90).map(|count| {
            suspicions.update(&view, names[..count].iter().cloned().collect(), BTreeSet::new(), 0).len()
        });
        assert_eq!(calls.sum::<usize>(), EJECTED_MAX * INFORMED_MAX);
    }

    #[test]
    fn late_answers_slow_down_only_a_large_cluster_and_only_while_they_last() {
        let mut time = ResponseTime::default();
        let mut after = |members, took_ms: u64| {
            time.set_members(members);
            (0..40).for_each(|_| time.record(took_ms * 1_000_000));
            time.slowdown()
        };
        assert_eq!([after(3, 900), after(30, 900), after(100, 900), after(100, 2)], [1, 3, 5, 1]);
    }

    #[test]
    fn only_the_first_node_to_eject_a_peer_tells_all() {
        let view = view_of("a", ["a", "b", "c"].map(|name| member(name, "z", 1)));
        let set = |names: &[&str]| BTreeSet::from_iter(names.iter().map(|name| (*name).to_owned()));
        let mut first = Suspicions::default();
        assert_eq!(first.update(&view, set(&["c"]), set(&[]), 0), set(&["b", "c"]));
        assert_eq!(first.update(&view, set(&["c"]), set(&[]), 1), set(&[]));

        let mut told = Suspicions::default();
        assert_eq!(told.update(&view, set(&[]), set(&["c", "stranger"]), 0), set(&["c"]));
        assert_eq!(told.update(&view, set(&["c"]), set(&["c"]), 1), set(&[]));
        assert_eq!(told.update(&view, set(&[]), set(&["c"]), NAMED_NS), set(&["c"]));
    }
}
