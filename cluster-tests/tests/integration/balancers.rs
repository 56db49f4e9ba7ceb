//! Debian's nginx and HAProxy stand before the HTTP and gRPC ports of three nodes. No query notices a reload or a restart.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::future::join_all;
use koios_cluster_tests::netns::lab;
use koios_cluster_tests::peers::{self, PeerProcess};
use koios_cluster_tests::push::{Push, ms, named};
use koios_cluster_tests::wait::until_equal;
use koios_cluster_tests::{Api, Node, NodeSpec, free_ports, scratch, until};

/// For each of the four ways.
const QUERIES_MIN: usize = 2_500;

/// A balancer with an HTTP and a gRPC port. Its master process is asked to end, so that its workers end too.
struct Balancer {
    process: Option<PeerProcess>,
    ports: [u16; 2],
    reload_signal: &'static str,
}

impl Balancer {
    fn start(
        program: &str,
        file: &Path,
        args: &[&str],
        ports: [u16; 2],
        reload_signal: &'static str,
    ) -> Self {
        let args = Vec::from_iter(args.iter().map(ToString::to_string).chain([file.display().to_string()]));
        Self { process: Some(peers::start(program, ports[0], &args)), ports, reload_signal }
    }

    fn nginx(dir: &Path, nodes: &[Node]) -> Self {
        let [http, grpc] = free_ports();
        let file = dir.join("nginx.conf");
        let servers = |port: usize| {
            Vec::from_iter(nodes.iter().map(|n| format!("server 127.0.0.1:{};", n.spec.ports[port]))).concat()
        };
        let dir = dir.display();
        let paths = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"];
        let paths = paths.map(|kind| format!("{kind}_temp_path {dir}/{kind};")).concat();
        let text = format!(
            "daemon off; pid {dir}/nginx.pid; error_log {dir}/nginx.log; events {{}}
            http {{ access_log off; {paths} upstream web {{ {} }} upstream rpc {{ {} }}
                server {{ listen 127.0.0.1:{http}; location / {{ proxy_pass http://web; }} }}
                server {{ listen 127.0.0.1:{grpc} http2; location / {{ grpc_pass grpc://rpc; }} }} }}",
            servers(0),
            servers(1)
        );
        std::fs::write(&file, text).unwrap();
        Self::start("/usr/sbin/nginx", &file, &["-e", "stderr", "-c"], [http, grpc], "-HUP")
    }

    /// With the settings of the manual.
    fn haproxy(dir: &Path, nodes: &[Node]) -> Self {
        let ports = free_ports::<2>();
        let file = dir.join("haproxy.cfg");
        let mut text = "global\n maxconn 200\ndefaults\n timeout connect 2s\n timeout client 130s\n timeout server 130s\n \
            timeout check 5s\n option redispatch 1\n default-server inter 1s fall 2\n"
            .to_owned();
        for (at, mode) in ["http", "tcp"].into_iter().enumerate() {
            text += &format!("listen {mode}\n mode {mode}\n bind 127.0.0.1:{}\n", ports[at]);
            text += " option httpchk GET /-/ready\n";
            for NodeSpec { name, ports, .. } in nodes.iter().map(|node| &node.spec) {
                text += &format!(" server {name} 127.0.0.1:{} check port {}\n", ports[at], ports[0]);
            }
        }
        std::fs::write(&file, text).unwrap();
        Self::start("/usr/sbin/haproxy", &file, &["-W", "-db", "-f"], ports, "-USR2")
    }
}

impl Drop for Balancer {
    fn drop(&mut self) {
        self.process.take().into_iter().for_each(|process| process.end(lab::TIMEOUT));
    }
}

async fn restart(node: &mut Node) {
    let api = node.api();
    until_equal(200, async || Ok(api.get("/-/safe-to-stop", &[("restart", "true")]).await?.0)).await;
    node.terminate();
    until("it has stopped", lab::TIMEOUT, || async {
        api.get("/-/healthy", &[]).await.err().ok_or("it answers".to_owned())
    })
    .await;
    assert!(node.wait(lab::TIMEOUT).is_some_and(|status| status.success()), "{}", node.log());
    *node = node.spec.start();
    node.ready().await;
}

/// Without a pushdown the nodes do not name each other, so the balancer is the only way to them.
#[tokio::test]
#[ignore = "needs haproxy"]
async fn no_query_fails_when_a_machine_behind_a_balancer_is_lost() {
    let (dir, t) = (scratch(), ms());
    let file = dir.path().join("site.yml");
    std::fs::write(&file, "koios: {query: {push_down: false}}").unwrap();
    let nodes = ["a", "b"].map(|name| NodeSpec::new(name, dir.path()).config(&file).start());
    for node in &nodes {
        node.ready().await;
        assert_eq!(Push::v1(vec![named("m", &[(t, 7.0)])]).to(node.spec.http()).await.unwrap().status, 204);
    }
    let balancer = Balancer::haproxy(dir.path(), &nodes);
    let hub =
        NodeSpec::new("hub", dir.path()).arg(format!("--endpoint=127.0.0.1:{}", balancer.ports[1])).start();
    let ask = async || hub.api().uncached().number("sum(m)", t as f64 / 1000.0).await;
    until_equal(7.0, ask).await;
    // One of them has the connection, and does not close it.
    for node in &nodes {
        node.signal("-STOP");
        let answer = ask().await;
        node.signal("-CONT");
        assert_eq!(answer, Ok(7.0));
    }
}

#[tokio::test]
#[ignore = "needs nginx and haproxy"]
async fn no_query_fails_through_reloads_and_a_rolling_restart() {
    let dir = scratch();
    let file = dir.path().join("site.yml");
    std::fs::write(&file, "global: {external_labels: {site: west}}").unwrap();
    let first = NodeSpec::new("a", dir.path()).config(&file);
    let others = ["b", "c"].map(|name| NodeSpec::new(name, dir.path()).config(&file).join(&first).start());
    let mut nodes = Vec::from_iter([first.start()].into_iter().chain(others));
    lab::all_ready(&nodes).await;
    let t = ms();
    assert_eq!(Push::v1(vec![named("m", &[(t, 7.0)])]).to(nodes[0].spec.http()).await.unwrap().status, 204);
    let balancers = [Balancer::nginx(dir.path(), &nodes), Balancer::haproxy(dir.path(), &nodes)];
    let hubs = balancers.each_ref().map(|Balancer { ports: [_, grpc], .. }| {
        NodeSpec::new(&format!("hub-{grpc}"), dir.path()).arg(format!("--endpoint=127.0.0.1:{grpc}")).start()
    });
    let direct = balancers.iter().map(|one| Api::new(SocketAddr::from(([127, 0, 0, 1], one.ports[0]))));
    let ways = Vec::from_iter(direct.chain(hubs.iter().map(Node::api)).map(|api| api.uncached()));
    let ask = async |api: &Api| api.number("sum(m)", t as f64 / 1000.0).await;
    for api in &ways {
        until_equal(7.0, async || ask(api).await).await;
    }

    let is_done = AtomicBool::new(false);
    let failures_of = async |(way, api): (usize, &Api)| {
        let mut count = 0;
        let mut failures = Vec::new();
        let mut pace = tokio::time::interval(Duration::from_millis(15));
        while count < QUERIES_MIN || !is_done.load(Ordering::Relaxed) {
            pace.tick().await;
            let answer = ask(api).await;
            if answer != Ok(7.0) && failures.len() < 5 {
                failures.push(format!("way {way}, query {count}: {answer:?}"));
            }
            count += 1;
        }
        failures
    };
    let changes = async {
        for at in 0..nodes.len() {
            balancers.iter().for_each(|one| one.process.iter().for_each(|p| p.signal(one.reload_signal)));
            restart(&mut nodes[at]).await;
            lab::all_ready(&nodes).await;
        }
        is_done.store(true, Ordering::Relaxed);
    };
    let (failures, ()) = tokio::join!(join_all(ways.iter().enumerate().map(failures_of)), changes);
    assert_eq!(failures.concat(), [""; 0]);
}
