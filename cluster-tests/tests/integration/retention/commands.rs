//! The commands for previews and rewrites, tenants, and programs that know no selectors.

use koios_cluster_tests::push::{Push, named};
use koios_cluster_tests::wait::until_equal;
use koios_cluster_tests::{scratch, until};
use serde_json::Value;

use super::*;

fn pod(name: &str, pod: &str) -> Labels {
    Labels::from_pairs([("__name__", name), ("pod", pod)])
}

async fn started(spec: NodeSpec) -> (Node, String) {
    let node = spec.start();
    until("it is ready", TIMEOUT, || async { node.api().ready().await }).await;
    (node, format!("--url={}", spec.http()))
}

async fn has_only(bucket: &Path, wanted: &Samples) {
    until("the blocks are done", TIMEOUT, || async { same("blocks", &stored(&[bucket.into()], 0)?, wanted) })
        .await;
}

#[tokio::test]
async fn the_preview_has_the_bytes_and_the_readers() {
    let (dir, range) = (scratch(), (days_ago(5), days_ago(5) + 8 * HOUR));
    let (root, bucket) = (dir.path(), dir.path().join("bucket"));
    let series = Vec::from_iter((0..40).map(|n| pod(if n < 4 { "slo" } else { "debug" }, &n.to_string())));
    write_block(&bucket, &series, range);
    let rules = "[{record: far, expr: 'max_over_time(debug[7d])'}, {record: near, expr: 'debug + max_over_time(slo[7d])'}]";
    std::fs::write(root.join("rules.yml"), format!("groups: [{{name: g, rules: {rules}}}]")).unwrap();
    let config = |list: &str| {
        format!(
            "{{rule_files: [rules.yml], koios: {{compact: {{lease: 3s, retention_grace_period: 0s, retention_by_series: [{list}]}}}}}}"
        )
    };
    let (node, url) = started(node("n", root, &config("")).arg(bucket_flag(&bucket))).await;
    for (dashboard, query) in [
        ("week", "count_over_time(debug[1w])"),
        ("day", "count_over_time(debug[1d])"),
        ("slo", "count_over_time(slo[1w])"),
    ] {
        node.api()
            .request("GET", "/api/v1/query", &[("query", query)], &[("X-Dashboard-Uid", dashboard)])
            .await
            .unwrap();
    }
    let planned = config(&format!(
        "{{selector: slo, retention: 5y}}, {{selector: '{{}}', retention: {}}}",
        kept_from(range.0 + 5 * HOUR)
    ));
    std::fs::write(root.join("planned.yml"), &planned).unwrap();
    let preview = || {
        run(root, &["cluster", "retention-preview", "planned.yml", "--json", &url])
            .map(|text| serde_json::from_str::<Value>(text.lines().next().unwrap()).unwrap())
    };
    until_equal(["g/far", "week"], async || {
        Ok(Vec::from_iter(preview()?["readers"].as_array().unwrap().iter().map(|r| r["name"].clone())))
    })
    .await;
    let bytes = || Block::open(&blocks(&bucket, 0)[0]).unwrap().bytes() as f64;
    let (before, estimate) = (bytes(), preview().unwrap()["savedBytes"].as_f64().unwrap());

    for (list, error) in [
        ("{selector: '{a=}', retention: 1d}", "{a=}"),
        ("{selector: a}", "retention"),
        ("{selector: a, retention_5m: 1d}", "shorter time"),
    ] {
        let (status, body) = reload(&node, &config(list)).await;
        assert!(status == 500 && body.contains(error), "{body}");
        assert!(run(root, &["check", "config", "n.yml"]).unwrap_err().contains(error));
    }
    assert_eq!(reload(&node, &planned).await.0, 200);
    let mut kept = samples(&series, (range.0 + 5 * HOUR, range.1));
    kept.extend(samples(&series[..4], range));
    has_only(&bucket, &kept).await;
    assert!(
        (estimate / (before - bytes()) - 1.0).abs() < 0.1,
        "{estimate} of {before}, and {} are left",
        bytes()
    );
}

