//! A full disk: no new samples are accepted, everything stored is still returned, and the node recovers by itself when
//! there is space again. (A disk that becomes read-only under open files cannot be simulated with a file system in
//! memory. The tests of the storage engine cover it.)
//!
//! The disk is a small file system in memory, in a separate mount namespace, so the test needs root. Without the
//! permission it prints that it did not run. The tests of the storage engine simulate a faulty disk too.

use std::time::Duration;

use koios_cluster_tests::api::now;
use koios_cluster_tests::exporter::Behaviour;
use koios_cluster_tests::http_recorder::HttpRecorder;
use koios_cluster_tests::peers::{self, S3_SECRET, s3_yaml};
use koios_cluster_tests::push::{Push, ms, named};
use koios_cluster_tests::recorded::on_object_store;
use koios_cluster_tests::test_blocks::{samples, write_block, write_block_at};
use koios_cluster_tests::{Api, Exporter, NodeSpec, scratch, until};
use koios_model::{Labels, SampleColumns};
use koios_testing::require;

use crate::slow_store::{SAMPLES, end, upload};

/// Number of samples of one series up to a time.
async fn kept(api: &Api, until: f64) -> Result<f64, String> {
    api.number("sum(count_over_time(probe_value{n=\"7\"}[1h])) or vector(0)", until).await
}

/// Waits until there is a sample newer than `moment`.
async fn goes_on(api: &Api, moment: f64) {
    until("new samples", Duration::from_secs(30), || async {
        let newest =
            api.number("max(max_over_time(timestamp(probe_value{n=\"7\"})[1m:100ms]))", now()).await?;
        if newest > moment { Ok(()) } else { Err(format!("the newest is of {newest}, now is {}", now())) }
    })
    .await;
}

