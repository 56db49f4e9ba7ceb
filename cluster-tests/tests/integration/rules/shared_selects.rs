//! Whether the rules of a group share a select depends on the series that they may read.

use koios_cluster_tests::push::{Push, ms, series};
use koios_cluster_tests::wait::until_equal;
use koios_cluster_tests::{scratch, until};

use super::*;

#[tokio::test]
async fn the_series_of_another_tenant_do_not_make_a_select_large() {
    let dir = scratch();
    let rules = "groups: [{name: g, rules: [{record: all_a, expr: sum(a)}, {record: all_b, expr: sum(b)}]}]";
    let config = configure(dir.path(), rules, "scrape_configs: []");
    let node = NodeSpec::new("n", dir.path()).config(&config).arg("--tenants.enabled").start();
    node.ready().await;
    for (tenant, count) in [(Some("shop"), 1000), (None, 3)] {
        let both = |n: u32| {
            ["a", "b"].map(|name| series(&[("__name__", name), ("n", &n.to_string())], &[(ms(), 1.0)]))
        };
        let mut push = Push::v1((0..count).flat_map(both).collect());
        push.headers.extend(tenant.map(|tenant| ("X-Scope-OrgID", tenant)));
        until_equal(204, async || Ok(push.clone().to(node.spec.http()).await?.status)).await;
    }
    let api = node.api();
    until_equal(6.0, async || api.number("all_a + all_b", now()).await).await;
    let shared =
        async || api.metrics().await.map(|all| all["koios_query_shared_selects_total{result=\"success\"}"]);
    let before = shared().await.expect("metrics");
    until("further shared selects", TIMEOUT, || async {
        (shared().await? > before).then_some(()).ok_or_else(String::new)
    })
    .await;
}
