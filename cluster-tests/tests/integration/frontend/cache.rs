//! Which steps are evaluated again after each kind of change.

use koios_cluster_tests::push::ms;
use koios_cluster_tests::scratch;
use koios_cluster_tests::test_blocks::{samples, write_foreign_block};
use koios_cluster_tests::wait::until_equal;

use super::*;

const M: [(&str, &str); 1] = [("__name__", "m")];

fn each_minute(from: i64, minutes: i64) -> Vec<(i64, f64)> {
    (0..=minutes).map(|k| (from + k * MINUTE, k as f64)).collect()
}

#[tokio::test]
async fn only_steps_above_a_change_of_the_head_are_evaluated() {
    let (dir, t) = (scratch(), ms() / MINUTE * MINUTE - 25 * MINUTE);
    let node = started(&spec("n", dir.path(), "")).await;
    push(&node, &M, &each_minute(t, 20)).await;
    let panel = Panel("sum_over_time(m[2m])", t, t + 20 * MINUTE, MINUTE);
    assert_eq!([panel.evaluated(&node).await, panel.evaluated(&node).await], [21, 0]);
    assert_eq!(
        Panel("sum_over_time( m{} [120s] ) # the same", t, t + HOUR / 6, MINUTE).evaluated(&node).await,
        0
    );
    push(&node, &M, &[(t + 21 * MINUTE, 21.0)]).await;
    let panel = Panel(panel.0, t + MINUTE, t + 21 * MINUTE, MINUTE);
    assert_eq!(panel.evaluated(&node).await, 1, "a refresh");
    push(&node, &M, &[(t + 5 * MINUTE + 7, 100.0)]).await;
    assert_eq!(panel.evaluated(&node).await, 2, "a late sample");
    delete(&node, "m", (t + 10 * MINUTE, t + 11 * MINUTE)).await;
    assert_eq!(panel.evaluated(&node).await, 3, "a deletion");

    let cached = counter(&node, "cached_steps").await;
    panel.ask(&node, &[("THANOS-TENANT", "other")]).await;
    assert_eq!(counter(&node, "cached_steps").await, cached, "a tenant has its own entries");
    let (first, second) = (panel.stats(&node).await, panel.stats(&node).await);
    assert_eq!(
        (&first["sources"][0]["kind"], &second["sources"][0]["kind"]),
        (&"head".into(), &"cache".into())
    );
    assert_eq!(first["samples"], second["samples"]);

    // The info that m may be no counter belongs to steps that have a rate.
    let rate = |minutes: i64| {
        Panel("rate(m[3m]) or vector(0)", t + minutes * MINUTE, t + (minutes + 10) * MINUTE, MINUTE)
    };
    assert_eq!([rate(5).evaluated(&node).await, rate(6).evaluated(&node).await], [11, 1]);
    assert_eq!([rate(20).evaluated(&node).await, rate(25).evaluated(&node).await], [11, 11]);
    assert!(
        rate(20).ask(&node, &[]).await["infos"].is_array()
            && rate(25).ask(&node, &[]).await["infos"].is_null()
    );
}

#[tokio::test]
async fn steps_of_topk_over_groups_are_reused_unless_their_order_decides() {
    let (dir, t) = (scratch(), ms() / MINUTE * MINUTE - 25 * MINUTE);
    let node = started(&spec("n", dir.path(), "")).await;
    // The zone b comes first only in a range that has the series of host 1.
    for (host, zone, minutes, value) in [("1", "b", 0, 0.0), ("2", "a", 20, 1.0), ("3", "b", 20, 2.0)] {
        let samples = Vec::from_iter((0..=minutes).map(|k| (t + k * MINUTE, value)));
        push(&node, &[M[0], ("host", host), ("zone", zone)], &samples).await;
    }
    for (query, evaluated) in [
        ("topk(1, sum by (zone) (m))", 1),
        ("quantile(0.5, sum by (zone) (m))", 1),
        ("bottomk(2, group by (zone) (m))", 1),
        ("topk(1, group by (zone) (m))", 11),
        ("max_over_time(sum by (zone) (topk(1, group by (zone) (m)))[1m:1m])", 11),
    ] {
        assert_eq!(Panel(query, t, t + 19 * MINUTE, MINUTE).evaluated(&node).await, 20);
        let later = Panel(query, t + 10 * MINUTE, t + 20 * MINUTE, MINUTE);
        assert_eq!(later.evaluated(&node).await, evaluated, "{query}");
    }
}