#[tokio::test]
async fn selectors_and_rewrites_stay_within_their_tenant() {
    let (dir, range) = (scratch(), (days_ago(5), days_ago(5) + HOUR));
    let (root, bucket) = (dir.path(), dir.path().join("bucket"));
    let of = |tenant, name| pod(name, "1").with("__koios_tenant__", tenant);
    for tenant in ["free", "limited", "exempt"] {
        write_block(&bucket, &[of(tenant, "slo"), of(tenant, "other")], range);
    }
    let limit = "{compactor_blocks_retention_period: 2d}";
    std::fs::write(root.join("limits.yml"), format!("overrides: {{limited: {limit}, exempt: {limit}}}"))
        .unwrap();
    let list = "[{selector: slo, tenant: exempt, retention: 1y}, {selector: slo, retention: 1y}]";
    let config =
        format!("koios: {{compact: {{lease: 3s, retention_grace_period: 0s, retention_by_series: {list}}}}}");
    let spec = node("n", root, &config)
        .arg(bucket_flag(&bucket))
        .arg("--tenants.enabled")
        .arg("--tenants.limits-file=limits.yml");
    let (_node, url) = started(spec).await;
    let mut kept = samples(&[of("free", "slo"), of("free", "other"), of("exempt", "slo")], range);
    has_only(&bucket, &kept).await;

    let rules = "--relabel-config=[{action: labelkeep, regex: __name__}, {target_label: __koios_tenant__, replacement: exempt}]";
    run(
        root,
        &["cluster", "rewrite", "--match=slo", rules, "--no-dry-run", "--header=X-Scope-OrgID=free", &url],
    )
    .unwrap();
    let values = kept.remove(&of("free", "slo")).unwrap();
    kept.insert(of("free", "slo").without(&["pod"]).with("exported___koios_tenant__", "exempt"), values);
    has_only(&bucket, &kept).await;
    let preview =
        run(root, &["cluster", "retention-preview", "--header=X-Scope-OrgID=nobody", &url]).unwrap();
    assert!(preview.contains("0 B of 0 B"), "{preview}");
}

#[tokio::test]
async fn a_rewrite_names_what_it_would_lose_and_reaches_the_head() {
    let (dir, range) = (scratch(), (days_ago(5), days_ago(5) + HOUR));
    let spec = node("n", dir.path(), "koios: {storage: {block_range: 10s}}");
    let (bucket, series) = (spec.dir.join("bucket"), [pod("old", "1"), pod("old", "2"), pod("new", "2")]);
    let (mut node, url) = started(spec).await;
    write_block(&bucket, &series, range);
    until_equal(2.0, async || node.api().number("count(old)", range.1 as f64 / 1000.0).await).await;
    let pushed = ms() - 1000;
    Push::v1(vec![named("old", &[(pushed, 7.0)])]).to(node.spec.http()).await.unwrap();
    let rewrite =
        |args: &[&str]| run(dir.path(), &[&["cluster", "rewrite", "--match=old", &url], args].concat());
    let rename = "--relabel-config=[{target_label: __name__, replacement: new}]";
    let collision = r#"old{pod="2"} and new{pod="2"}"#;
    for (text, wanted) in [
        (rewrite(&[rename]).unwrap(), collision),
        (rewrite(&[rename, "--no-dry-run"]).unwrap_err(), collision),
        (rewrite(&["--relabel-config=[{action: drop}]", "--no-dry-run"]).unwrap_err(), "delete_series"),
        (rewrite(&["--relabel-config=[{action: rename}]"]).unwrap_err(), "rename"),
        (rewrite(&[rename, "--no-dry-run", "--merge"]).unwrap(), "All blocks are done"),
    ] {
        assert!(text.contains(wanted), "{text}");
    }
    let mut wanted = Samples::new();
    samples(&series, range)
        .into_iter()
        .for_each(|(labels, values)| add(&mut wanted, labels.with("__name__", "new"), values));
    add(&mut wanted, Labels::from_pairs([("__name__", "new"), ("job", "push")]), [(pushed, 7)]);
    node.terminate();
    node.wait(TIMEOUT).unwrap();
    let _again = node.spec.start();
    has_only(&bucket, &wanted).await;
}

