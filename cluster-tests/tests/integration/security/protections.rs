//! A node that lacks a protection which its disk, cluster or bucket has had follows it or serves nobody.

use koios_cluster_tests::push::{Push, ms, named};
use koios_cluster_tests::scratch;
use koios_testing::certs::authority;

use super::*;

/// `ann:secret` and `bob:secret`.
const ANN: &str = "Basic YW5uOnNlY3JldA==";
const BOB: &str = "Basic Ym9iOnNlY3JldA==";
const TOKEN: &str = "Bearer 0123456789abcdef";
const POLICY: &str =
    "koios: {security: {access: {principals: [{name: a, token: 0123456789abcdef, roles: [admin]}]}}}";

fn spec(dir: &Path, name: &str) -> NodeSpec {
    NodeSpec::new(name, dir).with_secret(true).without_block_checks()
}

fn set_user(dir: &Path, user: &str) {
    write(dir, "web.yml", &format!("basic_auth_users: {{{user}: {HASH}}}"));
}

async fn query(node: &Node, login: &str) -> Result<(u16, String), String> {
    let headers = Vec::from_iter((!login.is_empty()).then_some(("Authorization", login)));
    node.api().request("GET", "/api/v1/query", &[("query", "1")], &headers).await
}

/// Waits until a login gets a status. A client without one must never be served meanwhile.
async fn gives(node: &Node, login: &str, status: u16) {
    until_equal(status, async || {
        assert!(!matches!(query(node, "").await, Ok((200, _))), "{} is open", node.spec.name);
        Ok(query(node, login).await?.0)
    })
    .await;
}

/// Waits until the node says why it serves nobody, and how to end the protection.
async fn serves_nobody(node: &Node, why: &str, ended: &str) {
    until_contains(why, async || {
        let (status, text) = query(node, "").await?;
        assert_ne!(status, 200, "{} is open", node.spec.name);
        Ok(text)
    })
    .await;
    until_contains(&format!("--cluster.end-protection={ended}"), async || Ok(node.log())).await;
    for (path, status) in [("/-/ready", 503), ("/federate", 503), ("/cluster", 503), ("/-/healthy", 200)] {
        assert_eq!(node.api().get(path, &[]).await.unwrap().0, status, "{path}");
    }
    let write = Push::v1(vec![named("m", &[(ms(), 1.0)])]).to(node.spec.http()).await.unwrap();
    assert_eq!(write.status, 503, "a sender repeats its request");
    assert_eq!(roles::grpc_code(node, "/thanos.Store/LabelNames", None).await, Some(14));
}

fn restart(mut node: Node, spec: &NodeSpec) -> Node {
    node.kill();
    spec.start()
}

#[tokio::test]
async fn passwords_reach_a_node_without_a_file_and_end_only_by_a_flag() {
    let dir = scratch();
    let dir = dir.path();
    set_user(dir, "ann");
    let open = spec(dir, "n0");
    let first = open.clone().arg("--web.config.file=web.yml").start();
    gives(&first, ANN, 200).await;
    let second = spec(dir, "n1").join(&open).start();
    gives(&second, ANN, 200).await;
    assert_eq!(roles::grpc_status(&second, "/thanos.Store/LabelNames", None).await, 401);
    set_user(dir, "bob");
    gives(&second, ANN, 401).await;
    gives(&second, BOB, 200).await;

    write(dir, "web.yml", "");
    for node in [&first, &second] {
        serves_nobody(node, "lacks the logins", "logins,grpc-logins").await;
    }
    let second_spec = second.spec.clone();
    drop(second);
    let first = restart(first, &open);
    serves_nobody(&first, "lacks the logins", "logins,grpc-logins").await;

    let flag = "--cluster.end-protection=logins,grpc-logins";
    let nodes = [restart(first, &open.clone().arg(flag)), second_spec.clone().arg(flag).start()];
    for node in &nodes {
        node.ready().await;
    }
    let [first, _second] = nodes;
    until_contains("action=setting", async || Ok(first.log())).await;
    let served = first.api().get("/debug/node/logs", &[]).await.unwrap().1;
    assert!(served.contains("ready (") && !served.contains("action=setting"), "{served}");
    let first = restart(first, &open);
    first.ready().await;
    assert_eq!(query(&first, "").await.unwrap().0, 200, "the flag is needed only once");
}

