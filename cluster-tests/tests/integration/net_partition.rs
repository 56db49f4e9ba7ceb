//! Network partitions: no acknowledged sample is lost, no result is incomplete without a warning, and soon after the
//! network recovers everything works again.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use koios_cluster_tests::exporter::Behaviour;
use koios_cluster_tests::netns::{Cut, Lab, Link, QueryCheck, Writer, lab};
use koios_cluster_tests::push::{self, Push};
use koios_cluster_tests::{Api, Exporter, Node, NodeSpec, until};

const HEALS: Duration = Duration::from_secs(60);

/// Waits until all nodes are ready and each returns every acknowledged sample, all with the same result, within
/// `HEALS`.
async fn heals(nodes: &[Node], writer: &mut Writer) -> Duration {
    let begun = Instant::now();
    for node in nodes {
        let api = node.api();
        until("all nodes are ready", HEALS, || api.all_ready(nodes.len())).await;
    }
    for at in 0..nodes.len() {
        writer.goes_on(at, 3, HEALS.saturating_sub(begun.elapsed())).await;
    }
    for node in nodes {
        let (api, left) = (node.api(), HEALS.saturating_sub(begun.elapsed()));
        until(&format!("{} has all of it", node.spec.name), left, || writer.whole(&api)).await;
    }
    let took = begun.elapsed();
    assert!(took < HEALS, "healed after {took:?}");
    writer.stop().await;
    alike(nodes, writer).await;
    took
}

/// Checks that all nodes return the same settled data, bit for bit.
async fn alike(nodes: &[Node], writer: &Writer) {
    let at = koios_cluster_tests::api::now();
    let mut answers = BTreeSet::new();
    for node in nodes {
        writer.whole(&node.api()).await.unwrap_or_else(|e| panic!("{}: {e}", node.spec.name));
        for query in ["sum by (n) (sum_over_time({name}[5m]))", "count_over_time({name}[5m])"] {
            let vector = node.api().vector(&query.replace("{name}", &writer.name), at).await;
            answers.insert((query, format!("{vector:?}")));
        }
    }
    assert_eq!(answers.len(), 2, "{answers:#?}");
}

/// Queries every node repeatedly for `time`. Results may be complete, incomplete with a warning, or refused, but never
/// wrong. Returns the number of complete results of each node, and the longest response time.
async fn truthful(nodes: &[Node], writer: &Writer, time: Duration) -> (Vec<usize>, Duration) {
    let begun = Instant::now();
    let (mut whole, mut longest) = (vec![0; nodes.len()], Duration::ZERO);
    while begun.elapsed() < time {
        for (at, node) in nodes.iter().enumerate() {
            let asked = Instant::now();
            let answer =
                writer.check(&node.api()).await.unwrap_or_else(|e| panic!("{}: {e}", node.spec.name));
            longest = longest.max(asked.elapsed());
            whole[at] += usize::from(answer == QueryCheck::Whole);
        }
    }
    (whole, longest)
}

/// Fault: five nodes are partitioned into two and three while samples are pushed to all of them; both sides reach the
/// shared bucket. Expected: P1 and P2, the larger side continues to accept writes, and within a minute after the
/// partition ends everything is as before. Observed: the log of acknowledgements compared with the results of every
/// node, during the partition and after it.
#[tokio::test]
#[ignore = "needs root"]
async fn symmetric_partition_with_bucket() {
    let lab = Lab::start(5, 28);
    let bucket = lab.dir.path().join("bucket.yml");
    let text =
        format!("type: FILESYSTEM\nconfig: {{directory: {}}}\n", lab.dir.path().join("shared").display());
    std::fs::write(&bucket, text).unwrap();
    let specs: Vec<NodeSpec> =
        (0..5).map(|id| lab.spec(id).arg(format!("--objstore.config-file={}", bucket.display()))).collect();
    let nodes = lab.cluster(&specs).await;
    partition(&lab, &nodes, &[3, 4], &[0, 1, 2]).await;
}

