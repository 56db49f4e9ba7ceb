//! Aggregations over recent samples between real processes. Each series counts once, and the result is the same whether
//! a query is evaluated where the data is (pushdown) or the series are fetched and merged, also while a node restarts.

use std::time::{Duration, Instant};

use koios_cluster_tests::api::now;
use koios_cluster_tests::exporter::{Behaviour, Exporter};
use koios_cluster_tests::push::{Push, ms, series};
use koios_cluster_tests::{Api, Node, NodeSpec, scratch, until};
use koios_proto::prometheus as v1;
use serde_json::Value;

const TIMEOUT: Duration = Duration::from_secs(40);
const TARGETS: usize = 5;
const SERIES: usize = 700;
const QUERIES: [&str; 12] = [
    "count(probe_value)",
    "count by (instance) (probe_value)",
    "sum(probe_value)",
    "sum by (instance) (rate(probe_value[10s]))",
    "avg(probe_value)",
    "max_over_time(sum(probe_value * 2)[4s:1s]) / scalar(count(timestamp(probe_value)))",
    "topk(7, probe_value)",
    "quantile(0.7, probe_value)",
    "max(up) + min(probe_value)",
    "sum(written)",
    "sum(count_over_time(written[5m]))",
    "topk(7, written)",
];

/// Results of an instant query and of a range query over the seconds before.
async fn ask(api: &Api, query: &str, at: f64) -> Result<(Value, Value), String> {
    let (start, end) = (format!("{:.3}", at - 6.0), format!("{at:.3}"));
    let params = [("query", query), ("start", &start), ("end", &end), ("step", "1")];
    Ok((api.query(query, at).await?, api.uncached().data("/api/v1/query_range", &params).await?))
}

/// Compares the results of the node with pushdown and the one without, at a time when both nodes see the same samples.
async fn compare(pushing: &Api, fetching: &Api, query: &str, at: f64) {
    let same = async || {
        let before = ask(fetching, query, at).await?;
        let pushed = ask(pushing, query, at).await?;
        let after = ask(fetching, query, at).await?;
        match (pushed == after, before == after) {
            (true, _) => Ok(()),
            (false, false) => Err("the samples changed".to_owned()),
            (false, true) => panic!("{query} at {at}:\n{pushed:?}\ninstead of\n{after:?}"),
        }
    };
    until("an answer about samples that stand still", TIMEOUT, same).await;
}

/// Pushes a sample for every `nth` series of the metric `written`.
async fn write(node: &Node, nth: usize, t: i64) {
    let one =
        |n: usize| series(&[("__name__", "written"), ("n", &n.to_string())], &[(t, (n % 9 + nth) as f64)]);
    let reply = Push::v1((0..SERIES).step_by(nth).map(one).collect()).to(node.spec.http()).await;
    assert_eq!(reply.map(|r| r.status), Ok(204));
}

/// The number of series whose chunks a query reads from heads and blocks, without those that are evaluated where they are.
async fn fetched(api: &Api, query: &str) -> Result<u64, String> {
    let data = api.uncached().data("/api/v1/query", &[("query", query), ("stats", "all")]).await?;
    let sources = data["stats"]["sources"].as_array().ok_or_else(|| format!("no sources in {data}"))?;
    Ok(sources.iter().filter(|s| s["kind"] != "pushdown").filter_map(|s| s["series"].as_u64()).sum())
}

/// Number of blocks that the nodes copied to each other.
async fn copies_made(nodes: &[Node]) -> Result<f64, String> {
    let mut made = 0.0;
    for node in nodes {
        made += node.api().metric("koios_block_copies_total").await?;
    }
    Ok(made)
}

/// Starts the other nodes when the first has samples, so that there is something to copy.
async fn start_after_first_scrape(specs: &[NodeSpec]) -> Vec<Node> {
    let first = specs[0].start();
    let api = first.api();
    until("a scrape of the first node", TIMEOUT, || api.number("count(probe_value)", now())).await;
    std::iter::once(first).chain(specs[1..].iter().map(NodeSpec::start)).collect()
}

