//! One node asks a target and two store that response: through failures and handovers, none is missing, mixed or changed.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use koios_cluster_tests::api::now;
use koios_cluster_tests::exporter::Behaviour;
use koios_cluster_tests::netns::lab::{self, Lab};
use koios_cluster_tests::netns::{Cut, Link};
use koios_cluster_tests::wait::until_equal;
use koios_cluster_tests::{Api, Exporter, Node, NodeSpec, scratch, until};

const TIMEOUT: Duration = Duration::from_secs(120);
const TARGETS: usize = 12;
/// Long enough that a busy machine leaves out no scrape.
const INTERVAL_MS: i64 = 3_000;
/// A scrape of this age is stored or lost, seconds.
const SETTLED_S: f64 = 6.0;

/// For each target, the times of its scrapes in milliseconds, and the numbers of their responses.
type Scrapes = BTreeMap<String, Vec<(i64, i64)>>;

/// The targets, and their job.
async fn targets(at: SocketAddr) -> (Vec<Exporter>, String) {
    targets_with(at, &Behaviour::Series(2), INTERVAL_MS).await
}

async fn targets_with(at: SocketAddr, behaviour: &Behaviour, interval_ms: i64) -> (Vec<Exporter>, String) {
    let mut targets = Vec::new();
    for n in 0..TARGETS {
        targets.push(Exporter::start_at(at, &format!("t{n}"), behaviour.clone()).await);
    }
    let addresses = Vec::from_iter(targets.iter().map(|target| target.addr.to_string()));
    let times = format!("scrape_interval: {interval_ms}ms, scrape_timeout: {interval_ms}ms");
    (targets, format!("{{job_name: probe, {times}, static_configs: [{{targets: {addresses:?}}}]}}"))
}

/// The scrapes between two times in seconds. Panics if one has values of two responses, or if one is missing.
async fn scrapes(api: &Api, from: f64, until: f64) -> Result<Scrapes, String> {
    let range_ms = ((until - from) * 1000.0) as i64;
    let data = api.query(&format!("probe_value[{range_ms}ms]"), until).await?;
    let mut all = Scrapes::new();
    for series in data["result"].as_array().ok_or("no matrix")? {
        let sample = |sample: &serde_json::Value| {
            Some(((sample[0].as_f64()? * 1000.0).round() as i64, sample[1].as_str()?.parse().ok()?))
        };
        let samples = series["values"].as_array().into_iter().flatten().map(sample);
        let samples = Option::<Vec<(i64, i64)>>::from_iter(samples).ok_or("no samples")?;
        let target = series["metric"]["target"].to_string();
        assert!(samples.len() as i64 >= range_ms / INTERVAL_MS, "{target} from {from}: {samples:?}");
        for pair in samples.windows(2) {
            assert!(pair[1].0 - pair[0].0 == INTERVAL_MS && pair[1].1 > pair[0].1, "{target}: {samples:?}");
        }
        assert_eq!(*all.entry(target).or_insert(samples.clone()), samples, "the series of one page");
    }
    assert_eq!(all.len(), TARGETS);
    Ok(all)
}

/// Waits until each target has got exactly one request in each of three intervals after now. Returns their end.
async fn asked_once(api: &Api) -> f64 {
    let begun = now();
    until("one request in each interval", TIMEOUT, || async {
        let end = now() - SETTLED_S;
        let start = end - 3.0 * INTERVAL_MS as f64 / 1000.0;
        if start < begun {
            return Err("too early".to_owned());
        }
        let all = scrapes(api, start, end).await?;
        let is_once = all.values().flat_map(|of| of.windows(2)).all(|pair| pair[1].1 == pair[0].1 + 1);
        if is_once { Ok(end) } else { Err(format!("{all:?}")) }
    })
    .await
}

async fn settle(nodes: &[Node]) {
    lab::all_ready(nodes).await;
    for api in nodes.iter().map(Node::api) {
        until("everything has two copies", TIMEOUT, || api.has_two_copies()).await;
    }
}

