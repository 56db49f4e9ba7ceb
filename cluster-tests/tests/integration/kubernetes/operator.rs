//! Objects of the Prometheus operator give the jobs, target labels and rules that the operator would give.

use koios_cluster_tests::http_recorder::HttpRecorder;
use koios_cluster_tests::kubernetes::ApiServer;
use koios_cluster_tests::wait::until_equal;
use koios_cluster_tests::{Api, NodeSpec, scratch};
use serde_json::{Value, json};

use super::objects::{fill, object, pod};
use super::{active_targets, targets_mention};

fn put(server: &ApiServer, resource: &str, name: &str, spec: Value) {
    server.put(resource, object("shop", name, json!({ "spec": spec })));
}

/// Job, path and labels of each target.
async fn targets(api: &Api) -> Result<Vec<String>, String> {
    let line = |t: &Value| {
        let path = t["scrapeUrl"].as_str()?.splitn(4, '/').last()?;
        (t["scrapePool"] != "koios")
            .then(|| format!("{} /{path} {}", t["scrapePool"], t["labels"]).replace('"', ""))
    };
    let mut lines: Vec<_> = active_targets(api).await?.iter().filter_map(line).collect();
    lines.sort();
    Ok(lines)
}

fn put_monitors(server: &ApiServer, target: &HttpRecorder) {
    let relabelings = json!([{ "sourceLabels": ["__address__"], "targetLabel": "instance" },
        { "action": "Replace", "targetLabel": "__address__", "replacement": target.addr }]);
    let (web, part_of) = (json!({ "matchLabels": { "app": "web" } }), "app.kubernetes.io/part-of");
    let endpoints = json!([{ "port": "web", "relabelings": relabelings }, { "targetPort": 81, "path": "/admin", "relabelings": relabelings }]);
    put(
        server,
        "servicemonitors",
        "a",
        json!({ "selector": web, "jobLabel": part_of, "podTargetLabels": ["app"], "endpoints": endpoints }),
    );
    put(
        server,
        "servicemonitors",
        "b",
        json!({ "selector": web, "jobLabel": "absent", "targetLabels": [part_of],
        "serviceDiscoveryRole": "EndpointSlice", "endpoints": [endpoints[0]] }),
    );
    put(
        server,
        "servicemonitors",
        "none",
        json!({ "selector": { "matchLabels": { "app": "db" } }, "endpoints": endpoints }),
    );
    put(
        server,
        "podmonitors",
        "a",
        json!({ "namespaceSelector": { "any": true },
        "selector": { "matchExpressions": [{ "key": "app", "operator": "NotIn", "values": ["x", "web-1"] }] },
        "podMetricsEndpoints": [{ "port": "http", "relabelings": relabelings }] }),
    );
    let prober = json!({ "url": target.addr });
    put(
        server,
        "probes",
        "a",
        json!({ "prober": prober, "module": "icmp", "jobName": "ping",
        "targets": { "staticConfig": { "static": ["a.example"], "labels": { "env": "test" } } } }),
    );
    let cart = json!([{ "action": "keep", "sourceLabels": ["instance"], "regex": ".*cart" }]);
    put(
        server,
        "probes",
        "b",
        json!({ "prober": prober, "targets": { "ingress": { "selector": web, "relabelingConfigs": cart } } }),
    );
    put(
        server,
        "scrapeconfigs",
        "a",
        json!({ "scrapeInterval": "1s", "authorization": { "credentials": { "name": "login", "key": "token" } },
        "staticConfigs": [{ "targets": [target.addr], "labels": { "instance": "fixed" } }] }),
    );
    server.put("secrets", object("shop", "login", json!({ "data": { "token": "aHVudGVyMg==" } })));
}

