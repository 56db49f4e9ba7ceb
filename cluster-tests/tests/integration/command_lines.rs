//! Command lines as packages, images, charts and the operator have them start a node. Only paths and addresses differ.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::Duration;

use koios_cluster_tests::test_blocks::{START_MS, samples, write_foreign_block};
use koios_cluster_tests::{Api, binary, free_ports, scratch, until, within};
use koios_model::Labels;
use koios_testing::{certs, require};

const TIMEOUT: Duration = Duration::from_secs(60);

/// A name, the prefix of paths, the number of flags without effect, and the arguments.
type UsualLine = (&'static str, &'static str, usize, &'static str);

const PROMETHEUS: [UsualLine; 6] = [
    (
        "image",
        "",
        0,
        "--config.file=p.yml --storage.tsdb.path=$DATA --web.console.libraries=console_libraries \
         --web.console.templates=consoles",
    ),
    (
        "unit",
        "/prom",
        2,
        "--config.file p.yml --storage.tsdb.path $DATA --storage.tsdb.retention 30d --web.max-connections 512 \
         --web.read-timeout 5m --web.external-url https://example.org/prom/ --web.listen-address $SPARE",
    ),
    (
        "ansible",
        "",
        0,
        "--storage.tsdb.path=$DATA --storage.tsdb.retention.time=30d --storage.tsdb.retention.size=0 \
         --web.config.file=empty.yml --web.external-url= --config.file=p.yml",
    ),
    (
        "chart",
        "",
        3,
        "--storage.tsdb.retention.time=15d --config.file=p.yml --storage.tsdb.path=$DATA --web.enable-lifecycle \
         --storage.tsdb.no-lockfile --enable-feature=expand-external-labels,auto-gomemlimit,exemplar-storage \
         --query.max-samples=5e+07",
    ),
    (
        "operator",
        "",
        3,
        "--config.file=p.yml --web.enable-lifecycle --web.external-url=http://prometheus.monitoring:9090 \
         --web.route-prefix=/ --storage.tsdb.retention.time=10d --storage.tsdb.path=$DATA \
         --storage.tsdb.wal-compression --web.config.file=empty.yml --storage.tsdb.max-block-duration=2h \
         --storage.tsdb.min-block-duration=2h",
    ),
    (
        "agent",
        "",
        1,
        "--agent --config.file=p.yml --storage.agent.path=$DATA --no-auto-gomaxprocs --log.format=json",
    ),
];
const SIDECAR_OF_OPERATOR: UsualLine = (
    "sidecar",
    "",
    0,
    "sidecar --prometheus.url=http://$PEER/ --prometheus.http-client-file=client.yml --grpc-address=$GRPC \
     --http-address=$HTTP --objstore.config-file=bucket.yml --tsdb.path=tsdb --http.config=empty.yml \
     --log.level=info --log.format=logfmt",
);
const SIDECAR_UNIT: UsualLine = (
    "sidecar-unit",
    "",
    2,
    "sidecar --tsdb.path tsdb --prometheus.url http://$PEER --reloader.config-file p.yml --min-time -3h \
     --prometheus.ready_timeout 10m --http-address $HTTP --grpc-address $GRPC",
);
const STORE_OF_CHART: UsualLine = (
    "store",
    "",
    3,
    "store --log.level=info --data-dir=$DATA --grpc-address=$GRPC --http-address=$HTTP \
     --objstore.config-file=bucket.yml --ignore-deletion-marks-delay=24h --index-cache-size=250MB \
     --chunk-pool-size=2GB --sync-block-duration=3m --store.enable-index-header-lazy-reader --max-time=-1d \
     --store.limits.request-series=2 --grpc-server-tls-cert=tls.pem --grpc-server-tls-key=tls.key \
     --grpc-server-tls-client-ca=tls-ca.pem",
);
const QUERY_OF_CHART: UsualLine = (
    "query",
    "/thanos",
    2,
    "query --grpc-address=$GRPC --http-address=$HTTP --query.replica-label=prometheus_replica \
     --query.replica-label=rule_replica --endpoint-group-strict=$PEER --query.timeout=5m --query.auto-downsampling \
     --query.max-concurrent=20 --query.promql-engine=thanos --store.sd-dns-resolver=miekgdns \
     --query.default-evaluation-interval=10s --web.external-prefix=thanos --web.disable-cors \
     --grpc-client-tls-secure --grpc-client-tls-ca=tls-ca.pem --grpc-client-tls-cert=tls.pem \
     --grpc-client-tls-key=tls.key --grpc-client-server-name=localhost",
);

/// A node that is ready; killed on drop.
struct Process {
    child: Child,
    log: PathBuf,
    /// HTTP, gRPC, cluster, and a spare one.
    ports: [u16; 4],
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn api(port: u16) -> Api {
    Api::new(([127, 0, 0, 1], port).into())
}

async fn text(port: u16, path: &str, params: &[(&str, &str)]) -> Result<String, String> {
    let (status, body) = api(port).get(path, params).await?;
    if status == 200 { Ok(body) } else { Err(format!("{status} {body}")) }
}

async fn start(dir: &Path, (name, prefix, notes, line): UsualLine, peer: u16) -> Process {
    let mut line = line.replace("$DATA", name).replace("$PEER", &format!("127.0.0.1:{peer}"));
    if line.starts_with("--") {
        line += " --web.listen-address=$HTTP --grpc.listen-address=$GRPC --cluster.listen-address=$CLUSTER";
    }
    let ports = free_ports();
    for (variable, port) in ["$HTTP", "$GRPC", "$CLUSTER", "$SPARE"].iter().zip(ports) {
        line = line.replace(variable, &format!("127.0.0.1:{port}"));
    }
    let log = dir.join(format!("{name}.log"));
    let mut command = Command::new(binary::koios());
    command
        .args(line.split(' '))
        .env_remove("KOIOS_JOIN")
        .current_dir(dir)
        .stderr(File::create(&log).unwrap());
    let process = Process { child: command.spawn().unwrap(), log, ports };
    let path = format!("{prefix}/-/ready");
    let ready = within(TIMEOUT, || text(ports[0], &path, &[])).await;
    let log = fs::read_to_string(&process.log).unwrap();
    assert!(ready.is_ok(), "{name}: {log}");
    assert_eq!(log.matches("has no effect here, because").count(), notes, "{name}: {log}");
    process
}

#[tokio::test]
async fn ten_usual_command_lines_start() {
    let root = scratch();
    let dir = root.path();
    for (file, content) in [
        ("p.yml", "global: {external_labels: {site: a}}\nscrape_configs: []"),
        ("empty.yml", ""),
        ("client.yml", "tls_config: {insecure_skip_verify: true}"),
        ("bucket.yml", "type: FILESYSTEM\nconfig: {directory: bucket}"),
    ] {
        fs::write(dir.join(file), content).unwrap();
    }
    fs::create_dir(dir.join("tsdb")).unwrap();
    certs::authority(dir, "tls");
    let series =
        ["a", "b", "c"].map(|name| (Labels::from_pairs([("__name__", name)]), samples(480, |_| 7.0)));
    write_foreign_block(&dir.join("bucket"), &[("site", "b")], series);

    let mut servers = Vec::new();
    for line in PROMETHEUS {
        servers.push(start(dir, line, 0).await);
    }
    text(servers[1].ports[3], "/prom/cluster", &[]).await.expect("the second address");
    assert!(fs::read_to_string(&servers[1].log).unwrap().contains("url=https://example.org/prom "));
    servers.truncate(1);
    let _first = start(dir, SIDECAR_OF_OPERATOR, servers[0].ports[0]).await;
    let _second = start(dir, SIDECAR_UNIT, servers[0].ports[0]).await;
    let store = start(dir, STORE_OF_CHART, 0).await;
    let query = start(dir, QUERY_OF_CHART, store.ports[1]).await;

    let (port, at) = (query.ports[0], START_MS / 1000 + 3600);
    until("the query reads the store over TLS", TIMEOUT, || async {
        let params = [("query", "sum_over_time(a[1m:])"), ("time", &at.to_string())];
        let body = text(port, "/thanos/api/v1/query", &params).await?;
        if body.contains("\"42\"") && !body.contains("warnings") { Ok(()) } else { Err(body) }
    })
    .await;
    api(port).ready().await.expect("probes of Thanos have no prefix");
    let client = reqwest::Client::builder().no_proxy().build().unwrap();
    let labels =
        client.get(format!("http://127.0.0.1:{port}/thanos/api/v1/labels")).header("Origin", "http://a");
    assert!(!labels.send().await.unwrap().headers().contains_key("access-control-allow-origin"));
    let why = api(store.ports[0]).query("{__name__=~'a|b|c'}", at as f64).await.unwrap_err();
    assert!(why.contains("series"), "{why}");
}

#[test]
#[ignore = "needs prometheus"]
fn all_flags_of_the_installed_prometheus_are_known() {
    require(&["prometheus"]);
    let help = Command::new("prometheus").arg("--help").output().unwrap();
    let help = String::from_utf8([help.stdout, help.stderr].concat()).unwrap().replace("[no-]", "");
    let flags: Vec<_> =
        help.lines().filter_map(|l| l.strip_prefix("      --")?.split(['=', ' ']).next()).collect();
    assert!(flags.len() > 30, "{help}");
    let page =
        fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/reference/compatible-flags.md"))
            .unwrap();
    for flag in flags {
        assert!(page.contains(&format!("`--{flag}`")), "{flag}");
    }
}
