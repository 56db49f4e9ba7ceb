//! The series of the conformance scripts, spread at random over sites, replicas of a site, a shared bucket, an endpoint that
//! sends chunks and the asked node itself. Their queries must give the bits of one node that has all.
//!
//! `KOIOS_SITES_SEED` chooses the spread. `THANOS` names a program for that endpoint, which is a Koios node otherwise.

use std::collections::{BTreeMap, BTreeSet};

use koios_cluster_tests::push::ms;
use koios_cluster_tests::test_blocks::write_block_of;
use koios_cluster_tests::wait::until_equal;
use koios_cluster_tests::{all_cases, free_ports, peers, report_share, scratch};
use koios_proto::prometheus as v1;

use super::sites::{asking, site};
use super::*;

/// Minutes with a sample. The first half of those of `eu` and `us` is in the bucket.
const MINUTES: i64 = 20;
/// `old` is only in the bucket, `pair` has two replicas, and the last one is the asked node.
const REGIONS: [&str; 6] = ["eu", "us", "pair", "old", "thanos", ""];

/// The labels at the start of a line that loads a series.
fn labels_of(line: &str) -> Option<Labels> {
    line.match_indices([' ', '\t'])
        .find_map(|(end, _)| koios_promql::promqltest::read_metric(&line[..end]).ok())
}

/// The series, each with whether it has histograms, and the queries.
fn read_scripts() -> (BTreeMap<Labels, bool>, BTreeSet<String>) {
    let (mut all, mut queries, mut is_loading) = (BTreeMap::new(), BTreeSet::new(), false);
    for file in std::fs::read_dir(koios_testing::shared("conformance/promql"))
        .unwrap()
        .map(|entry| entry.unwrap().path())
    {
        for line in std::fs::read_to_string(file).unwrap().lines().map(str::trim) {
            if line.starts_with("eval") {
                let words = if line.contains(" instant ") { 4 } else { 8 };
                queries.extend(line.splitn(words + 1, ' ').nth(words).map(str::to_owned));
            } else if is_loading && let Some(labels) = labels_of(line) {
                *all.entry(labels.without(&["region", "replica"])).or_insert(false) |= line.contains("{{");
            }
            is_loading = line.starts_with("load") || (is_loading && !line.is_empty());
        }
    }
    all.retain(|labels, _| !labels.metric_name().is_empty());
    (all, queries)
}

struct Placed {
    labels: Labels,
    region: &'static str,
    has_histograms: bool,
    samples: Vec<(i64, f64)>,
}

impl Placed {
    fn new(labels: Labels, has_histograms: bool, seed: u64, t: i64) -> Self {
        let hash = |labels: &Labels| {
            xxhash_rust::xxh3::xxh3_64_with_seed(labels.to_string().as_bytes(), seed) as usize
        };
        // So that joins and classic histograms have results.
        let region = REGIONS[hash(&labels.without(&[if labels.len() > 2 { "__name__" } else { "" }, "le"]))
            % if has_histograms { 3 } else { 6 }];
        let samples = (0..MINUTES)
            .map(|k| (t + k * MINUTE, (k * (hash(&labels) % 5) as i64 + k * k / 9) as f64 / 7.0))
            .collect();
        Self { labels, region, has_histograms, samples }
    }

    /// How many of the first samples are in a block.
    fn in_block(&self) -> usize {
        match self.region {
            "old" | "thanos" => self.samples.len(),
            "eu" | "us" if !self.has_histograms => self.samples.len() / 2,
            _ => 0,
        }
    }

    fn pushed(&self, region: &str, from: usize) -> v1::TimeSeries {
        let mut one =
            series(&Vec::from_iter(self.labels.with("region", region).iter()), &self.samples[from..]);
        let histogram = |sample: v1::Sample| v1::Histogram {
            count: Some(v1::histogram::Count::CountFloat(2.0 * sample.value + 2.0)),
            zero_count: Some(v1::histogram::ZeroCount::ZeroCountFloat(0.0)),
            positive_spans: vec![v1::BucketSpan { offset: 0, length: 2 }],
            positive_counts: vec![sample.value + 1.0; 2],
            sum: sample.value / 3.0,
            timestamp: sample.timestamp,
            ..Default::default()
        };
        if self.has_histograms {
            one.histograms = one.samples.drain(..).map(histogram).collect();
        }
        one
    }
}

async fn send(node: &Node, all: impl Iterator<Item = v1::TimeSeries>) {
    node.ready().await;
    let reply = Push::v1(all.collect()).to(node.spec.http()).await.unwrap();
    assert_eq!(reply.status, 204, "{reply:?}");
}

fn write_blocks(root: &Path, all: &[Placed], t: i64) {
    for (n, region) in (0..).zip(["eu", "us", "old", "thanos"]) {
        let own = Vec::from_iter(all.iter().filter(|one| one.region == region && one.in_block() > 0));
        let stored = own.iter().map(|one| {
            let mut columns = SampleColumns::default();
            one.samples[..one.in_block()].iter().for_each(|(t, v)| columns.push(*t, *v));
            (one.labels.clone(), columns)
        });
        let (dir, source) = if region == "thanos" { ("thanos/store", "sidecar") } else { ("store", "koios") };
        let range = (t - n, t + own[0].in_block() as i64 * MINUTE);
        write_block_of(&root.join(dir), range, (source, &[("region", region), ("replica", "0")]), stored);
    }
}

