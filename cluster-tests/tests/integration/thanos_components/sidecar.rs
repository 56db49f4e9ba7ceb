//! A sidecar that starts before its Prometheus has a configuration or a directory.

use std::fs;

use koios_cluster_tests::peers::prometheus_at;
use koios_cluster_tests::test_blocks::{samples, write_foreign_block};
use koios_cluster_tests::wait::until_equal;
use koios_cluster_tests::{Api, NodeSpec, bucket_content, free_ports, scratch};
use koios_model::Labels;
use koios_testing::require;

use super::bucket_flag;
use crate::auto_reload::swap_config_map;

#[tokio::test]
#[ignore = "needs prometheus"]
async fn a_sidecar_writes_and_reloads_the_configuration_and_uploads_what_was_left() {
    require(&["prometheus"]);
    let (root, [port]) = (scratch(), free_ports());
    let at = |name: &str| root.path().join(name);
    let swap = |interval: &str| {
        let text = format!("global: {{scrape_interval: {interval}, external_labels: {{site: $(SITE)}}}}");
        swap_config_map(&at("map"), interval, &[("template.yml", &text)]);
    };
    swap("41s");
    let _sidecar = NodeSpec::new("sidecar", root.path())
        .in_place_of("sidecar")
        .without_block_checks()
        .arg(format!("--prometheus.url=http://127.0.0.1:{port}"))
        .arg(bucket_flag(&at("bucket")))
        .arg("--tsdb.path=later")
        .arg("--reloader.config-file=map/template.yml")
        .arg("--reloader.config-envsubst-file=prometheus.yml")
        .arg("--reloader.retry-interval=1s")
        .start_with(&[("SITE", "north".to_owned())]);
    until_equal(true, async || {
        Ok(fs::read_to_string(at("prometheus.yml")).is_ok_and(|text| text.contains("north")))
    })
    .await;
    assert!(!at("later").exists(), "the directory must belong to the user of the Prometheus");

    // An earlier sidecar has linked this block, and the Prometheus has deleted its own since.
    let series = [(Labels::from_pairs([("__name__", "a")]), samples(480, |_| 7.0))];
    write_foreign_block(&at("staged/thanos/upload"), &[("site", "north")], series);
    // The running sidecar would remove a block that is still being written.
    fs::rename(at("staged"), at("later")).expect("the directory");
    let _prometheus = prometheus_at(port, &at("later"), &at("prometheus.yml"), &["--web.enable-lifecycle"]);
    until_equal(true, async || Ok(at("bucket").exists())).await;
    until_equal(1, async || Ok(bucket_content::blocks(&at("bucket")))).await;

    swap("43s");
    let api = Api::new(([127, 0, 0, 1], port).into());
    until_equal(true, async || Ok(api.get("/api/v1/status/config", &[]).await?.1.contains("43s"))).await;
}
