//! What a node learns of its peers' targets, when it asks them, and which targets no node scrapes.

use super::*;
use crate::gossip::gossip_keys::NodeState;
use crate::gossip::roles::NodeRoles;
use crate::testing::member;
use crate::view::cluster_view::Liveness;
use proptest::prelude::*;

const S: u64 = 1_000_000_000;

fn keys(list: &[u64]) -> TargetKeys {
    list.iter().copied().collect()
}

/// A view of node "me" and peers with these digests.
fn view(peers: &[(&str, Option<u64>)]) -> ClusterView {
    let mut all = vec![member("me", "z", 1)];
    for (name, digest) in peers {
        let mut m = member(name, "z", 1);
        m.record.targets = *digest;
        all.push(m);
    }
    let members = all.into_iter().map(|m| (m.name.clone(), Arc::new(m))).collect();
    ClusterView { me: "me".into(), members, ..ClusterView::default() }
}

fn names(fetches: &[TargetFetch]) -> Vec<&str> {
    fetches.iter().map(|f| f.from.name.as_str()).collect()
}

#[test]
fn equal_digests_need_no_question_and_others_one() {
    let mut l = TargetLearner::default();
    let (own, other) = (keys(&[1, 2, 3]), keys(&[3, 4]));
    l.set_own(own.clone());
    let v = view(&[
        ("same", Some(own.digest())),
        ("x", Some(other.digest())),
        ("y", Some(other.digest())),
        ("old", None),
        ("new", Some(0)),
    ]);
    assert!(l.update(0, &v).is_empty(), "a moment later it may be the own one");
    let known = l.known();
    assert!(
        known.may_own("same", 1)
            && !known.may_own("x", 3)
            && known.is_pending("x")
            && !known.may_own("new", 1)
    );
    assert!(known.may_own("old", 99) && !known.has("old", 99), "it has no digest");
    let asked = l.update(S, &v);
    assert_eq!(names(&asked), ["x"], "one of those who say the same");
    assert!(l.update(2 * S, &v).len() == 1 && l.update(3 * S, &v).is_empty(), "then the other, and a pause");
    l.record_targets("x", other);
    l.update(4 * S, &v);
    let known = l.known();
    assert!(
        known.may_own("x", 4) && known.may_own("y", 4) && !known.may_own("y", 1) && !known.is_pending("y")
    );
    l.update(20 * S, &v);
    let known = l.known();
    assert_eq!(
        known.lone(),
        SingleOwnerTargets { node: false, zone: true },
        "it takes some seconds to count"
    );
    assert!(l.update(100 * S, &v).is_empty());
    assert!(Arc::ptr_eq(&known, &l.known()), "nothing changed");
}

#[test]
fn the_last_set_of_a_peer_counts_for_a_while_and_never_that_of_another_process() {
    let mut l = TargetLearner::default();
    l.set_own(keys(&[1]));
    l.update(0, &view(&[("x", Some(keys(&[1]).digest()))]));
    let changed = view(&[("x", Some(77))]);
    l.update(S, &changed);
    assert!(l.known().may_own("x", 1) && l.known().is_pending("x"));
    l.update(20 * S, &changed);
    assert!(!l.known().may_own("x", 1), "it cannot be learned: rather scraped twice");
    l.update(21 * S, &view(&[("x", Some(keys(&[1]).digest()))]));
    assert!(l.known().may_own("x", 1));
    let mut reborn = changed.clone();
    Arc::make_mut(reborn.members.get_mut("x").unwrap()).generation += 1;
    l.update(22 * S, &reborn);
    assert!(!l.known().may_own("x", 1));
}

#[test]
fn a_new_target_is_expected_to_reach_the_peers_for_some_seconds() {
    let (mut l, v) = (TargetLearner::default(), view(&[("x", Some(0))]));
    let by_interval =
        |l: &TargetLearner, key| [1_000, 5_000, 60_000].map(|ms| l.known().may_own_soon("x", key, ms));
    l.set_own(keys(&[1]));
    l.update(0, &v);
    assert_eq!(by_interval(&l, 1), [false; 3], "it was there at the start");
    let new = [false, true, true];
    assert_eq!(by_interval(&l, 2), new, "a pool may have it before the learner");
    l.set_own(keys(&[1, 2]));
    for (second, expected) in [(1, new), (5, new), (6, [false, false, true]), (16, [false; 3])] {
        l.update(second * S, &v);
        assert_eq!(by_interval(&l, 2), expected, "after {second} s");
    }
}

