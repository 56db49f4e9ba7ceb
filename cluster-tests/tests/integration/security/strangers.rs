//! What another machine without a credential can do on each of the three ports. The routes and methods are those of the
//! tables in `koios_auth::routes`, which other tests compare with the servers.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use koios_auth::routes::{GRPC_METHODS, HTTP_ROUTES, Rule};
use koios_cluster::gossip::gossip_frame::seal;
use koios_cluster::join::handshake::{Caller, handshake};
use koios_cluster::{JoinProblem, KeyRing};
use koios_cluster_tests::netns::{Lab, lab};
use koios_cluster_tests::push::ms;

use super::*;

/// Routes for administrators that need no flag. Prometheus serves its profiles too; the others only read.
const OPEN_WITHOUT_FLAGS: [&str; 5] = [
    "GET /-/log-level",
    "GET /-/safe-to-stop",
    "GET /debug/node/{name}",
    "GET /debug/pprof",
    "GET /debug/pprof/{name:.*}",
];

/// What a stranger may do.
#[derive(Debug)]
struct Allowed {
    http: bool,
    grpc_reads: bool,
    grpc_writes: bool,
    acts_as_node: bool,
}

const AS_PROMETHEUS: Allowed =
    Allowed { http: true, grpc_reads: true, grpc_writes: true, acts_as_node: false };
const NOTHING: Allowed = Allowed { http: false, grpc_reads: false, grpc_writes: false, acts_as_node: false };

/// The routes that do their work for a stranger.
async fn served_routes(http: SocketAddr) -> BTreeSet<String> {
    let client =
        reqwest::Client::builder().no_proxy().redirect(reqwest::redirect::Policy::none()).build().unwrap();
    let mut served = BTreeSet::new();
    for (pattern, methods, rule) in HTTP_ROUTES {
        let path =
            Vec::from_iter(pattern.split('/').map(|p| if p.starts_with('{') { "label_names" } else { p }));
        for method in methods.split(' ') {
            let request = client.request(method.parse().unwrap(), format!("http://{http}{}", path.join("/")));
            let Ok(response) = request.send().await else { continue };
            let status = response.status().as_u16();
            let is_off = !(rule.only_reads() || rule.only_writes())
                && response.text().await.is_ok_and(|text| {
                    ["not enabled", "disabled", "--web.enable-", "404 page not found"]
                        .iter()
                        .any(|w| text.contains(w))
                });
            served.extend((status != 401 && !is_off).then(|| format!("{method} {pattern}")));
        }
    }
    served
}

async fn check(spec: NodeSpec, allowed: &Allowed) {
    let node = spec.start();
    until_contains("ready (", async || Ok(node.log())).await;
    let what = format!("{} {:?}", spec.component, spec.args);

    let routes = HTTP_ROUTES.iter().filter(|(.., rule)| rule.only_reads() || rule.only_writes());
    let routes =
        routes.flat_map(|(pattern, methods, _)| methods.split(' ').map(move |m| format!("{m} {pattern}")));
    let mut expected = BTreeSet::from_iter(routes.chain(OPEN_WITHOUT_FLAGS.map(String::from)));
    expected.retain(|_| allowed.http);
    let served = served_routes(spec.http()).await;
    assert_eq!(Vec::from_iter(served.symmetric_difference(&expected)), [""; 0], "{what}");

    // The key that anybody can derive from the name of the cluster.
    let ring = KeyRing::new("default", &[]).with_insecure(true);
    for (method, rule) in GRPC_METHODS {
        let token = ring.rpc_token(ms());
        let is_allowed = match rule {
            Rule::Open => true,
            Rule::Nodes => allowed.acts_as_node,
            _ if rule.only_writes() => allowed.grpc_writes,
            _ => allowed.grpc_reads,
        };
        for header in
            [Some(("x-koios-token", &*token))].into_iter().chain((*rule != Rule::Nodes).then_some(None))
        {
            let status = roles::grpc_status(&node, method, header).await;
            assert_eq!(status, if is_allowed { 200 } else { 401 }, "{method} of {what}");
        }
    }

    let cluster = SocketAddr::new(spec.ip, spec.ports[2]);
    let response = handshake(cluster, "seed", &Caller::new("stranger", 1), &ring).await;
    match response {
        Ok(_) => assert!(allowed.acts_as_node, "{what}"),
        Err(JoinProblem::OtherMachine { .. } | JoinProblem::SecretMissing { .. }) => {
            assert!(!allowed.acts_as_node, "{what}");
            until_contains("--cluster.secret-file=secret --join=", async || Ok(node.log())).await;
        }
        Err(other) => panic!("{what}: {other}"),
    }
    let frame = seal(&ring, b"gossip", 1, ms()).unwrap().remove(0);
    std::net::UdpSocket::bind("0.0.0.0:0").unwrap().send_to(&frame, cluster).unwrap();
    until_equal([allowed.acts_as_node, !allowed.acts_as_node], async || {
        let url =
            format!("http://{}/metrics", SocketAddr::new(spec.web_ip.unwrap_or(spec.ip), spec.ports[0]));
        let metrics = spec
            .space
            .as_ref()
            .unwrap()
            .run(|| run(Path::new("/"), &format!("curl -su ann:secret {url}")))?;
        Ok(["received", "rejected"]
            .map(|what| metrics.contains(&format!("gossip_frames_total{{what=\"{what}\"}} 1"))))
    })
    .await;
}

