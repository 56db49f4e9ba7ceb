//! Other programs for tests: node exporter, Prometheus, VictoriaMetrics, object stores.

use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use crate::{free_ports, until};

const STORE_TIMEOUT: Duration = Duration::from_secs(60);

/// The process of such a program; killed on drop.
pub struct PeerProcess {
    /// Its port on loopback.
    pub port: u16,
    child: Child,
}

impl PeerProcess {
    /// Kills it without warning, as a power failure would.
    pub fn kill(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }

    /// Its process id.
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Sends a signal, named as for `kill`.
    pub fn signal(&self, name: &str) {
        crate::node::send_signal(&self.child, name);
    }

    /// Asks it to exit and waits.
    pub fn end(mut self, timeout: Duration) {
        self.signal("-TERM");
        let begun = Instant::now();
        while self.child.try_wait().is_ok_and(|ended| ended.is_none()) {
            assert!(begun.elapsed() < timeout, "it does not end");
            std::thread::sleep(Duration::from_millis(20));
        }
    }
}

impl Drop for PeerProcess {
    fn drop(&mut self) {
        self.kill();
    }
}

/// Starts a program that listens on `port`.
pub fn start(program: &str, port: u16, args: &[String]) -> PeerProcess {
    koios_testing::require(&[program]);
    let child = Command::new(program)
        .args(args)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn();
    PeerProcess { port, child: child.unwrap_or_else(|e| panic!("{program} does not start: {e}")) }
}

/// Starts `prometheus-node-exporter` on a free port.
pub fn node_exporter() -> PeerProcess {
    let [port] = free_ports();
    start("prometheus-node-exporter", port, &[format!("--web.listen-address=127.0.0.1:{port}")])
}

/// Starts Debian's `prometheus` on an existing data directory, without retention.
pub fn prometheus(data: &Path, config: &Path) -> PeerProcess {
    let [port] = free_ports();
    prometheus_at(port, data, config, &[])
}

/// As `prometheus`, but on a given port, for example after a restart, and with additional flags.
pub fn prometheus_at(port: u16, data: &Path, config: &Path, more: &[&str]) -> PeerProcess {
    let mut args: Vec<String> = vec![
        format!("--web.listen-address=127.0.0.1:{port}"),
        format!("--storage.tsdb.path={}", data.display()),
        format!("--config.file={}", config.display()),
        "--storage.tsdb.retention.time=100y".to_owned(),
        "--storage.tsdb.min-block-duration=2h".to_owned(),
        "--storage.tsdb.max-block-duration=2h".to_owned(),
        "--query.timeout=5m".to_owned(),
    ];
    args.extend(more.iter().map(|a| (*a).to_owned()));
    start("prometheus", port, &args)
}

/// Starts one Alertmanager without receivers. Its files are in `dir`; `more` are additional flags.
pub fn lone_alertmanager(port: u16, dir: &Path, more: &[String]) -> PeerProcess {
    let config = dir.join(format!("alertmanager-{port}.yml"));
    std::fs::write(&config, "route: {receiver: none}\nreceivers: [{name: none}]").expect("configuration");
    let args = [
        format!("--web.listen-address=127.0.0.1:{port}"),
        format!("--config.file={}", config.display()),
        format!("--storage.path={}", config.with_extension("").display()),
        "--cluster.listen-address=".to_owned(),
    ];
    start("prometheus-alertmanager", port, &[&args, more].concat())
}

