//! History comes from running servers, and `koios compare` says whether all of it has arrived.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;

use koios_block::{BlockMetaExtras, BlockWriter};
use koios_chunk::{ChunkPacker, IntHistogram, StoredValue, pack_buckets};
use koios_cluster_tests::peers::{prometheus_at, victoria_metrics, victoria_metrics_with};
use koios_cluster_tests::push::{Push, ms, named};
use koios_cluster_tests::test_blocks::{START_MS, samples, serving, write_foreign_block};
use koios_cluster_tests::{Api, Node, free_ports, scratch, until};
use koios_model::{BlockId, Labels, stale_nan};

use super::{Interrupter, TIMEOUT, assert_has, run, sample_lines, spec};

const START: i64 = START_MS / 1000;
/// Number of the samples of a series, which has one every minute.
const MINUTES: i64 = 1200;

/// The time of a sample, milliseconds. None is at the edge of a query's range, where Prometheus 2 and 3 differ.
fn time(minute: i64) -> i64 {
    START_MS + minute * 60_000 + 1007
}

/// Values of a series that ends with a staleness marker.
fn value(minute: i64) -> f64 {
    if minute == MINUTES - 1 { stale_nan() } else { minute as f64 / 4.0 }
}

async fn target(dir: &Path) -> Node {
    let node = spec("target", dir, "").arg("--storage.tsdb.retention.time=100y").start();
    node.ready().await;
    node
}

fn write_prometheus_block(dir: &Path) {
    fs::create_dir_all(dir).unwrap();
    let mut block = BlockWriter::create(dir, BlockId::from_parts(1, 1)).unwrap();
    let histogram = |minute: i64| {
        let (positive_spans, positive) = pack_buckets([(0, minute), (2, 1)]);
        let (count, sum) = (minute as u64 + 1, minute as f64);
        StoredValue::Histogram(IntHistogram {
            count,
            sum,
            positive_spans,
            positive,
            ..IntHistogram::default()
        })
    };
    for pairs in
        [&[("__name__", "h")][..], &[("__name__", "m"), ("s", "0")], &[("__name__", "m"), ("site", "eu")]]
    {
        let (labels, mut packer) = (Labels::from_pairs(pairs.iter().copied()), ChunkPacker::new(100));
        let of = |minute| {
            if labels.metric_name() == "h" { histogram(minute) } else { StoredValue::Float(value(minute)) }
        };
        (0..MINUTES).for_each(|minute| packer.push(time(minute), &of(minute)));
        block.add_series(&labels, &packer.finish()).unwrap();
    }
    block.finish(START_MS, time(MINUTES), BlockMetaExtras::default()).unwrap();
}

#[tokio::test]
#[ignore = "needs prometheus"]
async fn prometheus_gives_its_history_and_a_planted_difference_is_found() {
    let (root, [port]) = (scratch(), free_ports());
    let (dir, old) = (root.path(), SocketAddr::from(([127, 0, 0, 1], port)));
    write_prometheus_block(&dir.join("data"));
    fs::write(dir.join("p.yml"), "global: {external_labels: {site: eu, replica: a}}").unwrap();
    let _prometheus =
        prometheus_at(port, &dir.join("data"), &dir.join("p.yml"), &["--enable-feature=native-histograms"]);
    let (node, api) = (target(dir).await, Api::new(old));
    until("Prometheus", TIMEOUT, || api.ready()).await;
    let (new, end) = (node.spec.http(), START + MINUTES * 60 + 600);
    let proxy = Interrupter::start(old, "POST /api/v1/read", 6);
    let import = format!("import http://{} --url={new} --end={end}", proxy.address);
    proxy.interrupt(dir, &import);
    assert_has(
        &run(dir, &import, 0),
        &["{replica=\"a\", site=\"eu\"}, are left out", "going on at", "3600 samples imported"],
    );

    fs::write(
        dir.join("rules.yml"),
        "groups: [{name: g, rules: [{record: a, expr: m}, {alert: B, expr: h}]}]",
    )
    .unwrap();
    let dashboard = r#"{"templating": {"list": [{"name": "site", "type": "query", "query": "label_values(m, site)"}]},
        "rows": [{"panels": [{"title": "Samples", "targets": [{"expr": "count_over_time(m{site=\"$site\"}[$__rate_interval])"}]}]}]}"#;
    fs::write(dir.join("dashboard.json"), dashboard).unwrap();
    let compare =
        format!("compare {old} {new} rules.yml dashboard.json --start={START} --end={end} --step=1m");
    assert_eq!(run(dir, &compare, 0), "3 equal (0 of them empty), 0 different, 0 not compared\n");
    let text = run(dir, &format!("{compare} --query=sum("), 2);
    assert_has(&text, &["not compared: --query", "OLD fails", "NEW fails", "0 different, 1 not compared"]);
    fs::write(dir.join("planted.om"), format!("m{{site=\"eu\"}} 7 {}\n# EOF\n", START + 630)).unwrap();
    run(dir, &format!("import planted.om --url={new}"), 0);
    let text = run(dir, &compare, 1);
    assert_has(
        &text,
        &["different: rules.yml, a\n", "2.5 in OLD, 7 in NEW (1 of", "different: dashboard.json, Samples\n"],
    );
    assert_has(&text, &["1 equal (0 of them empty), 2 different"]);

    let text = run(dir, &format!("export --url={old} --keep-external-labels --end={end}"), 0);
    assert_has(
        &text,
        &[
            "1200 native histograms and 2 staleness markers are left out",
            "m{replica=\"a\",s=\"0\",site=\"eu\"} 0 ",
        ],
    );
}

