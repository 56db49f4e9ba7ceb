//! Scrape handover between simulated nodes: which node runs which loop, when a loop ends, and how.

use super::*;
use koios_cluster::gossip::gossip_keys::NodeState;
use koios_cluster::view::known_targets::{KnownTargets, TargetKeys};
use koios_test_members::{member, view_of};
use proptest::prelude::*;

const S: u64 = 1_000_000_000;
const ALL: [&str; 4] = ["a", "b", "c", "d"];

fn view(me: &str, ready: &[&str]) -> ClusterView {
    let members = ALL.map(|n| {
        let mut m = member(n, n, 1);
        if !ready.contains(&n) {
            m.record.state = NodeState::Joining;
        }
        m
    });
    view_of(me, members)
}

/// A view in which only the nodes in `knowing` know the target with hash `key`.
fn knowing(view: ClusterView, key: u64, knowing: &[&str]) -> ClusterView {
    let keys =
        |n: &str| -> Arc<TargetKeys> { Arc::new(knowing.contains(&n).then_some(key).into_iter().collect()) };
    let known = KnownTargets::of(ALL.iter().map(|n| (*n, keys(n))));
    ClusterView { known: Arc::new(known), ..view }
}

fn target(key: u64) -> [HandoverTarget; 1] {
    [HandoverTarget { key, interval_ms: 15_000, is_of_new_version: false }]
}

/// Hash of a target whose slot 0 moves from a to b when b joins.
fn moving() -> u64 {
    (0..).find(|k| slot_owners(&view("a", &["a", "b"]), *k, 1)[0].name == "b").unwrap()
}

impl ScrapeHandover {
    /// Like `update_with_assignments`, without reassigned slots.
    pub(crate) fn update(
        &mut self,
        now_ns: u64,
        view: &ClusterView,
        replicas: u8,
        targets: &[HandoverTarget],
    ) -> Vec<HandoverAction> {
        self.update_with_assignments(now_ns, view, replicas, targets, &SlotAssignments::default())
    }

    /// All running loops, including those that are being handed over.
    pub(crate) fn running(&self) -> impl Iterator<Item = (u64, ReplicaSlot)> + '_ {
        self.loops.keys().copied()
    }
}

#[test]
fn the_old_owner_goes_on_until_it_is_told() {
    let (key, slot) = (moving(), ReplicaSlot(0));
    let (mut a, mut b) = (ScrapeHandover::default(), ScrapeHandover::default());
    assert_eq!(a.update(0, &view("a", &["a"]), 1, &target(key)), [HandoverAction::Start { key, slot }]);
    assert_eq!(b.update(0, &view("b", &["a"]), 1, &target(key)), []);
    assert_eq!(a.scrape_stored(key, slot, 1_000), []);
    assert_eq!(b.update(S, &view("b", &["a", "b"]), 1, &target(key)), [HandoverAction::Start { key, slot }]);
    let request = [HandoverAction::Ask { to: "b".into(), key, slot }];
    assert_eq!(a.update(S, &view("a", &["a", "b"]), 1, &target(key)), request);
    assert!(a.is_waiting());
    b.asked(key, slot, "a");
    let tell = b.scrape_stored(key, slot, 31_000);
    assert_eq!(
        tell,
        [HandoverAction::NotifyOwner { to: "a".into(), key, slot, since_ms: 31_000 }],
        "once, though it was asked"
    );
    assert_eq!(a.covered_by_peer(key, slot, 31_000), [], "the scrape at 16,000 is still to be done");
    assert_eq!(a.scrape_stored(key, slot, 16_000), [HandoverAction::Stop { key, slot, mark_stale: false }]);
    assert_eq!(b.scrape_stored(key, slot, 46_000), [], "told once");
}

#[test]
fn a_lost_message_is_repeated_for_as_long_as_it_takes() {
    let (key, slot) = (moving(), ReplicaSlot(0));
    let (mut a, mut b) = (ScrapeHandover::default(), ScrapeHandover::default());
    a.update(0, &view("a", &["a"]), 1, &target(key));
    a.update(S, &view("a", &["a", "b"]), 1, &target(key));
    assert_eq!(a.wait(3 * S), []);
    let request = [HandoverAction::Ask { to: "b".into(), key, slot }];
    for minute in 1..100 {
        assert_eq!(a.wait(minute * 60 * S), request);
    }
    // The node has restarted and knows no previous owner.
    b.update(0, &view("b", &["a", "b"]), 1, &target(key));
    assert_eq!(b.scrape_stored(key, slot, 1_000), []);
    b.asked(key, slot, "a");
    assert_eq!(
        b.scrape_stored(key, slot, 16_000),
        [HandoverAction::NotifyOwner { to: "a".into(), key, slot, since_ms: 16_000 }]
    );
    assert_eq!(a.covered_by_peer(key, slot, 16_000), [HandoverAction::Stop { key, slot, mark_stale: false }]);
}