async fn all_have(nodes: &[Node], (from, to): (f64, f64), expected: &Scrapes) {
    for api in nodes.iter().map(Node::api) {
        assert_eq!(until("a whole answer", TIMEOUT, || scrapes(&api, from, to)).await, *expected);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn each_interval_has_one_response_through_a_kill_a_rolling_restart_and_a_join() {
    let dir = scratch();
    let (_targets, job) = targets(([127, 0, 0, 1], 0).into()).await;
    let file = dir.path().join("koios.yml");
    std::fs::write(&file, format!("scrape_configs: [{job}]")).unwrap();
    let first = NodeSpec::new("n0", dir.path()).config(&file);
    let joining = |name| NodeSpec::new(name, dir.path()).config(&file).join(&first);
    let mut nodes = vec![first.start(), joining("n1").start(), joining("n2").start()];
    settle(&nodes).await;
    let api = nodes[0].api();
    let begun = now();
    let calm = (begun, asked_once(&api).await);
    let before = scrapes(&api, calm.0, calm.1).await.unwrap();
    let replicas = [("query", "count by (replica) (probe_value)"), ("dedup", "false")];
    let replicas = api.data("/api/v1/query", &replicas).await.unwrap();
    assert_eq!(replicas["result"][0]["metric"]["replica"], "0", "{replicas}");

    nodes[2].kill();
    let killed = now();
    let without = (killed, asked_once(&api).await);
    for node in &nodes[..2] {
        assert_eq!(node.api().metric("koios_scrape_target_replicas").await, Ok(TARGETS as f64));
    }
    let meanwhile = scrapes(&api, without.0, without.1).await.unwrap();
    nodes[2] = nodes[2].spec.start();
    for n in [1, 0, 2] {
        settle(&nodes).await;
        nodes[n].terminate();
        assert!(nodes[n].wait(TIMEOUT).is_some_and(|status| status.success()));
        all_have(&nodes[(n + 1) % 3..][..1], without, &meanwhile).await;
        nodes[n] = nodes[n].spec.start();
    }
    nodes.push(joining("n3").start());
    settle(&nodes).await;

    let whole = (begun, asked_once(&api).await);
    all_have(&nodes, whole, &scrapes(&api, whole.0, whole.1).await.unwrap()).await;
    all_have(&nodes, calm, &before).await;
}

/// Starts nodes whose targets replace their only series with each scrape.
async fn with_changing_targets(dir: &Path, count: usize) -> (Vec<Exporter>, Vec<Node>) {
    let (targets, job) = targets_with(([127, 0, 0, 1], 0).into(), &Behaviour::Changing, 10_000).await;
    let file = dir.join("koios.yml");
    std::fs::write(&file, format!("scrape_configs: [{job}]")).unwrap();
    let first = NodeSpec::new("n0", dir).config(&file);
    let mut nodes = vec![first.start()];
    nodes.extend((1..count).map(|n| NodeSpec::new(&format!("n{n}"), dir).config(&file).join(&first).start()));
    settle(&nodes).await;
    two_more_scrapes(&targets).await;
    assert_each_series_has_ended(&nodes[0].api(), now()).await;
    (targets, nodes)
}

async fn two_more_scrapes(targets: &[Exporter]) {
    for (target, before) in Vec::from_iter(targets.iter().map(|target| (target, target.scrapes()))) {
        until_equal(true, async || Ok(target.scrapes() >= before + 2)).await;
    }
}

async fn assert_each_series_has_ended(api: &Api, until: f64) {
    let query = "max(max_over_time(count by (target) (probe_value)[30s:1s]))";
    // Whether the answer warns of another node does not matter here.
    let (_, body) =
        api.get("/api/v1/query", &[("query", query), ("time", &until.to_string())]).await.unwrap();
    let answer: serde_json::Value = serde_json::from_str(&body).unwrap();
    assert_eq!(answer["data"]["result"][0]["value"][1], "1", "{answer}");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_owner_that_restarts_between_two_scrapes_gets_their_staleness_markers() {
    let dir = scratch();
    let (targets, mut nodes) = with_changing_targets(dir.path(), 2).await;
    nodes[1].kill();
    nodes[1] = nodes[1].spec.start();
    two_more_scrapes(&targets).await;
    settle(&nodes).await;
    let ended = now();
    nodes[0].kill();
    assert_each_series_has_ended(&nodes[1].api(), ended).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn series_end_when_one_holder_dies_just_after_the_other_has_returned() {
    let dir = scratch();
    let (targets, mut nodes) = with_changing_targets(dir.path(), 3).await;
    nodes[1].kill();
    two_more_scrapes(&targets).await;
    nodes[1] = nodes[1].spec.start();
    lab::all_ready(&nodes).await;
    nodes[2].kill();
    two_more_scrapes(&targets).await;
    assert_each_series_has_ended(&nodes[0].api(), now()).await;
}

#[tokio::test]
#[ignore = "needs root"]
async fn the_scrapes_of_a_node_that_was_cut_off_change_no_value_of_the_others() {
    let lab = Lab::start(4, 3);
    lab.hosts[3].space.enter();
    let (_targets, job) = targets((lab.hosts[3].v4(), 0).into()).await;
    lab.net.observer().space.enter();
    lab.configure(&job);
    let mut nodes = lab.cluster(&[lab.spec(0), lab.spec(1), lab.spec(2)]).await;
    settle(&nodes).await;
    let api = nodes[0].api();
    let lone = nodes[2].api();
    let begun = now();
    asked_once(&api).await;

    lab.net.router.between(&[0, 1], &[2], &Link::cut(Cut::All));
    until("the lone node scrapes for some intervals", TIMEOUT, || async {
        let count = lone.metric("koios_scrape_without_majority_total").await?;
        if count >= 4.0 * TARGETS as f64 { Ok(()) } else { Err(count.to_string()) }
    })
    .await;
    let apart = (begun, now() - SETTLED_S);
    let of_majority = until("a whole answer", TIMEOUT, || scrapes(&api, apart.0, apart.1)).await;
    lab.net.router.heal();
    settle(&nodes).await;
    asked_once(&api).await;
    all_have(&nodes, apart, &of_majority).await;

    // Its scrapes are then in blocks.
    nodes[2].terminate();
    assert!(nodes[2].wait(TIMEOUT).is_some());
    nodes[2] = nodes[2].spec.start();
    settle(&nodes).await;
    all_have(&nodes, apart, &of_majority).await;
}
