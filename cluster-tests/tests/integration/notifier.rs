//! The notifier with a real Alertmanager, and with servers that hang, fail or reject.

use std::sync::Arc;

use koios_cluster_tests::http_recorder::HttpRecorder;
use koios_cluster_tests::wait::until_equal;
use koios_cluster_tests::{Api, free_ports, peers, push, scratch};
use koios_config::AlertmanagerConfig;
use koios_model::{Labels, SystemClock};
use koios_notifier::{Alert, Notifier, NotifierConfig, QueueOptions};
use koios_testing::{certs, require};
use serde_json::{Value, json};

fn config(alerting: &Value) -> NotifierConfig {
    let alerting = koios_config::parse(&json!({ "alerting": alerting }).to_string(), "").unwrap().alerting;
    NotifierConfig {
        external_labels: Labels::from_pairs([("site", "eu"), ("team", "external")]),
        dropped_labels: vec!["noise".to_owned()],
        relabel: alerting.alert_relabel_configs,
        sets: alerting.alertmanagers.into_iter().map(Arc::new).collect(),
        followed_sets: 0,
    }
}

fn start(config: NotifierConfig) -> Arc<Notifier> {
    let options = QueueOptions { capacity: 4, batch_size: 2, drain: true };
    Notifier::new(options, config, SystemClock::shared(), koios_runtime::Tasks::current())
}

fn discover(notifier: &Notifier) {
    for set in notifier.sets() {
        notifier.set_targets(&set, koios_scrape::static_groups(&set.targets).iter());
    }
}

/// A firing alert for each letter.
fn alerts(names: &str) -> Vec<Alert> {
    let alert = |name: char| Alert {
        labels: Labels::from_pairs([("alertname", &*name.to_string()), ("team", "own"), ("noise", "1")]),
        annotations: Labels::from_pairs([("summary", "\"ü\"\n<b>")]),
        starts_at_ms: 1_000,
        ends_at_ms: push::ms() + 600_000,
        generator_url: "http://koios.example/graph?g0.expr=up".to_owned(),
    };
    names.chars().map(alert).collect()
}

fn metric(notifier: &Arc<Notifier>, name: &str, port: u16) -> Result<f64, String> {
    let (registry, notifier) = (koios_telemetry::Registry::new(), notifier.clone());
    registry.collector(move |e| notifier.export(e));
    let (text, name) = (registry.render_text(), format!("prometheus_notifications_{name}{{"));
    let line = text.lines().find(|line| line.starts_with(&name) && line.contains(&format!(":{port}/")));
    line.and_then(|line| line.rsplit(' ').next()?.parse().ok()).ok_or(text)
}

#[tokio::test]
#[ignore = "needs prometheus-alertmanager"]
async fn alertmanagers_get_every_alert_beside_one_that_hangs() {
    require(&["prometheus-alertmanager"]);
    let (dir, [plain, tls, hangs]) = (scratch(), free_ports());
    let _silent = std::net::TcpListener::bind(("127.0.0.1", hangs)).unwrap();
    let path = |name: &str| dir.path().join(name);
    certs::authority(dir.path(), "am");
    let web = json!({ "tls_server_config": { "cert_file": path("am.pem"), "key_file": path("am.key") } });
    std::fs::write(path("web.yml"), web.to_string()).unwrap();
    let at = |port: u16| json!({ "targets": [format!("127.0.0.1:{port}")] });
    let drop =
        |name: &str| json!([{ "action": "drop", "source_labels": ["site", "alertname"], "regex": name }]);
    let notifier = start(config(&json!({ "alert_relabel_configs": drop("eu;x"), "alertmanagers": [
        { "static_configs": [at(hangs), at(plain), at(plain)], "path_prefix": "am/", "timeout": "1h" },
        { "static_configs": [at(tls)], "scheme": "https", "tls_config": { "ca_file": path("am-ca.pem") },
          "alert_relabel_configs": drop("eu;b") },
    ] })));
    // Before they are discovered, and before they run.
    notifier.send(alerts("ax"));
    discover(&notifier);
    let _plain = peers::lone_alertmanager(plain, dir.path(), &["--web.route-prefix=/am".to_owned()]);
    let _tls = peers::lone_alertmanager(
        tls,
        dir.path(),
        &[format!("--web.config.file={}", path("web.yml").display())],
    );
    let api = Api::new(([127, 0, 0, 1], plain).into());
    let firing = async || {
        serde_json::from_str::<Vec<Value>>(&api.get("/am/api/v2/alerts", &[]).await?.1)
            .map_err(|e| e.to_string())
    };
    until_equal(1, async || Ok(firing().await?.len())).await;
    let got = firing().await.unwrap().remove(0);
    assert_eq!(got["labels"], json!({ "alertname": "a", "site": "eu", "team": "own" }));
    assert_eq!(got["annotations"]["summary"], "\"ü\"\n<b>");
    assert_eq!(got["startsAt"], "1970-01-01T00:00:01.000Z");
    assert_eq!(got["generatorURL"], "http://koios.example/graph?g0.expr=up");
    notifier.send(alerts("bcde"));
    until_equal(5, async || Ok(firing().await?.len())).await;
    until_equal(4.0, async || metric(&notifier, "sent_total", tls)).await;
    notifier.send(alerts("ab").into_iter().map(|alert| Alert { ends_at_ms: push::ms(), ..alert }).collect());
    until_equal(3, async || Ok(firing().await?.len())).await;
    let of_silent =
        ["sent_total", "queue_length", "dropped_total"].map(|name| metric(&notifier, name, hangs).unwrap());
    assert_eq!(of_silent, [0.0, 4.0, 2.0]);
}