#[test]
fn the_command_line_of_thanos_relabels_and_deletes() {
    let (dir, range) = (scratch(), (0, 2 * HOUR));
    let (buckets, series) =
        ([dir.path().join("bucket")], [pod("a", "1"), pod("b", "1"), pod("c", "1"), pod("d", "1")]);
    let (id, mut wanted) = (write_block(&buckets[0], &series, range).to_string(), samples(&series, range));
    let bucket = bucket_flag(&buckets[0]);
    let relabel = "--rewrite.to-relabel-config=[{source_labels: [__name__], regex: a, target_label: __name__, replacement: z}]";
    let delete = r#"[{matchers: b}, {matchers: '{__name__=~"c|z"}', intervals: [{mint: 0, maxt: 3600000}]}, {matchers: '{x!="y"}'}]"#;
    let args = [
        "tools",
        "bucket",
        "rewrite",
        &bucket,
        "--id",
        &id,
        relabel,
        "--rewrite.to-delete-config",
        delete,
        "--tmp.dir=tmp",
        "--prom-blocks",
    ];
    let dry = run(dir.path(), &args).unwrap();
    assert!(
        dry.contains(r#"Relabelled a{pod="1"} z{pod="1"}"#) && dry.contains(r#"Deleted b{pod="1"}"#),
        "{dry}"
    );
    assert_eq!(stored(&buckets, 0).unwrap(), wanted);

    let done =
        run(dir.path(), &[&args[..], &["--no-dry-run", "--no-rewrite.add-change-log"]].concat()).unwrap();
    assert!(done.contains(&format!("replaces {id}")) && !done.contains("Relabelled"), "{done}");
    let [a, _, c] = [0, 1, 2].map(|at| wanted.remove(&series[at]).unwrap().split_off(&HOUR));
    wanted.extend([(pod("z", "1"), a), (pod("c", "1"), c)]);
    assert_eq!(stored(&buckets, 0).unwrap(), wanted);
    run(dir.path(), &["bucket", "cleanup", "--delete-delay=0s", "--no-dry-run", &bucket]).unwrap();
    assert!(buckets[0].join(&id).join("index").exists(), "the original stays without --delete-blocks");
    assert!(run(dir.path(), &args).unwrap_err().contains("replaced"));
}

/// `bucket retention` knows no selectors. If `KOIOS_EARLIER_BIN` names the previous release, the command and the second
/// node are of it.
#[tokio::test]
async fn a_retention_of_whole_blocks_deletes_nothing_that_a_selector_keeps() {
    let (dir, range) = (scratch(), (days_ago(30), days_ago(30) + HOUR));
    let (root, bucket, series) =
        (dir.path(), dir.path().join("bucket"), [pod("slo", "1"), pod("other", "1")]);
    write_block(&bucket, &series, range);
    let earlier = std::env::var_os("KOIOS_EARLIER_BIN").map_or_else(koios, PathBuf::from);
    let expire = || {
        let args =
            ["bucket", "retention", "--retention.resolution-raw=15d", "--no-dry-run", &bucket_flag(&bucket)];
        assert!(
            std::process::Command::new(&earlier)
                .args(args)
                .current_dir(root)
                .output()
                .unwrap()
                .status
                .success()
        );
        blocks(&bucket, 0).len()
    };
    assert_eq!(expire(), 0, "before any node has a selector");
    let config = |more: &str| {
        format!("koios: {{compact: {{lease: 3s, downsampling: false, retention_raw: 15d, {more}}}}}")
    };
    let mut second = node("old", root, &config("")).arg(bucket_flag(&bucket));
    second.program = Some(earlier.clone());
    let (mut old, _) = started(second.clone()).await;
    let list = "retention_by_series: [{selector: slo, retention: 5y}]";
    let (new, _) = started(node("new", root, &config(list)).arg(bucket_flag(&bucket)).join(&second)).await;
    has_only(&bucket, &samples(&series, range)).await;
    assert_eq!(expire(), 1);

    old.kill();
    second.program = None;
    let _upgraded = started(second).await;
    // Peers follow only the changes that a node makes after it has heard their settings.
    let saved = || std::fs::read_to_string(new.spec.dir.join("cluster/settings.json")).unwrap_or_default();
    until_equal(true, async || Ok(saved().contains(r#""has_met_peers":true"#))).await;

    assert_eq!(reload(&new, &config(&format!("{list}, retention_grace_period: 0s"))).await.0, 200);
    has_only(&bucket, &samples(&series[..1], range)).await;
    assert_eq!(expire(), 1, "the new block is guarded too");
}
