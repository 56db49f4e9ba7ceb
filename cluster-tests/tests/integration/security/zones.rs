//! Three zones in network namespaces: what can be read on the wire, who is refused, and rotation under load.

use std::collections::BTreeSet;

use koios_cluster::KeyRing;
use koios_cluster_tests::netns::packet::{Packet, TCP};
use koios_cluster_tests::netns::{Lab, Writer, lab};
use koios_cluster_tests::push::ms;
use serde_json::Value;

use super::*;

pub(super) const METRIC: &str = "readable_on_the_wire";

fn spec(lab: &Lab, id: usize, zone: &str) -> NodeSpec {
    lab.spec(id).arg(format!("--zone={zone}")).arg("--cluster.secret-file=koios-ca/cluster-secret")
}

async fn report(node: &Node) -> Result<Value, String> {
    Ok(node.api().data("/api/v1/cluster", &[]).await?["security"].take())
}

/// The pairs of hosts between which the name of the metric can be read. All pairs must have traffic.
pub(super) fn readable(lab: &Lab, nodes: usize) -> BTreeSet<(usize, usize)> {
    let host = |ip| lab.hosts.iter().position(|host| host.v4() == ip);
    let (mut all, mut found) = (BTreeSet::new(), BTreeSet::new());
    for bytes in lab.net.router.tapped() {
        let pair = Packet::read(&bytes).and_then(|packet| host(packet.src).zip(host(packet.dst))).unwrap();
        all.insert(pair);
        found.extend(bytes.windows(METRIC.len()).any(|part| part == METRIC.as_bytes()).then_some(pair));
    }
    assert_eq!(all.len(), nodes * (nodes - 1), "{all:?}");
    found
}

/// Replaces the CA and all certificates while samples are written and read.
async fn rotate(dir: &Path, nodes: &[Node], writer: &Writer) {
    let mut new_ca = Value::Null;
    for (step, trusted) in [("add", 2), ("switch", 2), ("retire", 1)] {
        run(dir, &format!("koios certs rotate --authority={step}")).unwrap();
        for (at, node) in nodes.iter().enumerate() {
            until_equal((trusted, step != "add"), async || {
                writer.whole(&node.api()).await.expect(step);
                let report = report(node).await?;
                Ok((
                    report["trustedCAs"].as_array().map_or(0, Vec::len),
                    report["certificates"][0]["issuer"] == new_ca,
                ))
            })
            .await;
            writer.goes_on(at, 2, TIMEOUT).await;
        }
        new_ca = report(&nodes[0]).await.unwrap()["trustedCAs"][trusted - 1].take();
    }
}

fn others_cannot_join(lab: &Lab) {
    let dir = lab.dir.path();
    let certs = |line: &str| run(dir, &format!("koios certs {line}")).unwrap();
    // In a zone whose own traffic is plain, and with the secret of the cluster.
    let node = spec(lab, 4, "a");
    assert_refused(&node, "accepts only nodes with a certificate");
    write(dir, "lab.yml", "");
    assert_refused(&node, "accepts only nodes with a certificate");
    certs("init --dir=other");
    certs("issue n4 --zone=a --dir=other");
    assert_refused(
        &node.clone().arg("--cluster.join-token-file=other/join-token"),
        "the join token is wrong",
    );
    let foreign = node.clone().arg("--cluster.tls-dir=other/nodes/n4");
    assert_refused(&foreign, "different CAs");
    write(dir, "other/nodes/n4/ca.crt", &run(dir, "cat other/ca.crt koios-ca/ca.crt").unwrap());
    assert_refused(&foreign, "refuses the certificate of this node");
    certs("issue n4 --zone=b --out=n4-tls");
    assert_refused(&node.arg("--cluster.tls-dir=n4-tls"), "the certificate is for");
}

