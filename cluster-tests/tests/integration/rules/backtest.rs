//! Trying an alert on the past, through the API and the command.

use koios_cluster_tests::scratch;
use koios_cluster_tests::test_blocks::{START_MS, samples, served, serving, write_block};
use koios_cluster_tests::wait::until_equal;
use koios_model::Labels;
use serde_json::json;

use super::api::command;
use super::*;

const RULES: &str = "groups:
- name: g
  interval: 15s
  rules:
  - {alert: High, expr: level > 5, for: 2m, labels: {team: 't{{ $labels.i }}'}}
  - {alert: Twice, expr: level > 1}
  - {alert: Twice, expr: level > 8, for: 1m}
";

#[tokio::test]
async fn firings_follow_from_the_samples() {
    let dir = scratch();
    // In each half hour the level is 6 from minute 5 for 1 minute, and 9 from minute 10 for 5 minutes.
    let level = |k: i64| match k / 4 % 30 {
        5 => 6.0,
        10..15 => 9.0,
        _ => 0.0,
    };
    let bucket = dir.path().join("bucket");
    write_block(&bucket, [(Labels::from_pairs([("__name__", "level"), ("i", "1")]), samples(480, level))]);
    std::fs::write(dir.path().join("rules.yml"), RULES).expect("rules");
    let rule_file = format!("--rule-file={}", dir.path().join("rules.yml").display());
    let node = serving(dir.path(), &bucket, "").arg(rule_file).start();
    served(&node, "level").await;
    let (api, start) = (node.api(), START_MS / 1000);
    until_equal("High", async || Ok(rule(&api, "High").await?["name"].take())).await;
    let range = [start, start + 7000].map(|t| t.to_string());
    let ask = async |more: &[(&str, &str)]| {
        let params = [more, &[("start", &range[0]), ("end", &range[1])]].concat();
        serde_json::from_str::<Value>(&api.get("/api/v1/backtest", &params).await.expect("an answer").1)
            .expect("JSON")
    };
    let counts = |answer: &Value| {
        Value::from_iter(
            list(&answer["data"]["variants"]).map(|v| json!([v["firingCount"], v["firingSeconds"]])),
        )
    };
    let answer =
        ask(&[("rule", "High"), ("for[]", "0s"), ("for[]", "10m"), ("threshold[]", "7"), ("limit", "1")])
            .await;
    assert_eq!(
        counts(&answer),
        json!([[4, 720], [8, 1440], [0, 0], [4, 720], [4, 1200], [0, 0]]),
        "{answer}"
    );
    let last = json!({
        "labels": { "alertname": "High", "i": "1", "team": "t1" },
        "activeAt": start + 6000, "firedAt": start + 6120, "resolvedAt": start + 6300,
    });
    assert_eq!(
        (&answer["data"]["variants"][0]["firings"], &answer["warnings"]),
        (&json!([last]), &Value::Null)
    );
    assert_eq!(counts(&ask(&[("query", "level > 5"), ("keep_firing_for", "5m")]).await), json!([[4, 3600]]));
    assert_eq!(counts(&ask(&[("rule", "Twice"), ("query", "level > 8")]).await), json!([[4, 960]]));
    assert!(ask(&[("query", "levle > 5")]).await["warnings"].to_string().contains("no series matches"));
    for (params, why) in [
        (&[("rule", "Twice")][..], "several rules"),
        (&[("rule", "None")], "no alerting rule"),
        (&[], "no rule or query"),
        (&[("rule", "High"), ("for[]", "-1")], "not a duration"),
        (&[("rule", "High"), ("threshold[]", "NaN")], "not a number"),
        (&[("rule", "High"), ("step", "0")], "greater than 0"),
        (&[("rule", "High"), ("start", "0"), ("step", "15")], "longer step"),
    ] {
        let answer = ask(params).await;
        assert!(answer["errorType"] == "bad_data" && answer["error"].to_string().contains(why), "{answer}");
    }
    let long = ask(&[("rule", "High"), ("start", &(start - 40 * 86_400).to_string())]).await;
    assert!(long["data"]["step"] == 30 && long["warnings"].to_string().contains("every 30s"), "{long}");
    check_command(&node, dir.path(), &range);
}

fn check_command(node: &Node, dir: &Path, range: &[String; 2]) {
    std::fs::write(dir.join("new.yml"), RULES.replace("High", "New").replace("2m", "4m")).expect("rules");
    let line =
        format!("rules backtest --url=http://{} --start={} --end={}", node.spec.http(), range[0], range[1]);
    for (more, row) in [
        ("High --threshold=7,8 --for=0s", "8 0s 0s 4 1 20m 5m 0"),
        ("New --file=new.yml", "5 4m 0s 4 1 4m 1m 0"),
    ] {
        let (code, text) = command(dir, &format!("{line} {more}"));
        let has_row = text.lines().any(|line| line.split_whitespace().eq(row.split(' ')));
        assert!(code == 0 && has_row && text.contains("team=\"t1\""), "{text}");
    }
}