const TARGETS: [&str; 8] = [
    "podMonitor/shop/a/0 /metrics {container:app,endpoint:http,instance:[2001:db8::1]:80,job:shop/a,namespace:lab,pod:other}",
    "probe/shop/a /probe?module=icmp&target=a.example {env:test,instance:a.example,job:ping,namespace:shop}",
    "probe/shop/b /probe?target=https%3A%2F%2Fa.shop.example%2Fcart \
     {ingress:web,instance:https://a.shop.example/cart,job:probe/shop/b,namespace:shop}",
    "scrapeConfig/shop/a /metrics {instance:fixed,job:scrapeConfig/shop/a}",
    "serviceMonitor/shop/a/0 /metrics \
     {app:web-1,container:app,endpoint:web,instance:192.0.2.1:80,job:store,namespace:shop,pod:web-1,service:web}",
    "serviceMonitor/shop/a/0 /metrics {endpoint:web,instance:192.0.2.100:80,job:store,namespace:shop,node:worker,service:web}",
    "serviceMonitor/shop/a/1 /admin \
     {app:web-1,container:app,endpoint:81,instance:192.0.2.1:81,job:store,namespace:shop,pod:web-1,service:web}",
    "serviceMonitor/shop/b/0 /metrics {app_kubernetes_io_part_of:store,\
     container:app,endpoint:web,instance:192.0.2.1:80,job:web,namespace:shop,pod:web-1,service:web}",
];

fn node(name: &str, dir: &std::path::Path, server: &ApiServer) -> NodeSpec {
    let kubeconfig = format!("--kubernetes.kubeconfig={}", server.kubeconfig(dir).display());
    NodeSpec::new(name, dir).arg("--kubernetes.operator-objects").arg(kubeconfig)
}

#[tokio::test]
async fn monitors_probes_and_scrape_configs_become_jobs() {
    let (dir, server, target) = (scratch(), ApiServer::start().await, HttpRecorder::start(200, "").await);
    fill(&server);
    let mut finished = pod("web-2", "192.0.2.2");
    finished["status"]["phase"] = "Succeeded".into();
    server.put("pods", finished);
    put_monitors(&server, &target);
    server.state.lock().refusals.push(("prometheusrules", 404));
    let node = node("n0", dir.path(), &server).start();
    let api = node.api();
    until_equal(TARGETS, async || targets(&api).await).await;
    until_equal(true, async || {
        Ok(target.requests.lock().iter().any(|(_, r)| r.head.contains("Bearer hunter2")))
    })
    .await;
    assert_eq!(targets_mention(&api, "prometheusrules").await, Ok(false));

    put(&server, "servicemonitors", "a", json!({ "endpoints": [{ "relabelings": [{ "regex": "(" }] }] }));
    put(
        &server,
        "scrapeconfigs",
        "b",
        json!({ "basicAuth": { "password": { "name": "absent", "key": "k" } } }),
    );
    server.state.lock().delete("podmonitors", "shop", "a");
    for warning in [
        "serviceMonitor/shop/a is used in its last valid form",
        "scrapeConfig/shop/b is not used: cannot read key",
    ] {
        until_equal(true, async || targets_mention(&api, warning).await).await;
    }
    until_equal(&TARGETS[1..], async || targets(&api).await).await;
    // The objects are saved in the background.
    until_equal(true, async || {
        let saved = node.spec.dir.join("discovery/kubernetes").read_dir().into_iter().flatten().flatten();
        let saved: String = saved.filter_map(|file| std::fs::read_to_string(file.path()).ok()).collect();
        assert!(!saved.contains("hunter2") && !node.log().contains("hunter2"));
        Ok(saved.contains("login"))
    })
    .await;
}