#[tokio::test]
async fn a_policy_outlasts_an_empty_file_and_closes_a_node_whose_file_lacks_it() {
    let dir = scratch();
    let dir = dir.path();
    write(dir, "n0.yml", POLICY);
    write(dir, "n1.yml", "");
    let first = spec(dir, "n0").arg("--config.file=n0.yml").start();
    gives(&first, TOKEN, 200).await;
    let second =
        spec(dir, "n1").arg("--config.file=n1.yml").arg("--web.enable-reload").join(&first.spec).start();
    serves_nobody(&second, "lacks the access policy", "logins,grpc-logins,policy").await;
    until_contains("lacks the access policy", async || {
        Ok(first.api().request("GET", "/cluster", &[], &[("Authorization", TOKEN)]).await?.1)
    })
    .await;
    write(dir, "n1.yml", POLICY);
    until_equal(200, async || Ok(second.api().request("POST", "/-/reload", &[], &[]).await?.0)).await;
    gives(&second, TOKEN, 200).await;

    write(dir, "n0.yml", "");
    first.signal("-HUP");
    until_contains("--cluster.end-protection=policy", async || Ok(first.log())).await;
    gives(&first, TOKEN, 200).await;
    drop(second);
    let spec = first.spec.clone();
    serves_nobody(&restart(first, &spec), "lacks the access policy", "logins,grpc-logins,policy").await;
}

#[tokio::test]
async fn a_node_without_the_client_certificates_of_its_cluster_serves_nobody() {
    let dir = scratch();
    let dir = dir.path();
    authority(dir, "ours");
    let tls = format!("{SERVER}, client_auth_type: RequireAndVerifyClientCert, client_ca_file: ours-ca.pem");
    write(dir, "web.yml", &format!("tls_server_config: {{{tls}}}"));
    let first = spec(dir, "n0").arg("--web.config.file=web.yml").start();
    let second = spec(dir, "n1").join(&first.spec).start();
    serves_nobody(&second, "client certificates", "logins,client-certificates,grpc-logins").await;
}

#[tokio::test]
async fn a_node_without_the_certificates_for_grpc_serves_only_http() {
    let dir = scratch();
    let dir = dir.path();
    authority(dir, "ours");
    let flags =
        ["cert=ours.pem", "key=ours.key", "client-ca=ours-ca.pem"].map(|f| format!("--grpc-server-tls-{f}"));
    let first = flags.into_iter().fold(spec(dir, "n0"), NodeSpec::arg).start();
    let second = spec(dir, "n1").join(&first.spec).start();
    second.ready().await;
    assert_eq!(roles::grpc_code(&second, "/thanos.Store/LabelNames", None).await, Some(14));
    shows(&second, "--cluster.end-protection=grpc-logins").await;
}

#[tokio::test]
async fn the_disk_and_the_bucket_remember_tenants_and_logins() {
    let dir = scratch();
    let dir = dir.path();
    let on = |spec: NodeSpec, bucket: &str| {
        let path = dir.join(bucket);
        std::fs::create_dir_all(&path).unwrap();
        spec.arg(format!("--objstore.config={{type: FILESYSTEM, config: {{directory: {}}}}}", path.display()))
    };
    let without = on(spec(dir, "n0"), "of-tenants");
    let mut node = without.clone().arg("--tenants.enabled").start();
    node.ready().await;
    let mut push = Push::v1(vec![named("salaries", &[(ms(), 1.0)])]);
    push.headers.push(("X-Scope-OrgID", "payroll"));
    assert_eq!(push.to(node.spec.http()).await.unwrap().status, 204);
    node = restart(node, &without);
    serves_nobody(&node, "--tenants.enabled", "tenants").await;
    let querier = on(spec(dir, "q0"), "of-tenants").arg("--roles=query,store").start();
    serves_nobody(&querier, "--tenants.enabled", "tenants").await;

    // The previous release has left only the data.
    node.kill();
    std::fs::remove_file(without.dir.join("cluster/protections")).unwrap();
    std::fs::remove_dir_all(dir.join("of-tenants/_koios/clusters")).unwrap();
    serves_nobody(&without.start(), "--tenants.enabled", "tenants").await;

    set_user(dir, "ann");
    let lost = on(spec(dir, "n1"), "of-users").arg("--web.config.file=web.yml").start();
    gives(&lost, ANN, 200).await;
    drop(lost);
    serves_nobody(&on(spec(dir, "n2"), "of-users").start(), "lacks the logins", "logins,grpc-logins").await;
}
