//! A server at a loopback address is the one on the machine whose file names it, whichever node needs it.

use std::collections::BTreeSet;

use koios_cluster_tests::api::now;
use koios_cluster_tests::netns::Lab;
use koios_cluster_tests::push::{Push, ms, named};
use koios_cluster_tests::wait::until_equal;
use koios_cluster_tests::{Api, NodeSpec, peers};
use koios_testing::require;

#[tokio::test]
#[ignore = "needs root and prometheus-alertmanager"]
async fn alerts_remote_write_and_remote_read_reach_the_machine_with_the_file() {
    require(&["prometheus-alertmanager"]);
    let lab = Lab::start(3, 74);
    let (root, first) = (lab.dir.path(), &lab.hosts[0]);
    first.space.enter();
    let archive = NodeSpec::at("archive", root, [127, 0, 0, 1].into(), [9190, 10991, 7996]).start();
    let _alertmanager = peers::lone_alertmanager(9093, root, &[]);
    let groups =
        (0..12).map(|n| format!("{{name: g{n}, interval: 1s, rules: [{{alert: A{n}, expr: archived}}]}}"));
    std::fs::write(root.join("rules.yml"), format!("groups: [{}]", Vec::from_iter(groups).join(",")))
        .unwrap();
    let config = "rule_files: [rules.yml]\nalerting: {alertmanagers: [{static_configs: [{targets: ['localhost:9093']}]}]}\n\
        remote_read: [{url: 'http://localhost:9190/api/v1/read', read_recent: true, required_matchers: {__name__: archived}}]\n\
        remote_write: [{url: 'http://localhost:9190/api/v1/write'}, {url: 'http://127.0.0.1:9190/api/v1/push'}]";
    std::fs::write(lab.config(), config).unwrap();
    let follower = |id: usize| {
        let mut spec = lab.spec(id);
        spec.args.retain(|flag| !flag.starts_with("--config.file"));
        spec
    };
    let nodes = lab.cluster(&[lab.spec(0), follower(1), follower(2)]).await;
    archive.ready().await;
    for (node, name) in [(&archive, "archived"), (&nodes[2], "pushed")] {
        assert_eq!(
            Push::v1(vec![named(name, &[(ms(), 7.0)])]).to(node.spec.http()).await.unwrap().status,
            204
        );
    }

    for node in &nodes {
        until_equal(7.0, async || node.api().number("sum(archived)", now()).await).await;
    }
    until_equal(7.0, async || archive.api().number("sum(pushed)", now()).await).await;
    let alertmanager = Api::new(([127, 0, 0, 1], 9093).into());
    until_equal(12, async || {
        let alerts: Vec<serde_json::Value> =
            serde_json::from_str(&alertmanager.get("/api/v2/alerts", &[]).await?.1).unwrap();
        Ok(BTreeSet::from_iter(alerts.iter().map(|alert| alert["labels"]["alertname"].to_string())).len())
    })
    .await;
    for follower in &nodes[1..] {
        let metrics = follower.api().metrics().await.unwrap();
        assert!(!metrics.keys().any(|name| name.starts_with("prometheus_remote_storage_shards")));
    }
}