/// Starts the endpoint that sends chunks. Returns its port.
fn start_store(root: &Path) -> (u16, (Option<peers::PeerProcess>, Option<Node>)) {
    let store = on_bucket(site("chunks", root, "", "query: {push_down: false}"), &root.join("thanos"));
    let (port, [http]) = (store.ports[1], free_ports());
    let thanos = std::env::var("THANOS").ok().map(|program| {
        let flags = format!(
            "store --grpc-address=127.0.0.1:{port} --http-address=127.0.0.1:{http} --data-dir={}",
            store.dir.display()
        );
        peers::start(
            &program,
            http,
            &Vec::from_iter(flags.split(' ').map(str::to_owned).chain(store.args.last().cloned())),
        )
    });
    let node = thanos.is_none().then(|| store.start());
    (port, (thanos, node))
}

/// An instant query at `until`, and a range query up to there.
async fn answers(node: &Node, query: &str, until: i64) -> [Value; 2] {
    let panel = Panel(query, until - 14 * MINUTE, until, 2 * MINUTE);
    [
        panel.send(node, &format!("query?time={}", until / 1000), &[]).await.unwrap(),
        panel.ask(node, &NO_STORE).await,
    ]
}

/// Labels, time and value of each point of a range query.
fn points(answer: &Value) -> std::collections::BTreeSet<String> {
    let list = |value: &Value| value.as_array().cloned().unwrap_or_default();
    let of_series = |series: Value| {
        let all = [list(&series["values"]), list(&series["histograms"])].concat();
        all.into_iter().map(move |point| format!("{} {point}", series["metric"]))
    };
    list(&answer["data"]["result"]).into_iter().flat_map(of_series).collect()
}

#[tokio::test]
#[ignore = "needs ../shared"]
async fn all_queries_give_the_bits_of_one_node_and_warn_of_a_lost_site() {
    let seed = std::env::var("KOIOS_SITES_SEED").map_or(1, |seed| seed.parse().unwrap());
    let (dir, t, (series, queries)) =
        (scratch(), ms() / MINUTE * MINUTE - (MINUTES + 1) * MINUTE, read_scripts());
    let (root, end) = (dir.path(), t + (MINUTES - 1) * MINUTE);
    let all = Vec::from_iter(
        series.into_iter().map(|(labels, has_histograms)| Placed::new(labels, has_histograms, seed, t)),
    );
    write_blocks(root, &all, t);
    let own = |region: &'static str| {
        all.iter().filter(move |one| one.region == region).map(|one| one.pushed("", one.in_block()))
    };
    let whole = spec("whole", root, "").start();
    let [a, b] = ["a", "b"].map(|name| site(name, root, &format!("region: pair, copy: {name}"), "").start());
    let eu = started(&on_bucket(site("eu", root, "region: eu", ""), root)).await;
    let mut us = on_bucket(site("us", root, "region: us", ""), root).start();
    let (port, _processes) = start_store(root);
    send(&whole, all.iter().map(|one| one.pushed(one.region, 0))).await;
    for (node, region) in [(&eu, "eu"), (&us, "us"), (&a, "pair"), (&b, "pair")] {
        send(node, own(region)).await;
    }
    let top = asking(site("top", root, "view: global", ""), &[&eu, &us, &a, &b])
        .arg(format!("--endpoint-strict=127.0.0.1:{port}"));
    let top = top.arg("--query.replica-label=copy").arg("--query.replica-label=replica");
    let top = if seed % 2 == 1 { on_bucket(top, root) } else { top }.start();
    send(&top, own("")).await;
    let count = async |at: i64| top.api().number("count({__name__=~'.+'})", (at / 1000) as f64).await;
    for at in [t, end] {
        until_equal(all.len() as f64, async || count(at).await).await;
    }
    let stats = Panel("count({__name__=~'.+'})", t, end, MINUTE).stats(&top).await;
    let sites = stats["sources"].as_array().unwrap().iter().filter(|source| source["kind"] == "site");
    assert!(sites.count() == 4 && stats["fallbacks"].is_null(), "{stats}");

    let (chosen, mut with_results) =
        (Vec::from_iter(queries.iter().step_by(if all_cases() { 1 } else { 6 })), Vec::new());
    report_share(chosen.len(), queries.len(), "queries over sites");
    for query in &chosen {
        let (got, wanted) = (answers(&top, query, end).await, answers(&whole, query, end).await);
        for (got, wanted) in got.iter().zip(&wanted) {
            assert_eq!(
                (&got["data"], &got["error"]),
                (&wanted["data"], &wanted["error"]),
                "seed {seed}: {query}"
            );
        }
        with_results.extend(wanted[1]["data"]["result"][0].is_object().then_some((query, wanted)));
    }
    assert!(with_results.len() > chosen.len() / 2, "{} of {}", with_results.len(), chosen.len());

    us.kill();
    let in_blocks = all.iter().filter(|one| one.region != "us" || one.in_block() > 0).count();
    let path = format!("query?partial_response=true&time={}", t / 1000);
    let left = Panel("count({__name__=~'.+'})", t, t, MINUTE).send(&top, &path, &[]).await.unwrap();
    assert_eq!(left["data"]["result"][0]["value"][1], in_blocks.to_string(), "{left}");
    let mut warned = 0;
    for (query, [_, wanted]) in &with_results {
        let [_, got] = answers(&top, query, end).await;
        let is_named = got.to_string().contains("site region=us");
        assert!(
            is_named || got["data"] == wanted["data"] || got["error"].is_string(),
            "seed {seed}: {query}: {got}"
        );
        let whole = points(wanted);
        assert!(wanted["error"].is_string() || points(&got).is_subset(&whole), "seed {seed}: {query}: {got}");
        warned += usize::from(is_named);
    }
    assert!(warned > with_results.len() / 2, "{warned} of {}", with_results.len());
}
