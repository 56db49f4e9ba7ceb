//! Peers that are alive for gossip but cannot be reached by RPC: only health calls wait for them, not every query.

use std::time::{Duration, Instant};

use koios_cluster_tests::exporter::Behaviour;
use koios_cluster_tests::netns::{Cut, Lab, Link, Writer, lab};
use koios_cluster_tests::{Api, Exporter, Node, until};

/// Time limit for a response when a peer is known not to answer. On a busy machine even the smallest query takes a
/// while.
const QUICK: Duration = Duration::from_millis(900);
/// Time limit for requests that are running while a peer stops answering.
const FIRST: Duration = Duration::from_secs(5);

/// Path, parameters, and whether the response must be complete.
type Question<'a> = (&'static str, &'a [(&'a str, &'a str)], bool);

/// Sends one request of each kind. Returns the longest response time and its request. All responses must be complete,
/// except that reports of single nodes may name the node that does not answer.
async fn slowest(api: &Api) -> (Duration, &'static str) {
    let now = koios_cluster_tests::api::now();
    let (from, to) = (format!("{:.0}", now - 5.0), format!("{now:.0}"));
    let kinds: [Question<'_>; 7] = [
        ("/api/v1/query", &[("query", "count(probe_value)")], true),
        (
            "/api/v1/query_range",
            &[("query", "probe_value"), ("start", &from), ("end", &to), ("step", "1")],
            true,
        ),
        ("/api/v1/series", &[("match[]", "probe_value"), ("start", &from)], true),
        ("/api/v1/labels", &[("start", &from)], true),
        ("/federate", &[("match[]", "probe_value")], true),
        ("/api/v1/targets", &[], false),
        ("/api/v1/metadata", &[], false),
    ];
    let mut slowest = (Duration::ZERO, "");
    for (path, params, complete) in kinds {
        let asked = Instant::now();
        let (status, body) = api.get(path, params).await.expect("an answer");
        assert!(status == 200 && !(complete && body.contains("\"warnings\"")), "{path}: {status} {body}");
        slowest = slowest.max((asked.elapsed(), path));
    }
    slowest
}

/// Three nodes that scrape a target and get pushes. The queried data has all its replicas.
async fn three(seed: u64) -> (Lab, Vec<Node>, Exporter, Writer) {
    let lab = Lab::start(3, seed);
    let target = Exporter::start_at((lab.net.observer().v4(), 0).into(), "late", Behaviour::Series(5)).await;
    lab.configure(&format!("{{job_name: late, static_configs: [{{targets: ['{}']}}]}}", target.addr));
    let nodes = lab.whole().await;
    lab::settled(&nodes).await;
    let writer = Writer::start("reached", 20, &nodes[..2]);
    (lab, nodes, target, writer)
}

/// Waits until no request waits for an unreachable peer, and then checks response times against `QUICK`.
async fn goes_on_quickly(nodes: &[Node], writer: &Writer) {
    let (first, what) = slowest(&nodes[0].api()).await;
    assert!(first < FIRST, "{what} waited for {first:?}");
    for node in nodes {
        for _ in 0..10 {
            let (longest, what) = slowest(&node.api()).await;
            assert!(longest < QUICK, "{}: {what} took {longest:?}", node.spec.name);
        }
    }
    writer.goes_on(0, 5, Duration::from_secs(10)).await;
}

async fn is_reachable(api: &Api, name: &str) -> Result<bool, String> {
    let data = api.data("/api/v1/cluster/nodes", &[]).await?;
    let node = data["nodes"].as_array().into_iter().flatten().find(|n| n["name"] == name);
    Ok(node.ok_or("not listed")?["reachable"] == true)
}

/// Fault: a firewall drops all connections to and from one of three nodes. Datagrams pass, so gossip always reports it
/// as alive. Expected: requests in the first seconds wait until the health calls fail. After that no query and no write
/// waits for this node, and it is used again soon after the firewall opens. Observed: times and results of all kinds of
/// requests.
#[tokio::test]
#[ignore = "needs root"]
async fn heard_and_not_reached() {
    let (lab, nodes, _target, writer) = three(71).await;
    lab.net.router.between(&[2], &[0, 1], &Link::cut(Cut::Tcp));
    goes_on_quickly(&nodes[..2], &writer).await;
    let api = nodes[0].api();
    assert_eq!(api.nodes().await.unwrap()["n2"], "ready", "gossip hears it");
    assert_eq!(is_reachable(&api, "n2").await, Ok(false));
    lab.net.router.heal();
    until("it is reached again", Duration::from_secs(15), || async {
        if is_reachable(&api, "n2").await? { Ok(()) } else { Err("not yet".to_owned()) }
    })
    .await;
}

/// Fault: one of three nodes is stopped (SIGSTOP) and continued later; its kernel accepts connections meanwhile.
/// Expected and observed as with the firewall.
#[tokio::test]
#[ignore = "needs root"]
async fn hangs_and_goes_on() {
    let (_lab, nodes, _target, writer) = three(72).await;
    nodes[2].signal("-STOP");
    goes_on_quickly(&nodes[..2], &writer).await;
    nodes[2].signal("-CONT");
    lab::all_ready(&nodes).await;
    let api = nodes[2].api();
    until("it answers for all", Duration::from_secs(15), || writer.whole(&api)).await;
}

/// Fault: the same firewall around one of six idle nodes, each of which calls only some peers in a second. Expected and
/// observed: all others find out, and use it again afterwards.
#[tokio::test]
#[ignore = "needs root"]
async fn all_nodes_of_an_idle_cluster_find_the_unreachable_one() {
    let lab = Lab::start(6, 73);
    let nodes = lab.whole().await;
    for is_cut in [true, false] {
        if is_cut {
            lab.net.router.between(&[5], &[0, 1, 2, 3, 4], &Link::cut(Cut::Tcp));
        } else {
            lab.net.router.heal();
        }
        for node in &nodes[..5] {
            koios_cluster_tests::wait::until_equal(!is_cut, async || is_reachable(&node.api(), "n5").await)
                .await;
        }
    }
}