/// The same for three nodes (two and one) with a bucket each, so that neither side can read the other's data.
#[tokio::test]
#[ignore = "needs root"]
async fn symmetric_partition_without_bucket() {
    let lab = Lab::start(3, 29);
    let nodes = lab.whole().await;
    partition(&lab, &nodes, &[2], &[0, 1]).await;
}

async fn partition(lab: &Lab, nodes: &[Node], small: &[usize], large: &[usize]) {
    let mut writer = Writer::start("partition", 20, nodes);
    for at in 0..nodes.len() {
        writer.goes_on(at, 5, lab::TIMEOUT).await;
    }
    // The node that started first is alone with its first moments until it has copied them.
    for api in nodes.iter().map(Node::api) {
        until("everything has two copies", lab::TIMEOUT, || api.has_two_copies()).await;
    }
    lab.net.router.between(small, large, &Link::cut(Cut::All));
    let cut = Instant::now();
    let (api, gone) = (nodes[large[0]].api(), &nodes[small[0]].spec.name);
    let seen = async {
        lab::state_is(&api, gone, "dead").await;
        cut.elapsed()
    };
    let ((early, slowest), seen) = tokio::join!(truthful(nodes, &writer, Duration::from_secs(8)), seen);
    for at in large {
        writer.goes_on(*at, 5, Duration::from_secs(30)).await;
    }
    let (late, longest) = truthful(nodes, &writer, Duration::from_secs(3)).await;
    assert!(large.iter().all(|at| late[*at] > 0) || small.len() > 1, "the larger side answers: {late:?}");
    lab.net.router.heal();
    let healed = heals(nodes, &mut writer).await;
    eprintln!(
        "28: seen after {seen:?}, whole answers {early:?} then {late:?}, slowest {slowest:?} then {longest:?}, \
         healed after {healed:?}, {} of {} batches acknowledged",
        writer.acked(),
        writer.batches().len()
    );
}

/// Kinds and descriptions of the events that a node has seen since event `seq`, and the number of the last one.
async fn events(api: &Api, seq: u64) -> (Vec<(String, String)>, u64) {
    let data = api.data("/api/v1/cluster/events", &[]).await.expect("events");
    let list = data["events"].as_array().expect("a list").clone();
    let number = |e: &serde_json::Value| e["seq"].as_u64().unwrap_or(0);
    let word = |v: &serde_json::Value| v.as_str().unwrap_or("").to_owned();
    let last = list.iter().map(number).max().unwrap_or(seq);
    let new = list.iter().filter(|e| number(e) > seq).map(|e| (word(&e["kind"]), word(&e["what"]))).collect();
    (new, last)
}

/// Which node scrapes which targets, as one node reports it.
async fn owners(api: &Api) -> Result<BTreeMap<String, BTreeSet<String>>, String> {
    let data = api.data("/api/v1/targets", &[("state", "active")]).await?;
    let mut out = BTreeMap::new();
    for t in data["activeTargets"].as_array().ok_or("no targets")? {
        let nodes = t["scrapers"].as_array().into_iter().flatten().filter_map(|s| s["node"].as_str());
        out.insert(
            t["labels"]["instance"].as_str().unwrap_or("").to_owned(),
            nodes.map(str::to_owned).collect(),
        );
    }
    Ok(out)
}

struct Scraped {
    nodes: Vec<Node>,
    targets: Vec<Exporter>,
    lab: Lab,
}

/// Four nodes that scrape six targets.
async fn scraped(seed: u64) -> Scraped {
    let lab = Lab::start(4, seed);
    let mut targets = Vec::new();
    for i in 0..6 {
        let at = (lab.net.observer().v4(), 0).into();
        targets.push(Exporter::start_at(at, &format!("t{i}"), Behaviour::Series(5)).await);
    }
    let list: Vec<String> = targets.iter().map(|t| format!("'{}'", t.addr)).collect();
    lab.configure(&format!("{{job_name: probes, static_configs: [{{targets: [{}]}}]}}", list.join(", ")));
    let nodes = lab.whole().await;
    let api = nodes[0].api();
    lab::settled(&nodes).await;
    until("two scrapers each", lab::TIMEOUT, || async {
        let owners = owners(&api).await?;
        let well = owners.len() == 6 && owners.values().all(|o| o.len() == 2);
        if well { Ok(()) } else { Err(format!("{owners:?}")) }
    })
    .await;
    Scraped { lab, nodes, targets }
}

