//! Every node knows the Alertmanagers: from each kind of source, from flags, and from the cluster's configuration.

use koios_cluster_tests::http_recorder::HttpRecorder;
use koios_cluster_tests::wait::until_equal;
use koios_cluster_tests::{Node, NodeSpec, free_ports, scratch, until};
use serde_json::json;

/// Waits until the node itself has queues for exactly these path prefixes.
async fn until_prefixes(node: &Node, want: &str) {
    let api = node.api();
    until_equal(want, async || {
        let metrics = api.metrics().await?;
        let queues = metrics.keys().filter(|name| name.starts_with("prometheus_notifications_queue_length"));
        let queues = queues.filter(|name| name.contains("127.0.0.1"));
        Ok(queues.filter_map(|name| name.split('/').nth(3)).collect::<Vec<_>>().join(" "))
    })
    .await;
}

#[tokio::test]
async fn every_node_knows_the_alertmanagers() {
    let (dir, [port]) = (scratch(), free_ports());
    let write = |name: &str, text: &str| {
        std::fs::write(dir.path().join(name), text).unwrap();
        dir.path().join(name)
    };
    let at = format!("127.0.0.1:{port}");
    let groups = json!([{ "targets": [at] }]);
    let server = HttpRecorder::start(200, &groups.to_string()).await;
    write("am.json", &groups.to_string());
    let config = |prefix: &str| {
        let sets = json!([
            { "path_prefix": prefix, "static_configs": groups, "basic_auth": { "username": "u", "password": "p" } },
            { "path_prefix": "file", "file_sd_configs": [{ "files": ["am.json"] }] },
            { "path_prefix": "http", "http_sd_configs": [{ "url": format!("http://{}", server.addr), "refresh_interval": "2s" }] },
            { "static_configs": groups, "relabel_configs": [{ "action": "drop" }] },
        ]);
        write("first.yml", &json!({ "global": { "external_labels": { "pod": "n0" } }, "alerting": { "alertmanagers": sets } }).to_string())
    };
    let thanos = |prefix: &str| {
        write(
            "thanos.yml",
            &format!("\u{feff}alertmanagers:\r\n- static_configs: ['{at}']\r\n  path_prefix: {prefix}\r\n"),
        )
    };
    let secret =
        format!("--cluster.secret-file={}", write("secret", "0123456789abcdef0123456789abcdef").display());
    let mut first = NodeSpec::new("n0", dir.path()).config(&config("static")).arg(&secret).start();
    let follower = NodeSpec::new("n1", dir.path())
        .join(&first.spec)
        .arg(&secret)
        .arg(format!("--alertmanagers.url=dns+http://u:hunter2@localhost:{port}/dns"))
        .arg(format!("--alertmanagers.config-file={}", thanos("thanos").display()))
        .arg("--no-alertmanager.drain-notification-queue-on-shutdown")
        .start();
    until_prefixes(&first, "file http static").await;
    until_prefixes(&follower, "dns file http static thanos").await;
    follower.ready().await;
    assert!(first.log().contains("--alert.label-drop=pod"));
    let all =
        until("the first node has heard of the second", std::time::Duration::from_secs(30), async || {
            let all = first.api().data("/api/v1/alertmanagers", &[]).await?;
            if all["activeAlertmanagers"][4].is_null() { Err(all.to_string()) } else { Ok(all) }
        })
        .await;
    assert_eq!(all["activeAlertmanagers"][4], json!({ "url": format!("http://{at}/thanos/api/v2/alerts") }));
    assert_eq!(all["droppedAlertmanagers"], json!([{ "url": format!("http://{at}/api/v2/alerts") }]));
    let flags = follower.api().data("/api/v1/status/flags", &[]).await.unwrap();
    assert_eq!(flags["alertmanager.drain-notification-queue-on-shutdown"], "false");
    assert!(!format!("{flags}{all}{}", follower.log()).contains("hunter2"));

    config("reloaded");
    write("am.json", "[]");
    first.signal("-HUP");
    until_prefixes(&follower, "dns http reloaded thanos").await;
    first.kill();
    drop(server);
    thanos("yaml");
    follower.signal("-HUP");
    until_prefixes(&follower, "dns http reloaded yaml").await;
}

#[tokio::test]
async fn one_node_asks_a_provider_and_all_keep_its_last_list() {
    let (dir, server) = (scratch(), HttpRecorder::start(200, r#"[{"certname":"127.0.0.1"}]"#).await);
    let port = server.addr.port();
    let entries = json!([{ "url": format!("http://{}", server.addr), "query": "q", "port": port, "refresh_interval": "1s" }]);
    let config = json!({ "scrape_configs": [{ "job_name": "a", "puppetdb_sd_configs": entries }],
        "alerting": { "alertmanagers": [{ "puppetdb_sd_configs": entries, "path_prefix": "found" }] } });
    std::fs::write(dir.path().join("koios.yml"), config.to_string()).unwrap();
    let spec = |name| NodeSpec::new(name, dir.path());
    let first = spec("n0");
    // The last one does not scrape.
    let ruler = spec("n2").join(&first).arg("--zone=b").arg("--roles=rules,query");
    let mut nodes = [first.start(), spec("n1").join(&first).start(), ruler.start()];
    let apis = nodes.each_ref().map(Node::api);
    let sum = async |prefix: &str| {
        let mut sum = 0.0;
        for api in &apis {
            sum += api
                .metrics()
                .await?
                .iter()
                .filter(|(name, _)| name.starts_with(prefix))
                .map(|(_, v)| v)
                .sum::<f64>();
        }
        Ok(sum)
    };
    let targets = async || sum(r#"prometheus_sd_discovered_targets{config="a""#).await;
    until_equal(3.0, async || targets().await).await;
    until_equal(1.0, async || sum("koios_sd_leads").await).await;
    server.response.lock().0 = 500;
    let warning = "keeps its last targets from `puppetdb_sd_configs`";
    until_equal(true, async || Ok(apis[0].get("/api/v1/targets", &[]).await?.1.contains(warning))).await;
    assert!(sum("prometheus_sd_refresh_failures_total").await.unwrap() > 0.0);
    nodes[2].kill();
    nodes[2] = ruler.start();
    for node in &nodes {
        until_prefixes(node, "found").await;
    }
    *server.response.lock() = (200, "[]".to_owned());
    until_equal(0.0, async || targets().await).await;
}
