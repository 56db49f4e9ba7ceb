//! One view over several clusters: what crosses the distance, the cache, lost nodes and lost sites.

use koios_cluster_tests::push::ms;
use koios_cluster_tests::scratch;
use koios_cluster_tests::wait::until_equal;

use super::*;

/// A cluster of its own with these external labels.
pub fn site(name: &str, root: &Path, labels: &str, koios: &str) -> NodeSpec {
    let config =
        format!("global: {{external_labels: {{{labels}}}}}\nkoios: {{compact: {{enabled: false}}, {koios}}}");
    spec(name, root, &config).without_block_checks()
}

pub fn asking(spec: NodeSpec, sites: &[&Node]) -> NodeSpec {
    sites
        .iter()
        .fold(spec, |spec, site| spec.arg(format!("--endpoint-strict=127.0.0.1:{}", site.spec.ports[1])))
}

/// Pushes `m` of these pods for each of 20 minutes from `t`.
async fn fill(node: &Node, t: i64, pods: usize, headers: &[(&'static str, &'static str)]) {
    let one = |pod: usize| {
        let samples = Vec::from_iter((0..20).map(|k| (t + k * MINUTE, (k * pod as i64) as f64 / 7.0)));
        series(&[("__name__", "m"), ("pod", &pod.to_string())], &samples)
    };
    let reply = Push::v1((0..pods).map(one).collect()).headers(headers).to(node.spec.http()).await.unwrap();
    assert_eq!(reply.status, 204, "{reply:?}");
}

/// Name, kind and number of rows or series of the sources outside the cluster.
async fn remote_sources(panel: Panel<'_>, node: &Node, headers: &[(&str, &str)]) -> Result<String, String> {
    let answer = panel.send(node, "query_range?stats=all", &[headers, &NO_STORE].concat()).await?;
    let sources = answer["data"]["stats"]["sources"].as_array().ok_or(answer.to_string())?.iter();
    let remote = sources.filter(|s| s["kind"] == "site" || s["kind"] == "endpoints");
    Ok(Vec::from_iter(remote.map(|s| format!("{} {} {}", s["node"], s["kind"], s["series"])))
        .join("; ")
        .replace('"', ""))
}

async fn site_states(node: &Node, field: &str) -> Result<String, String> {
    let overview = node.api().data("/api/v1/cluster/overview", &[]).await?;
    Ok(Vec::from_iter(overview["sites"].as_array().unwrap().iter().filter_map(|site| site[field].as_str()))
        .join(" "))
}

#[tokio::test]
async fn sites_send_rows_and_their_results_are_cached() {
    let (dir, t) = (scratch(), ms() / MINUTE * MINUTE - 22 * MINUTE);
    let [eu, us] =
        ["eu", "us"].map(|name| site(name, dir.path(), &format!("env: prod, region: {name}"), "").start());
    for node in [&eu, &us] {
        node.ready().await;
        fill(node, t, 30, &[]).await;
    }
    let top = started(&asking(site("top", dir.path(), "env: prod", ""), &[&eu, &us])).await;
    let panel = |query| Panel(query, t, t + 15 * MINUTE, MINUTE);
    for (query, sources) in [
        ("sum(rate(m[5m]))", "env=prod,region=eu site 1; env=prod,region=us site 1"),
        (
            "sum(m * on (region, pod) group_left () max by (region, pod) (m))",
            "env=prod,region=eu site 1; env=prod,region=us site 1",
        ),
        ("max_over_time(count(m / m)[5m:])", "env=prod,region=eu site 1; env=prod,region=us site 1"),
        ("sum(m{region='us'} * on (pod) m{region='us'})", "env=prod,region=us site 1"),
        ("m offset 1w", ""),
    ] {
        until_equal(sources, async || remote_sources(panel(query), &top, &[]).await).await;
    }
    assert_eq!(
        top.api().number("count(m{env=''}) by (env) and on (env) vector(1)", (t / 1000) as f64).await,
        Ok(60.0)
    );
    assert!(site_states(&top, "url").await.unwrap().contains(&format!("{}/cluster", us.spec.http())));

    let sum = panel("sum(m)");
    sum.until_cached(&top).await;
    let refreshed = Panel(sum.0, t + MINUTE, t + 16 * MINUTE, MINUTE);
    assert_eq!(refreshed.evaluated(&top).await, 3);
    push(&us, &[("__name__", "m"), ("pod", "late")], &[(t + 2 * MINUTE, 1000.0)]).await;
    assert!(refreshed.evaluated(&top).await >= 5);
    refreshed.until_cached(&top).await;
    delete(&eu, "m{pod='3'}", (t, t + 8 * MINUTE)).await;
    assert!(Panel(sum.0, t + 2 * MINUTE, t + 17 * MINUTE, MINUTE).evaluated(&top).await > 3);

    // The same series here and at a site is one series.
    push(&top, &[("__name__", "m"), ("pod", "0"), ("region", "us")], &[(t, 0.0)]).await;
    assert_eq!(top.api().number("count(m{pod='0'})", (t / 1000) as f64).await, Ok(2.0));

    let rules = "--selector.relabel-config=[{action: keep, source_labels: [region], regex: us}]";
    let narrow = started(&asking(spec("narrow", dir.path(), "").arg(rules), &[&eu, &us])).await;
    until_equal(2, async || Ok(site_states(&narrow, "name").await?.split(' ').count())).await;
    until_equal("env=prod,region=us site 1", async || remote_sources(sum, &narrow, &[]).await).await;
}

