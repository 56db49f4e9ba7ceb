//! gRPC over TLS: two nodes of one cluster serve it, nodes of other clusters can query them only with the right
//! certificates, and the two still reach each other.

use std::path::{Path, PathBuf};
use std::time::Duration;

use koios_cluster_tests::api::now;
use koios_cluster_tests::push::{Push, ms, named};
use koios_cluster_tests::{Node, NodeSpec, scratch, until};
use koios_testing::certs::authority;

const TIMEOUT: Duration = Duration::from_secs(30);

fn secured(spec: NodeSpec, certs: &Path) -> NodeSpec {
    let file = |name: &str| certs.join(name).display().to_string();
    spec.arg(format!("--grpc-server-tls-cert={}", file("ours.pem")))
        .arg(format!("--grpc-server-tls-key={}", file("ours.key")))
        .arg(format!("--grpc-server-tls-client-ca={}", file("guests-ca.pem")))
}

/// Writes the endpoint configuration of a node that queries `address`.
fn endpoints(dir: &Path, certs: &Path, address: &str, ca: &str, guest: Option<&str>) -> PathBuf {
    let path = dir.join(format!("endpoints-{ca}-{}.yml", guest.unwrap_or("none")));
    let mut tls = format!("ca_file: {}", certs.join(ca).display());
    if let Some(guest) = guest {
        let base = certs.join(guest).display().to_string();
        tls.push_str(&format!(", cert_file: {base}.pem, key_file: {base}.key"));
    }
    let text = format!(
        "endpoints:\n  - address: {address}\n    strict: true\n    client_config: {{tls_config: {{{tls}}}}}\n"
    );
    std::fs::write(&path, text).unwrap();
    path
}

async fn sees(node: &Node) -> Result<(), String> {
    let n = node.api().number("kept_private", now()).await?;
    if n == 7.0 { Ok(()) } else { Err(format!("{n}")) }
}

#[tokio::test]
async fn who_has_the_certificates_is_answered_and_nobody_else() {
    let dir = scratch();
    let certs = dir.path();
    authority(certs, "ours");
    authority(certs, "guests");
    authority(certs, "strangers");
    let spec = secured(NodeSpec::new("s0", certs), certs);
    let first = spec.start();
    let second = secured(NodeSpec::new("s1", certs), certs).join(&spec).start();
    for node in [&first, &second] {
        let api = node.api();
        until("two ready nodes", TIMEOUT, || api.all_ready(2)).await;
    }
    let is_warned = async || Ok(first.log().contains("needs no login or certificate"));
    koios_cluster_tests::wait::until_equal(true, is_warned).await;

    let sent = Push::v1(vec![named("kept_private", &[(ms(), 7.0)])]).to(spec.http()).await.unwrap();
    assert!(sent.status < 300, "{sent:?}");
    for node in [&first, &second] {
        until("nodes of the cluster ask each other", TIMEOUT, || sees(node)).await;
    }

    let address = format!("localhost:{}", spec.ports[1]);
    let start = |name: &str, ca: &str, guest: Option<&str>| {
        let list = endpoints(certs, certs, &address, ca, guest);
        let node = NodeSpec::new(name, certs).arg(format!("--endpoint.sd-config-file={}", list.display()));
        node.arg("--cluster.name=elsewhere").start()
    };
    let guest = start("guest", "ours-ca.pem", Some("guests"));
    until("a guest is answered", TIMEOUT, || sees(&guest)).await;
    let wrong = [
        start("gullible", "strangers-ca.pem", Some("guests")),
        start("nameless", "ours-ca.pem", None),
        start("stranger", "ours-ca.pem", Some("strangers")),
    ];
    let bare = NodeSpec::new("bare", certs).arg(format!("--endpoint-strict={address}"));
    let bare = bare.arg("--cluster.name=elsewhere").start();
    for node in wrong.iter().chain([&bare]) {
        until("it is told that the endpoint does not answer", TIMEOUT, || async {
            let (_, body) = node
                .api()
                .get("/api/v1/query", &[("query", "kept_private"), ("partial_response", "true")])
                .await?;
            assert!(!body.contains("\"7\""), "{}: {body}", node.spec.name);
            if body.contains(&format!("endpoint {address}")) { Ok(()) } else { Err(body) }
        })
        .await;
    }

    for (valid, wrong) in [
        ("ours-ca.pem", "strangers-ca.pem"),
        ("guests.pem", "strangers.pem"),
        ("guests.key", "strangers.key"),
    ] {
        std::fs::copy(certs.join(valid), certs.join(wrong)).unwrap();
    }
    for node in [&wrong[0], &wrong[2]] {
        until("renewed files are used without a restart", TIMEOUT, || sees(node)).await;
    }
}

#[test]
fn a_key_of_another_certificate_is_refused_at_start() {
    let dir = scratch();
    authority(dir.path(), "ours");
    authority(dir.path(), "guests");
    std::fs::copy(dir.path().join("guests.key"), dir.path().join("ours.key")).unwrap();
    let (status, said) = secured(NodeSpec::new("s0", dir.path()), dir.path()).run_to_end(TIMEOUT);
    assert!(status.is_some_and(|s| !s.success()) && said.contains("--grpc-server-tls"), "{said}");
}