#[tokio::test]
async fn only_an_object_of_an_allowed_namespace_sends_a_file_of_the_node() {
    let (dir, server) = (scratch(), ApiServer::start().await);
    let (token, settings) = (dir.path().join("token"), dir.path().join("spec.yml"));
    std::fs::write(&token, "hunter2").unwrap();
    std::fs::write(&settings, "arbitraryFSAccessThroughSMs: {allowedNamespaces: [system]}").unwrap();
    let (of_team, of_system) = (HttpRecorder::start(200, "").await, HttpRecorder::start(200, "").await);
    for (namespace, target) in [("shop", &of_team), ("system", &of_system)] {
        let spec = json!({ "scrapeInterval": "1s", "authorization": { "credentialsFile": token },
            "staticConfigs": [{ "targets": [target.addr] }] });
        server.put("scrapeconfigs", object(namespace, "a", json!({ "spec": spec })));
    }
    let docker = json!([{ "host": format!("unix://{}", dir.path().join("docker.sock").display()) }]);
    put(&server, "scrapeconfigs", "b", json!({ "dockerSDConfigs": docker }));
    let flag = format!("--kubernetes.operator-objects.prometheus-spec={}", settings.display());
    let node = node("n0", dir.path(), &server).arg(flag).start();
    for warning in [
        "scrapeConfig/shop/a is not used: `credentialsFile` uses a file of the node",
        "scrapeConfig/shop/b is not used: discovery by docker uses the credentials of the node",
        "allowedNamespaces: [shop]",
    ] {
        until_equal(true, async || targets_mention(&node.api(), warning).await).await;
    }
    let has_token = || of_system.requests.lock().iter().any(|(_, r)| r.head.contains("Bearer hunter2"));
    until_equal(true, async || Ok(has_token())).await;
    assert!(of_team.requests.lock().is_empty());
}

#[tokio::test]
async fn a_prometheus_rule_fires_with_the_same_labels_from_either_node() {
    let (dir, server, alertmanager) =
        (scratch(), ApiServer::start().await, HttpRecorder::start(200, "").await);
    let rule = json!({ "alert": "Always", "expr": "vector(1)", "labels": { "at": "{{ $externalLabels.replica }}x" } });
    for name in ["selected", "other"] {
        put(
            &server,
            "prometheusrules",
            name,
            json!({ "groups": [{ "name": "g", "interval": "1s", "rules": [rule] }] }),
        );
    }
    let config = json!({ "global": { "external_labels": { "site": "eu", "replica": "$POD", "host": "$POD" } },
        "koios": { "cluster": { "gossip_interval": "200ms" } } });
    let [first, second] = ["n0", "n1"].map(|name| {
        node(name, dir.path(), &server)
            .config(&super::write_config(dir.path(), &config))
            .arg("--kubernetes.operator-objects.namespace=shop")
            .arg("--kubernetes.operator-objects.selector=app=selected")
            .arg(format!("--alertmanagers.url=http://{}/{name}", alertmanager.addr))
            .arg("--alert.label-drop=host")
            .arg("--rules.alert.resend-delay=1s")
    });
    let mut nodes = [second.join(&first), first].map(|spec| spec.start_with(&[("POD", spec.name.clone())]));
    // An empty list only checks the Alertmanager.
    let has_sent = |name: &str| {
        let requests = alertmanager.requests.lock();
        requests.iter().any(|(_, r)| r.body != b"[]" && r.head.contains(&format!(" /{name}")))
    };
    for node in &nodes {
        node.ready().await;
    }
    until_equal(true, async || Ok(has_sent("n"))).await;
    nodes.sort_by_cached_key(|node| has_sent(&node.spec.name));
    nodes[1].terminate();
    until_equal(true, async || Ok(has_sent(&nodes[0].spec.name))).await;
    for (_, request) in alertmanager.requests.lock().iter().filter(|(_, r)| r.body != b"[]") {
        let alerts: Value = serde_json::from_slice(&request.body).unwrap();
        assert_eq!(alerts[0]["labels"], json!({ "alertname": "Always", "at": "x", "site": "eu" }));
    }
    let api = nodes[0].api();
    let files = async || {
        let groups = api.data("/api/v1/rules", &[]).await?["groups"].take();
        Ok(Value::from_iter(groups.as_array().into_iter().flatten().map(|group| group["file"].clone())))
    };
    until_equal(json!(["prometheusRule/shop/selected"]), async || files().await).await;
    server.state.lock().delete("prometheusrules", "shop", "selected");
    until_equal(json!([]), async || files().await).await;
}
