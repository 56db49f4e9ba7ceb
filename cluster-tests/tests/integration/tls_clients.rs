//! Each kind of certificate that Go accepts, and each way to end a connection, through every client that connects out.

use std::path::Path;
use std::process::Command;

use koios_cluster_tests::api::now;
use koios_cluster_tests::http_recorder::HttpRecorder;
use koios_cluster_tests::kubernetes::{ApiServer, TOKEN};
use koios_cluster_tests::push::{Push, ms, named};
use koios_cluster_tests::wait::until_equal;
use koios_cluster_tests::{Node, NodeSpec, binary, free_ports, peers, scratch};
use serde_json::{Value, json};

/// Shell functions: `own NAME KEY [OPTION...]` signs itself, and `issued NAME KEY ISSUER [EXTENSIONS]` is signed.
const OPENSSL: &str = r#"set -e
own() { openssl req -x509 -nodes -subj /CN=$1 -keyout $1.key -out $1.crt -newkey $2 "${@:3}"; }
issued() {
  openssl req -nodes -subj /CN=$1 -keyout $1.key -newkey $2 |
    openssl x509 -req -CA $3.crt -CAkey $3.key -out $1.crt ${4:+-extfile /dev/fd/3} 3<<<"$4"
}
ip=subjectAltName=IP:127.0.0.1 ec='ec -pkeyopt ec_paramgen_curve:P-384'
"#;

/// A name, the `server_name`, and how to make `server`, `client`, `ca.crt` for the client and `clients.crt` for the server.
const CERTIFICATES: [(&str, &str, &str); 4] = [
    (
        "version-1-and-pkcs1",
        "",
        "own ca rsa:2048; issued server rsa:2048 ca $ip; issued client rsa:2048 ca; cp ca.crt clients.crt
         openssl rsa -traditional -in client.key -out old.key; mv old.key client.key",
    ),
    (
        "self-signed",
        "",
        "own server rsa:2048 -addext $ip; own client rsa:2048; cp server.crt ca.crt; cp client.crt clients.crt",
    ),
    (
        "chain-and-sec1",
        "",
        r#"own ca "$ec"; issued middle "$ec" ca basicConstraints=CA:TRUE; cp ca.crt clients.crt
           for name in server client; do issued $name "$ec" middle $ip; cat middle.crt >>$name.crt; done
           openssl ec -in client.key -out old.key; mv old.key client.key"#,
    ),
    (
        "ed25519-and-another-name",
        "a.internal.test",
        "own ca ed25519; issued server ed25519 ca 'subjectAltName=DNS:*.internal.test'; issued client ed25519 ca $ip; cp ca.crt clients.crt",
    ),
];

/// The plain servers.
struct Backends {
    koios: Node,
    site: Node,
    discovery: HttpRecorder,
    alertmanager: HttpRecorder,
    kubernetes: ApiServer,
    s3: peers::PeerProcess,
}

fn write(dir: &Path, name: &str, content: &Value) -> String {
    std::fs::write(dir.join(name), content.to_string()).unwrap();
    dir.join(name).display().to_string()
}

fn client_node(
    dir: &Path,
    name: &str,
    tls: &Value,
    [web, discovery, alertmanager, kubernetes, grpc, s3]: [String; 6],
) -> NodeSpec {
    let to_web = json!([{ "target_label": "__address__", "replacement": web }]);
    let job = |name: &str, key: &str, entry: Value| {
        json!({ "job_name": name, "scheme": "https", "tls_config": tls, key: [entry], "relabel_configs": to_web,
            "metric_relabel_configs": [{ "action": "keep", "source_labels": ["__name__"], "regex": "koios_build_info" }] })
    };
    let only = |metric: &str| json!([{ "action": "keep", "source_labels": ["__name__"], "regex": metric }]);
    let rules = json!({ "groups": [{ "name": "g", "rules": [{ "alert": "Always", "expr": "vector(1)" }] }] });
    let config = json!({
        "global": { "scrape_interval": "1s", "evaluation_interval": "1s" },
        "scrape_configs": [
            job("http", "http_sd_configs", json!({ "url": format!("https://{discovery}"), "tls_config": tls })),
            job("kubernetes", "kubernetes_sd_configs", json!({ "role": "node", "api_server": format!("https://{kubernetes}"),
                "tls_config": tls, "authorization": { "credentials": TOKEN } })),
        ],
        "rule_files": [write(dir, "rules.yml", &rules)],
        "alerting": { "alertmanagers": [{ "scheme": "https", "tls_config": tls, "path_prefix": name,
            "static_configs": [{ "targets": [alertmanager] }] }] },
        "remote_write": [{ "url": format!("https://{web}/api/v1/write"), "tls_config": tls,
            "queue_config": { "batch_send_deadline": "1s" },
            "write_relabel_configs": [only("up")[0], { "target_label": "__name__", "replacement": "sent" }, { "target_label": "by", "replacement": name }] }],
        "remote_read": [{ "url": format!("https://{web}/api/v1/read"), "tls_config": tls, "read_recent": true,
            "required_matchers": { "way": "read" } }],
    });
    let endpoints = json!({ "endpoints": [{ "address": grpc, "client_config": { "tls_config": tls } }] });
    let bucket = json!({ "type": "S3", "prefix": name, "config": { "bucket": "koios", "endpoint": s3, "region": "us-east-1",
        "access_key": "a", "secret_key": "b", "http_config": { "tls_config": tls } } });
    NodeSpec::new(name, dir)
        .config(write(dir, "config.yml", &config).as_ref())
        .arg(format!("--endpoint.sd-config-file={}", write(dir, "endpoints.yml", &endpoints)))
        .arg(format!("--objstore.config={bucket}"))
        .arg("--rules.own-cluster")
}

