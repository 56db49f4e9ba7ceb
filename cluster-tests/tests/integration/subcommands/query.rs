//! `koios query` into a pipe, beside promtool, and on a terminal.

use std::path::Path;

use koios_cluster_tests::test_blocks::{self, START_MS};
use koios_cluster_tests::{Node, NodeSpec, scratch};
use koios_model::Labels;

use super::{on_terminal, output, run, shell};

const START: i64 = START_MS / 1000;

/// A node with two series that rise by 1 in each 15 s.
async fn node(dir: &Path) -> Node {
    let series = |job| Labels::from_pairs([("__name__", "a"), ("job", job), ("site.name", "é")]);
    let samples = || test_blocks::samples(400, |n| n as f64);
    test_blocks::write_block(&dir.join("bucket"), [(series("x"), samples()), (series("y"), samples())]);
    let node = test_blocks::serving(dir, &dir.join("bucket"), "").start();
    test_blocks::served(&node, "count(a)").await;
    node
}

#[tokio::test]
async fn a_pipe_gets_the_response_of_the_api() {
    let dir = scratch();
    let node = node(dir.path()).await;
    let (api, address, end) = (node.api(), node.spec.http(), START + 60);
    for (line, request) in [
        (format!("instant --url=http://{address} --time={end} a"), format!("query?query=a&time={end}")),
        (format!("--url {address} instant --time={end} a"), format!("query?query=a&time={end}")),
        (
            format!("range {address} --start={START} --end={end} a"),
            format!("query_range?query=a&start={START}&end={end}&step=15"),
        ),
        (format!("series {address} --match=a"), "series?match[]=a".to_owned()),
        (format!("labels {address} --match=a"), "labels?match[]=a".to_owned()),
        (format!("labels {address} --match=a job"), "label/job/values?match[]=a".to_owned()),
        (format!("instant {address} 'a{{'"), "query?query=a%7B".to_owned()),
    ] {
        let (status, body) = api.get(&format!("/api/v1/{request}"), &[]).await.unwrap();
        assert_eq!(
            run(dir.path(), &format!("$K query {line}")),
            (i32::from(status != 200), body + "\n", String::new()),
            "{line}"
        );
    }
    for line in ["query instant a", "export", "cluster status", "cluster status --watch", "check ready"] {
        let (reader, writer) = std::io::pipe().unwrap();
        drop(reader);
        let ended =
            shell(dir.path(), &format!("exec $K {line} --url={address}")).stdout(writer).output().unwrap();
        assert!(ended.status.success() && ended.stderr.is_empty(), "{line} | head: {ended:?}");
    }
    let query = |line: &str| output(dir.path(), &format!("$K query {line} --url={address}"));
    assert_eq!(query("labels -o json site.name"), "[\"é\"]\n");
    assert_eq!(query("range --start=1h --step=1m -o promql 1").lines().count(), 1 + 61);
    assert_eq!(query("range --start=30d -o promql 1").lines().count(), 1 + 251);
    assert_eq!(output(dir.path(), &format!("$K check ready --url={address}")), "Koios is Ready.\n");
}

#[tokio::test]
#[ignore = "needs promtool"]
async fn the_forms_of_promtool_print_what_it_prints() {
    koios_testing::require(&["promtool"]);
    let dir = scratch();
    let node = node(dir.path()).await;
    let (url, range) =
        (format!("http://{}", node.spec.http()), format!("--start={START} --end={}", START + 1000));
    for format in ["promql", "json"] {
        for line in [
            format!("instant {url} --time={START} 'sum by (job) (a) + 0.5'"),
            format!("instant {url} --time={START} 2"),
            format!("range {range} --header=X-Test=1 {url} 'sum by (job) (a)'"),
            format!("labels {range} {url} job"),
        ] {
            let [ours, theirs] = ["$K", "promtool"]
                .map(|tool| output(dir.path(), &format!("{tool} query -o {format} {line}")));
            assert_eq!(ours, theirs, "-o {format} {line}");
        }
    }
}

#[tokio::test]
#[ignore = "needs script"]
async fn a_terminal_gets_tables_and_graphs() {
    let dir = scratch();
    let node = node(dir.path()).await;
    let shown = |line: String| {
        let line = format!("$K query {line} --url={} 2>/dev/null", node.spec.http());
        String::from_utf8(on_terminal(dir.path(), &line).output().unwrap().stdout).unwrap().replace('\r', "")
    };
    assert_eq!(
        shown(format!("instant --time={} a", START + 30)),
        "a{\"site.name\"=\"é\"}\njob  value\nx        2\ny        2\n2 series\n"
    );
    let graph = shown(format!("range --start={} --end={} --step=15 a", START - 30, START + 105));
    assert!(graph.contains("\nx      ▁▂▃▄▅▆▇█    0    7     7\n"), "{graph}");
    let long = shown(format!("range --start={START} --end={} a", START + 5000));
    assert!(long.lines().all(|line| line.chars().count() <= 80) && long.contains('█'), "{long}");
}

#[tokio::test]
async fn no_command_prints_the_escape_codes_of_a_server() {
    let dir = scratch();
    let node = NodeSpec::new("n", dir.path()).start();
    node.ready().await;
    let proxy = super::rewriting_proxy(node.spec.http(), "served by", "\x1b[2J\r\u{9b}2J");
    let status = output(dir.path(), &format!("$K cluster status --url={proxy}"));
    assert!(status.contains("\\u001b[2J\\u000d\\u009b2J"), "{status}");
    let json = output(dir.path(), &format!("$K query instant --url={proxy} '\"\\u009b\"'"));
    let value: serde_json::Value = serde_json::from_str(&json).unwrap();
    assert!(!json.contains('\u{9b}') && value["data"]["result"][1] == "\u{9b}", "{json}");
}
