//! Each trouble on a new cluster of one node and of three: only the activities in its row may fail.
//!
//! Every `SHARE`th cell runs, all with `KOIOS_TEST_ALL_CASES=1`. `KOIOS_TROUBLES=a,b` selects rows by name.

use super::activities::Activity;
use super::cluster::Cluster;
use super::table::{TROUBLES, Trouble};

const SHARE: usize = 8;

/// The share of each test has at least one row: on three nodes, the steps miss those with an object store.
fn is_in_share(row: usize, nodes: usize) -> bool {
    row % SHARE == nodes || (nodes == 3 && TROUBLES[row].name == "slow_store")
}

/// Whether only the allowed activities fail. In a thread of its own, so that the other rows run after a panic.
fn passes(trouble: &Trouble, nodes: usize, allowed: &[Activity]) -> bool {
    let run = async || {
        let mut cluster = Cluster::start(nodes, trouble.setup).await;
        (trouble.cause)(&mut cluster).await;
        cluster.failures.retain(|(activity, _)| !allowed.contains(activity));
        assert!(cluster.failures.is_empty(), "{:#?}", cluster.failures);
    };
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().name(format!("{} on {nodes}", trouble.name));
        let thread =
            thread.spawn_scoped(scope, || tokio::runtime::Runtime::new().expect("runtime").block_on(run()));
        thread.expect("a thread").join().is_ok()
    })
}

/// Runs the rows that need an object store, or the others.
fn run_column(nodes: usize, with_object_store: bool) {
    let allowed = |trouble: &Trouble| {
        let cell = if nodes == 1 { trouble.on_one } else { Some(trouble.on_three) };
        cell.filter(|_| trouble.setup.has_object_store() == with_object_store)
    };
    let is_chosen = |row: usize, trouble: &Trouble| match std::env::var("KOIOS_TROUBLES") {
        Ok(names) => names.split(',').any(|name| name == trouble.name),
        Err(_) => koios_cluster_tests::all_cases() || is_in_share(row, nodes),
    };
    let (mut ran, mut failed) = (0, Vec::new());
    for (row, trouble) in TROUBLES.iter().enumerate() {
        if let Some(allowed) = allowed(trouble).filter(|_| is_chosen(row, trouble)) {
            ran += 1;
            failed.extend((!passes(trouble, nodes, allowed)).then_some(trouble.name));
        }
    }
    let all = TROUBLES.iter().filter_map(allowed).count();
    koios_cluster_tests::report_share(ran, all, &format!("troubles on a cluster of {nodes}"));
    assert!(ran > 0 || std::env::var_os("KOIOS_TROUBLES").is_some(), "no row is in the share");
    assert!(failed.is_empty(), "{failed:?}");
}

#[test]
fn on_one_node() {
    run_column(1, false);
}

#[test]
fn on_three_nodes() {
    run_column(3, false);
}

#[test]
#[ignore = "needs root, moto_server"]
fn on_one_node_with_an_object_store() {
    run_column(1, true);
}

#[test]
#[ignore = "needs root, moto_server"]
fn on_three_nodes_with_an_object_store() {
    run_column(3, true);
}