/// Waits until no more samples are stored, and returns their number.
async fn stands_still(api: &Api) -> f64 {
    until("writes to be refused", Duration::from_secs(30), || async {
        let before = kept(api, now()).await?;
        tokio::time::sleep(Duration::from_millis(700)).await;
        let after = kept(api, now()).await?;
        if before == after { Ok(after) } else { Err(format!("{before} samples became {after}")) }
    })
    .await
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_full_disk_stops_writes_and_nothing_else_until_there_is_room() {
    let dir = scratch();
    let target = Exporter::start("t", Behaviour::Series(200)).await;
    let config = dir.path().join("prometheus.yml");
    let text = format!(
        "global: {{scrape_interval: 100ms, scrape_timeout: 100ms}}\n\
         scrape_configs:\n  - job_name: probe\n    static_configs: [{{targets: ['{}']}}]\n",
        target.addr
    );
    std::fs::write(&config, text).expect("the configuration");
    let node = NodeSpec::new("n", dir.path()).config(&config).on_disk_of(24 << 20).start();
    let api = Api::new(node.spec.http());
    until("a ready node", Duration::from_secs(30), || api.ready()).await;
    goes_on(&api, now()).await;

    for round in 0..2 {
        let begun = now();
        let filler = node.fill_disk();
        let before = kept(&api, begun).await.expect("an answer");
        let during = stands_still(&api).await;
        assert!(during >= before, "{before} samples became {during}");
        let data = api.data("/api/v1/targets", &[("state", "active")]).await.expect("targets");
        let shown = data["activeTargets"][0]["lastError"].as_str().unwrap_or_default().to_owned();
        assert!(shown.contains("No space left"), "the target's page says why nothing is kept: {shown:?}");
        let push = || async {
            let names: Vec<String> = (0..500).map(|i| format!("pushed_{i}")).collect();
            Push::v1(names.iter().map(|n| named(n, &[(ms(), 1.0)])).collect()).to(node.spec.http()).await
        };
        // The last pages of a shard's WAL may still have space for a few samples.
        until("a push to be refused", Duration::from_secs(30), || async {
            match push().await? {
                reply if reply.status == 503 && reply.retry_after.is_some() => Ok(()),
                reply => Err(format!("{reply:?}")),
            }
        })
        .await;
        println!("round {round}: {during} samples stay, {shown:?}");
        std::fs::remove_file(filler).expect("room again");
        goes_on(&api, now()).await;
        assert!(kept(&api, now()).await.expect("an answer") > during, "it goes on");
        until("pushes to be taken", Duration::from_secs(30), || async {
            let reply = push().await?;
            if reply.status == 204 { Ok(()) } else { Err(format!("{reply:?}")) }
        })
        .await;
    }
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_full_disk_ends_no_alert_and_the_present_is_refused() {
    let (dir, target) = (scratch(), Exporter::start("t", Behaviour::Series(2000)).await);
    let config = dir.path().join("prometheus.yml");
    let job = format!(
        "{{job_name: probe, scrape_interval: 200ms, static_configs: [{{targets: ['{}']}}]}}",
        target.addr
    );
    std::fs::write(&config, format!("rule_files: [rules.yml]\nscrape_configs: [{job}]")).unwrap();
    let rules = "groups: [{name: g, interval: 500ms, rules: [{alert: Up, expr: up == 1}, {alert: Gone, expr: absent(up)}]}]";
    std::fs::write(dir.path().join("rules.yml"), rules).unwrap();
    let spec = NodeSpec::new("n", dir.path()).config(&config).arg("--query.lookback-delta=5s");
    let node = spec.on_disk_of(24 << 20).start();
    let api = node.api();
    let alerts = async || {
        let data = api.data("/api/v1/alerts", &[]).await?;
        let all = data["alerts"].as_array().into_iter().flatten();
        Ok(Vec::from_iter(all.map(|alert| format!("{} {}", alert["labels"]["alertname"], alert["activeAt"]))))
    };
    let firing = until("only Up fires", Duration::from_secs(30), async || {
        alerts().await.and_then(|all: Vec<String>| {
            if all.len() == 1 && all[0].contains("Up") { Ok(all) } else { Err(format!("{all:?}")) }
        })
    })
    .await;
    let filler = node.fill_disk();
    until("no sample is left in the lookback", Duration::from_secs(60), async || {
        let params = [("query", "last_over_time(up[8s])"), ("partial_response", "true")];
        let (_, body) = api.get("/api/v1/query", &params).await?;
        if body.contains(r#""result":[]"#) { Ok(()) } else { Err(body) }
    })
    .await;
    assert!(api.number("sum(up)", now()).await.is_err_and(|why| why.contains("n cannot store samples")));
    assert_eq!(alerts().await.as_ref(), Ok(&firing));
    std::fs::remove_file(filler).unwrap();
    until("an answer", Duration::from_secs(30), || api.number("sum(up)", now())).await;
    assert_eq!(alerts().await, Ok(firing));
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_node_starts_on_a_full_disk_answers_alerts_and_frees_it_by_retention() {
    let (dir, alertmanager) = (scratch(), HttpRecorder::start(200, "{}").await);
    let (config, rules) = (dir.path().join("prometheus.yml"), dir.path().join("rules.yml"));
    let text = format!(
        "global: {{evaluation_interval: 1s}}\nscrape_configs: []\nrule_files: ['rule?.yml']\n\
         alerting: {{alertmanagers: [{{static_configs: [{{targets: ['{}']}}]}}]}}\n",
        alertmanager.addr
    );
    std::fs::write(&config, text).expect("the configuration");
    let spec = NodeSpec::new("n", dir.path()).config(&config).without_block_checks();
    let push = |name: &'static str| {
        let http = spec.http();
        async move {
            let reply = Push::v1(vec![named(name, &[(ms(), 1.0)])]).to(http).await?;
            if reply.status == 204 { Ok(()) } else { Err(format!("{reply:?}")) }
        }
    };
    let mut node = spec.start();
    node.ready().await;
    push("before").await.expect("a sample");
    node.kill();

    let group = "groups: [{name: g, rules: [{alert: StillThere, expr: 'last_over_time(before[1h])'}]}]";
    std::fs::write(rules, group).expect("the rules");
    let old = (0..300).map(|n| {
        (Labels::from_pairs([("n", format!("{n:03}").as_str())]), samples(400, |k| (k as f64).sqrt()))
    });
    write_block(&spec.dir.join("bucket"), old);
    // The retention counts from the newest block.
    let (t, mut young) = (ms() - 86_400_000, SampleColumns::default());
    young.push(t, 1.0);
    write_block_at(&spec.dir.join("bucket"), (t, t + 1), [(Labels::from_pairs([("n", "young")]), young)]);
    let node = NodeSpec { starts_full: true, ..spec.clone().on_disk_of(8 << 20) }.start();
    node.ready().await;
    assert_eq!(node.api().number("count_over_time(before[1h])", now()).await, Ok(1.0));
    until("the retention has made room", Duration::from_secs(90), || push("after")).await;
    assert!(node.log().contains("block deleted"), "{}", node.log());
    until("the alert arrives", Duration::from_secs(90), || async {
        let is_sent = alertmanager
            .requests
            .lock()
            .iter()
            .any(|(_, r)| String::from_utf8_lossy(&r.body).contains("StillThere"));
        if is_sent { Ok(()) } else { Err(node.log()) }
    })
    .await;
}

/// Series of each block in the object store, and number of blocks: together more than the disk has.
const HISTORY: (i64, i64) = (200, 24);

/// The samples of all blocks in the object store.
async fn history(api: &Api) -> Result<f64, String> {
    let (series, blocks) = HISTORY;
    let count = api.number(&format!("sum(count_over_time(load[{}h]))", blocks * 2), end(blocks)).await?;
    if count == (series * blocks * SAMPLES) as f64 { Ok(count) } else { Err(format!("{count} samples")) }
}

#[tokio::test]
#[ignore = "needs root, moto_server"]
async fn history_from_an_object_store_leaves_the_disk_to_new_samples() {
    require(&["moto_server"]);
    let (dir, store) = (scratch(), peers::s3().await);
    let yaml = s3_yaml(store.port, "");
    upload(dir.path(), &yaml, HISTORY.1, HISTORY.0).await;
    let node = on_object_store("n", dir.path(), &yaml)
        .on_disk_of(4 << 20)
        .start_with(&[(S3_SECRET.0, S3_SECRET.1.to_owned())]);
    let api = Api::new(node.spec.http());
    until("a ready node", Duration::from_secs(30), || api.ready()).await;
    let http = node.spec.http();
    let push = |round: i64| async move {
        let names: Vec<String> = (0..200).map(|i| format!("pushed_{round}_{i}")).collect();
        Push::v1(names.iter().map(|n| named(n, &[(ms(), 1.0)])).collect()).to(http).await
    };
    for round in 0..3 {
        assert_eq!(history(&api).await, Ok((HISTORY.0 * HISTORY.1 * SAMPLES) as f64));
        assert_eq!(push(round).await.expect("an answer").status, 204, "round {round}");
    }
    // Now the disk is full for another reason: fetched blocks give way, and are read through memory.
    let filler = node.fill_disk();
    until("samples are stored again", Duration::from_secs(20), || async {
        let reply = push(3).await?;
        if reply.status == 204 { Ok(()) } else { Err(format!("{reply:?}")) }
    })
    .await;
    node.fill_disk();
    until("history with a full disk", Duration::from_secs(20), || history(&api)).await;
    std::fs::remove_file(filler).expect("room again");
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_peer_without_room_for_a_copy_is_named_until_it_has_some() {
    let (dir, t, timeout) = (scratch(), ms() - 86_400_000, Duration::from_secs(120));
    let config = dir.path().join("koios.yml");
    std::fs::write(&config, "scrape_configs: []").expect("the configuration");
    let full = NodeSpec::new("full", dir.path()).config(&config).on_disk_of(100 << 20).start();
    full.ready().await;
    let filler = std::fs::File::options().write(true).open(full.fill_disk()).expect("the filler");
    filler.set_len(filler.metadata().expect("its size").len() - (4 << 20)).expect("room for the WAL");

    let (spec, mut samples) =
        (NodeSpec::new("holder", dir.path()).join(&full.spec), SampleColumns::default());
    samples.push(t, 7.0);
    write_block_at(
        &spec.dir.join("bucket"),
        (t, t + 1),
        [(Labels::from_pairs([("__name__", "orders")]), samples)],
    );
    let holder = spec.start();
    for is_refused in [true, false] {
        for (node, path) in [
            (&holder, "/-/safe-to-stop?restart=true"),
            (&holder, "/-/safe-to-stop"),
            (&full, "/api/v1/cluster"),
        ] {
            until(path, timeout, || async {
                let (_, text) = node.api().get(path, &[]).await?;
                let names_cause = text.contains("full did not accept it") && text.contains("Make room");
                if names_cause == is_refused { Ok(()) } else { Err(text) }
            })
            .await;
        }
        filler.set_len(0).expect("room again");
    }
    until("two copies", timeout, || async { holder.api().has_two_copies().await }).await;
}
