//! Owners of groups, as each node computes them.

use std::collections::BTreeMap;
use std::sync::Arc;

use koios_cluster::{ClusterView, Liveness, Member, NodeRecord, NodeState};
use koios_rules::assignment::{ClusterGroups, GroupAssignment, GroupProgress, GroupsReport};
use koios_rules::rule_set::GroupDefaults;
use koios_rules::{LoadedGroup, RuleSet, RuleText};

type Groups = Vec<Arc<LoadedGroup>>;

/// A file `rules.yml` in each directory, with this expression in groups that have the same names in all files.
fn groups(files: &[[&str; 2]], rank: i64) -> Groups {
    let text = |[dir, expr]: &[&str; 2]| {
        let list: String =
            (0..300).map(|n| format!("- {{name: g{n}, rules: [{{record: r, expr: {expr}}}]}}\n")).collect();
        Ok(RuleText { file: format!("{dir}/rules.yml"), text: format!("groups:\n{list}"), modified_ms: 0 })
    };
    let mut set = RuleSet::default();
    set.load(files.iter().map(text));
    let groups = set.groups("files", GroupDefaults { interval_ms: 1000, offset_ms: 0 });
    groups.iter().map(|group| Arc::new(LoadedGroup { rank, ..LoadedGroup::clone(group) })).collect()
}

/// The report of a node that has evaluated each group, with its key as the hash of the schedule.
fn report(groups: &Groups) -> GroupsReport {
    let progress =
        BTreeMap::from_iter(groups.iter().map(|g| (g.key, GroupProgress { t_ms: 0, schedule_hash: g.key })));
    GroupsReport::new(1, groups, &progress, true)
}

/// The number of groups that each node takes, `now_ns` after all nodes have answered.
fn owned(known: [Groups; 3], now_ns: u64) -> [usize; 3] {
    let reports = known.each_ref().map(report);
    std::array::from_fn(|me| {
        let is_own = |a: &GroupAssignment| a.owner.as_deref() == Some(NODES[me]);
        assign(me, &known[me], &reports, now_ns).into_iter().filter(is_own).count()
    })
}

const NODES: [&str; 3] = ["a", "b", "c"];

fn assign(me: usize, own: &Groups, reports: &[GroupsReport; 3], now_ns: u64) -> Vec<GroupAssignment> {
    let address = ([127, 0, 0, 1], 1).into();
    let nodes = NODES.map(|name| {
        let record = NodeRecord { state: NodeState::Ready, ..NodeRecord::new("z", address, address) };
        Arc::new(Member {
            name: name.into(),
            generation: 1,
            gossip: address,
            liveness: Liveness::Alive,
            record,
        })
    });
    let members = nodes.iter().map(|m| (m.name.clone(), m.clone())).collect();
    let view = ClusterView { me: NODES[me].to_owned(), members, ..ClusterView::default() };
    let mut cluster = ClusterGroups::default();
    for (node, report) in nodes.iter().zip(reports).filter(|(node, _)| node.name != view.me) {
        cluster.record_answer(node, report.clone(), 0);
    }
    cluster.assign(own, &view, 0, now_ns)
}

#[test]
fn a_group_has_one_owner_among_the_nodes_with_its_newest_version() {
    let same = || [groups(&[["/a", "up"]], 1), groups(&[["/b", "up"]], 2), groups(&[["/a", "up"]], 3)];
    let shares = owned(same(), 0);
    assert!(shares.iter().sum::<usize>() == 300 && shares.iter().all(|n| *n > 70), "{shares:?}");
    assert_eq!(owned([groups(&[["/a", "old"]], 1), groups(&[["/a", "new"]], 2), Vec::new()], 0), [0, 300, 0]);
    assert_eq!(owned(same(), 11_000_000_000), [300; 3], "a node that gets no answers relies on nobody");
}

#[test]
fn files_with_one_name_in_several_directories_stay_apart() {
    let (billing, mail, shop) = (["billing", "b"], ["mail", "m"], ["shop", "s"]);
    assert_eq!(owned([groups(&[mail], 1), groups(&[shop], 2), Vec::new()], 0), [300, 300, 0]);
    // Only the first node was reloaded so far.
    let known = [groups(&[billing, mail, shop], 1), groups(&[mail, shop], 1), groups(&[mail, shop], 1)];
    for a in assign(0, &known[0], &known.each_ref().map(report), 0) {
        let is_new = a.loaded.group.file.starts_with("billing");
        assert_eq!(a.progress.map(|p| p.schedule_hash), (!is_new).then_some(a.loaded.key));
        assert!(!a.is_outdated);
    }
    assert_eq!(owned(known, 0).iter().sum::<usize>(), 900);
}

#[test]
fn owners_follow_each_change_between_two_assignments() {
    use koios_test_members::{member, view_of};

    const SECOND_NS: u64 = 1_000_000_000;
    let (old, new) = (groups(&[["/a", "old"]], 1), groups(&[["/a", "new"]], 2));
    let (a, b) = (member("a", "z", 1), member("b", "z", 1));
    let both = view_of("a", [a.clone(), b.clone()]);
    let mut cluster = ClusterGroups::default();
    let of_b = |cluster: &mut ClusterGroups, own: &Groups, view: &ClusterView, second: u64| {
        let assigned = cluster.assign(own, view, 9000, second * SECOND_NS);
        assigned.iter().filter(|a| a.owner.as_deref() == Some("b")).count()
    };
    assert_eq!(of_b(&mut cluster, &old, &both, 0), 0);
    cluster.record_answer(&b, report(&old), 0);
    let share = of_b(&mut cluster, &old, &both, 1);
    assert!((100..200).contains(&share), "{share}");
    assert!(cluster.is_reloading(&old, SECOND_NS) && !cluster.is_reloading(&old, 5 * SECOND_NS));

    let progress = GroupProgress { t_ms: 7000, schedule_hash: 1 };
    cluster.record_answer(
        &b,
        GroupsReport::new(1, &old, &BTreeMap::from([(old[5].key, progress)]), false),
        0,
    );
    assert_eq!(cluster.assign(&old, &both, 9000, 2 * SECOND_NS)[5].progress, Some(progress));

    let dead = view_of("a", [a, Member { liveness: Liveness::Dead { since: 0 }, ..b.clone() }]);
    assert_eq!((of_b(&mut cluster, &old, &dead, 3), of_b(&mut cluster, &old, &both, 4)), (0, share));
    assert_eq!(of_b(&mut cluster, &old, &both, 11), 0, "it is silent");
    cluster.record_answer(&b, report(&new), 12 * SECOND_NS);
    assert_eq!(of_b(&mut cluster, &old, &both, 12), 300);
    assert!(cluster.is_reloading(&new, 13 * SECOND_NS));
    assert_eq!(of_b(&mut cluster, &new, &both, 13), share);
}
