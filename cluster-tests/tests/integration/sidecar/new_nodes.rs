//! Nodes that have never seen a sidecar alive.

use super::*;

#[tokio::test]
#[ignore = "needs prometheus, promtool"]
async fn a_node_that_starts_while_a_sidecar_is_down_knows_what_it_lacks() {
    require(&["prometheus", "promtool"]);
    let mut stage = Stage::set().await;
    until("the labels of the Prometheus are remembered", TIMEOUT, || async {
        let book =
            std::fs::read_to_string(stage.other.spec.dir.join("cluster/peers.json")).unwrap_or_default();
        if book.contains("replica") { Ok(()) } else { Err(book) }
    })
    .await;
    stage.beside.kill();
    let new = NodeSpec::new("new", stage.root.path()).arg("--roles=query").join(&stage.other.spec).start();
    new.ready().await;
    for (query, is_missing) in [("hits_total", true), ("hits_total{cluster=\"us\"}", false)] {
        let (_, body) = new.api().get("/api/v1/query", &[("query", query)]).await.expect("an answer");
        assert_eq!(body.contains("the Prometheus of sidecar n0"), is_missing, "{body}");
    }
}