#[tokio::test]
#[ignore = "needs victoria-metrics"]
async fn victoria_metrics_gives_its_history() {
    let root = scratch();
    let (dir, server) = (root.path(), victoria_metrics(&root.path().join("data")));
    let old = SocketAddr::from(([127, 0, 0, 1], server.port));
    let (node, api) = (target(dir).await, Api::new(old));
    let push =
        Push::v1(vec![named("m", &Vec::from_iter((0..MINUTES).map(|minute| (time(minute), value(minute)))))]);
    until("VictoriaMetrics", TIMEOUT, || push.clone().to(old)).await;
    until("its samples", TIMEOUT, async || {
        api.get("/internal/force_flush", &[]).await?;
        api.number("count_over_time(m[1h])", (START + 3600) as f64).await
    })
    .await;
    let (new, end) = (node.spec.http(), START + MINUTES * 60 + 60);
    assert_eq!(run(dir, &format!("import {old} --url={new}"), 0), "1200 samples imported\n");
    let compare = format!(
        "compare {old} {new} --query=sum(sum_over_time(m[1h])) --start={START} --end={end} --step=1h"
    );
    assert_has(&run(dir, &compare, 0), &["1 equal (0 of them empty)"]);
    let api = node.api();
    assert_eq!(api.number("m", (end - 150) as f64).await, Ok(value(MINUTES - 2)));
    assert_eq!(api.number("absent(m)", end as f64).await, Ok(1.0), "the staleness marker has arrived");
}

#[tokio::test]
async fn the_replicas_of_a_store_api_become_one_series() {
    let root = scratch();
    let (dir, bucket) = (root.path(), root.path().join("bucket"));
    for (replica, count, offset) in [("a", 200, 0), ("b", 400, 4000)] {
        let mut columns = samples(count, |k| k as f64);
        columns.times.iter_mut().for_each(|t| *t += offset);
        let (staged, series) = (dir.join(replica), [(Labels::from_pairs([("__name__", "m")]), columns)]);
        write_foreign_block(&staged, &[("cluster", "eu"), ("prometheus_replica", replica)], series);
        // Both blocks have the same id.
        let (old, new) = (
            BlockId::from_parts(START_MS as u64, 42).to_string(),
            BlockId::from_parts(1, count as u128).to_string(),
        );
        let meta = staged.join(&old).join("meta.json");
        fs::write(&meta, fs::read_to_string(&meta).unwrap().replace(&old, &new)).unwrap();
        fs::create_dir_all(&bucket).unwrap();
        fs::rename(staged.join(old), bucket.join(new)).unwrap();
    }
    let (source, node) = (serving(dir, &bucket, "").start(), target(dir).await);
    source.ready().await;
    let range = format!("--url={} --start={START} --end={}", node.spec.http(), START + 7200);
    run(
        dir,
        &format!("import grpc://127.0.0.1:{} {range} --drop-label=prometheus_replica", source.spec.ports[1]),
        0,
    );
    let text = run(dir, &format!("export {range}"), 0);
    let lines = sample_lines(&text);
    assert!(lines.iter().all(|line| line.starts_with("m{cluster=\"eu\"} ")), "{text}");
    assert!((399..=400).contains(&lines.len()), "at most one is lost where the replica changes: {text}");
}

#[tokio::test]
async fn grpc_has_the_tls_settings_of_the_client_file() {
    let root = scratch();
    let dir = root.path();
    koios_testing::certs::authority(dir, "ours");
    let node = spec("n", dir, "")
        .arg("--grpc-server-tls-cert=ours.pem")
        .arg("--grpc-server-tls-key=ours.key")
        .start();
    node.ready().await;
    Push::v1(vec![named("m", &[(ms() - 1000, 7.0)])]).to(node.spec.http()).await.unwrap();
    let export =
        format!("export --url=grpcs://127.0.0.1:{} --start=1h --http.config.file=c.yml", node.spec.ports[1]);
    for (tls, status, want) in [
        ("insecure_skip_verify: true, max_version: TLS12", 0, "1 sample exported"),
        ("ca_file: ours-ca.pem, server_name: localhost", 0, "1 sample exported"),
        ("ca_file: ours-ca.pem, server_name: other.test", 1, "set `server_name`"),
    ] {
        fs::write(dir.join("c.yml"), format!("tls_config: {{{tls}}}")).unwrap();
        let text = run(dir, &export, status);
        assert!(text.contains(want) && !text.contains("Trying again"), "{tls}: {text}");
    }
}

#[tokio::test]
#[ignore = "needs victoria-metrics"]
async fn victoria_metrics_that_denies_old_times_is_read_within_its_retention() {
    let root = scratch();
    let server = victoria_metrics_with(&root.path().join("data"), "-denyQueriesOutsideRetention");
    let (old, t) = (SocketAddr::from(([127, 0, 0, 1], server.port)), ms() - 20 * 86_400_000);
    let (api, push) = (Api::new(old), Push::v1(vec![named("m", &[(t, 1.0)])]));
    until("VictoriaMetrics", TIMEOUT, || push.clone().to(old)).await;
    until("its sample", TIMEOUT, async || {
        api.get("/internal/force_flush", &[]).await?;
        api.number("count_over_time(m[1h])", (t / 1000 + 60) as f64).await
    })
    .await;
    for start in ["", " --start=90d", " --start=21d"] {
        assert_has(&run(root.path(), &format!("export --url={old}{start}"), 0), &["1 sample exported"]);
    }
}