#[tokio::test]
async fn nodes_share_results_until_blocks_change() {
    let dir = scratch();
    [0, 1, 2, 3, 5].into_iter().for_each(|n| write_block(dir.path(), n));
    let a = started(&over_blocks("a", dir.path())).await;
    OVER_BLOCKS.until_cached(&a).await;
    let b = started(&over_blocks("b", dir.path()).join(&a.spec)).await;
    all_ready(&[&a, &b]).await;
    assert_eq!(OVER_BLOCKS.evaluated(&b).await, 0, "from the other node");
    let hosts = async |node: &Node| {
        let mut found = Vec::new();
        for path in ["/api/v1/series?match[]=m", "/api/v1/labels", "/api/v1/label/host/values"] {
            let answer = node.api().get(path, &[]).await.unwrap();
            assert_eq!(answer, node.api().request("GET", path, &[], &NO_STORE).await.unwrap());
            found = serde_json::from_str::<Value>(&answer.1).unwrap()["data"].as_array().unwrap().clone();
        }
        found.len()
    };
    // A request for series counts as one step.
    let steps_after_round = async || {
        assert_eq!(hosts(&a).await, 15);
        let stats = a.api().data("/api/v1/cluster/query_stats", &[]).await.unwrap();
        let row = stats["queries"].as_array().unwrap().iter().find(|q| q["query"] == "series(m)").unwrap();
        let [cached, all, share] = ["cachedSteps", "steps", "cacheShare"].map(|f| row[f].as_f64().unwrap());
        assert!((share - cached / all).abs() < 1e-9, "{row}");
        (cached, all)
    };
    assert_eq!(steps_after_round().await.0, 0.0, "the first round fills the cache");
    // Until `a` has the block list of `b`, its results may be stored under another key.
    until("one of the two requests of a round comes from the cache", TIMEOUT, || async {
        let before = steps_after_round().await;
        let after = steps_after_round().await;
        let round = (after.0 - before.0, after.1 - before.1);
        if round == (1.0, 2.0) { Ok(()) } else { Err(format!("{round:?}")) }
    })
    .await;

    delete(&b, "m{host='05'}", (START_MS + 2 * HOUR, START_MS + 3 * HOUR)).await;
    assert_eq!(OVER_BLOCKS.evaluated(&a).await, 13, "the steps over one block");
    // One block arrives late, and retention takes the oldest.
    write_block(dir.path(), 4);
    let oldest = koios_model::BlockId::from_parts(START_MS as u64, 42);
    std::fs::remove_dir_all(dir.path().join(format!("store/{oldest}"))).unwrap();
    for api in [a.api(), b.api()] {
        let changed = || api.number("count(m offset -8h) unless count(m)", (START_MS + HOUR) as f64 / 1000.0);
        until("both changes are seen", TIMEOUT, changed).await;
    }
    assert_eq!((OVER_BLOCKS.evaluated(&a).await, hosts(&a).await), (12 + 13, 14));
}

#[tokio::test]
async fn blocks_of_other_producers_are_cached_and_endpoints_are_not() {
    let dir = scratch();
    let series = [(Labels::from_pairs(M), samples(480, |k| k as f64 / 7.0))];
    write_foreign_block(&dir.path().join("store"), &[("prometheus", "p")], series);
    let store = started(&over_blocks("s", dir.path())).await;
    let panel = Panel("rate(m[5m])", START_MS, START_MS + HOUR, MINUTE);
    panel.until_cached(&store).await;
    assert_eq!(Panel(panel.0, panel.1 + MINUTE, panel.2 + MINUTE, MINUTE).evaluated(&store).await, 1);

    let endpoint = format!("--endpoint=127.0.0.1:{}", store.spec.ports[1]);
    let outer = started(
        &spec("o", dir.path(), "koios: {query: {push_down: false}}")
            .arg("--cluster.name=outer")
            .arg(endpoint),
    )
    .await;
    let api = outer.api();
    until("the endpoint answers", TIMEOUT, || api.number("m", panel.2 as f64 / 1000.0)).await;
    assert_eq!([panel.evaluated(&outer).await, panel.evaluated(&outer).await], [61, 61]);
    let stats = panel.stats(&outer).await;
    assert!(stats["cache"]["bypassed"].to_string().contains("endpoint"), "{stats}");
}