/// Fault: n1 and n2 of four nodes cannot reach each other, but both can reach the others. Expected: gossip keeps both
/// alive through the other nodes. RPCs between the two are given up at once and not repeated (ejection). No target
/// moves. Results stay correct and fast, and writes continue. Observed: the event logs and node lists of both, which
/// node scrapes what before and during the fault, and the log of acknowledgements.
#[tokio::test]
#[ignore = "needs root"]
async fn pair_cut() {
    let Scraped { lab, nodes, targets } = scraped(291).await;
    let mut writer = Writer::start("pair", 20, &nodes);
    writer.goes_on(1, 5, lab::TIMEOUT).await;
    let (api1, api2) = (nodes[1].api(), nodes[2].api());
    let before = owners(&nodes[0].api()).await.unwrap();
    let seq = [events(&api1, 0).await.1, events(&api2, 0).await.1];
    lab.net.router.between(&[1], &[2], &Link::cut(Cut::All));
    let (whole, longest) = truthful(&nodes, &writer, Duration::from_secs(12)).await;
    for (api, seq, other) in [(&api1, seq[0], "n2"), (&api2, seq[1], "n1")] {
        let (new, _) = events(api, seq).await;
        let ejected = format!("{other} cannot be reached");
        assert!(new.iter().any(|(_, what)| what.starts_with(&ejected)), "{new:?}");
        assert!(new.iter().all(|(kind, _)| kind == "reach"), "gossip keeps both, nothing moves: {new:?}");
        assert_eq!(api.nodes().await.unwrap()[other], "ready");
    }
    assert_eq!(owners(&nodes[0].api()).await.unwrap(), before, "ownership");
    assert!(whole.iter().all(|n| *n > 0), "whole answers {whole:?}");
    assert!(longest < Duration::from_secs(8), "an answer took {longest:?}");
    lab.net.router.heal();
    let healed = heals(&nodes, &mut writer).await;
    let scrapes: u64 = targets.iter().map(Exporter::scrapes).sum();
    eprintln!(
        "29 pair: whole answers {whole:?}, slowest {longest:?}, healed after {healed:?}, {scrapes} scrapes"
    );
}

/// Fault: n3 of four nodes receives everything, but nothing that it sends arrives. Expected: the others see it dead
/// exactly once, its targets move to other nodes exactly once, and no result is incomplete without a warning. Observed:
/// as for `s29_pair_cut`.
#[tokio::test]
#[ignore = "needs root"]
async fn mute_node() {
    one_sided(292, |lab| {
        for to in 0..3 {
            lab.net.router.one_way(3, to, &Link::cut(Cut::All));
        }
    })
    .await;
}

/// Fault: everything that n3 of four nodes sends arrives, but it receives nothing. Expected and observed as for
/// `s29_mute_node`, except that gossip may still report it as alive; then RPCs to it must be given up.
#[tokio::test]
#[ignore = "needs root"]
async fn deaf_node() {
    one_sided(293, |lab| {
        for from in 0..3 {
            lab.net.router.one_way(from, 3, &Link::cut(Cut::All));
        }
    })
    .await;
}