#[tokio::test]
#[ignore = "needs root"]
async fn three_zones_are_plain_inside_and_encrypted_between() {
    let lab = Lab::start(5, 27);
    let dir = lab.dir.path();
    write(
        dir,
        "lab.yml",
        &(run(dir, "cat lab.yml").unwrap() + "koios: {security: {zones: {same: plain, other: mtls}}}"),
    );
    for line in ["init", "issue n1 --zone=a", "issue n2 --zone=b"] {
        run(dir, &format!("koios certs {line}")).unwrap();
    }
    let nodes = lab
        .cluster(&[
            spec(&lab, 0, "a").arg("--cluster.ca-dir=koios-ca"),
            spec(&lab, 1, "a").arg("--cluster.tls-dir=koios-ca/nodes/n1"),
            spec(&lab, 2, "b").arg("--cluster.tls-dir=koios-ca/nodes/n2"),
            spec(&lab, 3, "c").arg("--cluster.join-token-file=koios-ca/join-token"),
        ])
        .await;
    lab::settled(&nodes).await;
    (0..4).for_each(|to| lab.net.router.tap(to, (TCP, lab::PORTS[1]), 5000));
    let mut writer = Writer::start(METRIC, 12, &nodes);
    rotate(dir, &nodes, &writer).await;
    writer.stop().await;
    assert_eq!(writer.acked(), writer.batches().len(), "no write fails");
    assert_eq!(readable(&lab, 4), [(0, 1), (1, 0)].into());
    for line in ["n1 in zone a: plain,", "n2 in zone b: mtls,", "n3 in zone c: mtls,"] {
        shows(&nodes[0], line).await;
    }

    let token = KeyRing::from_file("default", &dir.join("koios-ca/cluster-secret")).unwrap().rpc_token(ms());
    for method in ["/koios.peer.v1.Peer/Call", "/thanos.Store/LabelNames"] {
        assert_eq!(
            roles::grpc_status(&nodes[0], method, Some(("x-koios-token", &token))).await,
            401,
            "{method}"
        );
    }
    others_cannot_join(&lab);
    for name in ["n4", "n1"] {
        run(dir, &format!("koios certs revoke {name}")).unwrap();
    }
    for node in [&nodes[0], &nodes[2], &nodes[3]] {
        until_equal(false, async || Ok(report(node).await?["connections"].to_string().contains("n1"))).await;
        shows(node, "handshake with n1 failed").await;
        until_equal("dead", async || Ok(node.api().nodes().await?["n1"].clone())).await;
    }
    assert_refused(
        &spec(&lab, 4, "b").arg("--cluster.tls-dir=n4-tls"),
        "refuses this node: the certificate is revoked",
    );
    assert_refused(
        &spec(&lab, 4, "b").arg("--cluster.join-token-file=koios-ca/join-token"),
        "node n4 is revoked",
    );
    assert_eq!(nodes[0].api().nodes().await.unwrap().len(), 4, "a refused node is no member");
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_secret_encrypts_everything_until_the_operator_saves_that_inside_a_zone() {
    let lab = Lab::start(3, 28);
    let zoned = |(id, zone): (usize, &str)| lab.spec(id).arg(format!("--zone={zone}"));
    let nodes = lab.cluster(&[(0, "a"), (1, "a"), (2, "b")].map(zoned)).await;
    shows(&nodes[0], "connections between nodes: encrypted with the cluster secret\n").await;
    (0..3).for_each(|to| lab.net.router.tap(to, (TCP, lab::PORTS[1]), 50_000));
    let mut writer = Writer::start(METRIC, 12, &nodes);
    for (at, node) in nodes.iter().enumerate() {
        writer.goes_on(at, 2, TIMEOUT).await;
        until_equal((), async || writer.whole(&node.api()).await).await;
    }
    assert_eq!(readable(&lab, 3), [].into());

    let config = std::fs::read_to_string(lab.config()).unwrap();
    write(lab.dir.path(), "lab.yml", &(config + "koios: {security: {zones: {same: plain}}}"));
    nodes.iter().for_each(|node| node.signal("-HUP"));
    until_equal(BTreeSet::from([(0, 1), (1, 0)]), async || {
        for node in &nodes {
            writer.whole(&node.api()).await?;
        }
        Ok(readable(&lab, 3))
    })
    .await;
    writer.stop().await;
    let token =
        KeyRing::from_file("default", &nodes[0].spec.dir.with_extension("secret")).unwrap().rpc_token(ms());
    let status =
        roles::grpc_status(&nodes[0], "/koios.peer.v1.Peer/Call", Some(("x-koios-token", &token))).await;
    assert_eq!(status, 401, "a token that was read in the zone opens no connection");
}
