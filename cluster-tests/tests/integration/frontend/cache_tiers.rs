//! Results on disk, in Memcached and in Redis outlast a node, but not a deletion.

use koios_cluster_tests::peers::{self, PeerProcess};
use koios_cluster_tests::{free_ports, scratch};
use koios_testing::{certs, require};

use super::*;

async fn server(program: &str, port: u16, flags: &str) -> PeerProcess {
    let process = peers::start(program, port, &flags.split(' ').map(str::to_owned).collect::<Vec<_>>());
    let connect =
        || async { tokio::net::TcpStream::connect(("127.0.0.1", port)).await.map_err(|e| e.to_string()) };
    until("it listens", TIMEOUT, connect).await;
    process
}

/// Asks a panel, and waits until what was evaluated for it is in the tier.
async fn evaluated(node: &Node, panel: Panel<'_>) -> i64 {
    let writes = counter(node, "cache_writes").await;
    let steps = panel.evaluated(node).await;
    let is_written = || async {
        (steps == 0 || counter(node, "cache_writes").await > writes).then_some(()).ok_or_else(|| node.log())
    };
    until("it is written", TIMEOUT, is_written).await;
    steps
}

async fn check(root: &Path, flag: String, server: Option<PeerProcess>) {
    (0..6).for_each(|n| write_block(root, n));
    let spec = over_blocks("n", root).arg(flag);
    let restart = async |steps: i64| {
        let node = started(&spec).await;
        // A query does not wait for a slow first connection.
        evaluated(&node, Panel(&format!("m + {steps}"), START_MS, START_MS, MINUTE)).await;
        assert_eq!(evaluated(&node, OVER_BLOCKS).await, steps);
        node
    };
    drop(restart(72).await);
    delete(&restart(0).await, "m{host='05'}", (START_MS + 2 * HOUR, START_MS + 3 * HOUR)).await;
    let node = restart(13).await;
    if let Some(mut server) = server {
        server.kill();
        Panel("max(m)", START_MS, START_MS + HOUR, MINUTE).until_cached(&node).await;
        assert!(node.log().contains("queries go on without it") && !node.log().contains("hunter2"));
    }
}

#[tokio::test]
async fn on_disk() {
    check(scratch().path(), "--query.cache-disk-size=1MB".to_owned(), None).await;
}

#[tokio::test]
#[ignore = "needs memcached"]
async fn in_memcached() {
    require(&["memcached"]);
    let (dir, [port]) = (scratch(), free_ports());
    let memcached = server("memcached", port, &format!("-u nobody -l 127.0.0.1 -p {port}")).await;
    let file = dir.path().join("cache.yml");
    std::fs::write(
        &file,
        format!(
            "\u{feff}type: MEMCACHED\r\nconfig:\r\n  addresses: [dns+127.0.0.1:{port}]\r\n  timeout: 5s\r\n"
        ),
    )
    .unwrap();
    check(
        dir.path(),
        format!("--query-range.response-cache-config-file={}", file.display()),
        Some(memcached),
    )
    .await;
}

