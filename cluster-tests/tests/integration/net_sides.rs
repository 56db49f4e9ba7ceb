//! Two nodes on separate machines that cannot hear each other: one confirms writes, and the other knows what it lacks.

use std::process::Command;

use koios_cluster_tests::api::now;
use koios_cluster_tests::exporter::Behaviour;
use koios_cluster_tests::netns::{Cut, Lab, Link, lab, v4};
use koios_cluster_tests::push::{Push, ms, named};
use koios_cluster_tests::wait::until_equal;
use koios_cluster_tests::{Exporter, Node, until};

async fn push(node: &Node) -> Result<u16, String> {
    Ok(Push::v1(vec![named("orders", &[(ms(), 1.0)])]).to(node.spec.http()).await?.status)
}

async fn orders(node: &Node) -> Result<f64, String> {
    node.api().uncached().number("sum(count_over_time(orders[10m])) or vector(0)", now()).await
}

/// Two nodes that scrape one target, and have two copies of all.
async fn pair(lab: &Lab, flag: &[String]) -> (Vec<Node>, Exporter) {
    let target = Exporter::start_at((lab.net.observer().v4(), 0).into(), "t", Behaviour::Series(1)).await;
    lab.configure(&format!("{{job_name: probe, static_configs: [{{targets: ['{}']}}]}}", target.addr));
    let spec = |id| flag.iter().fold(lab.spec(id), |spec, flag| spec.arg(flag));
    let nodes = lab.cluster(&[spec(0), spec(1)]).await;
    for api in nodes.iter().map(Node::api) {
        until_equal(1.0, async || api.number("sum(up)", now()).await).await;
        until("everything has two copies", lab::TIMEOUT, || api.has_two_copies()).await;
    }
    (nodes, target)
}

/// Waits until `confirming` has taken a sample, and `other` knows that.
async fn assert_sides(confirming: &Node, other: &Node) {
    assert_eq!(push(other).await, Ok(503));
    until_equal(204, async || push(confirming).await).await;
    assert!(orders(confirming).await.unwrap() >= 1.0);
    let refusal = orders(other).await.unwrap_err();
    assert!(refusal.contains(&format!("koios cluster forget {}", confirming.spec.name)), "{refusal}");
    until_equal(1.0, async || other.api().number("sum(up)", now()).await).await;
}

#[tokio::test]
#[ignore = "needs root"]
async fn the_first_node_confirms_also_behind_a_firewall_that_rejects() {
    let lab = Lab::start(2, 71);
    let (nodes, _target) = pair(&lab, &[]).await;
    let nft = |id: usize, rules: &str| {
        assert!(lab.hosts[id].space.run(|| Command::new("nft").arg(rules).status()).unwrap().success());
    };
    for id in 0..2 {
        let peer = format!("ip saddr {}", v4(1 - id));
        let rules = format!("{peer} meta l4proto tcp reject with tcp reset; {peer} reject;");
        nft(id, &format!("table ip wall {{ chain c {{ type filter hook input priority 0; {rules} }}; }}"));
    }
    assert_sides(&nodes[0], &nodes[1]).await;
    (0..2).for_each(|id| nft(id, "delete table ip wall"));
    until_equal(0.0, async || Ok(orders(&nodes[0]).await? - orders(&nodes[1]).await?)).await;
    until_equal(204, async || push(&nodes[1]).await).await;
}

#[tokio::test]
#[ignore = "needs root"]
async fn with_a_bucket_either_node_goes_on_and_one_that_was_away_does_not() {
    let lab = Lab::start(2, 72);
    let store = lab.dir.path().join("store");
    let flag = format!("--objstore.config={{type: FILESYSTEM, config: {{directory: {}}}}}", store.display());
    let (mut nodes, _target) = pair(&lab, &[flag]).await;
    nodes[0].kill();
    until_equal(204, async || push(&nodes[1]).await).await;
    lab.net.router.between(&[0], &[1], &Link::cut(Cut::All));
    nodes[0] = nodes[0].spec.start();
    nodes[0].ready().await;
    assert_eq!(push(&nodes[0]).await, Ok(503));
    assert!(orders(&nodes[0]).await.is_err());

    lab.net.router.heal();
    lab::all_ready(&nodes).await;
    let leases = || Ok(std::fs::read_dir(store.join("_koios/write-side")).map_or(0, Iterator::count));
    until_equal(0, async || leases()).await;
    until("everything has two copies", lab::TIMEOUT, async || nodes[0].api().has_two_copies().await).await;
    nodes[1].kill();
    until_equal(204, async || push(&nodes[0]).await).await;
}

#[tokio::test]
#[ignore = "needs root"]
async fn without_a_bucket_the_second_node_confirms_when_the_first_is_forgotten() {
    let lab = Lab::start(2, 73);
    let (mut nodes, _target) = pair(&lab, &["--web.enable-lifecycle".to_owned()]).await;
    lab.net.router.between(&[0], &[1], &Link::cut(Cut::All));
    assert_sides(&nodes[0], &nodes[1]).await;
    nodes[0].kill();
    let api = nodes[1].api();
    lab::state_is(&api, "n0", "dead").await;
    assert_eq!(push(&nodes[1]).await, Ok(503));
    assert_eq!(api.post_form("/api/v1/cluster/forget?name=n0", "").await.unwrap().0, 200);
    until_equal(204, async || push(&nodes[1]).await).await;
    until_equal(true, async || Ok(orders(&nodes[1]).await? >= 1.0)).await;
}
