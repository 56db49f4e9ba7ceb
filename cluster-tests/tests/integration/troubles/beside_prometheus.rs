//! Random troubles in a row on three nodes, while a Prometheus scrapes the same targets: Koios has every scrape that
//! Prometheus has, and every acknowledged sample.
//!
//! Half an hour with `KOIOS_TEST_ALL_CASES=1`, else 15 seconds. The two scrape at different moments of a second, so
//! values cannot be equal. Targets count their scrapes, so each value of Koios must lie between those of Prometheus.

use std::collections::BTreeMap;
use std::time::Duration;

use koios_cluster_tests::api::now;
use koios_cluster_tests::generate::QueryRng;
use koios_cluster_tests::netns::Writer;
use koios_cluster_tests::{Api, all_cases, peers, report_share, until};
use koios_testing::require;

use super::activities::{Activity, Failure, all_work};
use super::cluster::{Cluster, PUSHED_SERIES, Setup, TARGETS, TIMEOUT};
use super::table::{TROUBLES, Trouble};

const WHOLE_SECONDS: usize = 1800;

/// Times (seconds) and values of one series of each target.
type Scrapes = BTreeMap<String, Vec<(f64, f64)>>;

async fn scrapes(api: &Api, from: f64, to: f64) -> Result<Scrapes, String> {
    let data = api.query(&format!("probe_value{{job=\"probe\", n=\"0\"}}[{:.0}s]", to - from), to).await?;
    let sample = |v: &serde_json::Value| Some((v[0].as_f64()?, v[1].as_str()?.parse().ok()?));
    let series = data["result"].as_array().into_iter().flatten().map(|s| {
        (s["metric"].to_string(), s["values"].as_array().into_iter().flatten().filter_map(sample).collect())
    });
    Ok(series.collect())
}

/// Differences with their times. A scrape takes place at most a second after its timestamp.
fn differences(koios: &[(f64, f64)], prometheus: &[(f64, f64)]) -> Vec<(f64, String)> {
    let mut found = Vec::new();
    for pair in koios.windows(2).filter(|pair| pair[1].0 - pair[0].0 > 1.5) {
        found.push((pair[0].0, format!("no scrape for {:.0} s", pair[1].0 - pair[0].0)));
    }
    for (t, v) in koios {
        let before = prometheus.iter().rfind(|p| p.0 < t - 1.0).map_or(0.0, |p| p.1);
        let after = prometheus.iter().find(|p| p.0 > t + 1.0).map_or(f64::MAX, |p| p.1);
        if !(before..after).contains(v) {
            found.push((*t, format!("{v} is not between {before} and {after}")));
        }
    }
    found
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs prometheus"]
async fn with_own_buckets() {
    random_troubles(Setup::Plain, 20).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs prometheus, moto_server"]
async fn with_an_object_store() {
    random_troubles(Setup::ObjectStore, 21).await;
}

/// With an object store, what a node stored alone has its second copy in the archived WAL. Peers read that after ten
/// minutes; until then the status rightly names these seconds while the node is away.
fn is_explained(setup: Setup, trouble: &Trouble, (activity, why): &Failure) -> bool {
    let is_away = setup == Setup::ObjectStore && trouble.name.starts_with("node_");
    trouble.on_three.contains(activity)
        || is_away && *activity == Activity::Status && why.contains("may be missing")
}

async fn random_troubles(setup: Setup, seed: u64) {
    require(&["prometheus"]);
    let mut c = Cluster::start(3, setup).await;
    let config = c.dir.path().join("peer.yml");
    std::fs::write(&config, c.scrape_configuration()).expect("configuration");
    let process = peers::prometheus(&c.dir.path().join("peer"), &config);
    let (peer, all_up) = (Api::new(([127, 0, 0, 1], process.port).into()), format!("sum(up) == {TARGETS}"));
    until("Prometheus scrapes all targets", TIMEOUT, || peer.number(&all_up, now())).await;

    let mut writer = Writer::start("acknowledged", 2, &c.nodes);
    let troubles: Vec<&Trouble> =
        TROUBLES.iter().filter(|t| t.is_repeatable && [Setup::Plain, setup].contains(&t.setup)).collect();
    let (seconds, longest) = if all_cases() { (WHOLE_SECONDS, 20) } else { (15, 1) };
    let (begun, mut rng, mut log, mut wrong) = (now(), QueryRng::new(seed), vec![(0.0, "start")], Vec::new());
    while now() < begun + seconds as f64 {
        let trouble = troubles[rng.below(troubles.len())];
        c.nodes.rotate_left(rng.below(3));
        c.observed_for = Duration::from_secs(4 + rng.below(longest) as u64);
        eprintln!("{:6.0} s: {} on {}", now() - begun, trouble.name, c.last().spec.name);
        log.push((now(), trouble.name));
        assert_eq!(c.push("pushed", PUSHED_SERIES, 1).await, 204);
        (trouble.cause)(&mut c).await;
        for (activity, why) in c.failures.drain(..).filter(|f| !is_explained(setup, trouble, f)) {
            eprintln!("          {activity:?}: {why}");
            wrong.push(format!("{}: {activity:?}: {why}", trouble.name));
        }
        until("all activities work again", TIMEOUT, || all_work(&c.nodes)).await;
    }
    writer.stop().await;

    let ended = now() - 2.0;
    let theirs = scrapes(&peer, begun, ended).await.expect("the samples of Prometheus");
    for api in c.apis() {
        until("all acknowledged samples", TIMEOUT, || writer.whole(&api)).await;
        let ours = scrapes(&api, begun, ended).await.expect("a complete result");
        assert!(ours.keys().eq(theirs.keys()) && ours.len() == TARGETS, "{:?}", ours.keys());
        for (t, what) in ours.values().zip(theirs.values()).flat_map(|(a, b)| differences(a, b)) {
            let during = log.iter().rfind(|(at, _)| *at <= t).map(|(_, name)| name);
            wrong.push(format!("at {:.1} s, during {during:?}: {what}", t - begun));
        }
        let [ours, theirs] = [&ours, &theirs].map(|s| s.values().map(Vec::len).sum::<usize>());
        eprintln!("{ours} scrapes, Prometheus has {theirs}; {} acknowledged writes", writer.acked());
        assert!(ours + TARGETS >= theirs, "{wrong:#?}");
    }
    report_share(seconds, WHOLE_SECONDS, &format!("seconds with {} random troubles", log.len() - 1));
    assert!(wrong.is_empty(), "{wrong:#?}");
}
