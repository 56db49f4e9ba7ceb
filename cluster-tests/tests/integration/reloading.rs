//! What a reload applies, and what a node says about its jobs in pages, logs and metrics.

use std::time::Duration;

use koios_cluster_tests::api::{Api, now};
use koios_cluster_tests::exporter::Behaviour;
use koios_cluster_tests::push::{Push, ms, named};
use koios_cluster_tests::{Exporter, NodeSpec, scratch, until};
use serde_json::Value;

const TIMEOUT: Duration = Duration::from_secs(30);

async fn page_has(api: &Api, path: &str, part: &str) {
    let look = || async {
        let (_, text) = api.get(path, &[("match[]", "up")]).await?;
        if text.contains(part) { Ok(()) } else { Err(text) }
    };
    until(part, TIMEOUT, look).await;
}

#[tokio::test]
async fn a_reload_applies_what_prometheus_applies() {
    let (dir, target) = (scratch(), Exporter::start("t", Behaviour::Series(1)).await);
    let file = dir.path().join("config.yml");
    let write = |global: &str, storage: &str| {
        let job = format!("{{job_name: j, static_configs: [{{targets: ['{}']}}]}}", target.addr);
        std::fs::write(
            &file,
            format!("global: {{{global}}}\nstorage: {{{storage}}}\nscrape_configs: [{job}]"),
        )
        .unwrap();
    };
    write("scrape_interval: 1d, external_labels: {site: old}", "tsdb: {out_of_order_time_window: 0s}");
    let node = NodeSpec::new("n0", dir.path())
        .config(&file)
        .arg("--web.enable-lifecycle")
        .arg("--web.enable-admin-api")
        .start();
    node.ready().await;
    let (api, start, http) = (node.api(), ms(), node.spec.http());
    let push = async |t| Push::v1(vec![named("pushed", &[(t, 1.0)])]).to(http).await.unwrap().status;
    assert_eq!((push(start).await, push(start - 1000).await >= 400), (204, true));
    write(
        "scrape_interval: 1s, evaluation_interval: 10s, external_labels: {site: new}",
        "tsdb: {out_of_order_time_window: 1m, retention: {time: 1y}}, exemplars: {max_exemplars: 0}",
    );
    assert_eq!(api.post_form("/-/reload", "").await.unwrap().0, 200);
    assert_eq!(push(start - 1000).await, 204);
    assert_eq!(api.number("count_over_time(vector(1)[1m:])", now()).await, Ok(6.0));
    page_has(&api, "/api/v1/targets", r#""scrapeInterval":"1s","scrapeTimeout":"1s""#).await;
    page_has(&api, "/api/v1/status/runtimeinfo", r#""storageRetention":"1y""#).await;
    page_has(&api, "/federate", r#"job="j",site="new"} 1"#).await;
    let metrics = api.metrics().await.unwrap();
    assert_eq!(metrics["prometheus_tsdb_exemplar_max_exemplars"], 0.0);
    assert_eq!(metrics["prometheus_tsdb_retention_limit_seconds"], 365.0 * 86_400.0);
    assert_eq!(metrics[r#"prometheus_tsdb_out_of_order_samples_total{type="float"}"#], 1.0);
    let snapshot = api.post_form("/api/v1/admin/tsdb/snapshot", "").await.unwrap().1;
    let name = serde_json::from_str::<Value>(&snapshot).unwrap()["data"]["name"].take();
    let blocks =
        koios_block::list_blocks(&node.spec.dir.join("snapshots").join(name.as_str().unwrap())).unwrap();
    assert_eq!(koios_block::BlockMeta::read(&blocks[0].path).unwrap().external_labels()["site"], "new");
}

#[tokio::test]
async fn jobs_that_lack_targets_or_fail_are_reported() {
    let (dir, target) = (scratch(), Exporter::start("t", Behaviour::Series(3)).await);
    let (file, at) =
        (dir.path().join("config.yml"), format!("static_configs: [{{targets: ['{}']}}]", target.addr));
    let config = format!(
        "global: {{scrape_interval: 1s, scrape_failure_log_file: all.log}}\nscrape_configs:\n\
         - {{job_name: pods, kubernetes_sd_configs: [{{role: pod}}]}}\n- {{job_name: good, {at}}}\n\
         - {{job_name: samples, sample_limit: 1, {at}}}\n\
         - {{job_name: labels, label_limit: 1, scrape_failure_log_file: own.log, {at}}}\n"
    );
    std::fs::write(&file, config).unwrap();
    let node = NodeSpec::new("n0", dir.path()).config(&file).start();
    let (api, why) = (node.api(), "has no targets from `kubernetes_sd_configs`");
    page_has(&api, "/targets", "good: 1 of 1 up").await;
    page_has(&api, "/targets", why).await;
    page_has(&api, "/api/v1/targets", why).await;
    assert!(node.log().contains("Koios does not run in a pod"));
    for (log, job, error) in [("all.log", "samples", "sample limit"), ("own.log", "labels", "label_limit")] {
        let read = || async {
            let text = std::fs::read_to_string(dir.path().join(log)).unwrap_or_default();
            let line = text.lines().filter(|line| line.contains(error)).nth(1).ok_or(text.clone())?;
            serde_json::from_str::<Value>(line).map_err(|e| e.to_string())
        };
        assert_eq!(until(log, TIMEOUT, read).await["job_name"], job);
    }
    let metrics = api.metrics().await.unwrap();
    for (name, range) in [
        ("target_scrapes_exceeded_sample_limit_total", 2.0..=60.0),
        ("target_scrape_pool_exceeded_label_limits_total", 2.0..=60.0),
        ("target_scrapes_exceeded_body_size_limit_total", 0.0..=0.0),
        (r#"target_interval_length_seconds{interval="1s",quantile="0.5"}"#, 0.1..=10.0),
        (r#"target_scrape_pool_targets{scrape_job="good"}"#, 1.0..=1.0),
        (r#"sd_discovered_targets{config="pods",name="scrape"}"#, 0.0..=0.0),
        // Five report series for each of three targets, and those of the good one.
        ("tsdb_head_series_created_total", 18.0..=18.0),
        ("tsdb_wal_fsync_duration_seconds_count", 1.0..=1000.0),
    ] {
        let value = metrics.get(&format!("prometheus_{name}"));
        assert!(value.is_some_and(|v| range.contains(v)), "{name}: {value:?}");
    }
}