#[tokio::test]
async fn a_lost_or_restarted_node_leaves_no_wrong_result() {
    let (dir, t) = (scratch(), ms() / MINUTE * MINUTE - 25 * MINUTE);
    let mut a = started(&spec("a", dir.path(), "")).await;
    push(&a, &M, &each_minute(t, 20)).await;
    let b = started(&spec("b", dir.path(), "").arg("--roles=query").join(&a.spec)).await;
    all_ready(&[&a, &b]).await;
    let panel = Panel("m", t, t + 20 * MINUTE, MINUTE);
    panel.until_cached(&b).await;
    a.kill();
    let cached = counter(&b, "cached_steps").await;
    assert_eq!(panel.ask(&b, &[]).await["data"], panel.ask(&b, &NO_STORE).await["data"]);
    assert_eq!(counter(&b, "cached_steps").await, cached);
    let a = started(&a.spec).await;
    all_ready(&[&a, &b]).await;
    let api = b.api();
    until("it answers again", TIMEOUT, || api.number("m", t as f64 / 1000.0)).await;
    panel.until_cached(&b).await;
}

#[tokio::test]
async fn a_late_sample_in_an_empty_head_comes_and_goes() {
    let (dir, t) = (scratch(), ms() / MINUTE * MINUTE - 25 * MINUTE);
    let mut node = started(&spec("n", dir.path(), "")).await;
    push(&node, &M, &each_minute(t, 20)).await;
    node.terminate();
    assert!(node.wait(TIMEOUT).is_some());
    let node = started(&node.spec).await;
    let panel = Panel("sum_over_time(m[2m])", t - 4 * MINUTE, t + 20 * MINUTE, MINUTE);
    panel.until_cached(&node).await;
    push(&node, &M, &[(t - 3 * MINUTE, 100.0)]).await;
    assert!(panel.evaluated(&node).await >= 2);
    delete(&node, "m", (t - HOUR, t - 2 * MINUTE)).await;
    assert!(panel.evaluated(&node).await >= 2);
}

#[tokio::test]
async fn a_late_sample_changes_a_cached_result() {
    let (dir, t) = (scratch(), ms() / MINUTE * MINUTE - 28 * MINUTE);
    let node = started(&spec("n", dir.path(), "")).await;
    let panel = Panel("max_over_time(m[2m])", t, t + 20 * MINUTE, MINUTE);
    for (samples, value) in [(each_minute(t, 20), "\"20\""), (vec![(t + 5 * MINUTE + 7, 777.0)], "\"777\"")] {
        push(&node, &M, &samples).await;
        assert!(panel.ask(&node, &[]).await.to_string().contains(value));
    }
}

#[tokio::test]
async fn a_deletion_holds_for_a_block_that_only_the_last_node_found() {
    let dir = scratch();
    write_block(dir.path(), 0);
    let store = std::fs::read_dir(dir.path().join("store")).unwrap();
    let block =
        store.map(|entry| entry.unwrap().path()).find(|path| path.join("meta.json").exists()).unwrap();
    let rename = |from: &Path, to: &Path| {
        ["index", "meta.json"]
            .iter()
            .for_each(|name| std::fs::rename(from.join(name), to.join(name)).unwrap());
    };
    let a = started(&over_blocks("a", dir.path())).await;
    let b = started(&over_blocks("b", dir.path()).arg("--roles=receive").join(&a.spec)).await;
    // On a busy machine the second node may count as away, and is left out.
    for host in 0..5 {
        all_ready(&[&a, &b]).await;
        OVER_BLOCKS.until_cached(&a).await;
        let (selector, logged) = (format!("m{{host='0{host}'}}"), [&a, &b].map(|node| node.log().len()));
        // While the first node deletes, the block looks like one that the second is still uploading.
        rename(&block, dir.path());
        b.signal("-STOP");
        let upload = async {
            until_equal(true, async || Ok(a.log()[logged[0]..].contains("series deleted"))).await;
            rename(dir.path(), &block);
            b.signal("-CONT");
        };
        let has_taken_part = async {
            delete(&a, &selector, (START_MS, START_MS + 2 * HOUR)).await;
            b.log()[logged[1]..].contains("in_blocks=1")
        };
        if tokio::join!(has_taken_part, upload).0 {
            let answer = Panel(&selector, START_MS, START_MS + HOUR, HOUR).ask(&a, &[]).await;
            return assert_eq!(answer["data"]["result"], serde_json::json!([]));
        }
    }
    panic!("the second node never took part");
}
