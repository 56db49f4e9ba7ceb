//! The bucket is unavailable for a while: heads take samples and answer queries, queries for older times are
//! refused, and everything recovers.
//!
//! The bucket is a directory that is moved away, like a volume that is not mounted. This is the worst kind of outage,
//! because it looks like an empty bucket.

use std::time::Duration;

use koios_cluster_tests::api::now;
use koios_cluster_tests::push::{Push, ms, named};
use koios_cluster_tests::test_blocks::{START_MS, samples, serving, write_block};
use koios_cluster_tests::{Node, NodeSpec, scratch, until};
use koios_model::Labels;

const TIMEOUT: Duration = Duration::from_secs(60);
/// Longer than the time between two refreshes of the catalogue.
const AWAY: Duration = Duration::from_secs(14);
const OLD: &str = "count(count_over_time(old[1h]))";

async fn push(node: &Node, t: i64) -> u16 {
    Push::v1(vec![named("fresh", &[(t, 1.0)])]).to(node.spec.http()).await.expect("an answer").status
}

#[tokio::test]
async fn the_bucket_is_away_for_a_while() {
    let dir = scratch();
    let (bucket, elsewhere) = (dir.path().join("shared"), dir.path().join("elsewhere"));
    let labels = |n: i64| Labels::from_pairs([("__name__", "old"), ("n", n.to_string().as_str())]);
    write_block(&bucket, (0..5).map(|n| (labels(n), samples(100, move |k| (k + n) as f64))));
    let (file, config) = (dir.path().join("bucket.yml"), dir.path().join("nodes.yml"));
    std::fs::write(&file, format!("type: FILESYSTEM\nconfig: {{directory: {}}}\n", bucket.display()))
        .expect("bucket file");
    std::fs::write(&config, "global: {scrape_interval: 1s, scrape_timeout: 1s}\n").expect("configuration");
    let spec = |name: &str| {
        NodeSpec::new(name, dir.path())
            .config(&config)
            .arg(format!("--objstore.config-file={}", file.display()))
    };
    let first = spec("a");
    let nodes = [first.start(), spec("b").join(&first).start()];
    for node in &nodes {
        let api = node.api();
        until("both ready", TIMEOUT, || api.all_ready(2)).await;
    }
    let long_ago = START_MS as f64 / 1000.0 + 600.0;
    let mut sent = Vec::new();
    let away = std::time::Instant::now();
    std::fs::rename(&bucket, &elsewhere).expect("it goes");
    while away.elapsed() < AWAY {
        for node in &nodes {
            let t = ms();
            assert_eq!(push(node, t).await, 204, "writes go on");
            sent.push(t);
            let fresh = node.api().number("count_over_time(fresh[1m])", now() + 1.0).await;
            assert_eq!(fresh, Ok(sent.len() as f64), "the heads answer, whole and without a warning");
            let old = node.api().number(OLD, long_ago).await;
            let is_flagged = old.as_ref().is_err_and(|why| why.starts_with("503") && why.contains("missing"));
            assert!(is_flagged || old == Ok(5.0), "silently short: {old:?}");
        }
        tokio::time::sleep(Duration::from_millis(300)).await;
    }
    assert!(!bucket.exists(), "nobody began another bucket in its place");
    assert!(nodes.iter().any(|n| n.log().contains("using the last known list of blocks")), "it is said");
    std::fs::rename(&elsewhere, &bucket).expect("it comes back");
    for node in &nodes {
        let api = node.api();
        until("older times are whole again", TIMEOUT, || async {
            match api.number(OLD, long_ago).await? {
                5.0 => Ok(()),
                n => panic!("silently short: {n}"),
            }
        })
        .await;
        assert_eq!(api.number("count_over_time(fresh[1m])", now() + 1.0).await, Ok(sent.len() as f64));
        let lines =
            |start: &str| node.log().matches(&format!("msg=\"{start}cannot read the bucket;")).count();
        koios_cluster_tests::wait::until_equal(true, async || Ok(lines("") == lines("resolved: "))).await;
        assert!(lines("") <= 1, "{}", node.log());
    }
}

/// A node refuses to start on the bucket of another cluster and changes nothing there.
#[tokio::test]
async fn a_bucket_of_another_cluster_is_not_touched() {
    let dir = scratch();
    let bucket = dir.path().join("shared");
    let own = serving(dir.path(), &bucket, "cluster: {name: eu}");
    let mut first = own.start();
    first.ready().await;
    let elsewhere = scratch();
    let stranger = serving(elsewhere.path(), &bucket, "cluster: {name: us}");
    let (ended, log) = stranger.run_to_end(TIMEOUT);
    assert!(ended.is_some_and(|s| !s.success()), "it ends by itself");
    for words in ["cannot open the bucket", "_koios/cluster", "\"eu\"", "\"us\"", "--cluster.name=eu"] {
        assert!(log.contains(words), "want {words:?} in:\n{log}");
    }
    first.terminate();
    assert!(first.wait(TIMEOUT).is_some_and(|s| s.success()));
    let again = own.start();
    again.ready().await;
    assert_eq!(std::fs::read_to_string(bucket.join("_koios/cluster")).expect("the name"), "eu");
}

#[tokio::test]
async fn a_node_that_alone_has_lost_the_bucket_gets_new_blocks_from_a_peer_or_warns() {
    let dir = scratch();
    let (before, after) = (dir.path().join("before"), dir.path().join("after"));
    let spec = |name: &str, roles: &str, bucket: &std::path::Path| {
        let flag =
            format!("--objstore.config={{type: FILESYSTEM, config: {{directory: {}}}}}", bucket.display());
        NodeSpec::new(name, dir.path()).arg(format!("--roles={roles}")).arg(flag)
    };
    let node = spec("a", "store,query", &before).start();
    node.ready().await;
    std::fs::rename(&before, &after).expect("it goes");
    write_block(&after, [(Labels::from_pairs([("__name__", "m")]), samples(100, |_| 7.0))]);
    let mut peer = spec("b", "store", &after).join(&node.spec).start();
    let (api, at) = (node.api(), START_MS as f64 / 1000.0 + 600.0);
    assert_eq!(until("the new block", TIMEOUT, || api.number("sum(m)", at)).await, 7.0);
    peer.kill();
    let answer = api.number("sum(m)", at).await.expect_err("a warning");
    assert!(answer.contains("the bucket of a cannot be read"), "{answer}");
}
