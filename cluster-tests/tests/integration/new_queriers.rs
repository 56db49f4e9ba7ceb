//! A querier says what is missing, also if it has no bucket or has never seen the nodes that are down.

use std::path::Path;
use std::time::Duration;

use koios_cluster_tests::api::now;
use koios_cluster_tests::netns::lab::{all_ready, state_is};
use koios_cluster_tests::push::{Push, ms, named};
use koios_cluster_tests::store_api_client::StoreApiClient;
use koios_cluster_tests::test_blocks::{START_MS, samples, write_foreign_block};
use koios_cluster_tests::{Node, NodeSpec, scratch, until};
use koios_model::Labels;
use koios_proto::thanos::info::InfoRequest;
use koios_proto::thanos::info::info_client::InfoClient;

const TIMEOUT: Duration = Duration::from_secs(40);

async fn querier(name: &str, root: &Path, seed: &Node) -> Node {
    let node = NodeSpec::new(name, root).arg("--roles=query").join(&seed.spec).start();
    node.ready().await;
    node
}

async fn assert_warns(node: &Node, time: f64, words: &str) {
    for query in ["m", "count(m)"] {
        let answer = node.api().query(query, time).await.expect_err("a warning");
        assert!(answer.contains("incomplete result") && answer.contains(words), "{answer}");
    }
}

#[tokio::test]
async fn nodes_that_were_lost_before_are_missing_until_they_are_forgotten() {
    let dir = scratch();
    let seed = NodeSpec::new("n0", dir.path()).arg("--web.enable-lifecycle");
    let other = |name| NodeSpec::new(name, dir.path()).join(&seed).start();
    let mut nodes = [seed.start(), other("n1"), other("n2")];
    all_ready(&nodes).await;
    assert_eq!(Push::v1(vec![named("m", &[(ms(), 1.0)])]).to(seed.http()).await.unwrap().status, 204);
    nodes[1..].iter_mut().for_each(Node::kill);
    let early = querier("early", dir.path(), &nodes[0]).await;
    assert_warns(&early, now(), "n1 and n2 are dead").await;
    for name in ["n1", "n2"] {
        state_is(&nodes[0].api(), name, "dead").await;
    }
    let late = querier("late", dir.path(), &early).await;
    assert_warns(&late, now(), "n1 and n2 are dead").await;
    assert_eq!(late.api().data("/api/v1/cluster", &[]).await.unwrap()["health"]["level"], "broken");

    for name in ["n1", "n2"] {
        let (status, body) =
            nodes[0].api().post_form(&format!("/api/v1/cluster/forget?name={name}"), "").await.unwrap();
        assert_eq!(status, 200, "{body}");
    }
    for node in [&early, &late, &querier("last", dir.path(), &late).await] {
        until("only the living", TIMEOUT, || async { node.api().all_ready(4).await }).await;
        assert_eq!(node.api().number("m", now()).await, Ok(1.0));
    }
}

#[tokio::test]
async fn the_blocks_of_store_gateways_are_announced_and_are_missing_without_them() {
    let dir = scratch();
    let (bucket, past) = (dir.path().join("bucket"), (START_MS / 1000 + 60) as f64);
    write_foreign_block(
        &bucket,
        &[("a", "b")],
        [(Labels::from_pairs([("__name__", "m")]), samples(10, |_| 1.0))],
    );
    let seed = NodeSpec::new("q", dir.path()).arg("--roles=query");
    let flag = format!("--objstore.config={{type: FILESYSTEM, config: {{directory: {}}}}}", bucket.display());
    let store = |name| NodeSpec::new(name, dir.path()).arg("--roles=store").arg(&flag).join(&seed).start();
    let mut nodes = [seed.start(), store("s1"), store("s2")];
    all_ready(&nodes).await;
    let mut client = InfoClient::new(StoreApiClient::to(&nodes[0]).await.channel);
    let announced = client.info(InfoRequest {}).await.unwrap().into_inner().store.unwrap();
    assert!(announced.min_time <= START_MS && START_MS < announced.max_time, "{announced:?}");
    let above =
        NodeSpec::new("above", dir.path()).arg(format!("--endpoint={}:{}", seed.ip, seed.ports[1])).start();
    let api = above.api();
    assert_eq!(until("the site", TIMEOUT, || api.number("sum(m{a=\"b\"})", past)).await, 1.0);

    nodes[1].kill();
    assert_eq!(nodes[0].api().number("m", past).await, Ok(1.0));
    nodes[2].kill();
    let words = "no other node serves its bucket";
    assert_warns(&nodes[0], past, words).await;
    let new = querier("new", dir.path(), &nodes[0]).await;
    assert_warns(&new, past, words).await;
    nodes[1] = nodes[1].spec.start();
    assert_eq!(until("the blocks", TIMEOUT, || async { new.api().number("m", past).await }).await, 1.0);
}