#[tokio::test]
async fn failed_requests_are_repeated_in_order_across_a_reload_and_a_stop() {
    let (server, [hangs]) = (HttpRecorder::start(400, "").await, free_ports());
    let _silent = std::net::TcpListener::bind(("127.0.0.1", hangs)).unwrap();
    let port = server.addr.port();
    let config = config(&json!({ "alertmanagers": [{ "static_configs": [{ "targets": [server.addr] }] },
        { "static_configs": [{ "targets": [format!("127.0.0.1:{hangs}")] }], "timeout": "50ms" }] }));
    let notifier = start(config.clone());
    discover(&notifier);
    notifier.send(alerts("x"));
    until_equal(1.0, async || metric(&notifier, "dropped_total", port)).await;
    until_equal(true, async || Ok(metric(&notifier, "errors_total", hangs)? >= 1.0)).await;
    server.response.lock().0 = 503;
    notifier.send(alerts("abc"));
    // All three wait, so no request is on its way.
    let is_paused = async || {
        Ok(metric(&notifier, "errors_total", port)? >= 5.0 && metric(&notifier, "queue_length", port)? == 3.0)
    };
    until_equal(true, is_paused).await;
    notifier.apply(config);
    server.response.lock().0 = 200;
    notifier.stop().await;
    let names = |body: &[u8]| -> String {
        let batch: Vec<Value> = serde_json::from_slice(body).unwrap();
        batch.iter().filter_map(|alert| alert["labels"]["alertname"].as_str()).collect()
    };
    let requests = server.requests.lock();
    let batches: Vec<_> =
        requests.iter().filter(|(status, _)| *status != 503).map(|(_, r)| names(&r.body)).collect();
    assert_eq!(batches, ["x", "ab", "c"]);
}

#[tokio::test]
async fn refused_alerts_are_sent_in_halves_and_reported_until_they_arrive() {
    let server = HttpRecorder::start(413, "").await;
    let notifier =
        start(config(&json!({ "alertmanagers": [{ "static_configs": [{ "targets": [server.addr] }] }] })));
    discover(&notifier);
    let count =
        async |name, value| until_equal(value, async || metric(&notifier, name, server.addr.port())).await;
    notifier.send(alerts("ab"));
    count("dropped_total", 2.0).await;
    assert_eq!(server.requests.lock().len(), 3, "both, and then each");
    server.response.lock().0 = 200;
    notifier.send(alerts("a"));
    count("sent_total", 1.0).await;
    assert!(
        notifier.check_delivery().is_err_and(|why| why.to_string().contains("firing alerts have reached no"))
    );
    notifier.send(alerts("b"));
    until_equal(true, async || Ok(notifier.check_delivery().is_ok())).await;
}

#[tokio::test]
async fn credentials_of_prometheus_and_thanos_are_sent() {
    let server = HttpRecorder::start(200, r#"{"access_token":"granted","token_type":"Bearer"}"#).await;
    let at = server.addr;
    let mut config = config(&json!({ "alertmanagers": [{ "static_configs": [{ "targets": [at] }],
        "oauth2": { "client_id": "a", "client_secret": "b", "token_url": format!("http://{at}/token") } },
        { "static_configs": [{ "targets": [at] }], "path_prefix": "aws",
          "sigv4": { "region": "eu-west-1", "access_key": "a", "secret_key": "b" } }] }));
    let thanos = json!({ "alertmanagers": [{ "static_configs": [at], "path_prefix": "/yaml", "api_version": "v1",
        "file_sd_configs": [{ "files": [], "refresh_interval": "0s" }],
        "http_config": { "basic_auth": { "username": "", "password": "", "password_file": "" },
            "bearer_token": "token", "bearer_token_file": "", "proxy_url": "", "tls_config": { "ca_file": "" } } }] });
    config
        .sets
        .push(koios_config::parse_thanos_alertmanagers(&thanos.to_string(), "").unwrap().remove(0).into());
    config
        .sets
        .push(AlertmanagerConfig::from_url(&format!("http://u:p%40@{at}/url"), 60_000).unwrap().into());
    let notifier = start(config);
    discover(&notifier);
    notifier.send(alerts("a"));
    notifier.stop().await;
    let requests = server.requests.lock();
    for (prefix, header) in [
        ("", "Bearer granted"),
        ("/yaml", "Bearer token"),
        ("/aws", "/eu-west-1/aps/aws4_request"),
        ("/url", "Basic dTpwQA=="),
    ] {
        let line = format!("POST {prefix}/api/v2/alerts ");
        assert!(
            requests.iter().any(|(_, r)| r.head.starts_with(&line) && r.head.contains(header)),
            "{header}"
        );
    }
    for bad in ["host:9093", "ftp://host", "srv+http://host", "http://", "http://host:port"] {
        assert_eq!(AlertmanagerConfig::from_url(bad, 1), None);
    }
}
