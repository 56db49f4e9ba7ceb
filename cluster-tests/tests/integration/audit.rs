//! The audit trail: what is recorded, who may read it, and that it outlasts nodes, floods and hostile text.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use koios_auth::routes::{HTTP_ROUTES, Rule};
use koios_cluster_tests::binary::koios;
use koios_cluster_tests::netns::lab::all_ready;
use koios_cluster_tests::push::{Push, ms, named};
use koios_cluster_tests::wait::until_equal;
use koios_cluster_tests::{Node, NodeSpec, scratch, until};
use serde_json::{Value, json};

const TIMEOUT: Duration = Duration::from_secs(120);
const AUDIT: &str = "/api/v1/cluster/audit";
const DELETE: &str = "/api/v1/admin/tsdb/delete_series";
const POLICY: &str = "koios: {security: {access: {principals: [
    {name: alice, token: token-of-alice-0123456789, roles: [admin]},
    {name: bob, token: token-of-bob-0123456789, roles: [read, cluster]},
    {name: carol, token: token-of-carol-0123456789, roles: [admin], tenants: [ochre]}]}}}";

fn write(dir: &Path, name: &str, text: &str) {
    std::fs::write(dir.join(name), text).expect("a file");
}

fn admin_spec(name: &str, dir: &Path) -> NodeSpec {
    NodeSpec::new(name, dir).arg("--web.enable-admin-api").arg("--web.enable-lifecycle")
}

async fn started(spec: &NodeSpec) -> Node {
    let node = spec.start();
    node.ready().await;
    node
}

/// A node under `POLICY`.
fn protected_spec(dir: &Path) -> NodeSpec {
    write(dir, "policy.yml", POLICY);
    write(dir, "secret", "the secret of the nodes of this test cluster");
    NodeSpec::new("n0", dir).config(&dir.join("policy.yml")).arg("--cluster.secret-file=secret")
}

/// Sends `METHOD PATH` with the token of `user`, unless that is empty.
async fn send(node: &Node, user: &str, request: &str, params: &[(&str, &str)]) -> (u16, String) {
    let (method, path) = request.split_once(' ').expect("a method");
    let token = format!("Bearer token-of-{user}-0123456789");
    let header = (!user.is_empty()).then_some(("Authorization", token.as_str()));
    node.api().request(method, path, params, header.as_slice()).await.expect("an answer")
}

/// Newest first.
async fn entries(node: &Node, user: &str, params: &[(&str, &str)]) -> Result<Vec<Value>, String> {
    let (status, body) =
        send(node, user, &format!("GET {AUDIT}"), &[params, &[("limit", "10000")]].concat()).await;
    let mut answer: Value = serde_json::from_str(&body).unwrap_or_default();
    serde_json::from_value(answer["data"]["entries"].take()).map_err(|_| format!("{status}: {body}"))
}

/// Waits for an entry with these fields, of which a text may be a part.
async fn entry(node: &Node, user: &str, fields: Value) -> Value {
    let is_like = |entry: &&Value| {
        fields.as_object().expect("fields").iter().all(|(name, want)| match (&entry[name], want) {
            (Value::String(text), Value::String(part)) => text.contains(part),
            (value, _) => value == want,
        })
    };
    until(&fields.to_string(), TIMEOUT, || async {
        let all = entries(node, user, &[]).await?;
        all.iter().find(is_like).cloned().ok_or_else(|| Value::from(all.clone()).to_string())
    })
    .await
}

fn file(node: &Node, name: &str) -> String {
    std::fs::read_to_string(node.spec.dir.join("cluster").join(name)).unwrap_or_default()
}

