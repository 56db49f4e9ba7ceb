//! Limits of tenants: each refuses only its tenant, says why, holds for the whole cluster, and follows its file.

use koios_cluster_tests::push::{Push, Reply, ms, series};
use koios_cluster_tests::scratch;
use koios_cluster_tests::wait::until_equal;
use koios_proto::prometheus::TimeSeries;

use super::{cluster, get, restart, send, store_group, vector, write};

const LIMITS: &str = "
write:
  tenants:
    bytes: {request: {size_bytes_limit: 100}}
    series: {request: {series_limit: 9}}
    samples: {request: {samples_limit: 9}}
    head: {head_series_limit: 9}
overrides:
  global: {max_global_series_per_user: 4}
  labels: {max_label_names_per_series: 1}
  names: {max_label_name_length: 7}
  values: {max_label_value_length: 3}
  burst: {ingestion_burst_size: 9}
  reader: {max_fetched_series_per_query: 9, max_total_query_length: 1h}
  chunks: {max_fetched_chunk_bytes_per_query: 50}
  rules: {ruler_max_rule_groups_per_tenant: 1, ruler_max_rules_per_rule_group: 1}
";

fn load(count: usize, value: f64) -> Vec<TimeSeries> {
    (0..count).map(|n| series(&[("__name__", "load"), ("n", &n.to_string())], &[(ms(), value)])).collect()
}

#[track_caller]
fn assert_refused((status, body): (u16, String), expected: u16, key: &str) {
    assert!(status == expected && body.contains(&format!("({key}). Ask in #ops")), "{key}: {status} {body}");
}

fn parts(reply: Reply) -> (u16, String) {
    (reply.status, reply.body)
}

#[tokio::test]
async fn each_limit_refuses_its_tenant_and_says_how_to_get_more() {
    let dir = scratch();
    let (file, mut nodes) = (
        dir.path().join("limits.yml"),
        cluster(dir.path(), 3, "", &["--tenants.limits-help=Ask in #ops"]).await,
    );
    std::fs::write(&file, LIMITS).expect("limits");
    for node in &nodes {
        until_equal(9.0, async || {
            node.api().metric(r#"koios_tenant_limit{limit="head_series_limit",tenant="head"}"#).await
        })
        .await;
    }
    for (tenant, status, key) in [
        ("bytes", 413, "size_bytes_limit"),
        ("series", 413, "series_limit"),
        ("samples", 413, "samples_limit"),
        ("burst", 413, "ingestion_burst_size"),
        ("head", 429, "head_series_limit"),
        ("global", 400, "max_global_series_per_user"),
        ("labels", 400, "max_label_names_per_series"),
        ("names", 400, "max_label_name_length"),
        ("values", 400, "max_label_value_length"),
    ] {
        assert_refused(parts(send(&nodes[0], tenant, Push::v1(load(10, 1.0))).await), status, key);
    }
    for (tenant, key) in
        [("reader", "max_fetched_series_per_query"), ("chunks", "max_fetched_chunk_bytes_per_query")]
    {
        write(&nodes[0], tenant, load(10, 1.0)).await;
        assert_refused(
            get(&nodes[1], &format!("{tenant}|free"), "/api/v1/query", &[("query", "sum(load)")]).await,
            422,
            key,
        );
        assert_refused(get(&nodes[1], tenant, "/federate", &[("match[]", "load")]).await, 422, key);
    }
    assert_eq!(vector(&nodes[1], "reader", "sum(load{n!='0'})").await.expect("a result"), ["{} 9"]);
    let long = [("query", "load"), ("start", "0"), ("end", "3601"), ("step", "60")];
    assert_refused(
        get(&nodes[1], "reader", "/api/v1/query_range", &long).await,
        400,
        "max_total_query_length",
    );
    let group = |name, rules| format!("name: {name}\nrules:\n{}", "- {record: a, expr: b}\n".repeat(rules));
    for tenant in ["free", "rules", "rules"] {
        assert_eq!(store_group(&nodes[0], tenant, &group("g", 1)).await.status, 202);
    }
    for (yaml, key) in [
        (group("h", 1), "ruler_max_rule_groups_per_tenant"),
        (group("g", 2), "ruler_max_rules_per_rule_group"),
    ] {
        assert_refused(parts(store_group(&nodes[0], "rules", &yaml).await), 400, key);
    }
    // The known series go on, through another node and after a crash, also while the file has a mistake.
    restart(&mut nodes, "-KILL").await;
    std::fs::write(&file, "overrides: {global: {max_global_series_per_user: many}}").expect("limits");
    until_equal(true, async || Ok(nodes[2].api().get("/cluster", &[]).await?.1.contains("overrides.global")))
        .await;
    let reversed = || Push::v1(load(10, 2.0).into_iter().rev().collect());
    until_equal(400, async || Ok(send(&nodes[2], "global", reversed()).await.status)).await;
    assert_eq!(vector(&nodes[1], "global", "sum(load)").await.expect("a result"), ["{} 8"]);
    std::fs::write(&file, "limits: {max_global_series_per_user: 10}").expect("limits");
    until_equal(204, async || Ok(send(&nodes[2], "global", reversed()).await.status)).await;
}

#[tokio::test]
async fn samples_that_one_node_admits_count_against_the_rate_on_others() {
    let dir = scratch();
    std::fs::write(dir.path().join("rate.yml"), "limits: {ingestion_rate: 1, ingestion_burst_size: 1000}")
        .expect("limits");
    let nodes =
        cluster(dir.path(), 2, "", &["--tenants.limits-file=rate.yml", "--tenants.limits-help=Ask in #ops"])
            .await;
    let counted = async |tenant| {
        nodes[1].api().metric(&format!("koios_tenant_burst_used_samples{{tenant=\"{tenant}\"}}")).await
    };
    let is_following = async || {
        send(&nodes[0], "first", Push::v1(load(2, 1.0))).await;
        Ok(counted("first").await? > 0.0)
    };
    until_equal(true, is_following).await;
    write(&nodes[0], "rate", load(900, 1.0)).await;
    until_equal(true, async || Ok(counted("rate").await? > 700.0)).await;
    let reply = send(&nodes[1], "rate", Push::v1(load(500, 1.0))).await;
    assert!(reply.retry_after > Some(100), "{reply:?}");
    assert_refused(parts(reply), 429, "ingestion_rate");
    write(&nodes[1], "other", load(500, 1.0)).await;
}
