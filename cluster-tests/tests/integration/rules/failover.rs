//! The owner of a group is killed, paused, cut off and drained. A receiver behind two Alertmanagers does not notice.

use koios_cluster_tests::http_recorder::HttpRecorder;
use koios_cluster_tests::netns::{Cut, Lab, Link};
use koios_cluster_tests::push::{self, Push};
use koios_cluster_tests::wait::until_equal;
use koios_cluster_tests::{all_cases, peers, until};
use koios_testing::require;

use super::*;

const RULES: &str = "groups:
- name: g
  rules:
  - {record: clock, expr: time()}
  - {alert: On, expr: switch == 1, for: 4s, keep_firing_for: 2s, annotations: {text: 'is {{ $value }}'}}
";

async fn switch(node: &Node, id: &str, value: f64) {
    let series = || vec![push::series(&[("__name__", "switch"), ("id", id)], &[(push::ms(), value)])];
    until_equal(204, async || Ok(Push::v1(series()).to(node.spec.http()).await?.status)).await;
}

/// The alerts with this `id` that the receiver got, in order.
fn received(receiver: &HttpRecorder, id: &str) -> Vec<Value> {
    let alert = |body: &[u8]| serde_json::from_slice::<Value>(body).expect("JSON")["alerts"][0].clone();
    receiver.requests.lock().iter().map(|(_, r)| alert(&r.body)).filter(|a| a["labels"]["id"] == id).collect()
}

async fn notified(receiver: &HttpRecorder, id: &str, states: &[&str]) {
    until_equal(states, async || {
        Ok(Vec::from_iter(received(receiver, id).iter().map(|a| a["status"].clone())))
    })
    .await;
}

/// The one node that has evaluated the group several times in a row.
async fn owner(nodes: &[Node]) -> Result<usize, String> {
    let mut owners = Vec::new();
    for (at, node) in nodes.iter().enumerate() {
        node.api().has_two_copies().await?;
        let metrics = node.api().metrics().await?.into_iter();
        owners.extend(
            metrics
                .filter(|(n, _)| n.starts_with("prometheus_rule_group_iterations_total"))
                .map(|(_, n)| (at, n)),
        );
    }
    if let [(at, 3.0..)] = owners[..] { Ok(at) } else { Err(format!("{owners:?}")) }
}

/// One alert ends and one is pending when the trouble begins.
async fn survive(trouble: &str, lab: &Lab, nodes: &mut [Node], receiver: &HttpRecorder) {
    let (ends, begins) = (format!("{trouble} ends"), format!("{trouble} begins"));
    switch(&nodes[0], "always", 1.0).await;
    switch(&nodes[0], &ends, 1.0).await;
    notified(receiver, &ends, &["firing"]).await;
    let at = until("one owner", TIMEOUT, || owner(nodes)).await;
    let (other, since) = ((at + 1) % 3, format!("ALERTS_FOR_STATE{{id=\"{begins}\"}}"));
    let api = nodes[other].api();
    switch(&nodes[other], &begins, 1.0).await;
    let active_at = until("pending", TIMEOUT, || api.number(&since, now())).await;
    switch(&nodes[other], &ends, 0.0).await;
    let begun = now();
    match trouble {
        "kill" => nodes[at].kill(),
        "drain" => nodes[at].terminate(),
        "pause" => nodes[at].signal("-STOP"),
        _ => lab.net.router.between(&[at], &[other, (at + 2) % 3], &Link::cut(Cut::All)),
    }
    notified(receiver, &begins, &["firing"]).await;
    notified(receiver, &ends, &["firing", "resolved"]).await;
    println!("{trouble}: both notifications after {:.1} s", now() - begun);
    let starts =
        received(receiver, &begins)[0]["startsAt"].as_str().and_then(koios_model::timestamp::parse_rfc3339);
    assert_eq!(starts.map(|ms| ms / 1000), Some(active_at as i64 + 4), "{trouble}: `for` went on");
    if let "kill" | "drain" = trouble {
        nodes[at].wait(TIMEOUT).expect("it ends");
        nodes[at] = nodes[at].spec.start();
    } else if all_cases() {
        let passed = format!("clock > {}", begun + 60.0);
        until("a minute", TIMEOUT, || api.number(&passed, now())).await;
    }
    nodes[at].signal("-CONT");
    lab.net.router.heal();
    all_ready(nodes).await;
    until_equal(at, async || owner(nodes).await).await;
    assert_eq!(until("its start", TIMEOUT, || api.number(&since, now())).await, active_at, "{trouble}");
    // The owner may have missed that write, and would see the earlier value when it is cut off.
    switch(&nodes[at], &ends, 0.0).await;
    switch(&nodes[other], &begins, 0.0).await;
    notified(receiver, &begins, &["firing", "resolved"]).await;
}

#[tokio::test]
#[ignore = "needs root, prometheus-alertmanager"]
async fn each_state_is_notified_once_and_series_have_no_gap() {
    require(&["prometheus-alertmanager"]);
    let lab = Lab::start(3, 23);
    let (receiver, ip) = (HttpRecorder::start(200, "{}").await, lab.net.observer().v4());
    let pair = peers::alertmanager_pair(ip, lab.dir.path(), receiver.addr);
    let targets = Vec::from_iter(pair.iter().map(|a| format!("{ip}:{}", a.port)));
    let more = format!(
        "alerting: {{alertmanagers: [{{static_configs: [{{targets: {targets:?}}}]}}]}}\nscrape_configs: [{{job_name: none}}]"
    );
    std::fs::rename(configure(lab.dir.path(), RULES, &more), lab.config()).expect("configuration");
    let mut nodes =
        lab.cluster(&[0, 1, 2].map(|n| lab.spec(n).arg("--web.external-url=http://koios.example"))).await;
    until("one owner", TIMEOUT, || owner(&nodes)).await;
    let (since, troubles) = (now(), ["kill", "pause", "cut", "drain"]);
    for trouble in troubles {
        survive(trouble, &lab, &mut nodes, &receiver).await;
    }
    let (api, always) = (nodes[0].api(), received(&receiver, "always"));
    until("no gap", TIMEOUT, || has_no_gap(&api, "clock", since)).await;
    assert_eq!(always.len(), 1);
    for id in troubles.iter().flat_map(|trouble| [format!("{trouble} ends"), format!("{trouble} begins")]) {
        assert_eq!(received(&receiver, &id).len(), 2, "{:?}", received(&receiver, &id));
    }
    assert_eq!(always[0]["labels"].to_string(), r#"{"alertname":"On","id":"always","site":"x"}"#);
    assert_eq!(always[0]["generatorURL"], "http://koios.example/graph?g0.expr=switch+%3D%3D+1&g0.tab=1");
    assert_eq!(received(&receiver, "kill ends")[1]["annotations"]["text"], "is 1");
    for alertmanager in &pair {
        let (_, alerts) =
            Api::new((ip, alertmanager.port).into()).get("/api/v2/alerts", &[]).await.expect("alerts");
        assert!(alerts.contains("always"), "{alerts}");
    }
}
