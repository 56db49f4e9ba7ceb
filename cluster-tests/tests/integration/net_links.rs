//! Links that are bad but not cut: lossy, slow, with a small MTU, filtered, and connections that stay open but carry
//! nothing.

use std::time::{Duration, Instant};

use koios_cluster_tests::netns::packet::{TCP, UDP};
use koios_cluster_tests::netns::{Cut, Lab, Link, QueryCheck, Writer, lab};
use koios_cluster_tests::{Api, Node, until};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// All ordered pairs of different hosts.
fn pairs(n: usize) -> impl Iterator<Item = (usize, usize)> {
    (0..n).flat_map(move |a| (0..n).map(move |b| (a, b))).filter(|(a, b)| a != b)
}

fn everywhere(lab: &Lab, link: &Link) {
    pairs(lab.hosts.len()).for_each(|(a, b)| lab.net.router.one_way(a, b, link));
}

/// Median response time of a query whose complete result never changes.
async fn median(api: &Api, at: f64, count: usize) -> Duration {
    let mut took = Vec::new();
    for _ in 0..count {
        let asked = Instant::now();
        let answer = api.vector("count_over_time(lossy[3s])", at).await.expect("a whole answer");
        assert!(answer.len() == 20 && answer.values().all(|n| n != "0"), "{answer:?}");
        took.push(asked.elapsed());
    }
    took.sort();
    took[took.len() / 2]
}