#[tokio::test]
#[ignore = "needs root, curl"]
async fn each_port_gives_a_stranger_no_more_than_the_flags_allow() {
    let lab = Lab::start(7, 105);
    write(lab.dir.path(), "web.yml", &format!("basic_auth_users: {{ann: {HASH}}}"));
    let (plain, passwords) = (|id| lab.lone(id).with_secret(false), "--web.config.file=web.yml");
    let on_loopback = NodeSpec { web_ip: Some([127, 0, 0, 1].into()), ..plain(5) };
    let receive = plain(6).in_place_of("receive").arg("--http.config=web.yml");
    for (spec, allowed) in [
        (plain(0), AS_PROMETHEUS),
        (lab.lone(1), AS_PROMETHEUS),
        (lab.lone(2).arg(passwords), NOTHING),
        (plain(3).arg(passwords).arg("--cluster.insecure"), NOTHING),
        (plain(4).arg("--cluster.insecure"), Allowed { acts_as_node: true, ..AS_PROMETHEUS }),
        (on_loopback, Allowed { grpc_reads: true, ..NOTHING }),
        (receive, Allowed { grpc_reads: true, ..NOTHING }),
    ] {
        check(spec, &allowed).await;
    }
}

#[tokio::test]
#[ignore = "needs root"]
async fn both_machines_must_allow_a_join_without_a_secret_and_both_say_how() {
    let lab = Lab::start(3, 106);
    let spec = |id| lab.spec(id).with_secret(false);
    let line = format!("`koios --cluster.secret-file=secret --join={}:7946`", lab.hosts[0].v4());
    let mut first = spec(0).start();
    first.ready().await;
    assert_refused(&spec(1), &line);
    until_contains(&line, async || Ok(first.log())).await;
    assert_refused(&spec(1).arg("--cluster.insecure"), &line);
    let peer = format!("--cluster.static-peer={}:10901", lab.hosts[0].v4());
    assert_refused(&lab.lone(2).with_secret(false).arg(peer), "--cluster.secret-file=secret");
    assert_eq!(first.api().nodes().await.unwrap().len(), 1);

    first.kill();
    let first = spec(0).arg("--cluster.insecure").start();
    first.ready().await;
    std::fs::remove_file(spec(1).dir.with_extension("log")).unwrap();
    assert_refused(&spec(1), &line);
    let nodes = [first, spec(1).arg("--cluster.insecure").start()];
    lab::all_ready(&nodes).await;
    // The first node has no seed, and must not run beside its cluster.
    let [mut first, _second] = nodes;
    first.terminate();
    first.wait(TIMEOUT);
    assert_refused(&spec(0), "nodes of different machines need a cluster secret");
}

#[tokio::test]
#[ignore = "needs root"]
async fn ports_that_no_flag_names_listen_where_the_web_port_does() {
    let lab = Lab::start(2, 107);
    let host = &lab.hosts[0];
    let spec = NodeSpec { web_ip: Some([127, 0, 0, 1].into()), names_all_ports: false, ..lab.lone(0) };
    let node = spec.start();
    until_contains("ready (", async || Ok(node.log())).await;
    for port in lab::PORTS {
        assert!(std::net::TcpStream::connect((host.v4(), port)).is_err(), "{port}");
        assert!(host.space.run(|| std::net::TcpStream::connect(("127.0.0.1", port)).is_ok()), "{port}");
    }
    drop(node);
    let seed = format!("--join={}", lab.hosts[1].v4());
    assert_refused(&spec.arg(seed), "--grpc.listen-address=:10901 and --cluster.listen-address=:7946");
}
