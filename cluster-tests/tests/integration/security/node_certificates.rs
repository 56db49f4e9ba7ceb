//! Certificates of other CAs, a cluster that gets certificates while it runs, and static peers.

use koios_cluster_tests::netns::lab::all_ready;
use koios_cluster_tests::scratch;
use koios_testing::certs::authority;

use super::*;

#[tokio::test]
#[ignore = "needs openssl"]
async fn a_running_cluster_takes_certificates_of_another_ca_and_the_stricter_node_decides() {
    let dir = scratch();
    let dir = dir.path();
    authority(dir, "ours");
    for (from, manager, spiffe) in [
        (".pem", "tls.crt", "svid.pem"),
        (".key", "tls.key", "svid_key.pem"),
        ("-ca.pem", "ca.crt", "svid_bundle.pem"),
    ] {
        run(dir, &format!("install -D ours{from} manager/{manager}")).unwrap();
        run(dir, &format!("install -D ours{from} spiffe/{spiffe}")).unwrap();
    }
    write(dir, "secret", "fedcba9876543210");
    let set = |zones: &str| write(dir, "k.yml", &format!("koios: {{security: {{zones: {{{zones}}}}}}}"));
    set("permissive: true, same: plain");
    write(dir, "plain.yml", "koios: {security: {zones: {same: plain}}}");
    let spec =
        |name, file| NodeSpec::new(name, dir).arg("--cluster.secret-file=secret").config(&dir.join(file));
    let first = spec("n0", "k.yml").arg("--cluster.tls-dir=manager");
    let mut nodes = [first.start(), spec("n1", "plain.yml").join(&first).start()];
    all_ready(&nodes).await;
    shows(&nodes[0], "n1 in zone default: plain without certificates").await;
    shows(&nodes[1], "n0 reports: the node certificate expires at").await;

    nodes[1].kill();
    nodes[1] = nodes[1].spec.clone().arg("--cluster.tls-dir=spiffe").start();
    shows(&nodes[0], "n1 in zone default: plain,").await;
    let page = nodes[0].api().get("/cluster", &[]).await.unwrap().1;
    assert!(!page.contains("accepts no peer"), "`permissive` holds although a peer is strict: {page}");
    set("same: mtls");
    nodes[0].signal("-HUP");
    until_equal(true, async || {
        let all = nodes[1].api().data("/api/v1/cluster", &[]).await?["security"]["connections"].take();
        Ok(all[0]["transport"] == "mtls" && all[0]["outgoing"] != 0 && all[1].is_null())
    })
    .await;

    write(dir, "index", "");
    write(dir, "number", "01");
    write(
        dir,
        "ca.cnf",
        "[ca]\ndefault_ca=c\n[c]\ndatabase=index\ncrlnumber=number\ndefault_md=sha256\ndefault_crl_days=1",
    );
    for action in ["-revoke ours.pem", "-gencrl -out manager/ca.crl"] {
        run(dir, &format!("openssl ca -config ca.cnf -cert ours-ca.pem -keyfile ours-ca.key {action}"))
            .unwrap();
    }
    shows(&nodes[0], "handshake with n1 failed: the certificate is revoked").await;
}

#[tokio::test]
#[ignore = "needs openssl"]
async fn a_static_peer_gets_its_certificate_with_the_token() {
    let dir = scratch();
    let dir = dir.path();
    run(dir, "koios certs init").unwrap();
    assert!(run(dir, "koios certs init").unwrap_err().contains("exists"));
    assert_eq!(run(dir, "stat -c %a koios-ca/ca.key").unwrap(), "600\n");
    let specs = [
        NodeSpec::new("n0", dir).arg("--cluster.ca-dir=koios-ca"),
        NodeSpec::new("n1", dir).arg("--cluster.join-token-file=koios-ca/join-token").arg("--zone=b"),
    ];
    let peers =
        format!("--cluster.static-peer=127.0.0.1:{},127.0.0.1:{}", specs[0].ports[1], specs[1].ports[1]);
    let nodes =
        specs.map(|spec| spec.arg(&peers).arg("--cluster.secret-file=koios-ca/cluster-secret").start());
    all_ready(&nodes).await;
    shows(&nodes[0], "n1 in zone b: mtls").await;
    run(dir, "openssl verify -x509_strict -CAfile koios-ca/ca.crt n1/cluster/tls/tls.crt").unwrap();
}
