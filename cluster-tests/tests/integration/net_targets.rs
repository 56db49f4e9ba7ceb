//! Targets that are not the same for all machines: those at loopback addresses, and those behind a firewall.

use koios_cluster_tests::api::now;
use koios_cluster_tests::exporter::Behaviour;
use koios_cluster_tests::netns::lab::{self, Lab};
use koios_cluster_tests::netns::{Cut, Link};
use koios_cluster_tests::wait::until_equal;
use koios_cluster_tests::{Exporter, NodeSpec};

use super::cluster_settings::page_says;

#[tokio::test]
#[ignore = "needs root"]
async fn a_series_has_the_values_of_one_machine() {
    let (lab, mut exporters) = (Lab::start(3, 1), Vec::new());
    for (id, host) in lab.hosts.iter().enumerate() {
        host.space.enter();
        exporters.push(
            Exporter::start_at(([127, 0, 0, 1], 9100).into(), &id.to_string(), Behaviour::Series(1)).await,
        );
    }
    lab.net.observer().space.enter();
    let jobs =
        (0..6).map(|n| format!("{{job_name: j{n}, static_configs: [{{targets: ['127.0.0.1:9100']}}]}}"));
    lab.configure(&Vec::from_iter(jobs).join(", "));
    let first = lab.spec(0).start();
    until_equal(6.0, async || first.api().number("count(probe_value)", now()).await).await;
    // One machine has the same file, one has none, and one has a second node.
    let without_file = |name, id: usize, ports| {
        let spec = NodeSpec::at(name, lab.dir.path(), lab.hosts[id].v4(), ports);
        spec.inside(&lab.hosts[id].space).join(&first.spec).start()
    };
    let mut nodes =
        vec![lab.spec(1).start(), without_file("n2", 2, [1, 2, 3]), without_file("beside", 0, [1, 2, 3])];
    nodes.push(first);
    lab::all_ready(&nodes).await;
    let (api, own) = (nodes[1].api(), format!("instance='{}:9100',target='1'", lab.hosts[1].v4()));
    until_equal(6.0, async || {
        api.number(&format!("count(count_over_time(probe_value{{{own}}}[1m]) > 5)"), now()).await
    })
    .await;
    page_says(&nodes[1], "only on the machine whose file names them").await;
    page_says(&nodes[3], "healthy").await;
    let all = "count(last_over_time(probe_value[5m]))";
    let as_written = "count(last_over_time(probe_value{instance='127.0.0.1:9100',target='0'}[5m]))";
    assert_eq!([api.number(all, now()).await, api.number(as_written, now()).await], [Ok(12.0), Ok(6.0)]);
    assert_eq!(exporters[2].scrapes(), 0);

    // What the first node scraped before the others joined needs a second copy.
    until_equal("[]", async || {
        let all = api.data("/api/v1/cluster/nodes", &[]).await?;
        let first = all["nodes"].as_array().into_iter().flatten().find(|node| node["name"] == "n0");
        Ok(first.ok_or("n0 is not listed")?["head"]["singleCopyRanges"].to_string())
    })
    .await;
    nodes[3].kill();
    let fresh = format!("count(timestamp(probe_value{{target='0'}}) > {})", now() + 1.0);
    until_equal(6.0, async || api.number(&fresh, now()).await).await;
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_node_that_cannot_reach_a_target_is_named() {
    let lab = Lab::start(3, 2);
    lab.hosts[2].space.enter();
    let target = Exporter::start_at((lab.hosts[2].v4(), 0).into(), "shop", Behaviour::Series(1)).await;
    lab.net.observer().space.enter();
    // Only the owner of a target tries it, so there are enough for both nodes to own some.
    let groups = (0..24).map(|n| format!("{{targets: ['{}'], labels: {{n: '{n}'}}}}", target.addr));
    lab.configure(&format!("{{job_name: shop, static_configs: [{}]}}", Vec::from_iter(groups).join(", ")));
    lab.net.router.between(&[1], &[2], &Link::cut(Cut::All));
    let nodes = lab.cluster(&[lab.spec(0), lab.spec(1)]).await;
    page_says(&nodes[1], "n1 fails to scrape").await;
    page_says(&nodes[1], "that n0 scrapes with success").await;
    until_equal(24.0, async || nodes[1].api().number("sum(min_over_time(up{job='shop'}[5s]))", now()).await)
        .await;
    lab.net.router.heal();
    until_equal(false, async || Ok(nodes[1].api().get("/cluster", &[]).await?.1.contains("fails to scrape")))
        .await;
}
