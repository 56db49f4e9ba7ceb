//! A target belongs to nodes that know it: if a node's configuration lacks a target, no target and no scrape is lost.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use koios_cluster_tests::api::now;
use koios_cluster_tests::exporter::Behaviour;
use koios_cluster_tests::wait::until_equal;
use koios_cluster_tests::{Api, Exporter, Node, NodeSpec, scratch, until};
use serde_json::Value;

const SHOPS: usize = 12;
const INTERVAL_MS: i64 = 1_000;
/// Longest time until a change of a job takes effect, and with it the new jobs of the same file.
const LEAD_MS: i64 = 8_000;
const TIMEOUT: Duration = Duration::from_secs(40);

/// Writes jobs with twelve targets each, given by name and by the value of the label `version` that all their targets
/// have.
fn write_config(path: &Path, exporter: SocketAddr, jobs: &[(&str, u8)]) {
    let mut text = "global: {scrape_interval: 1s}\nscrape_configs:\n".to_owned();
    for (job, version) in jobs {
        text += &format!("- job_name: {job}\n  static_configs:\n");
        for shop in 0..SHOPS {
            let labels = format!("{{instance: shop-{shop}, shop: '{shop}', version: '{version}'}}");
            text += &format!("  - {{targets: ['{exporter}'], labels: {labels}}}\n");
        }
    }
    std::fs::write(path, text).expect("configuration");
}

async fn reload(node: &Node) {
    let answer = node.api().post_form("/-/reload", "").await;
    assert!(answer.as_ref().is_ok_and(|(status, _)| *status == 200), "{answer:?}");
}

/// Timestamps of all scrapes of each shop of a job, whatever its version, in milliseconds.
async fn scrapes(api: &Api, job: &str) -> Result<BTreeMap<String, Vec<i64>>, String> {
    let data = api.query(&format!("up{{job=\"{job}\"}}[2m]"), now()).await?;
    let mut out: BTreeMap<String, Vec<i64>> = BTreeMap::new();
    for s in data["result"].as_array().ok_or("no matrix")? {
        let points = s["values"].as_array().ok_or("no floats")?;
        let ms = |p: &Value| (p[0].as_f64().unwrap_or(0.0) * 1000.0).round() as i64;
        out.entry(s["metric"]["shop"].to_string()).or_default().extend(points.iter().map(ms));
    }
    out.values_mut().for_each(|times| times.sort_unstable());
    Ok(out)
}

/// Checks that all shops were scraped from `since_ms` until now, with gaps of at most two intervals. A change of labels
/// can move the schedule by that much.
async fn is_whole(api: &Api, job: &str, since_ms: i64) -> Result<(), String> {
    let all = scrapes(api, job).await?;
    let latest = (now() * 1000.0) as i64 - 3 * INTERVAL_MS;
    for (shop, times) in &all {
        let gap = times.windows(2).find(|w| w[1] - w[0] > 2 * INTERVAL_MS);
        assert!(gap.is_none(), "{job}, shop {shop}: nobody scraped between {gap:?}");
        if times[0] > since_ms || times[times.len() - 1] < latest {
            return Err(format!("{job}, shop {shop}: scraped from {} to {:?}", times[0], times.last()));
        }
    }
    if all.len() == SHOPS {
        Ok(())
    } else {
        Err(format!("{} of {SHOPS} shops of {job} are scraped", all.len()))
    }
}

/// Checks that a node lists exactly this many targets of a job and all of them are up.
async fn lists(api: &Api, job: &str, count: usize) -> Result<(), String> {
    let data = api.data("/api/v1/targets", &[("scrapePool", job)]).await?;
    let active = data["activeTargets"].as_array().ok_or("no targets")?;
    let up = active.iter().filter(|t| t["health"] == "up").count();
    if (active.len(), up) == (count, count) {
        Ok(())
    } else {
        Err(format!("{up} of {} are up", active.len()))
    }
}

