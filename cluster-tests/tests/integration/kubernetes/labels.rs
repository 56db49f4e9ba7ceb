//! The labels of every role: beside VictoriaMetrics, and by Prometheus 3.14 where that is newer.

use koios_cluster_tests::http_recorder::HttpRecorder;
use koios_cluster_tests::kubernetes::ApiServer;
use koios_cluster_tests::wait::until_equal;
use koios_cluster_tests::{Api, NodeSpec, peers, scratch};
use koios_testing::require;
use serde_json::{Value, json};

use super::objects::{fill, object, owned_by, pod, service, slice, small_pod};
use super::{LabelMap, target_labels, targets_mention, write_config};

const ROLES: [&str; 6] = ["node", "pod", "service", "endpoints", "endpointslice", "ingress"];

/// A job whose targets keep every meta label, without the prefix, and their address.
fn job(name: &str, entry: Value, target: &HttpRecorder) -> Value {
    json!({ "job_name": name, "scrape_interval": "1h", "kubernetes_sd_configs": [entry], "relabel_configs": [
        { "action": "labelmap", "regex": "__meta_kubernetes_(.+)" },
        { "source_labels": ["__address__"], "target_label": "address" },
        { "target_label": "__address__", "replacement": target.addr },
    ] })
}

/// Labels that VictoriaMetrics 1.79 does not have, with role and value. The second test checks them.
const NEWER: [(&str, &str, &str); 12] = [
    ("service", "service_port_number", "8080"),
    ("node", "node_condition_diskpressure", "false"),
    ("pod", "pod_container_id", "containerd://1"),
    ("pod", "pod_container_image", "app:1"),
    ("endpoints", "pod_container_image", "app:1"),
    ("endpoints", "pod_container_init", "false"),
    ("endpointslice", "pod_container_image", "app:1"),
    ("endpointslice", "pod_container_init", "false"),
    ("endpointslice", "endpointslice_endpoint_conditions_serving", "true"),
    ("endpointslice", "endpointslice_endpoint_conditions_terminating", "false"),
    ("endpointslice", "endpointslice_endpoint_node_name", "worker"),
    ("endpointslice", "endpointslice_endpoint_zone", "z1"),
];

/// Unlike Prometheus, it gives endpoints the type and IP of their service, and does not give the other ports of their
/// pods the labels of the endpoints object.
fn peer_deviates(job: &str, address: &str, name: &str) -> bool {
    job.starts_with("endpoints")
        && (["service_type", "service_cluster_ip"].contains(&name)
            || (address.ends_with(":81") && name.starts_with(job)))
}

/// The number of targets, if both have the same; otherwise the labels that only one has.
async fn compare(koios: &Api, peer: &Api) -> Result<usize, String> {
    let lines = |targets: &[LabelMap]| {
        let mut lines = std::collections::BTreeSet::new();
        for target in targets {
            let [job, address, path] =
                ["job", "address", "ingress_path"].map(|n| target.get(n).map_or("", |v| v));
            let is_newer = |name: &str| {
                NEWER.iter().any(|(role, n, _)| job.split('-').next() == Some(role) && *n == name)
            };
            let common =
                target.iter().filter(|(name, _)| !is_newer(name) && !peer_deviates(job, address, name));
            lines.extend(common.map(|(name, value)| format!("{job} {address}{path} {name}={value}")));
        }
        lines
    };
    let (ours, theirs) = (target_labels(koios).await?, target_labels(peer).await?);
    match (lines(&ours), lines(&theirs)) {
        (a, b) if a == b && ours.len() == theirs.len() => Ok(ours.len()),
        (a, b) => Err(format!("only Koios: {:#?}\nonly the peer: {:#?}", &a - &b, &b - &a)),
    }
}

#[tokio::test]
#[ignore = "needs victoria-metrics"]
async fn every_role_has_the_labels_of_victoria_metrics() {
    require(&["victoria-metrics"]);
    let (dir, server, target) = (scratch(), ApiServer::start().await, HttpRecorder::start(200, "").await);
    fill(&server);
    let more = [
        (
            "pod-namespace",
            json!({ "role": "pod", "namespaces": { "names": ["lab", "none"] }, "attach_metadata": { "node": true } }),
        ),
        ("pod-label", json!({ "role": "pod", "selectors": [{ "role": "pod", "label": "app=web-2" }] })),
        (
            "service-field",
            json!({ "role": "service", "selectors": [{ "role": "service", "field": "metadata.name=web" }] }),
        ),
    ];
    let entries = ROLES.map(|role| (role, json!({ "role": role }))).into_iter().chain(more);
    let jobs: Value = entries.map(|(name, entry)| job(name, server.entry(entry), &target)).collect();
    let config = write_config(dir.path(), &json!({ "scrape_configs": jobs }));
    let node = NodeSpec::new("n0", dir.path()).config(&config).start();
    let peer = peers::victoria_metrics_scraping(&dir.path().join("peer"), &config);
    let (ours, theirs) = (node.api(), Api::new(([127, 0, 0, 1], peer.port).into()));
    until_equal(25, async || compare(&ours, &theirs).await).await;

    server.put("pods", small_pod("created", "192.0.2.3"));
    server.put("pods", pod("pending", "192.0.2.4"));
    let mut changed = pod("web-1", "192.0.2.1");
    changed["metadata"]["labels"]["version"] = "2".into();
    server.put("pods", changed);
    server.state.lock().delete("services", "shop", "outside");
    server.state.lock().delete("pods", "lab", "other");
    until_equal(26, async || compare(&ours, &theirs).await).await;
}

