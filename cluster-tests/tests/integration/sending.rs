//! `remote_write:` of real nodes: to Prometheus while the sender and the receiver die, from an agent to another node, and
//! the requests themselves.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::Duration;

use koios_cluster_tests::api::now;
use koios_cluster_tests::exporter::Behaviour;
use koios_cluster_tests::http_recorder::HttpRecorder;
use koios_cluster_tests::push::{Push, ms, named};
use koios_cluster_tests::{Api, Exporter, Node, NodeSpec, free_ports, peers, scratch, until};
use koios_testing::require;
use serde_json::{Value, json};

const TIMEOUT: Duration = Duration::from_secs(60);

fn write(dir: &Path, name: &str, content: &Value) -> PathBuf {
    std::fs::write(dir.join(name), content.to_string()).unwrap();
    dir.join(name)
}

fn config(target: &Exporter, queues: Value) -> Value {
    json!({
        "global": { "scrape_interval": "250ms", "external_labels": { "site": "eu" } },
        "scrape_configs": [{ "job_name": "a", "static_configs": [{ "targets": [target.addr] }] }],
        "remote_write": queues,
    })
}

async fn push(node: &Node, name: &str, t: i64, tenant: Option<&'static str>) {
    let mut push = Push::v1(vec![named(name, &[(t, 1.0)])]);
    push.headers.extend(tenant.map(|tenant| ("X-Scope-OrgID", tenant)));
    until("a push", TIMEOUT, || async {
        let reply = push.clone().to(node.spec.http()).await?;
        if reply.status == 204 { Ok(()) } else { Err(reply.body) }
    })
    .await;
}

/// The times of all samples up to `time`, by the labels of their series without `site`.
async fn times(api: &Api, time: f64) -> Result<BTreeMap<String, BTreeSet<String>>, String> {
    let data = api.query("{job=~'a|push'}[10m]", time).await?;
    let series = data["result"].as_array().ok_or("no result")?.iter().map(|series| {
        let mut labels = BTreeMap::from_iter(series["metric"].as_object().unwrap());
        labels.retain(|name, _| *name != "site");
        (
            format!("{labels:?}"),
            series["values"]
                .as_array()
                .unwrap()
                .iter()
                .map(|v| format!("{:.3}", v[0].as_f64().unwrap()))
                .collect(),
        )
    });
    Ok(series.collect())
}

/// Waits until the receiver has exactly the samples that the node has stored so far.
async fn has_all(receiver: &Api, node: &Node) {
    let time = (now() * 1000.0).round() / 1000.0;
    until("all samples at the receiver", TIMEOUT, || async {
        let (theirs, ours) = (times(receiver, time).await?, times(&node.api().uncached(), time).await?);
        let differing = ours.iter().find(|(labels, times)| theirs.get(*labels) != Some(times));
        match differing {
            None if !ours.is_empty() && theirs.len() == ours.len() => Ok(()),
            _ => Err(format!("{differing:?} is {:?}", differing.map(|(labels, _)| theirs.get(labels)))),
        }
    })
    .await;
}

async fn shows(node: &Node, texts: &[&str]) {
    until("the problem on /cluster", TIMEOUT, || async {
        let (_, page) = node.api().get("/api/v1/cluster", &[]).await?;
        if texts.iter().all(|text| page.contains(text)) { Ok(()) } else { Err(page) }
    })
    .await;
}

/// A metric of the only queue.
async fn of_queue(node: &Node, name: &str) -> Result<f64, String> {
    let found = node.api().metrics().await?.into_iter().find(|(series, _)| series.starts_with(name));
    found.map(|(_, value)| value).ok_or(format!("no {name}"))
}

async fn sender_of(nodes: &[Node]) -> usize {
    until("one sender", TIMEOUT, || async {
        let mut senders = Vec::new();
        for (at, node) in nodes.iter().enumerate() {
            senders
                .extend((of_queue(node, "koios_remote_write_queue_is_sender").await? == 1.0).then_some(at));
        }
        if let [sender] = senders[..] { Ok(sender) } else { Err(format!("{senders:?}")) }
    })
    .await
}

