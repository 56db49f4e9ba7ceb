//! Blocks of tenants: from the head, from the WAL of a lost node, as second copies, merged, expired, and of other producers.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use koios_block::{Block, BlockMeta, list_blocks};
use koios_cluster_tests::binary::koios;
use koios_cluster_tests::exporter::Behaviour;
use koios_cluster_tests::push::{ms, named};
use koios_cluster_tests::test_blocks::{START_MS, samples, write_block, write_foreign_block};
use koios_cluster_tests::wait::until_equal;
use koios_cluster_tests::{Exporter, Node, scratch};
use koios_model::Labels;

use super::{DEFAULT, cluster, get, plain_spec, shared_bucket, vector, write};

const TENANTS: [(&str, f64); 3] = [("ochre", 1.0), ("violet", 10.0), (DEFAULT, 100.0)];
const SUM: &str = "sum(sum_over_time(load[1h]))";

/// The highest level of the blocks with each `tenant_id`. Checks that they have the series of no other tenant.
/// Returns an error if a block is deleted while it is read.
fn levels(bucket: &Path) -> Result<BTreeMap<String, u32>, String> {
    let mut levels = BTreeMap::new();
    for dir in list_blocks(bucket).map_err(|e| e.to_string())?.into_iter().map(|entry| entry.path) {
        let Ok(meta) = BlockMeta::read(&dir) else { continue };
        let all = Block::open(&dir).and_then(|block| block.select(&[], i64::MIN, i64::MAX));
        let all = all.map_err(|why| {
            // A deletion begins with meta.json, or renames the directory.
            assert!(!dir.join("meta.json").exists(), "{} is damaged: {why}", dir.display());
            format!("{} was deleted", dir.display())
        })?;
        let tenant = meta.external_labels().remove("tenant_id").unwrap_or_default();
        for series in all {
            assert_eq!(series.labels.value("__koios_tenant__"), tenant, "{}", dir.display());
        }
        let level = levels.entry(tenant).or_insert(0);
        *level = meta.compaction.level.max(*level);
    }
    Ok(levels)
}

async fn until_sums(node: &Node, samples: f64) {
    for (tenant, value) in TENANTS {
        until_equal([format!("{{}} {}", value * samples)], async || vector(node, tenant, SUM).await).await;
    }
}

#[tokio::test]
async fn blocks_are_merged_and_expire_for_each_tenant() {
    let run = async |is_shared: bool| {
        let dir = scratch();
        let (flag, bucket) =
            (shared_bucket(dir.path()), dir.path().join(if is_shared { "shared" } else { "n0/bucket" }));
        let config = "koios: {storage: {retention: 30d, block_range: 2s, out_of_order_window: 5m}, query: {timeout: 5s}, compact: {delete_delay: 1s, lease: 5s}}";
        let nodes = cluster(dir.path(), 1, config, &Vec::from_iter(is_shared.then_some(&*flag))).await;
        let start = ms() - 600_000;
        for (tenant, value) in TENANTS {
            write(
                &nodes[0],
                tenant,
                vec![named("load", &Vec::from_iter((0..9).map(|k| (start + 2000 * k, value))))],
            )
            .await;
        }
        write(&nodes[0], DEFAULT, vec![named("later", &[(ms(), 0.0)])]).await;
        until_equal([true; 3], async || {
            Ok(Vec::from_iter(levels(&bucket)?.values().map(|level| *level > 1)))
        })
        .await;
        until_sums(&nodes[0], 9.0).await;
        std::fs::write(
            dir.path().join("limits.yml"),
            "overrides: {violet: {compactor_blocks_retention_period: 1m}}",
        )
        .expect("limits");
        until_equal(["", "ochre"], async || Ok(Vec::from_iter(levels(&bucket)?.into_keys()))).await;
        until_equal(["{} 909"], async || vector(&nodes[0], "ochre|violet|default-tenant", SUM).await).await;

        // The shorter retention was a mistake. The undo fails until the node has read the file.
        std::fs::write(dir.path().join("limits.yml"), "").expect("limits");
        until_equal(true, async || {
            let mut undo = std::process::Command::new(koios());
            undo.args(["cluster", "undo", "retention", &format!("--url={}", nodes[0].spec.http())]);
            let out = undo.output().map_err(|e| e.to_string())?;
            out.status.success().then_some(true).ok_or_else(|| format!("{out:?}"))
        })
        .await;
        until_sums(&nodes[0], 9.0).await;
    };
    tokio::join!(run(false), run(true));
}