/// Starts two Alertmanagers at `ip` as a cluster. They report each alert by itself to the webhook at `receiver`.
pub fn alertmanager_pair(
    ip: std::net::IpAddr,
    dir: &Path,
    receiver: std::net::SocketAddr,
) -> [PeerProcess; 2] {
    let (config, [web_a, web_b, gossip_a, gossip_b]) = (dir.join("alertmanager.yml"), free_ports());
    // The second one reads its alerts, then waits for the first. If the first reports a change in that time, the second
    // reports the old state again. So the wait is shorter than the interval, as by default. It still happens if a change
    // reaches the first just before the end of an interval, and the second just after it.
    let route = "route: {receiver: r, group_by: ['...'], group_wait: 500ms, group_interval: 3s}";
    let text = format!("{route}\nreceivers: [{{name: r, webhook_configs: [{{url: 'http://{receiver}'}}]}}]");
    std::fs::write(&config, text).expect("configuration");
    [(web_a, gossip_a, gossip_b), (web_b, gossip_b, gossip_a)].map(|(port, own, other)| {
        let args = [
            format!("--web.listen-address={ip}:{port}"),
            format!("--config.file={}", config.display()),
            format!("--storage.path={}/alertmanager-{port}", dir.display()),
            format!("--cluster.listen-address=127.0.0.1:{own}"),
            format!("--cluster.peer=127.0.0.1:{other}"),
            "--cluster.reconnect-interval=1s".to_owned(),
            "--cluster.peer-timeout=2s".to_owned(),
        ];
        start("prometheus-alertmanager", port, &args)
    })
}

/// Starts Debian's `victoria-metrics` on its data directory, without retention and without a result cache.
pub fn victoria_metrics(data: &Path) -> PeerProcess {
    victoria_metrics_with(data, "-retentionPeriod=100y")
}

/// The same with another flag for the retention, which is a month by default.
pub fn victoria_metrics_with(data: &Path, flag: &str) -> PeerProcess {
    let [port] = free_ports();
    let args = [
        format!("-httpListenAddr=127.0.0.1:{port}"),
        format!("-storageDataPath={}", data.display()),
        flag.to_owned(),
        "-search.disableCache".to_owned(),
        "-search.latencyOffset=0s".to_owned(),
        "-search.maxQueryDuration=5m".to_owned(),
    ];
    start("victoria-metrics", port, &args)
}

/// Starts `victoria-metrics` with the scrape jobs of a configuration file.
pub fn victoria_metrics_scraping(data: &Path, config: &Path) -> PeerProcess {
    let [port] = free_ports();
    let args = [
        format!("-httpListenAddr=127.0.0.1:{port}"),
        format!("-storageDataPath={}", data.display()),
        format!("-promscrape.config={}", config.display()),
        "-promscrape.kubernetesSDCheckInterval=1s".to_owned(),
    ];
    start("victoria-metrics", port, &args)
}

/// Starts an S3 server (moto) with a bucket `koios`.
pub async fn s3() -> PeerProcess {
    let [port] = free_ports();
    s3_at(port).await
}

/// As `s3`, at this port.
pub async fn s3_at(port: u16) -> PeerProcess {
    let peer = start(
        "moto_server",
        port,
        &["-H".to_owned(), "127.0.0.1".to_owned(), "-p".to_owned(), port.to_string()],
    );
    with_bucket(peer).await
}

/// Starts SeaweedFS with a bucket `koios`. It checks the signatures of the key in `s3_yaml`.
pub async fn seaweedfs(dir: &Path) -> PeerProcess {
    let (ports, users) = (free_ports::<8>(), dir.join("users.json"));
    let key = serde_json::json!({"accessKey": "a", "secretKey": S3_SECRET.1});
    let identities = serde_json::json!({"identities": [
        {"name": "anonymous", "actions": ["Admin"]}, {"name": "a", "actions": ["Admin"], "credentials": [key]},
    ]});
    std::fs::write(&users, identities.to_string()).expect("users");
    let fixed = "-logtostderr server -s3 -ip=127.0.0.1 -ip.bind=127.0.0.1 -master.telemetry=false -s3.port.iceberg=0 \
                 -master.raftHashicorp -master.volumeSizeLimitMB=64 -volume.max=32 -volume.minFreeSpace=1MiB";
    let mut args = Vec::from_iter(fixed.split(' ').map(str::to_owned));
    args.extend([format!("-dir={}", dir.display()), format!("-s3.config={}", users.display())]);
    for (part, ports) in ["s3", "master", "volume", "filer"].into_iter().zip(ports.chunks(2)) {
        args.extend([format!("-{part}.port={}", ports[0]), format!("-{part}.port.grpc={}", ports[1])]);
    }
    with_bucket(start("weed", ports[0], &args)).await
}

