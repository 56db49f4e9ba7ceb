//! The choice of the configuration while nodes join, change and die.

use std::sync::Arc;

use proptest::prelude::*;

use super::*;
use crate::gossip::gossip_keys::NodeState;
use crate::testing::member;

const FILE: ConfigurationSource = ConfigurationSource::File;
const CLUSTER: ConfigurationSource = ConfigurationSource::Cluster;

fn view(nodes: &[(&str, ConfigurationSource, u64, i64)]) -> ClusterView {
    let mut view = ClusterView { me: "me".into(), ..ClusterView::default() };
    for (name, source, digest, since) in nodes {
        let mut m = member(name, "z", 1);
        m.record.configuration =
            Some(ConfigurationRecord { source: *source, digest: *digest, since: *since, is_partial: false });
        view.members.insert((*name).into(), Arc::new(m));
    }
    view
}

fn dies(view: &mut ClusterView, name: &str, since: i64, state: NodeState) {
    let m = Arc::make_mut(view.members.get_mut(name).unwrap());
    (m.liveness, m.record.state) = (Liveness::Dead { since }, state);
}

fn followed(digest: u64, view: &ClusterView) -> Followed {
    let mut f = Followed { digest, ..Followed::default() };
    f.update(view);
    f
}

#[test]
fn nobody_has_any() {
    assert_eq!(choose(&view(&[("a", ConfigurationSource::None, 0, 0)]), None), None);
    assert_eq!(choose(&ClusterView::default(), Some(&followed(7, &view(&[])))), Some(7), "it is kept");
}

#[test]
fn a_change_is_followed_and_another_file_is_not() {
    let before = view(&[("a", FILE, 1, 10)]);
    assert_eq!(choose(&before, None), Some(1));
    let f = followed(1, &before);
    assert_eq!(choose(&view(&[("a", FILE, 2, 20)]), Some(&f)), Some(2));
    let beside = view(&[("a", FILE, 1, 10), ("b", FILE, 9, 99)]);
    assert_eq!(choose(&beside, Some(&f)), Some(1));
    // A node that missed the change finds the new configuration where its old one came from, although another one
    // changed later.
    assert_eq!(choose(&view(&[("a", FILE, 2, 20), ("b", FILE, 8, 100)]), Some(&f)), Some(2));
    let more = view(&[("a", FILE, 1, 10), ("b", FILE, 9, 99), ("c", FILE, 9, 5)]);
    assert_eq!(choose(&more, Some(&f)), Some(9), "most have it");
}

#[test]
fn who_has_none_yet_takes_what_others_follow() {
    let nodes = [("a", FILE, 1, 10), ("b", FILE, 9, 99), ("c", CLUSTER, 1, 10)];
    assert_eq!(choose(&view(&nodes), None), Some(1));
    assert_eq!(choose(&view(&nodes[..2]), None), Some(9), "the newest");
    assert_eq!(choose(&view(&nodes[2..]), None), Some(1), "it survives those who had it as a file");
}

#[test]
fn a_death_takes_nobody_over_however_long_it_lasts() {
    let mut both = view(&[("a", FILE, 1, 10), ("b", FILE, 9, 99)]);
    let mut f = followed(1, &both);
    dies(&mut both, "a", 1_000_000, NodeState::Ready);
    f.update(&both);
    assert_eq!((choose(&both, Some(&f)), f.orphaned_ms), (Some(1), Some(1_000_000)));
    let forgotten = view(&[("b", FILE, 9, 99)]);
    f.update(&forgotten);
    assert_eq!(choose(&forgotten, Some(&f)), Some(1));
    let changed = view(&[("b", FILE, 8, 1_000_001)]);
    assert_eq!(choose(&changed, Some(&f)), Some(8), "changed since");
    // The node is back with an older file, so that is its configuration now.
    let back = view(&[("a", FILE, 3, 5), ("b", FILE, 9, 99)]);
    f.update(&back);
    assert_eq!(choose(&back, Some(&f)), Some(3));
}

#[test]
fn who_has_left_in_order_has_no_say_when_it_is_forgotten() {
    let mut both = view(&[("a", FILE, 1, 10), ("b", FILE, 9, 99)]);
    let mut f = followed(1, &both);
    dies(&mut both, "a", 1_000_000, NodeState::Leaving);
    f.update(&both);
    assert_eq!(choose(&both, Some(&f)), Some(1));
    let forgotten = view(&[("b", FILE, 9, 99)]);
    f.update(&forgotten);
    assert_eq!(choose(&forgotten, Some(&f)), Some(9));
}

#[test]
fn a_node_that_is_away_does_not_outvote_a_change_of_the_same_file() {
    for state in [NodeState::Ready, NodeState::Leaving] {
        let mut f = followed(1, &view(&[("a", FILE, 1, 10), ("b", FILE, 1, 20)]));
        let mut changed = view(&[("a", FILE, 1, 10), ("b", FILE, 2, 30)]);
        f.update(&changed);
        assert_eq!(choose(&changed, Some(&f)), Some(1));
        dies(&mut changed, "a", 1_000_000, state);
        f.update(&changed);
        assert_eq!(choose(&changed, Some(&f)), Some(2));
    }
}

proptest! {
    #[test]
    fn one_more_file_changes_nothing(
        held in proptest::collection::vec((0u64..4, 0i64..100), 1..6),
        (other, since) in (10u64..12, 0i64..200),
    ) {
        let names: Vec<String> = (0..held.len()).map(|i| format!("n{i}")).collect();
        let nodes: Vec<_> = held.iter().zip(&names).map(|((d, s), n)| (n.as_str(), FILE, *d, *s)).collect();
        let before = view(&nodes);
        let chosen = choose(&before, None).unwrap();
        let f = followed(chosen, &before);
        prop_assert_eq!(choose(&before, Some(&f)), Some(chosen), "a choice is stable");
        let joined = [nodes, vec![("x", FILE, other, since)]].concat();
        prop_assert_eq!(choose(&view(&joined), Some(&f)), Some(chosen));
    }

    #[test]
    fn records_round_trip(digest: u64, since: i64, is_partial: bool, of in 0usize..3) {
        let source = ConfigurationSource::NAMES[of].0;
        let record = ConfigurationRecord { source, digest, since, is_partial };
        let text = record.to_text();
        let fields: Vec<&str> = text.split('|').skip(1).collect();
        prop_assert_eq!(ConfigurationRecord::from_fields(&fields), Some(record));
    }
}