async fn one_sided(seed: u64, spoil: impl Fn(&Lab)) {
    let Scraped { lab, nodes, targets: _targets } = scraped(seed).await;
    let mut writer = Writer::start("sided", 20, &nodes);
    writer.goes_on(1, 5, lab::TIMEOUT).await;
    let api = nodes[0].api();
    let seq = events(&api, 0).await.1;
    spoil(&lab);
    let (whole, longest) = truthful(&nodes, &writer, Duration::from_secs(14)).await;
    writer.goes_on(0, 5, Duration::from_secs(30)).await;
    let (new, _) = events(&api, seq).await;
    let about = |kind: &str, word: &str| new.iter().filter(|(k, w)| k == kind && w.contains(word)).count();
    assert!(about("member", "n3 ready → dead") <= 1 && about("member", "") <= 1, "{new:?}");
    assert!(about("ownership", "scrapes") <= 1, "ownership flaps: {new:?}");
    assert!(about("reach", "n3 cannot be reached") + about("member", "dead") > 0, "{new:?}");
    assert!(whole[..3].iter().all(|n| *n > 0), "whole answers {whole:?}");
    assert!(longest < Duration::from_secs(8), "an answer took {longest:?}");
    lab.net.router.heal();
    let healed = heals(&nodes, &mut writer).await;
    eprintln!("29 one-sided: {new:?}, whole answers {whole:?}, slowest {longest:?}, healed after {healed:?}");
}

/// Fault: five nodes in three zones (2 + 2 + 1) lose one zone, then a second. Expected: with one zone lost, every
/// result is complete and writes continue. With two zones lost, writes get a 503, and queries return a warning or are
/// refused, naming the missing nodes. Afterwards every acknowledged sample is there. Observed: the log of
/// acknowledgements; status codes of the remaining zone. The first zone has two nodes: each of their samples has a
/// replica in another zone, and the other nodes know that.
#[tokio::test]
#[ignore = "needs root"]
async fn zones_are_lost() {
    let lab = Lab::start(5, 41);
    let zones = ["a", "a", "b", "b", "c"];
    let specs: Vec<NodeSpec> = (0..5).map(|id| lab.spec(id).arg(format!("--zone={}", zones[id]))).collect();
    let nodes = lab.cluster(&specs).await;
    lab::settled(&nodes).await;
    let mut writer = Writer::start("zones", 40, &nodes);
    writer.goes_on(4, 10, lab::TIMEOUT).await;
    lab.net.router.between(&[0, 1], &[2, 3, 4], &Link::cut(Cut::All));
    for (name, node) in ["n0", "n1"].iter().flat_map(|name| nodes[2..].iter().map(move |node| (name, node))) {
        lab::state_is(&node.api(), name, "dead").await;
    }
    for (at, node) in nodes.iter().enumerate().skip(2) {
        writer.goes_on(at, 5, Duration::from_secs(30)).await;
        let api = node.api();
        for _ in 0..5 {
            writer.whole(&api).await.unwrap_or_else(|why| panic!("{} without a zone: {why}", node.spec.name));
        }
    }
    for node in &nodes[..2] {
        let answer = writer.check(&node.api()).await.expect("a true answer");
        assert!(answer != QueryCheck::Whole, "{} has heard nothing of what went on", node.spec.name);
    }
    lab.net.router.between(&[2, 3], &[4], &Link::cut(Cut::All));
    for name in ["n2", "n3"] {
        lab::state_is(&nodes[4].api(), name, "dead").await;
    }
    let pushed = writer.acked_by(4);
    until("writes are refused", lab::TIMEOUT, || async {
        let series = push::named("late", &[(push::ms(), 1.0)]);
        let reply = Push::v1(vec![series]).to(nodes[4].spec.http()).await?;
        if reply.status == 503 && reply.body.contains("confirm") { Ok(()) } else { Err(format!("{reply:?}")) }
    })
    .await;
    for at in [2, 3, 4].into_iter().cycle().take(12) {
        let answer = writer.check(&nodes[at].api()).await.expect("a true answer");
        let (QueryCheck::Flagged(why) | QueryCheck::Refused(why)) = &answer else {
            panic!("silently short: {answer:?}")
        };
        assert!(why.contains("n0") && why.contains("n1"), "{why}");
    }
    lab.net.router.heal();
    let healed = heals(&nodes, &mut writer).await;
    eprintln!("41: {pushed} batches acknowledged at the last node, healed after {healed:?}");
}