#[tokio::test]
#[ignore = "needs memcached"]
async fn a_dead_server_costs_its_share_and_a_closed_connection_nothing() {
    require(&["memcached"]);
    let (dir, [port, dead]) = (scratch(), free_ports());
    let flags = format!("-u nobody -l 127.0.0.1 -p {port}");
    let mut memcached = server("memcached", port, &flags).await;
    write_block(dir.path(), 0);
    let flag = format!(
        "--query-range.response-cache-config={{type: MEMCACHED, config: {{timeout: 5s, addresses: ['127.0.0.1:{port}', '127.0.0.1:{dead}']}}}}"
    );
    let node = started(&over_blocks("n", dir.path()).arg(flag)).await;
    let write_more = async |from: i64| {
        let before = counter(&node, "cache_writes").await;
        for n in from..from + 60 {
            Panel(&format!("m + {n}"), START_MS, START_MS + HOUR, MINUTE).evaluated(&node).await;
        }
        let has_share = async || {
            let writes = counter(&node, "cache_writes").await - before;
            (writes >= 10).then_some(()).ok_or_else(|| format!("{writes} writes"))
        };
        until("the living server has its share", TIMEOUT, has_share).await;
    };
    write_more(0).await;
    memcached.kill();
    let _restarted = server("memcached", port, &flags).await;
    write_more(100).await;
    assert_eq!(node.log().matches("cannot be used, and queries go on").count(), 1, "{}", node.log());
    until("it is shown", TIMEOUT, async || {
        let issues = node.api().data("/api/v1/cluster", &[]).await?["health"].to_string();
        if issues.contains(&format!("Memcached at 127.0.0.1:{dead}")) { Ok(()) } else { Err(issues) }
    })
    .await;
}

#[tokio::test]
#[ignore = "needs redis-server"]
async fn in_redis_with_tls_a_password_and_a_sentinel() {
    require(&["redis-server"]);
    let (dir, [port, watching]) = (scratch(), free_ports());
    certs::authority(dir.path(), "r");
    let d = dir.path().display();
    let tls = format!(
        "--dir {d} --bind 127.0.0.1 --port 0 --tls-replication yes --tls-cert-file {d}/r.pem --tls-key-file {d}/r.key \
         --tls-ca-cert-file {d}/r-ca.pem --tls-port"
    );
    let redis = server("redis-server", port, &format!("{tls} {port} --requirepass hunter2")).await;
    std::fs::write(dir.path().join("s.conf"), format!("sentinel monitor main 127.0.0.1 {port} 1\n")).unwrap();
    let _sentinel =
        server("redis-server", watching, &format!("{d}/s.conf --sentinel {tls} {watching}")).await;
    let flag = format!(
        "--query-range.response-cache-config={{type: redis, config: {{addr: '127.0.0.1:{watching}', master_name: main, db: 2, \
         password: hunter2, tls_enabled: true, tls_config: {{ca_file: {d}/r-ca.pem, cert_file: {d}/r.pem, key_file: {d}/r.key}}}}}}"
    );
    check(dir.path(), flag, Some(redis)).await;
}

#[tokio::test]
#[ignore = "needs redis-server"]
async fn in_a_redis_cluster_whose_listed_server_has_no_keys() {
    require(&["redis-server", "redis-cli"]);
    let (dir, [seed, seed_bus, owner, owner_bus]) = (scratch(), free_ports());
    let mut servers = Vec::new();
    for (port, bus) in [(seed, seed_bus), (owner, owner_bus)] {
        let flags = format!(
            "--dir {} --bind 127.0.0.1 --port {port} --requirepass hunter2 --cluster-enabled yes \
             --cluster-port {bus} --cluster-config-file {port}.conf",
            dir.path().display()
        );
        servers.push(server("redis-server", port, &flags).await);
    }
    let cluster = |port: u16, command: &str| {
        let line = format!("-h 127.0.0.1 -p {port} -a hunter2 cluster {command}");
        let output = std::process::Command::new("redis-cli").args(line.split(' ')).output().unwrap();
        String::from_utf8(output.stdout).unwrap()
    };
    assert_eq!(cluster(owner, "addslotsrange 0 16383"), "OK\n");
    assert_eq!(cluster(seed, &format!("meet 127.0.0.1 {owner} {owner_bus}")), "OK\n");
    until("the cluster is formed", TIMEOUT, async || {
        let info = cluster(seed, "info") + &cluster(owner, "info");
        if info.matches("cluster_state:ok").count() == 2 { Ok(()) } else { Err(info) }
    })
    .await;
    let flag = format!(
        "--query-range.response-cache-config={{type: redis, config: {{addr: '127.0.0.1:{seed}', password: hunter2}}}}"
    );
    check(dir.path(), flag, None).await;
}