async fn check_all_clients(dir: &Path, name: &str, ending: &str, tls: &Value, to: &Backends) {
    let backends = [
        (to.koios.spec.http().port(), "http"),
        (to.discovery.addr.port(), "http"),
        (to.alertmanager.addr.port(), "http"),
        (to.kubernetes.addr.port(), "http-stream"),
        (to.site.spec.ports[1], "grpc"),
        (to.s3.port, "s3"),
    ];
    let ports: [u16; 6] = free_ports();
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/tls_front.py");
    let servers =
        ports.iter().zip(backends).map(|(port, (backend, protocol))| format!("{port}:{backend}:{protocol}"));
    let arguments =
        [script.to_owned(), dir.display().to_string(), ending.to_owned()].into_iter().chain(servers);
    let _front = peers::start("python3", ports[0], &Vec::from_iter(arguments));
    let addresses = ports.map(|port| format!("127.0.0.1:{port}"));
    until_equal(true, async || Ok(std::net::TcpStream::connect(&addresses[5]).is_ok())).await;
    let mut labelled = named("kept", &[(ms(), 7.0)]);
    labelled.labels.push(koios_proto::prometheus::Label { name: "way".into(), value: "read".into() });
    Push::v1(vec![labelled]).to(to.koios.spec.http()).await.unwrap();
    Push::v1(vec![named("served", &[(ms(), 8.0)])]).to(to.site.spec.http()).await.unwrap();

    let node = client_node(dir, name, tls, addresses.clone()).start();
    node.ready().await;
    let api = node.api();
    let remote = to.koios.api();
    until_equal(2.0, async || api.number("count(koios_build_info)", now()).await).await;
    until_equal(8.0, async || api.number("served", now()).await).await;
    let reads = "sum_over_time(kept{way=\"read\"}[1h])";
    until_equal(true, async || Ok(api.number(reads, now()).await? >= 7.0)).await;
    until_equal(2.0, async || remote.number(&format!("count(sent{{by=\"{name}\"}})"), now()).await).await;
    let is_alert = |(_, request): &(u16, koios_cluster_tests::http_recorder::RecordedRequest)| {
        request.head.contains(&format!("/{name}/")) && request.body != b"[]"
    };
    until_equal(true, async || Ok(to.alertmanager.requests.lock().iter().any(is_alert))).await;
    let archived = async || Ok(api.metric("koios_wal_archived_objects_total").await? > 0.0);
    until_equal(true, archived).await;

    let mut command = Command::new(binary::koios());
    command.args([
        "export",
        "--match=kept",
        &format!("--url=https://{}", addresses[0]),
        "--http.config.file",
    ]);
    command.arg(write(dir, "client.yml", &json!({ "tls_config": tls }))).env("NO_PROXY", "*");
    let output = tokio::task::spawn_blocking(move || command.output().unwrap()).await.unwrap();
    assert!(output.status.success() && output.stdout.starts_with(b"kept"), "{output:?}");
}

#[tokio::test]
#[ignore = "needs openssl, python3, moto_server"]
async fn every_client_takes_each_certificate_and_each_ending() {
    koios_testing::require(&["openssl"]);
    let root = scratch();
    std::fs::write(root.path().join("empty.yml"), "scrape_configs: []").unwrap();
    let backends = Backends {
        koios: NodeSpec::new("server", root.path()).config(&root.path().join("empty.yml")).start(),
        site: NodeSpec::new("site", root.path()).config(&root.path().join("empty.yml")).start(),
        discovery: HttpRecorder::start(200, r#"[{"targets": ["a:1"]}]"#).await,
        alertmanager: HttpRecorder::start(200, "").await,
        kubernetes: ApiServer::start().await,
        s3: peers::s3().await,
    };
    let addresses = json!({ "addresses": [{ "type": "InternalIP", "address": "192.0.2.1" }] });
    backends.kubernetes.put("nodes", json!({ "metadata": { "name": "worker" }, "status": addresses }));
    backends.koios.ready().await;
    backends.site.ready().await;
    for (kind, server_name, script) in CERTIFICATES {
        let check = async |ending: &str| {
            let name = format!("{kind}-{ending}");
            let dir = root.path().join(&name);
            std::fs::create_dir(&dir).unwrap();
            let made = Command::new("bash")
                .args(["-c", &format!("{OPENSSL}{script}")])
                .current_dir(&dir)
                .output()
                .unwrap();
            assert!(made.status.success(), "{made:?}");
            let tls = json!({ "ca_file": dir.join("ca.crt"), "cert_file": dir.join("client.crt"),
                "key_file": dir.join("client.key"), "server_name": server_name });
            check_all_clients(&dir, &name, ending, &tls, &backends).await;
            println!("{name} works");
        };
        tokio::join!(check("orderly"), check("abrupt"), check("reset"));
    }
}
