//! What a proxy answers in place of a server removes nothing, is logged once, and shows on `/cluster`.

use koios_cluster_tests::http_recorder::HttpRecorder;
use koios_cluster_tests::kubernetes::ApiServer;
use koios_cluster_tests::wait::until_equal;
use koios_cluster_tests::{Api, NodeSpec, scratch};
use serde_json::json;

use super::objects::object;
use super::{active_targets, write_config};

async fn cluster_mentions(api: &Api, text: &str) -> Result<bool, String> {
    Ok(api.get("/api/v1/cluster", &[]).await?.1.contains(text))
}

#[tokio::test]
async fn failing_sources_keep_their_targets_and_are_reported_once() {
    let (dir, server, target) = (scratch(), ApiServer::start().await, HttpRecorder::start(200, "").await);
    let list = json!([{ "targets": [target.addr] }]).to_string();
    let (http, file) = (HttpRecorder::start(200, &list).await, dir.path().join("targets.json"));
    std::fs::write(&file, &list).unwrap();
    let spec = json!({ "scrapeClass": "a", "staticConfigs": [{ "targets": [target.addr] }] });
    server.put("scrapeconfigs", object("shop", "a", json!({ "spec": spec })));
    let classes = dir.path().join("spec.yml");
    std::fs::write(&classes, "\u{feff}scrapeClasses:\r\n- name: a\r\n").unwrap();
    let config = json!({ "scrape_configs": [
        { "job_name": "http", "http_sd_configs": [{ "url": format!("http://{}", http.addr), "refresh_interval": "1s" }] },
        { "job_name": "file", "file_sd_configs": [{ "files": [file], "refresh_interval": "1s" }] },
    ] });
    let node = NodeSpec::new("n0", dir.path())
        .config(&write_config(dir.path(), &config))
        .arg("--kubernetes.operator-objects")
        .arg(format!("--kubernetes.operator-objects.prometheus-spec={}", classes.display()))
        .arg(format!("--kubernetes.kubeconfig={}", server.kubeconfig(dir.path()).display()))
        .start_with(&[("HTTPS_PROXY", "http://127.0.0.1:1".to_owned()), ("NO_PROXY", "a.test,".to_owned())]);
    let api = node.api();
    until_equal(3, async || Ok(active_targets(&api).await?.len())).await;
    let flags = api.data("/api/v1/status/flags", &[]).await.unwrap();
    assert_eq!(flags["kubernetes.operator-objects.prometheus-spec"], classes.display().to_string());

    server.state.lock().proxy_status = Some(404);
    server.state.lock().cuts += 1;
    until_equal(true, async || cluster_mentions(&api, "but not from the API server").await).await;
    *http.response.lock() = (200, "<html>".to_owned());
    std::fs::write(dir.path().join("new"), "[{")
        .and_then(|()| std::fs::rename(dir.path().join("new"), &file))
        .unwrap();
    for cause in
        ["from the file", "from `http_sd_configs`", "scrapeconfigs: status 404", "probes: status 404"]
    {
        until_equal(true, async || cluster_mentions(&api, cause).await).await;
    }
    let requests = http.requests.lock().len();
    until_equal(true, async || Ok(http.requests.lock().len() > requests + 1)).await;
    assert_eq!(active_targets(&api).await.unwrap().len(), 3);
    for cause in ["from the file", "from `http_sd_configs`", "status 404"] {
        assert_eq!(node.log().matches(cause).count(), 1, "{cause}");
    }

    // The API server itself says that the kinds are not installed.
    server.state.lock().refusals.push(("monitoring.coreos.com", 404));
    server.state.lock().proxy_status = None;
    *http.response.lock() = (200, list);
    std::fs::write(&file, "[]").unwrap();
    until_equal(1, async || Ok(active_targets(&api).await?.len())).await;
    until_equal(false, async || cluster_mentions(&api, "lists all failures").await).await;
}