#[tokio::test]
#[ignore = "needs prometheus"]
async fn prometheus_gets_each_sample_of_three_nodes_while_it_and_the_sender_die() {
    require(&["prometheus"]);
    let (root, [port], target) = (scratch(), free_ports(), Exporter::start("a", Behaviour::Series(5)).await);
    let (dir, receiver) = (root.path(), Api::new(([127, 0, 0, 1], port).into()));
    let empty = write(dir, "empty.yml", &json!({}));
    let start = || {
        peers::prometheus_at(port, &dir.join("prometheus"), &empty, &["--web.enable-remote-write-receiver"])
    };
    let mut prometheus = start();
    let queue_config = json!({ "batch_send_deadline": "200ms", "max_backoff": "200ms" });
    let queues =
        json!([{ "url": format!("http://127.0.0.1:{port}/api/v1/write"), "queue_config": queue_config }]);
    // The other two follow the configuration of the first.
    let first = NodeSpec::new("a", dir).config(&write(dir, "a.yml", &config(&target, queues)));
    let mut nodes = vec![first.start()];
    nodes.extend(["b", "c"].map(|name| NodeSpec::new(name, dir).join(&first).start()));
    for node in &nodes {
        until("three nodes", TIMEOUT, || async { node.api().all_ready(3).await }).await;
    }
    until("two copies", TIMEOUT, || async { nodes[0].api().has_two_copies().await }).await;
    push(&nodes[1], "first", ms(), None).await;
    has_all(&receiver, &nodes[0]).await;
    let sender = sender_of(&nodes).await;
    assert_eq!(of_queue(&nodes[sender], "prometheus_remote_storage_samples_failed_total").await, Ok(0.0));

    prometheus.kill();
    push(&nodes[2], "lagging", ms() - 20_000, None).await;
    nodes.remove(sender).kill();
    shows(&nodes[0], &["cannot reach its receiver", "start the receiver"]).await;
    let _prometheus = start();
    has_all(&receiver, &nodes[0]).await;
    sender_of(&nodes).await;
}

#[tokio::test]
async fn an_agent_sends_its_backlog_from_wal_and_blocks_and_keeps_tenants_apart() {
    let (root, target) = (scratch(), Exporter::start("a", Behaviour::Series(5)).await);
    let (dir, central) = (root.path(), NodeSpec::new("central", root.path()).arg("--tenants.enabled"));
    let queue = json!({
        "url": format!("http://{}/api/v1/write", central.http()),
        "protobuf_message": "io.prometheus.write.v2.Request",
        "queue_config": { "batch_send_deadline": "200ms", "max_backoff": "200ms" },
    });
    let mut of_shop = queue.clone();
    (of_shop["tenant"], of_shop["headers"]) = ("shop".into(), json!({ "X-Scope-OrgID": "copy" }));
    let file = write(dir, "agent.yml", &config(&target, json!([queue, of_shop])));
    let spec = NodeSpec::new("agent", dir).config(&file).arg("--tenants.enabled");
    let as_agent = spec.clone().arg("--agent");
    for (name, is_killed) in [("before_a_kill", true), ("before_a_stop", false)] {
        let mut agent = as_agent.start();
        agent.ready().await;
        for tenant in [None, Some("shop"), Some("bank")] {
            push(&agent, &format!("{name}_{}", tenant.unwrap_or("default")), ms() - 90_000, tenant).await;
        }
        let (status, text) = agent.api().get("/api/v1/query", &[("query", "up")]).await.unwrap();
        assert!(status == 422 && text.contains("--agent"), "{text}");
        if is_killed {
            agent.kill();
        } else {
            agent.terminate();
            assert!(agent.wait(TIMEOUT).is_some_and(|status| status.success()), "{}", agent.log());
        }
    }
    // Without --agent, so that it can be asked what it has.
    let (node, central) = (spec.start(), central.start());
    node.ready().await;
    has_all(&central.api(), &node).await;
    let client = reqwest::Client::builder().no_proxy().build().unwrap();
    until("the samples of the tenant", TIMEOUT, || async {
        let url = format!("http://{}/api/v1/label/__name__/values", central.spec.http());
        let response =
            client.get(url).header("X-Scope-OrgID", "copy").send().await.map_err(|e| e.to_string())?;
        let names = response.json::<Value>().await.map_err(|e| e.to_string())?["data"].take();
        if names == json!(["before_a_kill_shop", "before_a_stop_shop"]) {
            Ok(())
        } else {
            Err(names.to_string())
        }
    })
    .await;
}