/// Starts `rclone serve s3` with a bucket `koios`. It has no conditional writes, and answers ranges with status 200.
pub async fn rclone(dir: &Path) -> PeerProcess {
    let [port] = free_ports();
    let (address, dir) = (format!("--addr=127.0.0.1:{port}"), dir.display().to_string());
    let args = ["serve", "s3", "--config=/dev/null", &address, &dir];
    with_bucket(start("rclone", port, &args.map(str::to_owned))).await
}

async fn with_bucket(peer: PeerProcess) -> PeerProcess {
    let port = peer.port;
    let client = reqwest::Client::builder().no_proxy().build().expect("HTTP client");
    until("the S3 server answers", STORE_TIMEOUT, || async {
        let made =
            client.put(format!("http://127.0.0.1:{port}/koios")).send().await.map_err(|e| e.to_string())?;
        if made.status().is_success() { Ok(()) } else { Err(made.status().to_string()) }
    })
    .await;
    peer
}

/// Configuration for the bucket in the S3 server at `port`.
pub fn s3_yaml(port: u16, prefix: &str) -> String {
    format!(
        "type: S3\nprefix: {prefix}\nconfig:\n  bucket: koios\n  endpoint: 127.0.0.1:{port}\n  region: us-east-1\n  insecure: true\n  access_key: a\n  secret_key: $(KOIOS_TEST_SECRET)\n"
    )
}

/// The environment variable that `s3_yaml` refers to.
pub const S3_SECRET: (&str, &str) = ("KOIOS_TEST_SECRET", "secret");

/// The well-known account of Azure's emulators, with its public key.
pub const AZURE_ACCOUNT: (&str, &str) = (
    "devstoreaccount1",
    "Eby8vdM02xNOcqFlqUwJPLlmEtlCDXJ1OUzFT50uSRZ6IFsuFq2UVErCz4I6tq/K1SZFPTOtr/KBHBeksoGMGw==",
);

/// Python program that creates the container `koios` with a request signed by the shared key. It uses only the standard
/// library.
const MAKE_CONTAINER: &str = r#"
import base64, email.utils, hashlib, hmac, sys, urllib.request
account, key, port = sys.argv[1:]
date = email.utils.formatdate(usegmt=True)
path = f"/{account}/koios"
words = "PUT" + "\n" * 12 + f"x-ms-date:{date}\nx-ms-version:2023-11-03\n/{account}{path}\nrestype:container"
sign = base64.b64encode(hmac.new(base64.b64decode(key), words.encode(), hashlib.sha256).digest()).decode()
headers = {"x-ms-date": date, "x-ms-version": "2023-11-03", "Authorization": f"SharedKey {account}:{sign}"}
request = urllib.request.Request(f"http://127.0.0.1:{port}{path}?restype=container", method="PUT", headers=headers)
urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=10)
"#;

/// Starts an Azure blob server (azurite) with a container `koios`.
pub async fn azure(dir: &Path) -> PeerProcess {
    let [port] = free_ports();
    let args =
        ["--blobHost", "127.0.0.1", "--skipApiVersionCheck", "--silent", "--disableTelemetry", "--location"];
    let mut args: Vec<String> = args.map(str::to_owned).into();
    args.extend([dir.display().to_string(), "--blobPort".to_owned(), port.to_string()]);
    let peer = start("azurite-blob", port, &args);
    until("the Azure server listens", STORE_TIMEOUT, || async {
        tokio::net::TcpStream::connect(("127.0.0.1", port)).await.map(drop).map_err(|e| e.to_string())
    })
    .await;
    let (account, key) = AZURE_ACCOUNT;
    let made = Command::new("python3").args(["-c", MAKE_CONTAINER, account, key, &port.to_string()]).output();
    let made = made.expect("python3 runs");
    assert!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
    peer
}
