//! Troubles that targets and the configuration cause.

use koios_cluster_tests::api::now;
use koios_cluster_tests::exporter::Behaviour;
use koios_cluster_tests::{Exporter, until};

use super::cluster::{Cluster, TIMEOUT};

/// Observes the cluster while it has one more target, whose `up` must get this value. The activity of reloading
/// applies the configuration.
async fn beside_target(c: &mut Cluster, behaviour: Behaviour, interval: &str, up: u8) {
    let target = Exporter::start("other", behaviour).await;
    // With a fixed instance, repetitions make no new series.
    c.configure(&format!(
        "- {{job_name: other, scrape_interval: {interval}, scrape_timeout: {interval}, \
         static_configs: [{{targets: ['{}'], labels: {{instance: other}}}}]}}",
        target.addr
    ));
    c.observe().await;
    let (api, query) = (c.last().api(), format!("up{{job=\"other\"}} == {up}"));
    until("the target is scraped", TIMEOUT, || api.number(&query, now())).await;
    c.configure("");
}

fn page_of(series: usize) -> Behaviour {
    let body: String = (0..series).map(|n| format!("logins_total{{user=\"{n:080}\"}} 1\n")).collect();
    let head = "HTTP/1.1 200 OK\r\nContent-Type: text/plain; version=0.0.4\r\nConnection: close";
    Behaviour::Raw(format!("{head}\r\nContent-Length: {}\r\n\r\n{body}", body.len()).into_bytes())
}

pub async fn series_limit_by_a_target(c: &mut Cluster) {
    beside_target(c, page_of(2000), "1s", 0).await;
    c.reports("logins_total").await;
}

/// A page of 10 MB every two seconds.
pub async fn large_target(c: &mut Cluster) {
    beside_target(c, page_of(100_000), "2s", 1).await;
}

pub async fn hanging_target(c: &mut Cluster) {
    beside_target(c, Behaviour::Stuck, "1s", 0).await;
}

pub async fn invalid_configuration(c: &mut Cluster) {
    c.configure("- {job_name: [");
    c.observe().await;
    c.configure("");
}
