//! A new cluster has data at once, and no sample twice because of that.

use std::time::Duration;

use koios_cluster_tests::api::now;
use koios_cluster_tests::exporter::Behaviour;
use koios_cluster_tests::{Exporter, NodeSpec, scratch, until};

const TIMEOUT: Duration = Duration::from_secs(60);

#[tokio::test]
async fn only_the_first_node_scrapes_before_the_scheduled_time() {
    let (dir, begun) = (scratch(), now());
    let rare = Exporter::start("rare", Behaviour::Series(1)).await;
    let often = Exporter::start("often", Behaviour::Series(1)).await;
    let file = dir.path().join("config.yml");
    let jobs = [("rare", "1y", rare.addr), ("often", "1s", often.addr)].map(|(name, interval, at)| {
        format!(
            "- {{job_name: {name}, scrape_interval: {interval}, static_configs: [{{targets: ['{at}']}}]}}\n"
        )
    });
    std::fs::write(&file, format!("scrape_configs:\n{}", jobs.concat())).unwrap();
    let first = NodeSpec::new("n0", dir.path()).config(&file).start();
    let api = first.api();
    let at = until("the first sample", TIMEOUT, || api.number("timestamp(up{job='rare'})", now())).await;
    assert!(at >= begun, "the sample has its real time");

    let second = NodeSpec::new("n1", dir.path()).config(&file).join(&first.spec).start();
    let api = second.api();
    until("several scrapes by the second node", TIMEOUT, || async {
        let stored = api.metric(r#"prometheus_tsdb_head_samples_appended_total{type="float"}"#).await?;
        if stored >= 18.0 { Ok(()) } else { Err(format!("{stored} samples")) }
    })
    .await;
    assert_eq!(rare.scrapes(), 1);
    assert_eq!(api.number("count_over_time(probe_value{job='rare'}[1h])", now()).await, Ok(1.0));
}
