//! What each team costs, and budgets that stop one.

use std::path::Path;

use koios_cluster_tests::push::{Push, ms, series};
use koios_cluster_tests::test_blocks::{START_MS, samples, write_block_of};
use koios_cluster_tests::wait::until_equal;
use koios_cluster_tests::{Node, binary, scratch};
use koios_model::{BlockId, Labels};
use serde_json::Value;

use super::{DEFAULT, cluster, get, send, shared_bucket, vector, write};

/// The series and the samples of each in a block. Those of `web` are many and short.
const TEAMS: [(&str, i64, i64); 3] = [("bank", 200, 480), ("shop", 500, 480), ("web", 6000, 4)];

fn write_block(dir: &Path, teams: &[(&str, i64, i64)]) -> u64 {
    let mut all = Vec::from_iter(teams.iter().flat_map(|&(team, count, length)| {
        (0..count).map(move |n| {
            let labels = Labels::from_pairs([("__name__", "load"), ("n", &n.to_string()), ("team", team)]);
            // Constant values take much less than noisy ones.
            (labels, samples(length, |k| if team == "bank" { ((n + k) as f64).sin() } else { 1.0 }))
        })
    }));
    all.sort_by(|a, b| a.0.cmp(&b.0));
    write_block_of(dir, (START_MS, START_MS + 7_200_000), ("koios", &[("replica", "0")]), all);
    koios_block::Block::open(&dir.join(BlockId::from_parts(START_MS as u64, 42).to_string())).unwrap().bytes()
}

async fn costs(node: &Node, tenant: &str, params: &[(&str, &str)]) -> Vec<Value> {
    let (status, body) = get(node, tenant, "/api/v1/cluster/costs", params).await;
    let answer: Value = serde_json::from_str(&body).unwrap();
    assert!(status == 200 && answer["warnings"].is_null(), "{body}");
    answer["data"]["values"].as_array().unwrap().clone()
}

#[tokio::test]
async fn costs_equal_counts_by_promql_and_the_sizes_of_blocks() {
    let (dir, now) = (scratch(), ms() / 1000 * 1000);
    write_block(&dir.path().join("shared"), &TEAMS);
    let config = "koios: {storage: {cost_labels: [team], out_of_order_window: 2h}}";
    let nodes = cluster(dir.path(), 3, config, &[&shared_bucket(dir.path())]).await;
    for (team, count, first_ms) in [("bank", 20, 5_400_000), ("shop", 50, 5_400_000), ("web", 300, 1_800_000)]
    {
        let one = |n: i64| {
            let times =
                [first_ms, 60_000, 30_000].into_iter().take(if team == "web" && n >= 10 { 1 } else { 3 });
            let (name, n) = (["load", "errors"][n as usize % 2], (n / 2).to_string());
            series(
                &[("__name__", name), ("n", &n), ("team", team)],
                &Vec::from_iter(times.map(|ago| (now - ago, 1.0))),
            )
        };
        write(&nodes[0], DEFAULT, (0..count).map(one).collect()).await;
    }
    write(&nodes[1], "lab", vec![series(&[("__name__", "load"), ("team", "hidden")], &[(now, 1.0)])]).await;

    let by_team = [("label", "team"), ("match[]", "{team!=''}")];
    let found = costs(&nodes[2], DEFAULT, &by_team).await;
    assert_eq!(Vec::from_iter(found.iter().map(|entry| entry["value"].clone())), ["web", "shop", "bank"]);
    for (entry, team) in found.iter().zip(TEAMS.iter().rev()) {
        let (name, number) = (team.0, |field: &str| entry[field].as_f64().unwrap());
        let count = format!("count(last_over_time({{team='{name}'}}[2h]))");
        assert_eq!(vector(&nodes[0], DEFAULT, &count).await.unwrap(), [format!("{{}} {}", number("series"))]);
        let [load, errors] =
            ["load", "errors"].map(|metric| format!("sum(count_over_time({metric}{{team='{name}'}}[5m]))"));
        let samples = vector(&nodes[0], DEFAULT, &format!("{load} + {errors}")).await.unwrap();
        assert_eq!(samples, [format!("{{}} {}", (number("samplesPerSecond") * 300.0).round())]);
        assert_eq!(entry["newSeriesPerHour"], if name == "web" { 300 } else { 0 });
        let ratio = number("estimatedBytes") / write_block(&dir.path().join(name), &[*team]) as f64;
        assert!((0.8..1.2).contains(&ratio), "{name}: {ratio}");
        println!("{name}: {ratio:.2} of a block with only that team");
    }
    let of_lab = costs(&nodes[0], "lab", &[("label", "__name__")]).await;
    assert!(
        of_lab.len() == 1 && of_lab[0]["value"] == "load" && of_lab[0]["estimatedBytes"] == 0,
        "{of_lab:?}"
    );
    let by_metric = costs(&nodes[0], DEFAULT, &[("label", "__name__"), by_team[1], ("limit", "1")]).await;
    assert!(
        by_metric.iter().all(|entry| entry["series"] == 185 && entry["samplesPerSecond"] == 80.0 / 300.0)
    );

    let mut command = std::process::Command::new(binary::koios());
    let csv = command.args(["cluster", "costs", "team", "--csv", &format!("--url={}", nodes[1].spec.http())]);
    assert!(String::from_utf8(csv.output().unwrap().stdout).unwrap().contains("\nweb,300,300,"));
    let metric = r#"koios_cost_series{label="team",value="hidden",tenant="lab"}"#;
    until_equal(1, async || {
        let all =
            futures::future::join_all(nodes.iter().map(async |node| node.api().metric(metric).await)).await;
        Ok(all.iter().filter(|value| **value == Ok(1.0)).count())
    })
    .await;
}

