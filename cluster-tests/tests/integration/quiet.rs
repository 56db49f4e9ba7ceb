//! Nodes call only a few peers, and one of them lists the bucket. Each still learns what all others know.

use std::time::Duration;

use koios_cluster_tests::api::now;
use koios_cluster_tests::netns::lab::all_ready;
use koios_cluster_tests::push::{Push, ms, named};
use koios_cluster_tests::test_blocks::{START_MS, samples, write_block_at};
use koios_cluster_tests::wait::until_equal;
use koios_cluster_tests::{Node, NodeSpec, scratch, until};
use koios_model::Labels;

const TIMEOUT: Duration = Duration::from_secs(120);

/// Starts nodes that scrape nothing, with the flags that `flags` gives for the number of each.
async fn cluster(dir: &std::path::Path, count: usize, flags: impl Fn(usize) -> Vec<String>) -> Vec<Node> {
    let config = dir.join("config.yml");
    std::fs::write(&config, "global: {evaluation_interval: 1s}\nscrape_configs: [{job_name: none}]").unwrap();
    let spec =
        |n| flags(n).into_iter().fold(NodeSpec::new(&format!("n{n}"), dir).config(&config), NodeSpec::arg);
    let first = spec(0);
    let nodes =
        Vec::from_iter([first.start()].into_iter().chain((1..count).map(|n| spec(n).join(&first).start())));
    all_ready(&nodes).await;
    nodes
}

async fn of_each(nodes: &[Node], metric: &str) -> Result<Vec<f64>, String> {
    let mut values = Vec::new();
    for node in nodes {
        values.push(node.api().metric(metric).await?);
    }
    Ok(values)
}

/// The node that has listed the bucket twice while no other one has.
async fn lister(nodes: &[Node]) -> Result<usize, String> {
    const LISTINGS: &str = "prometheus_tsdb_reloads_total";
    let before = of_each(nodes, LISTINGS).await?;
    let grown = until("two listings", TIMEOUT, || async {
        let grown = Vec::from_iter(of_each(nodes, LISTINGS).await?.iter().zip(&before).map(|(a, b)| a - b));
        if grown.iter().any(|n| *n >= 2.0) { Ok(grown) } else { Err(format!("{grown:?}")) }
    })
    .await;
    match Vec::from_iter((0..nodes.len()).filter(|n| grown[*n] > 0.0))[..] {
        [only] => Ok(only),
        _ => Err(format!("{grown:?}")),
    }
}

#[tokio::test]
async fn one_node_lists_the_bucket_for_all_and_another_takes_over() {
    let dir = scratch();
    let (bucket, made) = (dir.path().join("shared"), dir.path().join("made"));
    let flag = format!("--objstore.config={{type: FILESYSTEM, config: {{directory: {}}}}}", bucket.display());
    let mut nodes = cluster(dir.path(), 4, |_| vec![flag.clone()]).await;
    let put_block = |n: i64| {
        let series = [(Labels::from_pairs([("__name__", "old")]), samples(10, |_| 1.0))];
        write_block_at(&made, (START_MS - n, START_MS + 7_200_000), series);
        let block = std::fs::read_dir(&made).unwrap().next().unwrap().unwrap();
        std::fs::rename(block.path(), bucket.join(block.file_name())).unwrap();
    };
    put_block(0);
    let first = until("one lister", TIMEOUT, || lister(&nodes)).await;
    until_equal([1.0; 4], async || of_each(&nodes, "koios_bucket_blocks").await).await;
    nodes.remove(first).kill();
    put_block(1);
    until_equal([2.0; 3], async || of_each(&nodes, "koios_bucket_blocks").await).await;
}

#[tokio::test]
async fn problems_usage_and_the_progress_of_rules_reach_all_of_six_nodes() {
    let dir = scratch();
    std::fs::write(dir.path().join("rate.yml"), "limits: {ingestion_rate: 1, ingestion_burst_size: 1000}")
        .unwrap();
    std::fs::write(
        dir.path().join("rules.yml"),
        "groups: [{name: g, rules: [{record: clock, expr: time()}]}]",
    )
    .unwrap();
    let flags = |n| {
        let own = if n == 5 { "--rule-file=absent.yml" } else { "--rule-file=rules.yml" };
        Vec::from(["--tenants.enabled", "--tenants.limits-file=rate.yml", own].map(str::to_owned))
    };
    let mut nodes = cluster(dir.path(), 6, flags).await;
    let push = async |count: i64| {
        let mut request = Push::v1(vec![named("load", &Vec::from_iter((0..count).map(|n| (ms() + n, 1.0))))]);
        request.headers.push(("X-Scope-OrgID", "shop"));
        request.to(nodes[0].spec.http()).await
    };
    let used = async || of_each(&nodes, "koios_tenant_burst_used_samples{tenant=\"shop\"}").await;
    until("all nodes follow the usage", TIMEOUT, || async { push(1).await.and(used().await) }).await;
    push(500).await.unwrap();
    until_equal(true, async || Ok(used().await?.iter().all(|used| *used > 350.0))).await;
    for node in &nodes {
        until_equal(true, async || {
            Ok(node.api().get("/cluster", &[]).await?.1.contains("no rule file matches"))
        })
        .await;
    }

    let owner = until("one owner", TIMEOUT, || async {
        let mut owners = Vec::new();
        for (n, node) in nodes.iter().enumerate() {
            node.api().has_two_copies().await?;
            let metrics = node.api().metrics().await?;
            let runs =
                metrics.iter().filter(|(name, _)| name.starts_with("prometheus_rule_group_iterations_total"));
            owners.extend(runs.map(|(_, iterations)| (n, *iterations)));
        }
        if let [(n, 8.0..)] = owners[..] { Ok(n) } else { Err(format!("{owners:?}")) }
    })
    .await;
    let killed = now();
    nodes.remove(owner).kill();
    let api = nodes[0].api().uncached();
    until_equal(20.0, async || api.number("count_over_time(clock[20s])", killed + 15.0).await).await;
}