#[tokio::test]
async fn a_site_of_three_nodes_keeps_tenants_apart_and_outlives_its_named_node() {
    let (dir, t) = (scratch(), ms() / MINUTE * MINUTE - 22 * MINUTE);
    let node = |name| site(name, dir.path(), "region: eu", "").arg("--tenants.enabled");
    let mut a = started(&node("a")).await;
    let [b, c] = ["b", "c"].map(|name| node(name).join(&a.spec).start());
    all_ready(&[&a, &b, &c]).await;
    let (shop, bank) = ([("X-Scope-OrgID", "shop")], [("X-Scope-OrgID", "bank")]);
    fill(&a, t, 400, &shop).await;
    fill(&b, t, 7, &bank).await;
    let top = |name, koios| asking(site(name, dir.path(), "", koios).arg("--tenants.enabled"), &[&a]);
    let (top, plain) =
        (started(&top("top", "")).await, started(&top("plain", "query: {push_down: false}")).await);
    let panel = |query| Panel(query, t, t + 15 * MINUTE, MINUTE);
    let count = async |node: &Node, tenant: &[(&str, &str)]| {
        let answer = panel("count(m)")
            .send(node, "query_range?partial_response=false", &[tenant, &NO_STORE].concat())
            .await?;
        answer["data"]["result"][0]["values"][0][1].as_str().map(str::to_owned).ok_or(answer.to_string())
    };
    for node in [&top, &plain] {
        until_equal("400", async || count(node, &shop).await).await;
        until_equal("7", async || count(node, &bank).await).await;
    }
    until_equal("region=eu site 1", async || remote_sources(panel("sum(m)"), &top, &shop).await).await;
    for tenants in ["shop", "bank", "shop|bank", "nobody"] {
        for query in
            ["topk(3, rate(m[5m]))", "sum without (pod) (m / m)", "count by (region, __tenant_id__) (m)"]
        {
            let header = [("X-Scope-OrgID", tenants)];
            assert_eq!(
                panel(query).ask(&top, &header).await["data"],
                panel(query).ask(&plain, &header).await["data"],
                "{tenants} {query}"
            );
        }
    }
    let metrics = a.api().metrics().await.unwrap();
    assert_eq!(metrics["koios_query_selects_without_pushdown_total{reason=\"request\"}"], 0.0);

    a.kill();
    until_equal("400", async || count(&top, &shop).await).await;
    until_equal("400", async || count(&plain, &shop).await).await;
    assert_ne!(site_states(&top, "node").await, site_states(&top, "endpoint").await);
}