/// After one of the targets has failed, so that its series become stale in both slots.
async fn check_failed_target(pushing: &Api, fetching: &Api) {
    let fewer = async || match pushing.number("count(probe_value)", now()).await? {
        n if n == ((TARGETS - 1) * SERIES) as f64 => Ok(()),
        n => Err(format!("{n} series")),
    };
    until("the series of a failed target are gone", TIMEOUT, fewer).await;
    compare(pushing, fetching, "sum(probe_value)", now() - 2.0).await;
    let is_pushed = async || {
        let before = pushing.metric("koios_query_pushdown_fragments_total").await?;
        pushing.number("sum(probe_value)", now()).await?;
        let after = pushing.metric("koios_query_pushdown_fragments_total").await?;
        if after > before { Ok(()) } else { Err("all copies were fetched".to_owned()) }
    };
    until("a sum is pushed down beside the failed target", TIMEOUT, is_pushed).await;
}

#[tokio::test]
async fn each_series_counts_once_while_a_node_restarts() {
    let dir = scratch();
    let mut targets = Vec::new();
    for i in 0..TARGETS {
        targets.push(Exporter::start(&format!("t{i}"), Behaviour::Series(SERIES)).await);
    }
    let list: Vec<String> = targets.iter().map(|t| format!("'{}'", t.addr)).collect();
    let mut specs: Vec<NodeSpec> = Vec::new();
    for (i, push_down) in [true, false, true].into_iter().enumerate() {
        let config = dir.path().join(format!("n{i}.yml"));
        let text = format!(
            "global: {{scrape_interval: 1s}}\nscrape_configs:\n- job_name: probes\n  static_configs: [{{targets: [{}]}}]\n\
             koios: {{query: {{push_down: {push_down}}}}}\n",
            list.join(", ")
        );
        std::fs::write(&config, text).expect("configuration");
        let spec = NodeSpec::new(&format!("n{i}"), dir.path()).config(&config);
        specs.push(if let Some(first) = specs.first() { spec.join(first) } else { spec });
    }
    let mut nodes = start_after_first_scrape(&specs).await;
    let (pushing, fetching) = (nodes[0].api(), nodes[1].api());
    let all = (TARGETS * SERIES) as f64;
    let counted = async || match pushing.number("count(probe_value)", now()).await? {
        n if n == all && pushing.metric("koios_query_pushdown_fragments_total").await? > 0.0 => Ok(()),
        n => Err(format!("{n} series")),
    };
    until("three ready nodes", TIMEOUT, || pushing.all_ready(3)).await;
    until("all series are counted where they are", TIMEOUT, counted).await;
    // The first node wrote what it had alone to blocks for another node. Its samples are still in the heads.
    let copied = async || match copies_made(&nodes).await? {
        0.0 => Err("no second copy yet".to_owned()),
        _ => Ok(()),
    };
    until("the first samples have a second copy", TIMEOUT, copied).await;
    let before = pushing.metric("koios_query_pushdown_fragments_total").await.expect("a metric");
    let grows = async || match pushing.number("count(probe_value)", now()).await? {
        n if pushing.metric("koios_query_pushdown_fragments_total").await? > before => {
            assert_eq!(n, all);
            Ok(())
        }
        _ => Err("chunks were fetched".to_owned()),
    };
    until("series are counted where they are beside copied blocks", Duration::from_secs(10), grows).await;
    write(&nodes[0], 1, ms() - 3000).await;
    for query in QUERIES {
        compare(&pushing, &fetching, query, now() - 2.0).await;
    }
    nodes[2].kill();
    // Its replicas miss a new sample and a late one.
    write(&nodes[0], 2, ms()).await;
    write(&nodes[0], 5, ms() - 60_000).await;
    let restarted = Instant::now();
    let mut again = None;
    while restarted.elapsed() < Duration::from_secs(12) {
        if again.is_none() && restarted.elapsed() > Duration::from_secs(4) {
            again = Some(specs[2].start());
        }
        // A complete result is correct, whichever nodes run. If data may be missing, there is no result.
        if let Ok(n) = pushing.number("count(probe_value)", now()).await {
            assert_eq!(n, all, "{:?} after the end of a node", restarted.elapsed());
        }
    }
    until("three ready nodes again", TIMEOUT, || pushing.all_ready(3)).await;
    for query in QUERIES {
        compare(&pushing, &fetching, query, now() - 2.0).await;
    }
    assert_eq!(fetching.metric("koios_query_pushdown_fragments_total").await, Ok(0.0));
    drop(targets.pop());
    check_failed_target(&pushing, &fetching).await;
}

