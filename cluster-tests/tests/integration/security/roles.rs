//! Every HTTP route and every gRPC method, for every role with every kind of credential.

use std::collections::BTreeSet;

use koios_auth::routes::{GRPC_METHODS, HTTP_ROUTES, Rule};
use koios_cluster_tests::api::now;
use koios_cluster_tests::scratch;
use koios_http_client::HttpClient;
use koios_model::SystemClock;
use koios_testing::certs::authority;
use koios_tls::{Authority, NodeName};
use prost::Message;

use super::*;

const ROLES: [&str; 5] = ["read", "write", "cluster", "none", "admin"];

/// What the node makes of a client.
#[derive(Clone, Copy, Debug)]
enum Known {
    As(&'static str),
    Anonymous,
    WrongCredentials,
    NoHandshake,
}

/// 200 stands for all that a handler may answer, 0 for no answer.
fn expected(rule: Rule, client: Known) -> u16 {
    match (client, rule) {
        (Known::NoHandshake, _) => 0,
        (Known::WrongCredentials, _) | (_, Rule::Nodes) | (Known::Anonymous, Rule::AnyOf(_)) => 401,
        (Known::As(own), Rule::AnyOf(roles)) if own != "admin" && roles.iter().all(|r| r.as_str() != own) => {
            403
        }
        _ => 200,
    }
}

fn code_of(response: &reqwest::Response) -> Option<u8> {
    response.headers().get("grpc-status").map(|status| status.to_str().unwrap().parse().unwrap())
}

fn grpc_outcome(code: Option<u8>) -> u16 {
    match code {
        Some(16) => 401,
        Some(7) => 403,
        Some(12) => 404,
        _ => 200,
    }
}

/// As `grpc_code`, in the terms of `expected`.
pub(super) async fn grpc_status(node: &Node, method: &str, header: Option<(&str, &str)>) -> u16 {
    grpc_outcome(grpc_code(node, method, header).await)
}

/// Sends an empty message without TLS. Returns the code of a response that has no message.
pub(super) async fn grpc_code(node: &Node, method: &str, header: Option<(&str, &str)>) -> Option<u8> {
    let client =
        reqwest::Client::builder().no_proxy().http2_prior_knowledge().tls_certs_only([]).build().unwrap();
    let request = client.post(format!("http://{}:{}{method}", node.spec.ip, node.spec.ports[1]));
    let headers =
        header.into_iter().chain([("content-type", "application/grpc"), ("x-koios-cluster", "default")]);
    code_of(
        &headers
            .fold(request, |r, (name, value)| r.header(name, value))
            .body(vec![0; 5])
            .send()
            .await
            .unwrap(),
    )
}

/// Writes the files of the node. Returns the configurations of the clients.
fn configure(dir: &Path) -> Vec<(String, Known)> {
    authority(dir, "ours");
    let now = now() as i64;
    let (ca, key) = Authority::create("clients", now - 9000..now + 9000).unwrap();
    let certificate = |file: &str, name: &str, until: i64| {
        let (own, public) = koios_tls::generate_key().unwrap();
        let holder = NodeName { cluster: "c".into(), zone: "z".into(), node: file.into() };
        let issued =
            Authority::open(&ca, &key).unwrap().issue(&holder, &[name.into()], &public, now - 8000..until);
        write(dir, file, &(issued.unwrap() + &own));
        format!("tls_config: {{ca_file: ours-ca.pem, cert_file: {file}, key_file: {file}}}")
    };
    // The gRPC port demands a certificate of everybody. No principal has this one.
    let nobody = certificate("nobody", "nobody", now + 9000);
    let mut clients = vec![
        (nobody.clone(), Known::Anonymous),
        (format!("{nobody}\nbasic_auth: {{username: admin, password: wrong}}"), Known::WrongCredentials),
        (format!("{nobody}\nbearer_token: 0123456789abcdef"), Known::WrongCredentials),
        (certificate("expired", "admin", now - 5), Known::NoHandshake),
        (format!("tls_config: {{ca_file: ours-ca.pem, {SERVER}}}"), Known::NoHandshake),
    ];
    let mut principals = Vec::new();
    for role in ROLES {
        let token = format!("0123456789abcdef-{role}");
        for (credential, client) in [
            (
                format!("user: {role}"),
                format!("{nobody}\nbasic_auth: {{username: {role}, password: secret}}"),
            ),
            (format!("token: {token}"), format!("{nobody}\nbearer_token: {token}")),
            (format!("certificate_name: {role}"), certificate(role, role, now + 9000)),
        ] {
            principals.push(format!("{{name: {role}, {credential}, roles: [{}]}}", role.replace("none", "")));
            clients.push((client, Known::As(role)));
        }
    }
    let users = ROLES.map(|role| format!("{role}: {HASH}")).join(", ");
    let tls = format!("{SERVER}, client_auth_type: VerifyClientCertIfGiven, client_ca_file: clients.pem");
    write(dir, "clients.pem", &ca);
    write(dir, "web.yml", &format!("tls_server_config: {{{tls}}}\nbasic_auth_users: {{{users}}}"));
    write(
        dir,
        "k.yml",
        &format!("koios: {{security: {{access: {{principals: [{}]}}}}}}", principals.join(", ")),
    );
    write(dir, "secret", "fedcba9876543210");
    clients
}

#[tokio::test]
#[ignore = "needs curl"]
async fn every_route_and_method_admits_its_roles_and_no_others() {
    let dir = scratch();
    let (dir, clients) = (dir.path(), configure(dir.path()));
    let flags = "--config.file=k.yml --cluster.secret-file=secret --web.enable-admin-api \
                 --grpc-server-tls-cert=ours.pem --grpc-server-tls-key=ours.key --grpc-server-tls-client-ca=clients.pem";
    let node = start_https(flags.split(' ').fold(NodeSpec::new("n0", dir), NodeSpec::arg), "").await;
    let [http, grpc, _] = node.spec.ports.map(|port| format!("https://127.0.0.1:{port}"));
    for (text, known) in clients {
        let text = format!("{text}\nfollow_redirects: false");
        let config = koios_config::parse_http_client(&text, &dir.join("c.yml").to_string_lossy()).unwrap();
        let client = HttpClient::new(config, SystemClock::shared());
        for (pattern, method, rule) in
            HTTP_ROUTES.iter().flat_map(|(p, all, r)| all.split(' ').map(move |m| (p, m, r)))
        {
            let path = Vec::from_iter(
                pattern.split('/').map(|p| if p.starts_with('{') { "label_names" } else { p }),
            );
            let request =
                client.request(method.parse().unwrap(), &format!("{http}{}", path.join("/"))).await.unwrap();
            let got = match request.send().await {
                Err(_) => 0,
                Ok(answer) if answer.status() == 401 => 401,
                // The handlers of the lifecycle API answer 403 too, because it is off.
                Ok(answer) if answer.status() == 403 => {
                    if answer.text().await.unwrap().contains("needs the role") { 403 } else { 200 }
                }
                Ok(_) => 200,
            };
            assert_eq!(got, expected(*rule, known), "{method} {pattern} with {text}");
        }
        for (method, rule) in GRPC_METHODS {
            let request = client.request(reqwest::Method::POST, &format!("{grpc}{method}")).await.unwrap();
            let request =
                request.header("content-type", "application/grpc").header("x-koios-cluster", "default");
            let got =
                request.body(vec![0; 5]).send().await.map_or(0, |answer| grpc_outcome(code_of(&answer)));
            assert_eq!(got, expected(*rule, known), "{method} with {text}");
        }
    }
    // These do not rest on the table.
    for (path, flags, want) in [
        ("/api/v1/query?query=1", "", 401),
        ("/api/v1/query?query=1", "-u read:secret", 200),
        ("/api/v1/query?query=1", "-u write:secret", 403),
        ("/api/v1/query", "-X OPTIONS", 204),
        ("/api/v1/query", "-X PATCH -u admin:secret", 403),
        ("/api/v1/write", "-X POST -u read:secret", 403),
        ("/api/v1/cluster/scrape-assignments", "", 401),
        ("//api/v1/%61dmin/tsdb/clean_tombstones/", "-X POST -u read:secret", 403),
        ("//api/v1/%61dmin/tsdb/clean_tombstones/", "-X POST -u admin:secret", 204),
        ("/api/v1/admin/tsdb/clean_tombstones", "-X POST -u admin:secret -H Sec-Fetch-Site:cross-site", 403),
        ("/-/ready/../../metrics", "--path-as-is", 404),
    ] {
        assert_eq!(status(&node, path, flags), want, "{path} {flags}");
    }
    let shown = curl(&node, "/api/v1/status/config", "-u read:secret").unwrap() + &node.log();
    assert!(shown.contains("principals") && !shown.contains("0123456789abcdef"), "{shown}");
}

#[test]
fn every_grpc_method_has_a_rule() {
    // This service is not generated, so it has no descriptor.
    let mut methods =
        BTreeSet::from(["/opentelemetry.proto.collector.metrics.v1.MetricsService/Export".to_owned()]);
    for file in prost_types::FileDescriptorSet::decode(koios_proto::DESCRIPTORS).unwrap().file {
        for service in &file.service {
            methods.extend(
                service.method.iter().map(|m| format!("/{}.{}/{}", file.package(), service.name(), m.name())),
            );
        }
    }
    assert_eq!(
        methods,
        GRPC_METHODS.iter().map(|row| row.0.to_owned()).filter(|m| !m.starts_with("/grpc.")).collect()
    );
}

#[tokio::test]
async fn a_node_without_a_file_keeps_the_policy_of_the_cluster() {
    let dir = scratch();
    let dir = dir.path();
    let allow = |role: &str| {
        let principal = format!("{{name: a, token_file: token, roles: [{role}]}}");
        write(dir, "k.yml", &format!("koios: {{security: {{access: {{principals: [{principal}]}}}}}}"));
    };
    allow("read");
    write(dir, "token", "0123456789abcdef\n");
    write(dir, "secret", "fedcba9876543210");
    let spec = NodeSpec::new("n0", dir).arg("--config.file=k.yml");
    assert_refused(&spec, "need a cluster secret");
    let first = spec.arg("--cluster.secret-file=secret").start();
    first.ready().await;
    let second = NodeSpec::new("n1", dir).join(&first.spec).arg("--cluster.secret-file=secret").start();
    until_equal(401, async || {
        let (status, body) = second.api().get("/api/v1/query", &[("query", "1")]).await?;
        assert_ne!(status, 200, "{body}");
        Ok(status)
    })
    .await;
    let with_token = async || {
        Ok(grpc_status(
            &second,
            "/thanos.Store/LabelNames",
            Some(("authorization", "Bearer 0123456789abcdef")),
        )
        .await)
    };
    until_equal(200, with_token).await;
    allow("write");
    first.signal("-HUP");
    until_equal(403, with_token).await;
    write(dir, "token", "another token than before");
    until_equal(401, with_token).await;
}
