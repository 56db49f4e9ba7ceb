//! Owners of groups, as each node computes them.

use std::sync::Arc;

use koios_cluster::{ClusterView, Liveness, Member, NodeRecord, NodeState};
use koios_rules::assignment::ClusterGroups;
use koios_rules::rule_set::GroupDefaults;
use koios_rules::{LoadedGroup, RuleSet, RuleText};

fn groups(dir: &str, expr: &str, modified_ms: i64) -> Vec<Arc<LoadedGroup>> {
    let list: String =
        (0..300).map(|n| format!("- {{name: g{n}, rules: [{{record: r, expr: {expr}}}]}}\n")).collect();
    let mut set = RuleSet::default();
    set.load([Ok(RuleText {
        file: format!("{dir}/rules.yml"),
        text: format!("groups:\n{list}"),
        modified_ms,
    })]);
    set.groups("files", GroupDefaults { interval_ms: 1000, offset_ms: 0 })
}

/// The number of groups that each node takes, `now_ns` after all nodes have answered.
fn owned(known: [Vec<Arc<LoadedGroup>>; 3], now_ns: u64) -> [usize; 3] {
    let address = ([127, 0, 0, 1], 1).into();
    let nodes = ["a", "b", "c"].map(|name| {
        let record = NodeRecord { state: NodeState::Ready, ..NodeRecord::new("z", address, address) };
        Arc::new(Member {
            name: name.into(),
            generation: 1,
            gossip: address,
            liveness: Liveness::Alive,
            record,
        })
    });
    std::array::from_fn(|me| {
        let members = nodes.iter().map(|m| (m.name.clone(), m.clone())).collect();
        let view = ClusterView { me: nodes[me].name.clone(), members, ..ClusterView::default() };
        let mut cluster = ClusterGroups::default();
        for (node, groups) in nodes.iter().zip(&known) {
            cluster.record_answer(node, 1, Some(groups.iter().map(|g| (g.key, g.version())).collect()), 0);
        }
        cluster
            .assign(&known[me], &view, (0, now_ns))
            .iter()
            .filter(|a| a.owner.as_ref() == Some(&view.me))
            .count()
    })
}

#[test]
fn a_group_has_one_owner_among_the_nodes_with_its_newest_version() {
    let same = || [groups("/a", "up", 1), groups("/b", "up", 2), groups("c", "up", 3)];
    let shares = owned(same(), 0);
    assert!(shares.iter().sum::<usize>() == 300 && shares.iter().all(|n| *n > 70), "{shares:?}");
    assert_eq!(owned([groups("/a", "old", 1), groups("/a", "new", 2), Vec::new()], 0), [0, 300, 0]);
    assert_eq!(owned(same(), 11_000_000_000), [300; 3], "a node that gets no answers relies on nobody");
}
