//! The ruler API with the requests that Grafana, mimirtool and Alloy make.

use koios_cluster_tests::scratch;
use koios_cluster_tests::wait::until_equal;
use serde_json::json;

use super::api::command;
use super::*;

const RULES: &str = "groups:
- name: shop/1
  interval: 1m
  limit: 5
  rules:
  - {alert: Down, expr: up==0, for: 5m, labels: {team: x}, annotations: {summary: \"\\tdown\"}}
  - {record: one, expr: '1'}
---
groups: [{name: second document}]
";

/// Status and body. The body is read as YAML if it is that.
async fn call(node: &Node, agent: &str, method: &str, path: &str, body: &str) -> (u16, Value) {
    let client = reqwest::Client::builder().no_proxy().user_agent(agent).build().expect("a client");
    let request =
        client.request(method.parse().expect("a method"), format!("http://{}{path}", node.spec.http()));
    let response =
        request.header("X-Scope-OrgID", "anonymous").body(body.to_owned()).send().await.expect("an answer");
    let (status, text) = (response.status().as_u16(), response.text().await.expect("its text"));
    (status, serde_saphyr::from_str(&text).unwrap_or(text.into()))
}

#[tokio::test]
async fn each_client_finds_its_groups_and_files_are_read_only() {
    let dir = scratch();
    let nodes = cluster(&configure(dir.path(), RULES, ""), 1).await;
    let (node, api) = (&nodes[0], nodes[0].api());
    until_equal(json!({}), async || Ok(rule(&api, "one").await?["labels"].take())).await;
    assert!(node.log().contains("all from line 9 on is ignored"), "{}", node.log());
    let (code, text) = command(dir.path(), "check rules rules.yml");
    assert!(
        code == 0 && text.contains("2 rules found") && text.contains("warning: rules.yml: only the first"),
        "{text}"
    );
    check_grafana(node).await;

    let group = json!({
        "name": "g", "interval": "2s", "evaluation_delay": "1m", "align_evaluation_time_on_interval": true,
        "rules": [{ "record": "late", "expr": "\ttime()\n" }],
    });
    let sent = group.to_string().replacen('{', "{source_tenants: [], ", 1);
    for (agent, start) in [
        ("mimirtool/2.17.0", "/prometheus/config/v1/rules"),
        ("mimirtool/2.17.0", "/prometheus/api/v1/rules"),
        ("Alloy/v1.10.0", "/api/v1/rules"),
        ("curl/8", "/config/v1/rules"),
    ] {
        let (namespace, one) = (format!("{start}/a%2Fb"), format!("{start}/a%2Fb/g"));
        assert_eq!(call(node, agent, "GET", start, "").await, (200, json!({})), "{start}");
        assert_eq!(call(node, agent, "POST", &namespace, &sent).await.0, 202, "{start}");
        assert_eq!(call(node, agent, "GET", start, "").await, (200, json!({ "a/b": [group] })), "{start}");
        assert_eq!(call(node, agent, "GET", &one, "").await, (200, group.clone()), "{start}");
        assert_eq!(call(node, agent, "DELETE", &one, "").await.0, 202, "{start}");
        assert_eq!(call(node, agent, "GET", &one, "").await.0, 404, "{start}");
    }
    assert_eq!(call(node, "curl/8", "POST", "/config/v1/rules/team", &sent).await.0, 202);
    let late_and_aligned = "(late % 2 == 0) <= bool time() - 60";
    until_equal(1.0, async || api.number(late_and_aligned, now()).await).await;
}

async fn check_grafana(node: &Node) {
    let file = node.api().data("/api/v1/rules", &[]).await.expect("rules")["groups"][0]["file"].take();
    let file = file.as_str().expect("a name");
    let namespace = format!("/config/v1/rules/{}", file.replace('/', "%2F"));
    let alert = json!({
        "alert": "Down", "expr": "up == 0", "for": "5m", "labels": { "team": "x" }, "annotations": { "summary": "\tdown" },
    });
    let group = json!({ "name": "shop/1", "interval": "1m", "limit": 5, "rules": [alert, { "record": "one", "expr": "1" }] });
    let path = format!("{namespace}/shop%2F1");
    assert_eq!(call(node, "any", "GET", &path, "").await, (200, group.clone()));
    for (agent, list) in
        [("any", &*namespace), ("any", "/config/v1/rules?subtype=mimir"), ("Grafana/12", "/config/v1/rules")]
    {
        assert_eq!(call(node, agent, "GET", list, "").await, (200, json!({ file: [group] })), "{list}");
    }
    for (method, path) in [("POST", &namespace), ("DELETE", &namespace), ("DELETE", &path)] {
        let (status, answer) = call(node, "Grafana/12", method, path, &group.to_string()).await;
        assert!(
            status == 400 && answer.to_string().contains("Change them there"),
            "{method} {path}: {answer}"
        );
    }
    // The request by which Grafana tests the API.
    let probe = call(node, "Grafana/12", "GET", "/config/v1/rules/test/test?subtype=mimir", "").await;
    assert_eq!(probe, (404, json!("group does not exist")));
}