/// Runs a subcommand that must succeed, and returns its output.
fn run(node: &Node, args: &[&str]) -> String {
    let mut command = Command::new(koios());
    command.args(args).arg(format!("--url={}", node.spec.http())).env("no_proxy", "*");
    let output =
        command.current_dir(node.spec.dir.parent().expect("a directory")).output().expect("koios runs");
    assert!(output.status.success(), "{args:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).expect("text")
}

#[tokio::test]
async fn the_trail_outlasts_the_node_that_took_the_request_and_all_restarts() {
    let dir = scratch();
    let first = admin_spec("n0", dir.path()).arg("--web.enable-remote-write-receiver");
    let spec = |name| admin_spec(name, dir.path()).arg("--web.enable-remote-write-receiver").join(&first);
    let (second, third) = (spec("n1"), spec("n2"));
    let mut nodes = [first.start(), second.start(), third.start()];
    all_ready(&nodes).await;
    let push = Push::v1(Vec::from(["doomed_a", "doomed_b", "kept"].map(|name| named(name, &[(ms(), 1.0)]))));
    until_equal(204, async || Ok(push.clone().to(first.http()).await?.status)).await;
    for _ in 0..20 {
        assert_eq!(send(&nodes[2], "", "POST /-/log-level", &[("level", "info")]).await.0, 200);
    }
    let selector = [("match[]", "{__name__=~\"doomed.*\"}")];
    assert_eq!(send(&nodes[2], "", &format!("POST {DELETE}"), &selector).await.0, 204);
    nodes[2].kill();
    std::fs::remove_dir_all(&third.dir).expect("its disk");

    let deletion = json!({
        "action": "delete", "node": "n2", "who": "127.0.0.1", "what": "match[]={__name__=~\"doomed.*\"}",
        "series": 2, "result": "done",
    });
    let deletion = entry(&nodes[0], "", deletion).await;
    assert!(
        (ms() - deletion["at"].as_i64().unwrap()).abs() < 300_000 && deletion["change"] != "",
        "{deletion}"
    );
    // Had the node died during the deletion, the peers would have this entry.
    let is_begun = |line: &str| line.contains("doomed") && line.contains("unfinished");
    assert!(nodes[..2].iter().any(|node| file(node, "audit.jsonl").lines().any(is_begun)));
    assert_eq!(entries(&nodes[1], "", &[("action", "log-level")]).await.unwrap().len(), 20);

    // A node that joins, and one that returns, get the entries although nobody reads the trail there.
    nodes[1].terminate();
    assert!(nodes[1].wait(TIMEOUT).is_some());
    let forget = async || Ok(send(&nodes[0], "", "POST /api/v1/cluster/forget", &[("name", "n2")]).await.0);
    until_equal(200, forget).await;
    (nodes[1], nodes[2]) = (second.start(), admin_spec("n3", dir.path()).join(&first).start());
    for node in &nodes[1..] {
        let has = |text| file(node, "audit.jsonl").contains(text);
        until_equal(true, async || Ok(has("doomed") && has("name=n2") && has("SIGTERM"))).await;
    }
    entry(&nodes[0], "", json!({ "action": "drain", "node": "n1", "who": "signal" })).await;
    entry(&nodes[0], "", json!({ "action": "join", "who": "n3", "address": "127.0.0.1" })).await;
    nodes[2].ready().await;
    let all = until("the same list on all nodes", TIMEOUT, || async {
        let mut lists = Vec::new();
        for node in &nodes {
            node.api().ready().await?;
            lists.push(entries(node, "", &[]).await?);
        }
        if lists.iter().all(|list| *list == lists[0]) {
            Ok(lists.remove(0))
        } else {
            Err(format!("{lists:?}"))
        }
    })
    .await;

    let saved = |entry: &Value| file(&nodes[0], "audit.jsonl").contains(&entry["id"].to_string());
    until_equal(true, async || Ok(all.iter().all(saved))).await;
    nodes.iter_mut().for_each(Node::kill);
    let alone = started(&first).await;
    let after = entries(&alone, "", &[]).await.unwrap();
    assert!(
        all.iter().all(|old| after.iter().any(|new| new["id"] == old["id"])) && after.contains(&deletion)
    );
}

#[tokio::test]
async fn every_request_that_may_change_something_is_recorded() {
    let dir = scratch();
    let mut requests = Vec::new();
    for (pattern, methods, rule) in HTTP_ROUTES {
        let path =
            Vec::from_iter(pattern.split('/').map(|part| if part.starts_with('{') { "x" } else { part }));
        // Not `routes::changes`, which this checks.
        let may_change = !(rule.only_reads() || rule.only_writes() || *rule == Rule::Nodes);
        let methods = methods.split(' ').filter(|method| may_change && *method != "GET");
        requests.extend(methods.map(|method| format!("{method} {}", path.join("/"))));
    }
    assert!(requests.len() > 25);
    let spec = admin_spec("n0", dir.path());
    let mut node = started(&spec).await;
    let count = async |node: &Node| {
        let mut all = entries(node, "", &[("words", "127.0.0.1")]).await.unwrap();
        all.retain(|entry| entry["action"] != "join");
        assert!(
            all.iter().all(|entry| entry["action"] != "request" && entry["result"] != "refused"),
            "{all:?}"
        );
        all.iter().map(|entry| entry["count"].as_u64().unwrap()).sum::<u64>()
    };
    for (before, request) in (0..).zip(&requests) {
        // With these, a rewrite is no dry run, and an import fails instead of storing nothing.
        let (status, body) = send(&node, "", request, &[("apply", "true"), ("start", "never")]).await;
        if request.ends_with("/-/drain") || request.ends_with("/-/quit") {
            assert!(node.wait(TIMEOUT).is_some());
            node = started(&spec).await;
        }
        assert_eq!(count(&node).await, before + 1, "{request}: {status} {body}");
    }
    send(&node, "", "POST /api/v1/query", &[("query", "1")]).await;
    send(&node, "", "POST /api/v1/admin/tsdb/rewrite", &[("match[]", "dry_run")]).await;
    assert_eq!(count(&node).await, requests.len() as u64);
}

#[tokio::test]
async fn changes_of_data_have_their_series_and_a_run_is_one_entry() {
    let dir = scratch();
    let node = started(&admin_spec("n0", dir.path())).await;
    let time = ms() / 1000 - 3 * 86_400;
    let samples = String::from_iter((0..3).map(|n| format!("old{{n=\"{n}\"}} 1 {time}\n")));
    write(dir.path(), "old.om", &(samples + "# EOF\n"));
    run(&node, &["import", "old.om"]);
    entry(&node, "", json!({ "action": "import", "series": 3, "result": "done" })).await;
    run(&node, &["backup", "backups"]);
    entry(&node, "", json!({ "action": "backup", "result": "done" })).await;

    assert_eq!(send(&node, "", &format!("POST {DELETE}"), &[("match[]", "old{n!='0'}")]).await.0, 204);
    let deletion = entry(&node, "", json!({ "action": "delete", "series": 2 })).await;
    let change = deletion["change"].as_str().unwrap();
    let undo = async || Ok(send(&node, "", "POST /api/v1/admin/tsdb/undo", &[("change", change)]).await.0);
    until_equal(200, undo).await;
    entry(&node, "", json!({ "action": "undo", "what": change, "series": 2, "result": "done" })).await;
    let rules = "[{target_label: __name__, replacement: renamed}]";
    let rewrite = [("match[]", "old{n='0'}"), ("relabel_configs", rules), ("apply", "true")];
    assert_eq!(send(&node, "", "POST /api/v1/admin/tsdb/rewrite", &rewrite).await.0, 200);
    entry(&node, "", json!({ "action": "rewrite", "what": "old{n='0'}", "series": 1, "result": "done" }))
        .await;

    let empty = started(&admin_spec("other", dir.path())).await;
    run(&empty, &["restore", "backups", "--match=old"]);
    let restores = entries(&empty, "", &[("action", "restore")]).await.unwrap();
    let [restore] = &restores[..] else { panic!("{restores:?}") };
    assert!(restore["count"].as_u64() > Some(4) && restore["series"] == 3, "{restore}");
}

#[tokio::test]
async fn reloads_retentions_rules_and_stopped_queries_are_recorded() {
    let dir = scratch();
    let retention = |time: &str| format!("storage: {{tsdb: {{retention: {{time: {time}}}}}}}");
    write(dir.path(), "k.yml", &retention("30d"));
    let spec = admin_spec("n0", dir.path()).config(&dir.path().join("k.yml"));
    let mut node = started(&spec).await;
    write(dir.path(), "k.yml", &retention("2d"));
    node.signal("-HUP");
    entry(&node, "", json!({ "action": "reload", "who": "signal", "result": "done" })).await;
    entry(&node, "", json!({ "action": "retention", "who": "n0", "what": "time=2d, before time=30d" })).await;
    write(dir.path(), "k.yml", "global: [");
    assert_eq!(send(&node, "", "POST /-/reload", &[]).await.0, 500);
    entry(&node, "", json!({ "action": "reload", "who": "127.0.0.1", "result": "failed", "why": "error[" }))
        .await;

    node.kill();
    write(dir.path(), "k.yml", &retention("3d"));
    let flags = ["--enable-feature=auto-reload-config", "--config.auto-reload-interval=1s"];
    let node = started(&flags.into_iter().fold(spec, NodeSpec::arg)).await;
    entry(&node, "", json!({ "action": "retention", "what": "time=3d, before time=2d" })).await;
    write(dir.path(), "k.yml", &retention("4d"));
    entry(&node, "", json!({ "action": "reload", "who": "auto-reload", "result": "done" })).await;

    let api = node.api();
    for (expr, status) in [("vector(424242)", 202), ("body_424242 +", 400)] {
        let group = format!("{{name: pager, rules: [{{record: r, expr: '{expr}'}}]}}");
        assert_eq!(api.post_form("/config/v1/rules/team", &group).await.unwrap().0, status);
    }
    assert_eq!(send(&node, "", "DELETE /config/v1/rules/team/pager", &[]).await.0, 202);
    let rules = entries(&node, "", &[("action", "rules")]).await.unwrap();
    let shown = Vec::from_iter(rules.iter().map(|e| json!([e["what"], e["result"], e["why"]])));
    let want = json!([
        ["delete team/pager", "done", ""],
        ["store team", "failed", "the request is invalid"],
        ["store team group=pager", "done", ""]
    ]);
    assert_eq!(Value::from(shown), want);

    let endless = "mad_over_time(vector(time())[6h:100ms])";
    let params = [("query", endless), ("start", "100000"), ("end", "107200"), ("step", "1")];
    let stop = until("the query is stopped", TIMEOUT, || async {
        let running = api.data("/api/v1/cluster/queries", &[]).await?;
        let query = running["queries"].as_array().unwrap().iter().find(|query| query["query"] == endless);
        let id = query.and_then(|query| query["id"].as_str()).ok_or("it does not run")?;
        api.request("DELETE", &format!("/api/v1/cluster/queries/{id}"), &[], &[]).await
    });
    assert_eq!(tokio::join!(api.get("/api/v1/query_range", &params), stop).1.0, 200);
    entry(&node, "", json!({ "action": "stop-query", "what": endless, "result": "done" })).await;
}

#[tokio::test]
async fn a_node_that_is_forgotten_without_a_request_is_recorded() {
    let dir = scratch();
    write(dir.path(), "k.yml", "koios: {cluster: {dead_node_retention: 10s}}");
    let spec = |name| admin_spec(name, dir.path()).config(&dir.path().join("k.yml"));
    let first = spec("n0");
    let mut nodes = [first.start(), spec("n1").join(&first).start(), spec("n2").join(&first).start()];
    all_ready(&nodes).await;
    // A node that was ready alone for a moment may have the last copy of something, and would not be forgotten.
    for api in nodes.iter().map(Node::api) {
        until("two copies", TIMEOUT, || api.has_two_copies()).await;
    }
    nodes[2].kill();
    let forgotten =
        entry(&nodes[0], "", json!({ "action": "forget", "what": "name=n2", "result": "done" })).await;
    assert_eq!(forgotten["who"], forgotten["node"]);
}

#[tokio::test]
async fn only_operators_with_the_role_admin_read_it() {
    let dir = scratch();
    let node =
        started(&protected_spec(dir.path()).arg("--web.enable-admin-api").arg("--tenants.enabled")).await;
    assert_eq!(send(&node, "carol", &format!("POST {DELETE}"), &[("match[]", "marked")]).await.0, 204);
    assert_eq!(send(&node, "bob", &format!("POST {DELETE}"), &[("match[]", "up")]).await.0, 403);
    for (user, status) in [("", 401), ("nobody", 401), ("bob", 403), ("carol", 403), ("alice", 200)] {
        assert_eq!(send(&node, user, &format!("GET {AUDIT}"), &[]).await.0, status, "{user}");
    }
    for fields in [
        json!({ "action": "delete", "who": "carol", "address": "127.0.0.1", "tenant": "ochre", "series": 0 }),
        json!({ "action": "delete", "who": "bob", "result": "refused", "why": "needs the role admin" }),
        json!({ "action": "request", "who": "carol", "result": "refused", "what": AUDIT }),
    ] {
        entry(&node, "alice", fields).await;
    }
    for path in
        ["/audit", "/cluster", "/api/v1/cluster", "/api/v1/cluster/events", "/api/v1/cluster/overview"]
    {
        let (status, body) = send(&node, "bob", &format!("GET {path}"), &[("level", "routine")]).await;
        assert!(
            status == 200 && !body.contains("marked") && !body.contains("carol"),
            "{path}: {status} {body}"
        );
    }
    // Earlier versions show all that this file has.
    assert!(!file(&node, "events.jsonl").contains("carol") && file(&node, "audit.jsonl").contains("carol"));

    let plain = started(&NodeSpec::new("plain", dir.path())).await;
    let (status, body) = send(&plain, "", &format!("GET {AUDIT}"), &[]).await;
    assert!(status == 503 && body.contains("--web.enable-admin-api"), "{status} {body}");
}

#[tokio::test]
async fn refusals_are_counted_in_a_few_entries() {
    let dir = scratch();
    let node = protected_spec(dir.path()).arg("--web.route-prefix=/koios").start();
    let get = async |path: &str| node.api().get(path, &[]).await.map(|answer| answer.0);
    until_equal(200, async || get("/koios/-/ready").await).await;
    let list = async |params: &[(&str, &str)]| {
        let (status, body) = send(&node, "alice", &format!("GET /koios{AUDIT}"), params).await;
        let answer: Value = serde_json::from_str(&body).unwrap_or_default();
        answer["data"]["entries"].as_array().cloned().ok_or(format!("{status}: {body}"))
    };
    // The role is enough, although the admin API and the lifecycle API are off.
    until("the trail is read", TIMEOUT, || list(&[])).await;
    for path in [DELETE, "/-/reload", "/api/v1/cluster/forget", "/config/v1/rules/team"] {
        assert!(send(&node, "alice", &format!("POST /koios{path}"), &[]).await.0 > 400, "{path}");
    }
    let grpc =
        reqwest::Client::builder().no_proxy().http2_prior_knowledge().tls_certs_only([]).build().unwrap();
    let call = grpc.post(format!("http://{}:{}/thanos.Store/Series", node.spec.ip, node.spec.ports[1]));
    call.header("content-type", "application/grpc").body(vec![0; 5]).send().await.unwrap();
    until_equal(1, async || Ok(list(&[("words", "grpc thanos.store/series")]).await?.len())).await;

    let sum = |all: &[Value]| all.iter().map(|entry| entry["count"].as_u64().unwrap()).sum::<u64>();
    let before = sum(&list(&[("result", "refused")]).await.unwrap());
    let paths = Vec::from_iter(HTTP_ROUTES.iter().map(|row| row.0).filter(|path| !path.contains('{')));
    let (api, wrong) = (node.api(), [("Authorization", "Bearer guessed-token")]);
    for (n, path) in paths.iter().cycle().take(2000).enumerate() {
        let path = if n % 2 == 0 { format!("/koios{path}") } else { format!("/guessed-path-{n}") };
        assert_eq!(api.request("GET", &path, &[("key", "guessed-key")], &wrong).await.unwrap().0, 401);
    }
    assert_eq!(api.request("POST", &format!("/koios{DELETE}"), &[], &wrong).await.unwrap().0, 401);
    let refused = list(&[("result", "refused")]).await.unwrap();
    assert!(sum(&refused) == before + 2001 && refused.len() < 50, "{refused:?}");
    assert!(!Value::from(refused).to_string().contains("guessed") && !node.log().contains("guessed"));
    let of = async |words| {
        let found = list(&[("result", "refused"), ("words", words)]).await.unwrap();
        Vec::from_iter(found.iter().map(|entry| entry["action"].as_str().unwrap().to_owned()))
    };
    assert_eq!(of("alice post").await, ["rules", "forget", "reload", "delete"]);
    assert_eq!(of("post unauthorized").await, ["delete"]);
}

#[tokio::test]
async fn a_refused_join_is_recorded_and_is_no_event() {
    let dir = scratch();
    write(dir.path(), "secret", "the secret of the nodes of this test cluster");
    let node = started(&admin_spec("n0", dir.path()).arg("--cluster.secret-file=secret")).await;
    let _stranger = NodeSpec::new("stranger", dir.path()).join(&node.spec).start();
    entry(&node, "", json!({ "action": "join", "who": "127.0.0.1", "result": "refused" })).await;
    assert!(!send(&node, "", "GET /api/v1/cluster/events", &[]).await.1.contains("refusal"));
}

#[tokio::test]
async fn hostile_text_stays_text_and_secrets_stay_out() {
    let dir = scratch();
    let node = started(&admin_spec("n0", dir.path())).await;
    let name = "a\u{1b}[2J\r\nforged line\u{9b}\u{202e}<script>";
    assert_eq!(send(&node, "hunter2", "POST /api/v1/cluster/forget", &[("name", name)]).await.0, 400);
    let secret = "probe{url=\"https://ann:hunter2@example.org/?token=hunter2\"}";
    let params = [("match[]", secret), ("password", "hunter2")];
    assert_eq!(send(&node, "hunter2", &format!("POST {DELETE}"), &params).await.0, 204);
    let long = format!("match[]=long{}", "g".repeat(100_000));
    node.api().post_form(DELETE, &long).await.unwrap();

    let escaped = "name=a\\u{1b}[2J\\r\\nforged line\\u{9b}\\u{202e}<script>";
    entry(&node, "", json!({ "what": escaped, "result": "failed", "why": "there is no node" })).await;
    assert!(entry(&node, "", json!({ "what": "longgg" })).await.to_string().len() < 2000);
    let (table, log) = (run(&node, &["cluster", "audit"]), node.log());
    assert!(table.contains(escaped) && table.contains("https://<secret>@example.org"), "{table}");
    let logged = Vec::from_iter(log.lines().filter(|line| line.contains("msg=audit"))).join("\n");
    assert!(logged.contains("forged line") && log.lines().all(|line| !line.starts_with("forged")), "{log}");
    for text in [table, logged, run(&node, &["cluster", "audit", "--json"]), file(&node, "audit.jsonl")] {
        assert!(
            !text.contains("hunter2") && !text.contains(['\u{1b}', '\r', '\u{9b}', '\u{202e}']),
            "{text}"
        );
        assert!(text.lines().all(|line| !line.starts_with("forged")), "{text}");
    }
    assert_eq!(run(&node, &["cluster", "audit", "--action=delete", "PROBE"]).lines().count(), 2);
}
