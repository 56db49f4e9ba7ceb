//! The first line of `/cluster` says "healthy" only while an alert would arrive.

use koios_cluster_tests::http_recorder::HttpRecorder;
use koios_cluster_tests::{scratch, until};

use super::*;

#[tokio::test]
async fn what_keeps_an_alert_from_arriving_is_in_the_first_line() {
    let (dir, alertmanager) = (scratch(), HttpRecorder::start(503, "").await);
    let alerting = format!(
        "alerting: {{alertmanagers: [{{static_configs: [{{targets: ['{}']}}]}}]}}",
        alertmanager.addr
    );
    let rules = |expr: &str| format!("groups: [{{name: g, rules: [{{alert: A, expr: '{expr}'}}]}}]");
    let nodes = cluster(&configure(dir.path(), &rules("never"), ""), 1).await;
    let api = nodes[0].api();
    let says = async |words: &str| {
        assert_eq!(api.post_form("/-/reload", "").await.map(|(status, _)| status), Ok(200));
        until(words, TIMEOUT, || async {
            let health = api.data("/api/v1/cluster", &[]).await?["health"].clone();
            let line = format!("{} {}", health["level"], health["sentence"]);
            if line.contains(words) { Ok(()) } else { Err(line) }
        })
        .await;
    };
    says("no Alertmanager takes alerts (none is configured)").await;
    configure(dir.path(), &rules("never"), &alerting);
    says("HTTP status 503").await;
    alertmanager.response.lock().0 = 200;
    configure(dir.path(), &rules("up[1m]"), &alerting);
    says("fails in rule A").await;
    configure(dir.path(), &rules("never"), &alerting);
    says("healthy").await;
    std::fs::remove_file(dir.path().join("rules.yml")).expect("the rules");
    says("no rule file matches").await;
}