#[tokio::test]
async fn newer_labels_and_attached_metadata_follow_prometheus() {
    let (dir, server, target) = (scratch(), ApiServer::start().await, HttpRecorder::start(200, "").await);
    fill(&server);
    server.put("namespaces", object("", "shop", json!({})));
    server.put("replicasets", owned_by("Deployment", "web", object("shop", "web-5d", json!({}))));
    server.put("jobs", owned_by("CronJob", "backup", object("shop", "backup-1", json!({}))));
    server.put("pods", owned_by("Job", "backup-1", small_pod("backup-1-x", "192.0.2.9")));
    server.put("endpointslices", slice("web-v6", "IPv6", "2001:db8::6"));
    server.state.lock().refusals.push(("/forbidden/", 403));
    let attach = json!({ "node": true, "namespace": true, "deployment": true, "job": true, "cronjob": true });
    let entry = |role| {
        json!({ "role": role, "kubeconfig_file": server.kubeconfig(dir.path()), "attach_metadata": attach,
        "namespaces": { "names": ["shop", "forbidden"] } })
    };
    let mut jobs = ROLES.map(|role| job(role, entry(role), &target)).to_vec();
    jobs.push(job("mistake", entry("pods"), &target));
    let alertmanagers = json!([{ "kubernetes_sd_configs": [entry("node")] }]);
    let config = json!({ "scrape_configs": jobs, "alerting": { "alertmanagers": alertmanagers } });
    let node = NodeSpec::new("n0", dir.path()).config(&write_config(dir.path(), &config)).start();
    let api = node.api();
    let has = async |role: &str, name: &str, value: &str| {
        Ok(target_labels(&api)
            .await?
            .iter()
            .any(|t| t["job"] == role && t.get(name).is_some_and(|v| v == value)))
    };
    let attached = [
        ("pod", "pod_deployment_name", "web"),
        ("pod", "pod_job_name", "backup-1"),
        ("pod", "pod_cronjob_name", "backup"),
        ("endpoints", "node_label_app", "worker"),
        ("endpointslice", "pod_deployment_name", "web"),
        ("endpointslice", "service_name", "web"),
        ("endpointslice", "address", "[2001:db8::6]:80"),
        ("ingress", "namespace_label_app", "shop"),
    ];
    for (role, name, value) in NEWER.into_iter().chain(attached) {
        until_equal((name, true), async || Ok((name, has(role, name, value).await?))).await;
    }
    for target in target_labels(&api).await.unwrap().iter().filter(|t| t["job"].starts_with("endpoints")) {
        assert!(
            target.contains_key(&format!("{}_name", target["job"])) && !target.contains_key("service_type")
        );
    }
    for warning in ["forbidden/pods: status 403", "did you mean `pod`?"] {
        until_equal(true, async || targets_mention(&api, warning).await).await;
    }
    let found = api.data("/api/v1/alertmanagers", &[]).await.unwrap();
    assert_eq!(found["activeAlertmanagers"][0]["url"], "http://192.0.2.100:10250/api/v2/alerts");
    // One for each kind, however many jobs need it.
    until_equal(9, async || Ok(server.state.lock().watches)).await;

    let spec = json!({ "type": "LoadBalancer", "loadBalancerIP": "192.0.2.7", "ipFamilyPolicy": "PreferDualStack", "ipFamilies": ["IPv4", "IPv6"] });
    server.put("services", service("web", spec));
    until_equal(true, async || has("service", "service_loadbalancer_ip", "192.0.2.7").await).await;
    until_equal(false, async || has("endpointslice", "endpointslice_name", "web-v6").await).await;
    assert_eq!(has("endpointslice", "endpointslice_name", "web").await, Ok(true));

    write_config(dir.path(), &json!({ "scrape_configs": [jobs[0]] }));
    node.signal("-HUP");
    until_equal(1, async || Ok(server.state.lock().watches)).await;
    assert_eq!(server.state.lock().lists, 9);
}