#[test]
fn a_starting_node_is_not_alone_with_its_targets_until_it_has_the_lists_of_its_peers() {
    let other = keys(&[1, 3]);
    let v = view(&[("x", Some(other.digest()))]);
    let shared = |l: &TargetLearner| [1, 2].map(|key| l.known().may_own_soon("x", key, 15_000));
    for (answers, second, expected) in [(true, 2, [true, false]), (false, 11, [false, false])] {
        let mut l = TargetLearner::default();
        l.set_own(keys(&[1, 2]));
        l.update(0, &v);
        assert_eq!(shared(&l), [true, true]);
        if answers {
            l.record_targets("x", other.clone());
        }
        l.update(second * S, &v);
        assert_eq!(shared(&l), expected);
        l.update(12 * S, &view(&[("x", Some(other.digest())), ("y", Some(77))]));
        assert!(!l.known().may_own_soon("y", 2, 15_000), "a later peer takes nothing that it may not know");
    }
}

#[test]
fn only_the_time_with_ready_peers_shows_that_they_lack_a_target() {
    let mut l = TargetLearner::default();
    l.set_own(keys(&[1]));
    let mut at = |second: u64, view: &ClusterView| {
        l.update(second * S, view);
        (l.known().lone().node, l.known().differs_from_peers())
    };
    let alone = view(&[]);
    let lacking = view(&[("x", Some(0))]);
    let equal = view(&[("x", Some(keys(&[1]).digest()))]);
    assert_eq!(at(0, &alone), (false, false));
    assert_eq!(at(60, &alone), (true, false));
    assert_eq!(at(61, &lacking), (true, false), "its discovery may still run");
    assert_eq!(at(65, &lacking), (true, false));
    assert_eq!(at(66, &lacking), (true, true));
    assert_eq!(at(67, &equal), (false, false));
    assert_eq!(at(68, &lacking), (true, false), "the time begins again");
}

/// This node knows the targets 1 and 2, and its peer `x` knows 2, 3 and 4.
fn with_a_peer() -> (TargetLearner, ClusterView) {
    let mut l = TargetLearner::default();
    l.set_own(keys(&[1, 2]));
    let lone = keys(&[2, 3, 4]);
    let v = view(&[("x", Some(lone.digest()))]);
    l.update(0, &v);
    l.record_targets("x", lone);
    l.update(S, &v);
    (l, v)
}

fn peer(v: &mut ClusterView) -> &mut Member {
    Arc::make_mut(v.members.get_mut("x").unwrap())
}

fn with_a_dead_peer() -> (TargetLearner, ClusterView) {
    let (mut l, mut v) = with_a_peer();
    peer(&mut v).liveness = Liveness::Dead { since: 1 };
    l.update(2 * S, &v);
    (l, v)
}

#[test]
fn targets_of_a_living_peer_are_scraped_and_expected() {
    let (l, v) = with_a_peer();
    assert_eq!(l.known().unscraped(), []);
    assert_eq!(l.known().missing(&v, &keys(&[1, 3]), 9), keys(&[2, 4]));
}

#[test]
fn targets_that_only_a_dead_peer_knows_are_unscraped() {
    let (l, v) = with_a_dead_peer();
    let known_to = vec![("x".into(), "is dead".into())];
    assert_eq!(l.known().unscraped(), [UnscrapedTarget { known_to, count: 2 }]);
    assert_eq!(l.known().missing(&v, &keys(&[1]), 9), keys(&[2]), "the dead cannot be asked about theirs");
}

#[test]
fn a_target_that_this_node_has_dropped_is_not_unscraped() {
    let (mut l, v) = with_a_dead_peer();
    l.set_own(keys(&[1, 2, 3]));
    l.set_own(keys(&[1, 2]));
    l.update(2 * S, &v);
    assert_eq!(l.known().unscraped()[0].count, 1);
}

#[test]
fn targets_of_a_peer_that_does_not_scrape_are_unscraped_unless_it_is_joining() {
    let (mut l, mut v) = with_a_dead_peer();
    peer(&mut v).liveness = Liveness::Alive;
    peer(&mut v).record.roles = NodeRoles::parse("query").unwrap();
    l.update(3 * S, &v);
    assert_eq!(l.known().unscraped()[0].known_to, [("x".into(), "does not scrape".into())]);
    peer(&mut v).record.state = NodeState::Joining;
    l.update(4 * S, &v);
    assert_eq!(l.known().unscraped(), []);
}

proptest! {
    #[test]
    fn sets_round_trip_and_differences_rebuild_them(
        a in proptest::collection::vec(any::<u64>(), 0..60),
        b in proptest::collection::vec(any::<u64>(), 0..60),
    ) {
        let (old, new) = (keys(&a), keys(&[&a[a.len() / 2..], &b[..]].concat()));
        prop_assert_eq!(&TargetKeys::parse(&new.to_text()).unwrap(), &new);
        prop_assert_eq!(old.digest() == new.digest(), old == new);
        let (added, gone) = (new.without(&old), old.without(&new));
        let rebuilt: TargetKeys = old.without(&gone).iter().chain(added.iter()).collect();
        prop_assert_eq!(rebuilt, new);
        prop_assert!(TargetKeys::parse("00ff").is_err() && TargetKeys::parse("xxxxxxxxxxxxxxxx").is_err());
    }
}
