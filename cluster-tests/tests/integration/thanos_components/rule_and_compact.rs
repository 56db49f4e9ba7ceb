//! `koios rule` evaluates by a Querier, and `koios compact` works on the blocks of Thanos.

use std::fs;
use std::process::Command;

use koios_cluster_tests::api::now;
use koios_cluster_tests::push::{Push, ms, named};
use koios_cluster_tests::test_blocks::{samples, write_foreign_block};
use koios_cluster_tests::wait::until_equal;
use koios_cluster_tests::{NodeSpec, binary, free_ports, scratch};
use koios_model::Labels;

use super::{bucket_flag, started};

#[tokio::test]
async fn a_ruler_asks_the_query_api_that_answers_and_stores_the_results() {
    let root = scratch();
    let rules = |name: &str| {
        let text = format!("groups: [{{name: g, rules: [{{record: {name}, expr: 'source * 2'}}]}}]");
        fs::write(root.path().join("a.rules"), text).unwrap();
    };
    rules("doubled");
    let (querier, [closed]) = (NodeSpec::new("querier", root.path()), free_ports());
    let ruler = NodeSpec::new("ruler", root.path())
        .in_place_of("rule")
        .arg(format!("--query=127.0.0.1:{closed}"))
        .arg(format!("--query={}", querier.http()))
        .arg("--rule-file=*.rules")
        .arg("--eval-interval=1s");
    let (querier, ruler) = tokio::join!(started(querier), started(ruler));
    assert_eq!(
        Push::v1(vec![named("source", &[(ms(), 4.0)])]).to(querier.spec.http()).await.unwrap().status,
        204
    );
    until_equal(8.0, async || ruler.api().number("doubled{job=\"push\"}", now()).await).await;
    rules("renamed");
    assert_eq!(ruler.api().post_form("/-/reload", "").await.unwrap().0, 200);
    until_equal(8.0, async || ruler.api().number("renamed", now()).await).await;
}

#[tokio::test]
async fn a_ruler_goes_on_beside_a_query_api_that_hangs() {
    let (root, hanging) = (scratch(), std::net::TcpListener::bind("127.0.0.1:0").unwrap());
    let rules = "groups: [{name: g, rules: [{record: a, expr: vector(1)}, {record: b, expr: vector(1)}]}]";
    fs::write(root.path().join("a.rules"), rules).unwrap();
    let querier = started(NodeSpec::new("querier", root.path())).await;
    let ruler = NodeSpec::new("ruler", root.path())
        .in_place_of("rule")
        .arg(format!("--query={}", hanging.local_addr().unwrap()))
        .arg(format!("--query={}", querier.spec.http()))
        .arg("--rule-file=*.rules")
        .arg("--eval-interval=1s");
    let ruler = started(ruler).await;
    until_equal(1.0, async || ruler.api().number("count_over_time(b[5m]) > bool 20", now()).await).await;
}

#[tokio::test]
async fn a_ruler_sends_its_results_also_in_a_cluster_without_a_configuration() {
    let root = scratch();
    fs::write(
        root.path().join("a.rules"),
        "groups: [{name: g, rules: [{record: answer, expr: vector(42)}]}]",
    )
    .unwrap();
    let [first, receiver] = ["first", "receiver"].map(|name| NodeSpec::new(name, root.path()));
    let url = format!("http://{}/api/v1/write", receiver.http());
    let queue = format!("{{url: '{url}', queue_config: {{batch_send_deadline: 100ms}}}}");
    let ruler = NodeSpec::new("ruler", root.path())
        .in_place_of("rule")
        .join(&first)
        .arg(format!("--remote-write.config=remote_write: [{queue}]"))
        .arg("--rule-file=*.rules")
        .arg("--eval-interval=1s");
    let (_first, receiver, _ruler) = tokio::join!(started(first), started(receiver), started(ruler));
    until_equal(42.0, async || receiver.api().number("answer", now()).await).await;
}

#[tokio::test]
async fn a_compactor_applies_retention_to_the_blocks_that_its_selector_keeps() {
    let root = scratch();
    let run = |words: &str, bucket: &str, flags: &[&str]| {
        let mut command = Command::new(binary::koios());
        command.args(words.split(' ')).arg(bucket_flag(&root.path().join(bucket))).args(flags);
        let output = command.current_dir(root.path()).output().unwrap();
        assert!(output.status.success(), "{words}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap()
    };
    let unmarked = |bucket| run("tools bucket ls", bucket, &["--exclude-delete"]).lines().count();
    for bucket in ["once", "waiting"] {
        let series = [(Labels::from_pairs([("__name__", "a")]), samples(480, |_| 7.0))];
        write_foreign_block(&root.path().join(bucket), &[("site", "b")], series);
    }
    let (retention, no_delay) = ("--retention.resolution-raw=30d", "--consistency-delay=0s");
    let others = "--selector.relabel-config=[{action: drop, source_labels: [site], regex: b}]";
    run("compact", "once", &[retention, no_delay, others]);
    assert_eq!(unmarked("once"), 1);
    run("compact", "once", &[retention, no_delay]);
    assert_eq!(unmarked("once"), 0);

    // The first round of compaction comes sooner with short blocks.
    let config = root.path().join("short.yml");
    fs::write(&config, "koios: {storage: {block_range: 5s}}").unwrap();
    let spec =
        NodeSpec::new("n", root.path()).in_place_of("compact --wait").config(&config).without_block_checks();
    let _node =
        started(spec.arg(bucket_flag(&root.path().join("waiting"))).arg(retention).arg(no_delay)).await;
    until_equal(0, async || Ok(unmarked("waiting"))).await;
}