#[test]
fn an_owner_without_a_digest_is_not_waited_for_for_ever() {
    let (key, slot) = (moving(), ReplicaSlot(0));
    let mut a = ScrapeHandover::default();
    let older = |ready: &[&str]| {
        let mut v = view("a", ready);
        for m in v.members.values_mut().filter(|m| m.name != "a") {
            Arc::make_mut(m).record.targets = None;
        }
        v
    };
    a.update(0, &older(&["a"]), 1, &target(key));
    assert_eq!(a.update(S, &older(&["a", "b"]), 1, &target(key)), []);
    assert_eq!(a.update(30 * S, &older(&["a"]), 1, &target(key)), [], "it came back");
    assert_eq!(a.covered_by_peer(key, slot, 1), [], "what is its own is not given up on hearsay");
    assert_eq!(a.update(31 * S, &older(&["a"]), 1, &target(key)), [], "and the hearsay is forgotten");
    assert_eq!(a.update(40 * S, &older(&["a", "b"]), 1, &target(key)), []);
    assert_eq!(a.wait(79 * S), []);
    assert_eq!(a.wait(80 * S), [HandoverAction::Stop { key, slot, mark_stale: false }]);
}

#[test]
fn only_a_vanished_target_is_marked_stale() {
    let mut a = ScrapeHandover::default();
    a.update(0, &view("a", &["a"]), 2, &target(5));
    let stop = [HandoverAction::Stop { key: 5, slot: ReplicaSlot(0), mark_stale: true }];
    assert_eq!(a.update(S, &view("a", &["a"]), 2, &[]), stop);
    assert_eq!(a.running().count(), 0);
}

#[test]
fn a_target_that_only_others_know_has_moved_to_them() {
    let (key, slot) = (moving(), ReplicaSlot(0));
    let (mut a, mut b) = (ScrapeHandover::default(), ScrapeHandover::default());
    let both = |me: &str, names: &[&str]| knowing(view(me, &["a", "b"]), key, names);
    assert_eq!(
        a.update(0, &both("a", &["a"]), 1, &target(key)),
        [HandoverAction::Start { key, slot }],
        "b does not know it"
    );
    assert_eq!(a.update(S, &both("a", &["b"]), 1, &[]), [HandoverAction::Ask { to: "b".into(), key, slot }]);
    b.update(S, &both("b", &["b"]), 1, &target(key));
    b.asked(key, slot, "a");
    assert_eq!(b.scrape_stored(key, slot, 9_000).len(), 1);
    let mut gone = ScrapeHandover::default();
    gone.update(0, &both("a", &["a"]), 1, &target(key));
    gone.update(S, &both("a", &["b"]), 1, &[]);
    let stop = |mark_stale| [HandoverAction::Stop { key, slot, mark_stale }];
    assert_eq!(gone.update(2 * S, &both("a", &[]), 1, &[]), stop(true), "b has dropped it, too");
    assert_eq!(a.covered_by_peer(key, slot, 9_000), stop(false));
}

proptest! {
    /// Nodes come and go, and learn and forget the target. The owner by every node's view scrapes, nodes that know the
    /// target always have an owner that knows it, and no loop ends with staleness markers while any node knows the
    /// target.
    #[test]
    fn owners_always_run(
        sets in proptest::collection::vec((1u8..16, 0u8..16), 1..20),
        key in any::<u64>(),
    ) {
        let mut nodes = ALL.map(|_| ScrapeHandover::default());
        let named = |set: u8| -> Vec<&str> {
            ALL.iter().enumerate().filter(|(n, _)| set >> n & 1 == 1).map(|(_, n)| *n).collect()
        };
        for (i, (ready, know)) in sets.iter().enumerate() {
            let now = i as u64 * 7 * S;
            let (ready, know) = (named(*ready), named(*know));
            for (n, h) in nodes.iter_mut().enumerate() {
                let v = knowing(view(ALL[n], &ready), key, &know);
                let own = target(key);
                let own = if know.contains(&ALL[n]) { &own[..] } else { &[] };
                let others_know = ready.iter().any(|r| *r != ALL[n] && know.contains(r));
                for step in h.update(now, &v, 2, own) {
                    let marked = matches!(step, HandoverAction::Stop { mark_stale: true, .. });
                    prop_assert!(!marked || (own.is_empty() && !others_know));
                }
                let owners = slot_owners(&v, key, 2);
                let could = ready.iter().filter(|r| know.contains(r)).count();
                prop_assert_eq!(owners.len(), could.min(2));
                for (i, m) in owners.iter().enumerate() {
                    prop_assert!(know.contains(&m.name.as_str()));
                    if m.name == ALL[n] {
                        prop_assert!(h.running().any(|r| r == (key, ReplicaSlot(i as u8))));
                    }
                }
            }
        }
    }
}