#[tokio::test]
#[cfg_attr(not(debug_assertions), ignore = "needs a debug build")]
async fn second_copies_and_recovered_wals_keep_tenants_apart() {
    let run = async |is_shared: bool| {
        let dir = scratch();
        let (flag, bucket) =
            (shared_bucket(dir.path()), dir.path().join(if is_shared { "shared" } else { "peer/bucket" }));
        // The first node is killed before it has said that its data has a copy.
        let config = "koios: {storage: {wal_archive: always, wal_archive_interval: 200ms}, query: {partial_response: true}}";
        let mut first =
            cluster(dir.path(), 1, config, &Vec::from_iter(is_shared.then_some(&*flag))).await.remove(0);
        for (tenant, value) in TENANTS {
            write(&first, tenant, vec![named("load", &[(ms() - 60_000, value)])]).await;
        }
        let mut peer = plain_spec("peer", dir.path(), config);
        peer.args.clone_from(&first.spec.args);
        let peer = peer.join(&first.spec).start_with(&[("KOIOS_ADOPT_AFTER_MS", "1500".to_owned())]);
        peer.ready().await;
        if is_shared {
            first.api().until_archived(Duration::from_secs(60)).await;
        } else {
            until_equal(3, async || Ok(levels(&bucket)?.len())).await;
        }
        first.kill();
        until_sums(&peer, 1.0).await;
        until_equal(["", "ochre", "violet"], async || Ok(Vec::from_iter(levels(&bucket)?.into_keys()))).await;
    };
    tokio::join!(run(false), run(true));
}

#[tokio::test]
async fn earlier_and_scraped_data_is_the_default_tenants_and_that_of_thanos_goes_by_tenant_id() {
    let dir = scratch();
    let page = b"HTTP/1.0 200 OK\r\nContent-Type: text/plain; version=0.0.4\r\n\r\nload{__koios_tenant__=\"ochre\"} 5\n";
    let target = Exporter::start("t", Behaviour::Raw(page.to_vec())).await;
    let config =
        format!("scrape_configs: [{{job_name: t, static_configs: [{{targets: ['{}']}}]}}]", target.addr);
    let old = (Labels::from_pairs([("__name__", "old")]), samples(1, |_| 7.0));
    write_foreign_block(&dir.path().join("shared"), &[("tenant_id", "violet")], [old]);
    let mut before = plain_spec("n0", dir.path(), &config).arg(shared_bucket(dir.path())).start();
    before.ready().await;
    write(&before, "ochre", vec![named("load", &[(ms(), 1.0)])]).await;
    before.kill();
    let node = before.spec.clone().arg("--tenants.enabled").start();
    node.ready().await;
    let endpoint = format!("--endpoint=127.0.0.1:{}", node.spec.ports[1]);
    let querier = plain_spec("q", dir.path(), "")
        .arg("--query.enforce-tenancy")
        .arg("--cluster.name=other")
        .arg(endpoint)
        .start();
    querier.ready().await;
    write(&node, "ochre", vec![named("load", &[(ms(), 20.0)])]).await;
    let query = format!("sum(load or old @ {})", START_MS / 1000);
    for node in [&node, &querier] {
        for (tenant, sum) in
            [(DEFAULT, "{} 6"), ("violet", "{} 7"), ("ochre", "{} 20"), ("ochre|violet", "{} 27")]
        {
            until_equal([sum], async || vector(node, tenant, &query).await).await;
        }
    }
}

/// A stored block may have the series of several tenants.
#[tokio::test]
async fn pushdown_reads_only_the_tenants_series_of_a_mixed_block() {
    let dir = scratch();
    let series = TENANTS.map(|(tenant, value)| {
        let mark = if tenant == DEFAULT { "" } else { tenant };
        (Labels::from_pairs([("__name__", "load"), ("__koios_tenant__", mark)]), samples(400, |_| value))
    });
    // Few series would not be pushed down.
    let many = |(labels, samples): (Labels, koios_model::SampleColumns)| {
        (1000..2100).map(move |n| (labels.with("n", &n.to_string()), samples.clone()))
    };
    write_block(&dir.path().join("shared"), series.into_iter().flat_map(many));
    let nodes = cluster(dir.path(), 2, "", &[&shared_bucket(dir.path())]).await;
    let (api, time) = (nodes[0].api(), (START_MS / 1000 + 3600).to_string());
    for (tenant, value) in TENANTS {
        let is_pushed = async || {
            let before = api.metric("koios_query_pushdown_fragments_total").await?;
            let params = [("query", "avg without (n) (load)"), ("time", time.as_str())];
            let (_, body) = get(&nodes[0], tenant, "/api/v1/query", &params).await;
            assert!(body.contains(&format!(r#"[{{"metric":{{}},"value":[{time},"{value}"]}}]"#)), "{body}");
            Ok(api.metric("koios_query_pushdown_fragments_total").await? > before)
        };
        until_equal(true, is_pushed).await;
    }
}