/// Watches for a while which peers each node sees as alive. Returns the number of observations, and how many of them
/// showed a peer that was not ready.
async fn false_deaths(nodes: &[Node], time: Duration) -> (usize, usize) {
    let (begun, mut looks, mut dead) = (Instant::now(), 0, 0);
    while begun.elapsed() < time {
        for node in nodes {
            let states = node.api().nodes().await.expect("an answer");
            looks += nodes.len() - 1;
            dead += nodes.iter().filter(|n| states.get(&n.spec.name).is_none_or(|s| s != "ready")).count();
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    (looks, dead)
}

/// Fault: a round-trip time of 300 ms between all nodes; 40 % of the datagrams and 1 % of the TCP packets are lost, 10
/// % of all packets are duplicated, 20 % arrive out of order. Expected: fewer than 1 % false deaths, writes continue,
/// and queries take at most twice as long as over links with the same delay but no loss. Then 30 % of the TCP packets
/// are lost too: slow results are allowed; wrong ones, incomplete ones without a warning, and lost acknowledged samples
/// are not. Observed: the node list of each node, repeatedly; query times on both kinds of links; the log of
/// acknowledgements.
#[tokio::test]
#[ignore = "needs root"]
async fn loss_reordering_duplication_and_delay() {
    let lab = Lab::start(3, 32);
    let nodes = lab.whole().await;
    lab::settled(&nodes).await;
    let mut writer = Writer::start("lossy", 20, &nodes);
    writer.goes_on(2, 10, lab::TIMEOUT).await;
    let (api, at) = (nodes[0].api(), koios_cluster_tests::api::now());
    let slow = Link { delay: Duration::from_millis(150), ..Link::open() };
    everywhere(&lab, &slow);
    let before = median(&api, at, 15).await;
    let link =
        Link { loss: 40, tcp_loss: 1, double: 10, late: 20, late_by: Duration::from_millis(40), ..slow };
    everywhere(&lab, &link);
    let (deaths, during) = tokio::join!(false_deaths(&nodes, Duration::from_secs(15)), async {
        writer.goes_on(0, 5, lab::TIMEOUT).await;
        median(&api, at, 15).await
    });
    let (looks, dead) = deaths;
    let well = writer.check(&api).await.expect("a true answer");
    eprintln!(
        "32: {dead} false deaths in {looks} looks, median question {before:?} without loss, {during:?} with, {well:?}"
    );
    assert!(looks > 100 && dead * 100 < looks, "{dead} false deaths in {looks} looks");
    assert!(during < 2 * before, "{before:?} without loss, {during:?} with");

    everywhere(&lab, &Link { tcp_loss: 30, ..link });
    for _ in 0..4 {
        let asked = Instant::now();
        writer.check(&api).await.expect("a true answer");
        assert!(asked.elapsed() < Duration::from_secs(15), "{:?}", asked.elapsed());
    }
    lab.net.router.heal();
    lab::all_ready(&nodes).await;
    writer.stop().await;
    for node in &nodes {
        let api = node.api();
        until("every acknowledged sample", lab::TIMEOUT, || writer.whole(&api)).await;
    }
}

/// Fault: no datagrams pass between the nodes, but TCP connections work. Expected: a joining node logs this as an error
/// with the step and the fix, and does not become ready as a cluster of its own. It becomes ready as soon as datagrams
/// pass. Observed: its log, its readiness for longer than any of its own timeouts, and the node lists.
#[tokio::test]
#[ignore = "needs root"]
async fn udp_blocked_and_tcp_open() {
    let lab = Lab::start(2, 33);
    everywhere(&lab, &Link::cut(Cut::Udp));
    let first = lab.spec(0).start();
    first.ready().await;
    let second = lab.spec(1).start();
    let said = "the seed responds over TCP but not over UDP. Allow UDP on the cluster port";
    until("the step and the fix", Duration::from_secs(30), || async {
        let log = second.log();
        if log.contains(said) && log.contains("level=error") { Ok(()) } else { Err(log) }
    })
    .await;
    let begun = Instant::now();
    while begun.elapsed() < Duration::from_secs(4) {
        let ready = second.api().ready().await;
        assert!(ready.is_err(), "it is a cluster of its own");
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    assert_eq!(first.api().nodes().await.unwrap().len(), 1);
    let (udp, tcp) =
        (lab.net.router.count(1, 0, Some(UDP), None), lab.net.router.count(1, 0, Some(TCP), None));
    assert!(
        udp.packets > 5 && udp.lost == udp.packets && tcp.lost == 0 && tcp.packets > 5,
        "{udp:?} {tcp:?}"
    );
    lab.net.router.heal();
    lab::all_ready(&[first, second]).await;
}

/// Fault: datagrams never pass between the nodes, but TCP connections work, and every node has all nodes as static
/// peers. Expected: the nodes form one cluster over TCP alone. All are ready in every list, every write that any of
/// them acknowledged is in the complete result of each, and a killed node is dead for the others and ready again after
/// its restart. Observed: node lists, the log of acknowledgements, the router's count of datagrams.
#[tokio::test]
#[ignore = "needs root"]
async fn static_peers_instead_of_gossip() {
    let lab = Lab::start(3, 133);
    everywhere(&lab, &Link::cut(Cut::Udp));
    let peers: Vec<String> = lab.hosts.iter().map(|h| format!("{}:{}", h.v4(), lab::PORTS[1])).collect();
    let specs: Vec<_> =
        (0..3).map(|id| lab.lone(id).arg(format!("--cluster.static-peer={}", peers.join(",")))).collect();
    let mut nodes = lab.cluster(&specs).await;
    let mut writer = Writer::start("static", 50, &nodes);
    for at in 0..nodes.len() {
        writer.goes_on(at, 5, lab::TIMEOUT).await;
    }
    writer.stop().await;
    for node in &nodes {
        let api = node.api();
        until("every acknowledged sample", lab::TIMEOUT, || writer.whole(&api)).await;
    }
    nodes[2].kill();
    lab::state_is(&nodes[0].api(), "n2", "dead").await;
    nodes[2] = specs[2].start();
    lab::all_ready(&nodes).await;
    for node in &nodes {
        let api = node.api();
        until("every acknowledged sample", lab::TIMEOUT, || writer.whole(&api)).await;
    }
    for (a, b) in pairs(3) {
        let udp = lab.net.router.count(a, b, Some(UDP), None);
        assert_eq!(udp.lost, udp.packets, "a datagram passed from {a} to {b}");
    }
}

/// Fault: the path between all nodes has an MTU of 1,280 bytes and silently drops larger packets and all fragments.
/// Expected: gossip never sends packets that do not fit (frames of at most 1,200 bytes, 1,228 with headers), so five
/// nodes form a cluster, write and answer as usual. Observed: the router's largest datagram and its count of fragments;
/// node lists; the log of acknowledgements.
#[tokio::test]
#[ignore = "needs root"]
async fn mtu_of_1280_and_no_fragments() {
    let lab = Lab::start(5, 43);
    for host in &lab.hosts {
        // TCP learns the MTU from its own device. Larger UDP datagrams are fragmented there, and the router drops the
        // fragments.
        host.space.ip(&["link", "set", "net0", "mtu", "1280"]).unwrap();
    }
    everywhere(&lab, &Link { mtu: Some(1280), ..Link::open() });
    let nodes = lab.whole().await;
    let mut writer = Writer::start("narrow", 200, &nodes);
    for at in 0..nodes.len() {
        writer.goes_on(at, 5, lab::TIMEOUT).await;
    }
    let (looks, dead) = false_deaths(&nodes, Duration::from_secs(8)).await;
    assert!(dead * 100 < looks, "{dead} false deaths in {looks} looks");
    writer.stop().await;
    for node in &nodes {
        let api = node.api();
        until("every acknowledged sample", lab::TIMEOUT, || writer.whole(&api)).await;
    }
    let mut longest = 0;
    for (a, b) in pairs(nodes.len()) {
        let udp = lab.net.router.count(a, b, Some(UDP), None);
        assert!(udp.packets > 0 && udp.fragments == 0 && udp.lost == 0, "{a} to {b}: {udp:?}");
        longest = longest.max(udp.longest);
    }
    eprintln!("43: longest gossip datagram {longest} bytes with its headers");
    assert!((100..=1228).contains(&longest), "{longest} bytes");
}

/// Fault: the link between two nodes starts to drop large packets, and TCP does not learn of it. Small writes go on over
/// the open connections, while no TLS handshake passes. Expected: the node whose large query hangs finds the cause and
/// skips the other. Observed: its log.
#[tokio::test]
#[ignore = "needs root"]
async fn large_packets_are_lost_between_encrypting_nodes() {
    let lab = Lab::start(2, 46);
    let nodes = lab.whole().await;
    let mut writer = Writer::start("small", 1, &nodes);
    writer.goes_on(0, 5, lab::TIMEOUT).await;
    lab::settled(&nodes).await;
    everywhere(&lab, &Link { mtu: Some(1280), ..Link::open() });
    let (api, query) = (nodes[0].api(), format!("small{{other!=\"{}\"}}", "x".repeat(4_000)));
    until("n0 skips n1", lab::TIMEOUT, || async {
        let _ = tokio::time::timeout(Duration::from_secs(1), api.data("/api/v1/query", &[("query", &query)]))
            .await;
        let log = nodes[0].log();
        if log.contains("n1 cannot be reached from n0") { Ok(()) } else { Err(log) }
    })
    .await;
    writer.stop().await;
}

/// Fault: established connections between n0 and n1 carry nothing any more, in either direction, while gossip passes.
/// Expected: a query or write that needs the other node gives up on it within seconds and is answered through the third
/// node. No requests pile up behind it, and queries recover when packets pass again. Observed: times and results at n0,
/// tasks waiting there, the log of acknowledgements.
#[tokio::test]
#[ignore = "needs root"]
async fn half_open_connections() {
    let lab = Lab::start(3, 44);
    let nodes = lab.whole().await;
    lab::settled(&nodes).await;
    let mut writer = Writer::start("halfopen", 20, &nodes);
    writer.goes_on(0, 10, lab::TIMEOUT).await;
    let api = nodes[0].api();
    until("a whole answer", lab::TIMEOUT, || writer.whole(&api)).await;
    lab.net.router.between(&[0], &[1], &Link::cut(Cut::Tcp));
    let (begun, mut took, mut whole) = (Instant::now(), Vec::new(), 0);
    while begun.elapsed() < Duration::from_secs(12) {
        let asked = Instant::now();
        whole += usize::from(writer.check(&api).await.expect("a true answer") == QueryCheck::Whole);
        took.push(asked.elapsed());
    }
    // Only the first query has to wait for the timeout.
    took.sort();
    let (usual, longest) = (took[took.len() / 2], took[took.len() - 1]);
    assert!(whole >= 3 && usual < Duration::from_secs(3), "{whole} whole answers, {took:?}");
    assert!(longest < Duration::from_secs(8), "{took:?}");
    writer.goes_on(0, 5, Duration::from_secs(30)).await;
    assert_eq!(api.nodes().await.unwrap()["n1"], "ready", "gossip passes");
    lab.net.router.heal();
    writer.stop().await;
    for node in &nodes {
        let api = node.api();
        until("every acknowledged sample", lab::TIMEOUT, || writer.whole(&api)).await;
    }
    eprintln!("44 half-open: {whole} whole answers, {usual:?} each, slowest {longest:?}");
}

/// Number of these connections that the other side has closed.
async fn ended(streams: &mut [TcpStream]) -> usize {
    let mut n = 0;
    for s in streams {
        let mut buf = [0u8; 256];
        let read = tokio::time::timeout(Duration::from_millis(1), s.read(&mut buf)).await;
        n += usize::from(matches!(read, Ok(Ok(0) | Err(_))));
    }
    n
}

/// Fault: six hundred connections to each of a node's three ports that never send anything, and a hundred clients that
/// request much data and never read it. Expected: the silent connections are closed after a while, the node accepts
/// requests again by then at the latest, its peers keep it, and its memory stays within bounds. Observed: closed
/// connections, `/-/ready` and a write from elsewhere during the storm, resident memory.
#[tokio::test]
#[ignore = "needs root"]
async fn connection_storm_and_slow_readers() {
    let lab = Lab::start(2, 45);
    let nodes = lab.whole().await;
    let mut writer = Writer::start("storm", 400, &nodes);
    writer.goes_on(0, 20, lab::TIMEOUT).await;
    let mut silent = Vec::new();
    for port in lab::PORTS {
        for _ in 0..600 {
            let to = (lab.hosts[0].v4(), port);
            let connect = tokio::time::timeout(Duration::from_millis(500), TcpStream::connect(to)).await;
            silent.extend(connect.ok().and_then(Result::ok));
        }
    }
    assert!(silent.len() > 1000, "{} connections", silent.len());
    let (mut slow, query) =
        (Vec::new(), "GET /api/v1/query?query=storm%5B30m%5D HTTP/1.1\r\nHost: x\r\n\r\n");
    for _ in 0..100 {
        let to = (lab.hosts[0].v4(), lab::PORTS[0]);
        let Ok(Ok(mut s)) = tokio::time::timeout(Duration::from_millis(500), TcpStream::connect(to)).await
        else {
            break;
        };
        let _ = s.write_all(query.as_bytes()).await;
        slow.push(s);
    }
    let (storm, api) = (Instant::now(), nodes[0].api());
    until("an answer during the storm", Duration::from_secs(20), || api.ready()).await;
    let answered = storm.elapsed();
    writer.goes_on(0, 3, Duration::from_secs(30)).await;
    assert_eq!(nodes[1].api().nodes().await.unwrap()["n0"], "ready");
    let most = silent.len();
    loop {
        let n = ended(&mut silent).await;
        if n * 10 > most * 9 {
            break;
        }
        assert!(storm.elapsed() < Duration::from_secs(90), "{n} of {most} silent connections are cut");
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
    let cut = storm.elapsed();
    let memory = nodes[0].peak_memory() >> 20;
    eprintln!(
        "44 storm: answered after {answered:?}, silent ones cut after {cut:?}, {} slow readers, {memory} MiB",
        slow.len()
    );
    assert!(memory < 1024, "{memory} MiB");
    drop(slow);
    writer.stop().await;
    until("every acknowledged sample", lab::TIMEOUT, || writer.whole(&api)).await;
}

/// Fault: a node restarts, and gossip needs longer to hear one of its peers, or all of them, than the node to start.
/// Expected: it is not ready while they count as dead. This holds for the first node too, which has no seed.
#[tokio::test]
#[ignore = "needs root"]
async fn a_restarted_node_is_ready_only_when_it_hears_the_running_peers() {
    let lab = Lab::start(3, 1);
    let mut nodes = lab.whole().await;
    let slow = Link { delay: Duration::from_millis(150), ..Link::open() };
    for (at, distant) in [(0, &[1, 2][..]), (1, &[2])] {
        nodes[at].terminate();
        assert!(nodes[at].wait(lab::TIMEOUT).is_some_and(|status| status.success()));
        lab.net.router.between(&[at], distant, &slow);
        nodes[at] = nodes[at].spec.start();
        nodes[at].ready().await;
        let states = nodes[at].api().nodes().await.unwrap();
        assert!(states.len() == 3 && states.values().all(|state| state != "dead"), "n{at}: {states:?}");
        lab.net.router.heal();
        lab::all_ready(&nodes).await;
    }
}
