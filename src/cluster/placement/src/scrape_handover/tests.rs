//! Scrape handover between simulated nodes: which node holds a target, and when it ends.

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

/// Whether the target has vanished, and otherwise whether it is held and leaving.
fn update(
    node: &mut ScrapeHandover,
    now_ns: u64,
    view: &ClusterView,
    targets: &[HandoverTarget],
) -> (bool, Option<bool>) {
    let vanished = node.update(now_ns, view, 1, targets, &SlotAssignments::default());
    (!vanished.is_empty(), node.held().values().next().map(|held| held.is_leaving))
}

#[test]
fn a_former_holder_stays_until_it_is_relieved_or_the_target_returns() {
    let (own, a) = (target(moving()), &mut ScrapeHandover::default());
    assert_eq!(update(a, 0, &view("a", &["b"]), &own), (false, None));
    assert_eq!(update(a, 0, &view("a", &["a"]), &own), (false, Some(false)));
    assert_eq!(update(a, S, &view("a", &["a", "b"]), &own), (false, Some(true)));
    assert_eq!(update(a, 2 * S, &view("a", &["a"]), &own), (false, Some(false)));
    assert_eq!(update(a, 9_000 * S, &view("a", &["a", "b"]), &own), (false, Some(true)));
    assert_eq!(Vec::from_iter(a.leaving()), [moving()]);
    a.forget(moving());
    assert_eq!(update(a, 9_001 * S, &view("a", &["a", "b"]), &own), (false, None));
}

#[test]
fn a_target_that_only_others_know_has_moved_to_them() {
    let (key, a) = (moving(), &mut ScrapeHandover::default());
    let known_by = |names: &[&str]| knowing(view("a", &["a", "b"]), key, names);
    assert_eq!(update(a, 0, &known_by(&["a"]), &target(key)), (false, Some(false)), "b does not know it");
    assert_eq!(update(a, S, &known_by(&["b"]), &[]), (false, Some(true)));
    assert_eq!(update(a, 2 * S, &known_by(&[]), &[]), (true, None), "b has dropped it, too");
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
                let vanished = h.update(now, &v, 2, own, &SlotAssignments::default());
                prop_assert!(vanished.is_empty() || (own.is_empty() && !others_know));
                let owners = slot_owners(&v, key, 2);
                let could = ready.iter().filter(|r| know.contains(r)).count();
                prop_assert_eq!(owners.len(), could.min(2));
                for (i, m) in owners.iter().enumerate() {
                    prop_assert!(know.contains(&m.name.as_str()));
                    if m.name == ALL[n] {
                        prop_assert_eq!((h.held()[&key].slot, h.held()[&key].is_leaving), (ReplicaSlot(i as u8), false));
                    }
                }
            }
        }
    }
}