#[tokio::test]
async fn a_late_sample_a_histogram_or_a_dead_node_does_not_fetch_all_copies() {
    let dir = scratch();
    // The first scrapes of a cluster would take several intervals to have two copies.
    let config = dir.path().join("koios.yml");
    std::fs::write(&config, "scrape_configs: []").expect("configuration");
    let spec = |name| NodeSpec::new(name, dir.path()).config(&config);
    let first = spec("n0");
    let specs = [spec("n1").join(&first), spec("n2").join(&first)];
    let mut nodes = [first.start(), specs[0].start(), specs[1].start()];
    let api = nodes[0].api();
    for node in &nodes {
        let api = node.api();
        until("three ready nodes", TIMEOUT, || api.all_ready(3)).await;
        until("all has two copies", TIMEOUT, || api.has_two_copies()).await;
    }
    let (t, all) = (ms(), SERIES as u64);
    let push = async |node: &Node, series| {
        let reply = Push::v1(vec![series]).to(node.spec.http()).await;
        assert_eq!(reply.map(|r| r.status), Ok(204));
    };
    // Waits until a query has this value and fetches the chunks of at most so many series. All copies are more.
    let expect = async |query: &str, value: f64, series: u64| {
        let is_so = async || match (api.number(query, now()).await?, fetched(&api, query).await?) {
            (got, fetched) if got == value && fetched <= series => Ok(()),
            got => Err(format!("{got:?} instead of {value} and {series}")),
        };
        until(query, TIMEOUT, is_so).await;
    };
    write(&nodes[0], 1, t).await;
    let count = Some(v1::histogram::Count::CountFloat(0.0));
    let histogram = v1::Histogram { count, sum: 6.0, timestamp: t, ..v1::Histogram::default() };
    let labels = [("__name__", "written"), ("n", "histogram")];
    push(&nodes[0], v1::TimeSeries { histograms: vec![histogram], ..series(&labels, &[]) }).await;
    let samples = "sum(count_over_time(written[5m]))";
    expect(samples, all as f64 + 1.0, all + 1).await;
    expect("count(written > bool on (n) written offset 1ms)", all as f64, 2 * (all + 1)).await;

    nodes[2].kill();
    push(&nodes[0], series(&[("__name__", "written"), ("n", "5")], &[(t - 1000, 1.0)])).await;
    expect(samples, all as f64 + 2.0, all + 1).await;
    let _again = specs[1].start();
    until("three ready nodes again", TIMEOUT, || api.all_ready(3)).await;
    // This node reads its own head, and gets the one copy that lacks the late sample.
    expect(samples, all as f64 + 2.0, all + 2).await;
    expect("histogram_sum(sum by (n) (written))", 6.0, all + 1).await;
}

#[tokio::test]
async fn the_copies_of_scraped_series_are_compared_by_target() {
    const MANY: usize = 30;
    const EACH: usize = 150;
    let (dir, mut targets) = (scratch(), Vec::new());
    for i in 0..MANY {
        targets.push(Exporter::start(&format!("t{i}"), Behaviour::Series(EACH)).await);
    }
    let list = Vec::from_iter(targets.iter().map(|t| format!("'{}'", t.addr))).join(", ");
    let config = dir.path().join("koios.yml");
    let job = format!("{{job_name: probes, scrape_interval: 2s, static_configs: [{{targets: [{list}]}}]}}");
    std::fs::write(&config, format!("scrape_configs: [{job}]")).expect("configuration");
    let spec = |name| NodeSpec::new(name, dir.path()).config(&config);
    let first = spec("n0");
    let nodes = [first.start(), spec("n1").join(&first).start(), spec("n2").join(&first).start()];
    let (api, peer) = (nodes[0].api(), nodes[1].api());
    let sent = || peer.metric("koios_peer_bytes_total{direction=\"sent\"}");
    let (query, all) = ("sum(count_over_time(probe_value[4s]))", (MANY * EACH) as f64);
    // A list of the peer's copies would take about 11 bytes for each series.
    let is_cheap = async || {
        let before = sent().await?;
        let value = api.number(query, now() - 2.0).await?;
        match sent().await? - before {
            bytes if value == 2.0 * all && bytes < 2.0 * all => Ok(()),
            bytes => Err(format!("{value} for {bytes} bytes")),
        }
    };
    until("three ready nodes", TIMEOUT, || api.all_ready(3)).await;
    until("each series counts once without a list of all", TIMEOUT, is_cheap).await;
    let with_listed = r#"count(last_over_time({__name__=~"up|probe_value"}[20s]))"#;
    assert_eq!(api.number(with_listed, now() - 2.0).await, Ok(all + MANY as f64));
}