async fn nothing_lingers(nodes: &[&Node]) -> Result<(), String> {
    for n in nodes {
        let slots = n.api().metric("koios_scrape_replica_slots_in_handover").await?;
        if slots > 0.0 {
            return Err(format!("{slots} slots linger on {}", n.spec.name));
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_configuration_reaches_nodes_one_after_the_other() {
    let root = scratch();
    let exporter = Exporter::start("shop", Behaviour::Series(1)).await;
    let file = |name: &str| root.path().join(format!("{name}.yml"));
    let spec = |name: &str| {
        write_config(&file(name), exporter.addr, &[("old", 1)]);
        NodeSpec::new(name, root.path()).config(&file(name)).arg("--web.enable-lifecycle")
    };
    let first = spec("a");
    let nodes = [first.start(), spec("b").join(&first).start(), spec("c").join(&first).start()];
    let api = nodes[0].api();
    for n in &nodes {
        let api = n.api();
        until("three ready nodes", TIMEOUT, || api.all_ready(3)).await;
    }
    until("the old job is scraped", TIMEOUT, || is_whole(&api, "old", i64::MAX)).await;
    // The first node gets a new job, and another label on the targets of the old one.
    let mut since_ms = 0;
    for n in &nodes {
        write_config(&file(&n.spec.name), exporter.addr, &[("old", 2), ("new", 1)]);
        reload(n).await;
        since_ms = if since_ms == 0 { (now() * 1000.0) as i64 + LEAD_MS + 4 * INTERVAL_MS } else { since_ms };
        until("the new job is scraped with the first node", TIMEOUT, || is_whole(&api, "new", since_ms))
            .await;
        is_whole(&api, "old", i64::MAX).await.expect("the old job is scraped all the while");
        for n in &nodes {
            until("everybody lists it", TIMEOUT, || async { lists(&n.api(), "new", SHOPS).await }).await;
        }
    }
    until("nothing lingers", TIMEOUT, || async { nothing_lingers(&nodes.each_ref()).await }).await;
    until("the old labels have ended", TIMEOUT, || async {
        let left = api.vector("up{job=\"old\", version=\"1\"}", now()).await?;
        if left.is_empty() { Ok(()) } else { Err(format!("{} are left", left.len())) }
    })
    .await;
    for job in ["old", "new"] {
        is_whole(&api, job, i64::MAX).await.expect("every target is scraped");
        until("each target is listed once", TIMEOUT, || lists(&api, job, SHOPS)).await;
    }
}

/// The issues that `/api/v1/cluster` reports.
async fn issues(api: &Api) -> Result<String, String> {
    Ok(api.data("/api/v1/cluster", &[]).await?["health"]["issues"].to_string())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn targets_stay_with_the_node_that_knows_them_and_are_missed_without_it() {
    let root = scratch();
    let exporter = Exporter::start("shop", Behaviour::Series(1)).await;
    let file = |name: &str, jobs: &[(&str, u8)]| {
        let path = root.path().join(format!("{name}.yml"));
        write_config(&path, exporter.addr, jobs);
        path
    };
    let others = file("others", &[("other", 1)]);
    let first = NodeSpec::new("a", root.path()).config(&file("a", &[("shop", 1)]));
    let mut a = first.start();
    a.ready().await;
    until("the job is scraped", TIMEOUT, || async { is_whole(&a.api(), "shop", i64::MAX).await }).await;
    let join = |name: &str| NodeSpec::new(name, root.path()).config(&others).join(&first).start();
    let (b, c) = (join("b"), join("c"));
    for n in [&a, &b, &c] {
        let api = n.api();
        until("three ready nodes", TIMEOUT, || api.all_ready(3)).await;
        until("all targets are listed", TIMEOUT, || lists(&api, "shop", SHOPS)).await;
        until("the other job, too", TIMEOUT, || lists(&api, "other", SHOPS)).await;
    }
    until("nothing lingers", TIMEOUT, || async { nothing_lingers(&[&a, &b, &c]).await }).await;
    is_whole(&b.api(), "shop", i64::MAX).await.expect("no scrape was left out");
    assert!(!issues(&b.api()).await.expect("issues").contains("scraped by nobody"));
    let only_here = "koios_configuration_problems{kind=\"on_one_node\"}";
    until_equal(1.0, async || a.api().metric(only_here).await).await;
    a.kill();
    until("the targets are missed", TIMEOUT, || async {
        let said = issues(&b.api()).await?;
        let expected = "12 targets are scraped by nobody: only a, which is dead, knows them";
        if said.contains(expected) { Ok(()) } else { Err(said) }
    })
    .await;
    let a = first.start();
    until("they are back", TIMEOUT, || async { lists(&b.api(), "shop", SHOPS).await }).await;
    until("nothing is missed", TIMEOUT, || async {
        let said = issues(&b.api()).await?;
        if said.contains("scraped by nobody") { Err(said) } else { Ok(()) }
    })
    .await;
    drop(a);
}

/// Starts a node that scrapes the job `shop` alone for eight intervals, and then two peers with the job `peers_job`.
async fn join_a_scraping_node(root: &Path, exporter: SocketAddr, peers_job: &str) -> [Node; 3] {
    let spec = |name: &str, job: &str| {
        let file = root.join(format!("{name}.yml"));
        write_config(&file, exporter, &[(job, 1)]);
        NodeSpec::new(name, root).config(&file).arg("--web.enable-lifecycle")
    };
    let first = spec("a", "shop");
    let a = first.start();
    let enough_scrapes = "count(count_over_time(up[1m]) >= 8)";
    until_equal(SHOPS as f64, async || a.api().number(enough_scrapes, now()).await).await;
    [a, spec("b", peers_job).join(&first).start(), spec("c", peers_job).join(&first).start()]
}

async fn unreplicated_ranges(node: &Node) -> Result<Vec<Value>, String> {
    let data = node.api().data("/api/v1/cluster/nodes", &[]).await?;
    let own = data["nodes"].as_array().into_iter().flatten().find(|n| n["name"] == node.spec.name);
    own.and_then(|n| n["head"]["singleCopyRanges"].as_array().cloned()).ok_or_else(|| data.to_string())
}

async fn may_restart(node: &Node) -> Result<(), String> {
    match node.api().get("/-/safe-to-stop", &[("restart", "true")]).await? {
        (200, _) => Ok(()),
        (_, why) => Err(why),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_was_alone_may_restart_only_when_its_samples_have_copies() {
    let root = scratch();
    let exporter = Exporter::start("shop", Behaviour::Series(1)).await;
    let started_ms = (now() * 1000.0) as i64;
    let [a, _b, _c] = join_a_scraping_node(root.path(), exporter.addr, "shop").await;
    until("it may restart", 3 * TIMEOUT, || may_restart(&a)).await;
    let ranges = unreplicated_ranges(&a).await.expect("ranges");
    assert!(ranges.iter().all(|range| range["from"].as_i64() > Some(started_ms)), "{ranges:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restart_copies_what_one_node_scraped_also_if_its_peers_get_the_job_after_the_yes() {
    let root = scratch();
    let exporter = Exporter::start("shop", Behaviour::Series(1)).await;
    let [mut a, b, c] = join_a_scraping_node(root.path(), exporter.addr, "other").await;
    until("it may restart", 3 * TIMEOUT, || may_restart(&a)).await;
    let before_reload = now() - 3.0;
    for peer in [&b, &c] {
        let file = root.path().join(format!("{}.yml", peer.spec.name));
        write_config(&file, exporter.addr, &[("other", 1), ("shop", 1)]);
        reload(peer).await;
    }
    until("the range with one copy has an end", TIMEOUT, || async {
        let ranges = unreplicated_ranges(&a).await?;
        if ranges.iter().any(|range| range["until"].is_null()) { Err(format!("{ranges:?}")) } else { Ok(()) }
    })
    .await;
    let query = r#"sum(count_over_time(up{job="shop"}[5m]))"#;
    let scraped =
        until("the scrapes are counted", TIMEOUT, || async { a.api().number(query, before_reload).await })
            .await;
    a.terminate();
    assert!(a.wait(TIMEOUT).is_some_and(|status| status.success()));
    for peer in [&b, &c] {
        until_equal(scraped, async || peer.api().number(query, before_reload).await).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_targets_begin_only_on_their_owners_also_if_just_one_node_gets_them() {
    let root = scratch();
    let exporter = Exporter::start("shop", Behaviour::Series(1)).await;
    let file = |name: &str| root.path().join(format!("{name}.yml"));
    // With an interval of a day, a slot that began on another node would stay there until the end.
    let write = |name: &str, new_jobs: &[(&str, u8)]| {
        write_config(&file(name), exporter.addr, &[new_jobs, &[("old", 1)]].concat());
        let text = std::fs::read_to_string(file(name)).expect("configuration");
        let text =
            text.replacen("  static_configs", "  scrape_interval: 1d\n  static_configs", new_jobs.len());
        std::fs::write(file(name), text).expect("configuration");
    };
    let spec = |name: &str| {
        write(name, &[]);
        NodeSpec::new(name, root.path()).config(&file(name)).arg("--web.enable-lifecycle")
    };
    let first = spec("a");
    let nodes = [first.start(), spec("b").join(&first).start(), spec("c").join(&first).start()];
    let have_slots = async |wanted: usize| {
        let mut slots = Vec::new();
        for n in &nodes {
            let all = n.api().metrics().await?.into_iter();
            slots.push(
                all.filter(|(name, _)| name.starts_with("koios_scrape_replica_slots{"))
                    .map(|(_, n)| n as usize)
                    .sum(),
            );
        }
        if !slots.contains(&0) && slots.iter().sum::<usize>() == wanted {
            Ok(())
        } else {
            Err(format!("{slots:?} slots"))
        }
    };
    until("the three nodes share the old job", TIMEOUT, || have_slots(2 * SHOPS)).await;
    for n in &nodes {
        write(&n.spec.name, &[("all", 1)]);
        reload(n).await;
    }
    until("two slots for each new target", TIMEOUT, || have_slots(4 * SHOPS)).await;
    until("no other node began", TIMEOUT, || async { nothing_lingers(&nodes.each_ref()).await }).await;
    write("a", &[("all", 1), ("one", 1)]);
    reload(&nodes[0]).await;
    until("one slot for each target of one node", TIMEOUT, || have_slots(5 * SHOPS)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn jobs_share_a_file_and_each_dropped_target_is_listed_once_also_if_only_a_peer_has_it() {
    let root = scratch();
    let exporter = Exporter::start("shop", Behaviour::Series(1)).await;
    let write_shops = |node: &str, shops: &[&str]| {
        let groups = shops
            .iter()
            .map(|shop| serde_json::json!({ "targets": [exporter.addr], "labels": { "shop": shop } }));
        std::fs::write(root.path().join(format!("{node}.json")), Value::from_iter(groups).to_string())
            .expect("targets");
    };
    write_shops("both", &["x", "y"]);
    let spec = |name: &str| {
        let job = |shop| {
            format!(
                "{{job_name: {shop}, scrape_interval: 1s, file_sd_configs: [{{files: [both.json, {name}.json]}}], \
                 relabel_configs: [{{action: keep, source_labels: [shop], regex: {shop}}}]}}"
            )
        };
        let file = root.path().join(format!("{name}.yml"));
        std::fs::write(&file, format!("scrape_configs: [{}, {}]", job("x"), job("y")))
            .expect("configuration");
        NodeSpec::new(name, root.path()).config(&file)
    };
    let first = spec("a");
    let nodes = [first.start(), spec("b").join(&first).start()];
    let api = nodes[0].api();
    until("two ready nodes", TIMEOUT, || api.all_ready(2)).await;
    let expect = async |params: &[(&str, &str)], active: &str, dropped: &str| {
        until_equal([active, dropped].map(str::to_owned), async || {
            let data = api.data("/api/v1/targets", params).await?;
            let text =
                |t: &Value| format!("{}:{}", t["scrapePool"], t["discoveredLabels"]["shop"]).replace('"', "");
            Ok(["activeTargets", "droppedTargets"].map(|list| {
                let mut all = Vec::from_iter(data[list].as_array().into_iter().flatten().map(text));
                all.sort();
                all.join(" ")
            }))
        })
        .await;
    };
    expect(&[], "x:x y:y", "x:y y:x").await;
    write_shops("b", &["z"]);
    expect(&[], "x:x y:y", "x:y x:z y:x y:z").await;
    expect(&[("state", "active")], "x:x y:y", "").await;
    expect(&[("state", "dropped"), ("scrapePool", "y")], "", "y:x y:z").await;
    write_shops("both", &["y"]);
    expect(&[], "y:y", "x:y x:z y:z").await;
}