#[tokio::test]
async fn a_budget_from_a_reload_refuses_only_the_new_series_of_its_selector() {
    let (dir, now) = (scratch(), ms());
    let nodes = cluster(dir.path(), 3, "", &[]).await;
    let push = async |tenant, team: &str, numbers: std::ops::Range<i64>| {
        let one =
            |n: i64| series(&[("__name__", &format!("m{n}")), ("team", team)], &[(now + numbers.start, 1.0)]);
        send(&nodes[1], tenant, Push::v1(numbers.clone().map(one).collect())).await
    };
    assert_eq!(push("lab", "shop", 0..8).await.status, 204);
    let reload = async |budget: &str| {
        let config = format!("koios: {{storage: {{series_budgets: [{budget}]}}}}");
        std::fs::write(dir.path().join("config.yml"), config).unwrap();
        nodes[0].api().post_form("/-/reload", "").await.unwrap().0
    };
    assert_eq!(reload("{selector: 'team=', series: 10}").await, 500);
    assert_eq!(reload("{selector: '{team=\"shop\"}', tenant: lab, series: 10}").await, 200);
    for node in &nodes {
        let used = r#"koios_series_budget_used{selector="{team=\"shop\"}",tenant="lab"}"#;
        until_equal(8.0, async || node.api().metric(used).await).await;
    }
    assert_eq!(push("lab", "shop", 1..10).await.status, 204);
    until_equal(["{} 10"], async || vector(&nodes[2], "lab", "count({team='shop'})").await).await;
    for node in &nodes {
        let used = r#"koios_series_budget_used{selector="{team=\"shop\"}",tenant="lab"}"#;
        until_equal(10.0, async || node.api().metric(used).await).await;
    }
    let reply = push("lab", "shop", 2..30).await;
    assert!(reply.status == 400 && reply.body.contains("budget"), "{}", reply.body);
    assert_eq!(vector(&nodes[2], "lab", "count_over_time(m9[1h])").await.unwrap(), [r#"{"team":"shop"} 2"#]);
    assert_eq!(vector(&nodes[2], "lab", "count({team='shop'})").await.unwrap(), ["{} 10"]);
    assert_eq!([push("lab", "web", 0..30).await.status, push("other", "shop", 0..30).await.status], [204; 2]);
    write(&nodes[0], "lab", vec![series(&[("__name__", "ALERTS"), ("team", "shop")], &[(now, 1.0)])]).await;
    crate::cluster_settings::page_says(&nodes[2], r#"the budget of {team="shop"} is used up"#).await;

    assert_eq!(reload("").await, 200);
    until_equal(204, async || Ok(push("lab", "shop", 3..30).await.status)).await;
}
