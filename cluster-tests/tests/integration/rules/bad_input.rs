//! Rules that are endless, huge, repeated or recursive, and an Alertmanager that hangs. Other groups stay on time.

use koios_cluster_tests::exporter::Behaviour;
use koios_cluster_tests::wait::until_equal;
use koios_cluster_tests::{Exporter, all_cases, scratch, until};

use super::*;

const RULES: &str = r#"groups:
- {name: good, rules: [{record: clock, expr: time()}, {alert: Always, expr: vector(1)}]}
- name: endless
  interval: 5s
  rules:
  - alert: Endless
    expr: topk(50, probe_value{n=~"..?"})
    annotations:
      loop: '{{ range 1000000000000 }}{{ end }}'
      deep: '{{ define "a" }}{{ template "a" }}{{ end }}{{ template "a" }}'
- {name: huge, interval: 10s, rules: [{record: huge, expr: '$HUGE'}]}
- name: recursive
  rules:
  - {record: counter, expr: (counter + 1) or vector(0)}
  - record: doubles
    expr: label_replace(doubles, "p", "${1}0", "p", "(.*)") or label_replace(doubles, "p", "${1}1", "p", "(.*)") or vector(1)
"#;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_has_an_error_and_other_groups_go_on() {
    // A million series against the default limit, or a thousand against a low one.
    let (series, limit) = if all_cases() { (100_000, 500_000) } else { (100, 200) };
    let (dir, target) = (scratch(), Exporter::start("t", Behaviour::Series(series)).await);
    let hangs = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
    let more = format!(
        "alerting: {{alertmanagers: [{{static_configs: [{{targets: ['{}']}}]}}]}}\n\
         scrape_configs: [{{job_name: t, scrape_interval: 5s, static_configs: [{{targets: ['{}']}}]}}]",
        hangs.local_addr().expect("address"),
        target.addr
    );
    let copies =
        Vec::from_iter((0..10).map(|n| format!(r#"label_replace(probe_value, "c", "{n}", "", "")"#)));
    let config = configure(dir.path(), &RULES.replace("$HUGE", &copies.join(" or ")), &more);
    std::fs::write(dir.path().join("rules2.yml"), "groups:\n- name: twice\n- name: twice\n").expect("rules");
    let node =
        NodeSpec::new("n", dir.path()).config(&config).arg(format!("--rules.max-series={limit}")).start();
    let api = node.api();
    let since = until("the first evaluation", TIMEOUT, || api.number("clock", now())).await;
    for (name, field, text) in [
        ("huge", "/lastError", format!("would record {} series, and the limit is {limit}", series * 10)),
        ("doubles", "/lastError", "--rules.max-series".to_owned()),
        ("Endless", "/alerts/49/annotations/loop", "<error expanding template".to_owned()),
        ("Endless", "/alerts/49/annotations/deep", "<error expanding template".to_owned()),
    ] {
        until(&text, TIMEOUT, || async {
            let found = rule(&api, name).await?.pointer(field).map(Value::to_string).unwrap_or_default();
            if found.contains(&text) { Ok(()) } else { Err(found) }
        })
        .await;
    }
    let errors = api.data("/api/v1/cluster/rules", &[]).await.expect("owners")["loadErrors"].to_string();
    assert!(errors.contains("rules2.yml: line 3") && errors.contains("repeated"), "{errors}");
    until_equal(1.0, async || api.number("counter > bool 5", now()).await).await;
    until("no gap", TIMEOUT, || has_no_gap(&api, "clock", since)).await;
    let missed = format!(
        "prometheus_rule_group_iterations_missed_total{{rule_group=\"{}/rules.yml;good\"}}",
        dir.path().display()
    );
    assert_eq!(api.metric(&missed).await, Ok(0.0));
}