#[tokio::test]
async fn an_endpoint_that_sends_chunks_leaves_the_pushdown_of_the_cluster_on() {
    let (dir, t) = (scratch(), ms() / MINUTE * MINUTE - 22 * MINUTE);
    let store = started(&site("store", dir.path(), "region: eu", "query: {push_down: false}")).await;
    fill(&store, t, 5, &[]).await;
    let a = started(&asking(spec("a", dir.path(), ""), &[&store])).await;
    let b = started(&spec("b", dir.path(), "").join(&a.spec)).await;
    all_ready(&[&a, &b]).await;
    fill(&a, t, 400, &[]).await;
    let (api, panel) = (a.api(), Panel("count(m)", t, t + MINUTE, MINUTE));
    until_equal(405.0, async || api.number("count(m)", (t / 1000) as f64).await).await;
    until_equal(true, async || Ok(panel.stats(&a).await["sources"].to_string().contains("pushdown"))).await;
    push(&a, &[("__name__", "m"), ("pod", "0"), ("region", "eu")], &[(t, 0.0)]).await;
    assert_eq!(api.number("count(m)", (t / 1000) as f64).await, Ok(405.0));
}

#[tokio::test]
async fn a_cluster_that_asks_others_is_a_site_itself() {
    let dir = scratch();
    let t = ms();
    let west = started(&site("west", dir.path(), "env: prod, site: west", "")).await;
    let east = started(&asking(site("east", dir.path(), "env: prod, site: east", ""), &[&west])).await;
    push(&west, &[("__name__", "m")], &[(t, 1.0)]).await;
    push(&east, &[("__name__", "m")], &[(t, 10.0)]).await;
    push(&east, &[("__name__", "m"), ("site", "south")], &[(t, 100.0)]).await;
    let api = east.api();
    let at = t as f64 / 1000.0;
    for (query, wanted) in [
        ("sum(m)", 111.0),
        ("sum(m{site='east'})", 10.0),
        ("sum(m{site!='east'})", 101.0),
        ("sum(m{env='prod', site=~'east|west'})", 11.0),
        ("sum(m{site=''})", 10.0),
        ("sum by (site) (m) and on (site) m{site='east'}", 10.0),
    ] {
        until_equal(wanted, async || api.number(query, at).await).await;
    }
    let values = api.data("/api/v1/label/site/values", &[("match[]", "m")]).await.unwrap();
    assert_eq!(values, serde_json::json!(["east", "south", "west"]));

    // Outside, the external label replaces the stored one.
    let top = started(&asking(spec("top", dir.path(), ""), &[&east])).await;
    let warns =
        async || Ok(top.api().number("sum(m)", at).await.is_err_and(|e| e.contains("external label site")));
    until_equal(true, warns).await;
}

#[tokio::test]
async fn rules_keep_the_alerts_of_a_lost_site_and_go_on_for_the_others() {
    let dir = scratch();
    let [eu, mut us] =
        ["eu", "us"].map(|name| site(name, dir.path(), &format!("region: {name}"), "").start());
    let set = async |node: &Node, pod: &str, value| {
        push(node, &[("__name__", "m"), ("pod", pod)], &[(ms(), value)]).await
    };
    for node in [&eu, &us] {
        node.ready().await;
        set(node, "1", 1.0).await;
    }
    let rules = "groups: [{name: g, interval: 1s, rules: [{alert: One, expr: 'm > 0'}, {alert: All, expr: 'sum(m) > 1'}]}]";
    std::fs::write(dir.path().join("rules.yml"), rules).unwrap();
    let top = started(&asking(spec("top", dir.path(), "rule_files: [rules.yml]"), &[&eu, &us])).await;
    let firing = async || {
        let alerts: Value = serde_json::from_str(&top.api().get("/api/v1/alerts", &[]).await?.1).unwrap();
        let name = |alert: &Value| {
            ["alertname", "region", "pod"].map(|name| alert["labels"][name].as_str().unwrap_or("")).concat()
        };
        let mut all = Vec::from_iter(alerts["data"]["alerts"].as_array().unwrap().iter().map(name));
        all.sort();
        Ok(all.join(" "))
    };
    until_equal("All Oneeu1 Oneus1", firing).await;
    us.kill();
    set(&eu, "1", 0.0).await;
    set(&eu, "2", 1.0).await;
    until_equal("All Oneeu2 Oneus1", firing).await;
    until_equal(true, async || Ok(site_states(&top, "health").await?.ends_with(" unreachable"))).await;
    let (_, page) = top.api().get("/cluster", &[]).await.unwrap();
    assert!(page.contains("region=us  unreachable"), "{page}");
}
