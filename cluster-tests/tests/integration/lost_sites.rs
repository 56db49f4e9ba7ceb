//! A site that is lost stays missing through a restart of the node that queries it, and its alerts stay as they are.

use koios_cluster_tests::api::now;
use koios_cluster_tests::netns::lab;
use koios_cluster_tests::push::{Push, ms, named};
use koios_cluster_tests::wait::until_equal;
use koios_cluster_tests::{Node, NodeSpec, scratch, until};

async fn push(site: &Node, value: f64) {
    assert_eq!(
        Push::v1(vec![named("errors", &[(ms(), value)])]).to(site.spec.http()).await.unwrap().status,
        204
    );
}

/// Name, site and state of each.
async fn alerts(hub: &Node) -> Result<Vec<String>, String> {
    let (_, body) = hub.api().get("/api/v1/alerts", &[]).await?;
    let data = serde_json::from_str::<serde_json::Value>(&body).map_err(|_| body.clone())?["data"].take();
    let text = |alert: &serde_json::Value| {
        format!("{} {} {}", alert["labels"]["alertname"], alert["labels"]["site"], alert["state"])
    };
    let mut all = Vec::from_iter(
        data["alerts"].as_array().into_iter().flatten().map(|alert| text(alert).replace('"', "")),
    );
    all.sort();
    Ok(all)
}

#[tokio::test]
async fn a_lost_site_is_remembered_and_silences_no_other() {
    let root = scratch();
    let spec = |name: &str, config: &str| {
        let file = root.path().join(format!("{name}.yml"));
        std::fs::write(&file, config).unwrap();
        NodeSpec::new(name, root.path()).config(&file)
    };
    let [east, mut west] = ["east", "west"]
        .map(|name| spec(name, &format!("global: {{external_labels: {{site: {name}}}}}")).start());
    let rules = "[{alert: Now, expr: sum by (site) (errors) > 0}, {alert: Later, expr: sum by (site) (errors) > 5, for: 1h}]";
    std::fs::write(
        root.path().join("rules.yml"),
        format!("groups: [{{name: g, interval: 1s, rules: {rules}}}]"),
    )
    .unwrap();
    let endpoint = |site: &Node| format!("--endpoint={}:{}", site.spec.ip, site.spec.ports[1]);
    for (site, value) in [(&east, 0.0), (&west, 9.0)] {
        site.ready().await;
        push(site, value).await;
    }
    let mut hub = spec("hub", "rule_files: [rules.yml]").arg(endpoint(&east)).arg(endpoint(&west)).start();
    until_equal(["Later west pending", "Now west firing"].map(String::from).to_vec(), async || {
        alerts(&hub).await
    })
    .await;

    west.kill();
    push(&east, 1.0).await;
    until_equal(
        ["Later west pending", "Now east firing", "Now west firing"].map(String::from).to_vec(),
        async || alerts(&hub).await,
    )
    .await;
    hub.terminate();
    hub.wait(lab::TIMEOUT).expect("it stops");
    let hub = hub.spec.start();
    push(&east, 9.0).await;
    until("rules go on for east", lab::TIMEOUT, || async {
        let all = alerts(&hub).await?;
        let has = |alert: &str| all.iter().any(|one| one == alert);
        if has("Later east pending") && has("Now west firing") { Ok(()) } else { Err(format!("{all:?}")) }
    })
    .await;
    let warned = hub.api().number("sum(errors)", now()).await.unwrap_err();
    assert!(warned.contains("site=west"), "{warned}");

    let new = spec("new", "{}").arg(endpoint(&east)).arg(endpoint(&west)).start();
    let address = format!("endpoint {}:{} does not respond: ", west.spec.ip, west.spec.ports[1]);
    until("a node that has never heard west misses it too", lab::TIMEOUT, || async {
        let params = [("query", "sum(errors)"), ("partial_response", "true")];
        let (_, body) = new.api().get("/api/v1/query", &params).await?;
        if body.contains("\"9\"") && body.contains(&address) { Ok(()) } else { Err(body) }
    })
    .await;
}

#[tokio::test]
async fn the_rules_of_a_site_with_data_read_other_sites_only_if_told_to() {
    let root = scratch();
    let rules = "groups: [{name: g, interval: 500ms, rules: [{record: total, expr: sum(errors)}]}]";
    std::fs::write(root.path().join("rules.yml"), rules).unwrap();
    let spec = |name: &str, more: &str| {
        let file = root.path().join(format!("{name}.yml"));
        std::fs::write(&file, format!("global: {{external_labels: {{site: {name}}}}}\n{more}")).unwrap();
        NodeSpec::new(name, root.path()).config(&file)
    };
    let west = spec("west", "").start();
    let east = spec("east", "rule_files: [rules.yml]")
        .arg(format!("--endpoint={}:{}", west.spec.ip, west.spec.ports[1]));
    let mut node = east.start();
    let api = node.api();
    let total = async |over: &str| api.number(&format!("sum({over})"), now()).await;
    west.ready().await;
    push(&west, 1.0).await;
    until_equal(1.0, async || total("total").await).await;
    push(&node, 10.0).await;
    until_equal(10.0, async || total("total").await).await;
    until_equal(true, async || Ok(east.dir.join("cluster/own-data.json").exists())).await;

    node.kill();
    let (mut node, restarted) = (east.start(), now());
    until_equal(true, async || Ok(total("timestamp(total)").await? > restarted + 1.0)).await;
    assert_eq!(total("total").await, Ok(10.0));
    node.kill();
    let _node = east.arg("--rules.all-sites").start();
    until_equal(11.0, async || total("total").await).await;
}