#[tokio::test]
async fn logins_headers_and_a_reload() {
    let (root, target) = (scratch(), Exporter::start("a", Behaviour::Series(1)).await);
    let (receiver, tokens) = (
        HttpRecorder::start(503, "{}").await,
        HttpRecorder::start(200, r#"{"access_token":"issued"}"#).await,
    );
    let (dir, token_url) = (root.path(), format!("http://{}", tokens.addr));
    let google = write(
        dir,
        "google.json",
        &json!({ "type": "authorized_user", "token_uri": token_url, "refresh_token": "r" }),
    );
    let logins = [
        ("basic_auth", json!({ "username": "a", "password": "b" }), "authorization: basic ytpi"),
        ("sigv4", json!({ "region": "x", "access_key": "a", "secret_key": "b" }), "/x/aps/aws4_request"),
        (
            "azuread",
            json!({ "oauth": { "client_id": "a", "tenant_id": "b", "client_secret": "c" } }),
            "bearer issued",
        ),
        ("google_iam", json!({ "credentials_file": google }), "bearer issued"),
    ];
    let queue = |key: &str, value: &Value| {
        let url = format!("http://{}/{key}", receiver.addr);
        json!({ "name": key, "url": url, key: value, "queue_config": { "batch_send_deadline": "100ms", "max_backoff": "200ms" } })
    };
    let spec = NodeSpec::new("a", dir).config(&write(dir, "a.yml", &config(&target, json!([]))));
    let node = spec.arg("--web.enable-lifecycle").start_with(&[("AZURE_AUTHORITY_HOST", token_url.clone())]);
    node.ready().await;
    let reload = async |queues: Value| {
        write(dir, "a.yml", &config(&target, queues));
        assert_eq!(node.api().post_form("/-/reload", "").await.unwrap().0, 200);
    };
    reload(logins.iter().map(|(key, value, _)| queue(key, value)).collect()).await;
    for (key, _, login) in &logins {
        let path = format!("post /{key} ");
        let wanted =
            [&*path, login, "retry-attempt: 1", "content-encoding: snappy", "remote-write-version: 0.1.0"];
        until(key, TIMEOUT, || async {
            let heads = Vec::from_iter(
                receiver.requests.lock().iter().map(|(_, request)| request.head.to_lowercase()),
            );
            let is_found = heads.iter().any(|head| wanted.iter().all(|text| head.contains(text)));
            if is_found { Ok(()) } else { Err(format!("{heads:?}")) }
        })
        .await;
    }
    let forms = String::from_iter(
        tokens.requests.lock().iter().map(|(_, request)| String::from_utf8_lossy(&request.body).into_owned()),
    );
    assert!(
        forms.contains("monitor.azure.com%2F%2F.default") && forms.contains("refresh_token=r"),
        "{forms}"
    );
    *receiver.response.lock() = (401, "{}".into());
    reload(json!([queue("bearer_token", &"wrong".into())])).await;
    shows(&node, &["HTTP status 401", "correct the login"]).await;
    let metrics = node.api().metrics().await.unwrap();
    assert_eq!(
        metrics.keys().filter(|name| name.starts_with("prometheus_remote_storage_shards_max")).count(),
        1
    );
}

#[tokio::test]
async fn the_accounts_of_scrapes_rules_and_a_queue_balance() {
    let (root, receiver) = (scratch(), HttpRecorder::start(200, "").await);
    let target = HttpRecorder::start(200, "a 1\na 1\nunwanted 1\nahead 1 99999999999999\n").await;
    let rules = json!({ "groups": [{ "name": "a", "rules": [{ "record": "b", "expr": "vector(1)" }] }] });
    let without = |name: &str| json!([{ "source_labels": ["__name__"], "regex": name, "action": "drop" }]);
    let config = json!({
        "global": { "scrape_interval": "1s", "evaluation_interval": "1s" },
        "rule_files": [write(root.path(), "rules.yml", &rules)],
        "scrape_configs": [{
            "job_name": "a",
            "fallback_scrape_protocol": "PrometheusText0.0.4",
            "static_configs": [{ "targets": [target.addr] }],
            "metric_relabel_configs": without("unwanted"),
        }],
        "remote_write": [{ "url": format!("http://{}", receiver.addr), "write_relabel_configs": without("up") }],
    });
    let node = NodeSpec::new("a", root.path()).config(&write(root.path(), "a.yml", &config)).start();
    shows(&node, &["note: scrape dropped", "twice in one scrape", "too far in the future", "ahead"]).await;
    for (path, has_drops) in [("scrape", true), ("rules", false), ("remote_write_queue", true)] {
        until(path, TIMEOUT, || async {
            let metrics = node.api().metrics().await?;
            let sums = ["received", "stored", "repeated", "dropped"].map(|outcome| {
                let parts = [format!("koios_samples_{outcome}_total"), format!("path=\"{path}\"")];
                let found =
                    metrics.iter().filter(|(series, _)| parts.iter().all(|part| series.contains(part)));
                found.map(|(_, value)| *value as u64).sum::<u64>()
            });
            let [received, stored, repeated, dropped] = sums;
            let is_right =
                stored > 0 && (dropped > 0 || !has_drops) && received == stored + repeated + dropped;
            if is_right { Ok(()) } else { Err(format!("{sums:?}")) }
        })
        .await;
    }
}
