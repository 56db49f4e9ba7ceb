//! OpenMetrics files go into a cluster and come out of it again.

use std::fs;
use std::io::Read;

use koios_cluster_tests::api::now;
use koios_cluster_tests::netns::lab::all_ready;
use koios_cluster_tests::push::{Push, series};
use koios_cluster_tests::{Node, NodeSpec, scratch, until};
use serde_json::Value;

use super::{Interrupter, TIMEOUT, assert_has, command, finish, run, sample_lines, spec};

const LOGINS: &str = "koios: {security: {access: {anonymous: {roles: [read, cluster], trust_tenant_header: true}, principals: [\
    {name: mover, token: token-of-the-one-who-moves, roles: [admin], tenants: [shop]}]}}}";

/// Three series with a sample every 10 minutes until `end`, in no order.
fn history(end: i64, samples: i64) -> String {
    // The factor is prime, so each sample occurs once.
    let line = |n: i64| format!("m{{s=\"{}\"}} {} {}.000\n", n % 3, n / 3, end - n / 3 * 600);
    String::from_iter((0..3 * samples).map(|n| line(n * 7919 % (3 * samples)))) + "# EOF\n"
}

/// The number of the tenant's samples in the 30 days until `end`, by a range query, which may be cached.
async fn count(node: &Node, tenant: &str, end: i64) -> Result<String, String> {
    let (query, end) = ("sum(count_over_time(m[30d])) or vector(0)", end.to_string());
    let params =
        [("query", query), ("start", &end), ("end", &end), ("step", "1"), ("partial_response", "false")];
    let (_, text) =
        node.api().request("GET", "/api/v1/query_range", &params, &[("X-Scope-OrgID", tenant)]).await?;
    let reply: Value = serde_json::from_str(&text).unwrap_or_default();
    reply["data"]["result"][0]["values"][0][1].as_str().map(str::to_owned).ok_or(text)
}

async fn three_nodes_take_the_history_of_a_tenant(is_shared: bool) {
    let root = scratch();
    let (dir, end) = (root.path(), now() as i64 - 3600);
    let bucket =
        format!("--objstore.config={{type: FILESYSTEM, config: {{directory: {}/shared}}}}", dir.display());
    let flags = ["--tenants.enabled", "--cluster.secret-file=secret", "--storage.tsdb.retention.time=60d"]
        .into_iter()
        .chain(is_shared.then_some(&*bucket));
    let node = |name| flags.clone().fold(spec(name, dir, LOGINS), NodeSpec::arg);
    fs::write(dir.join("secret"), "the secret of the nodes of this test cluster").unwrap();
    let first = node("n0");
    let mut nodes = [first.start(), node("n1").join(&first).start(), node("n2").join(&first).start()];
    all_ready(&nodes).await;
    for node in &nodes {
        assert_eq!(until("an answer", TIMEOUT, || count(node, "shop", end)).await, "0");
    }
    fs::write(dir.join("m.om"), history(end, 4300)).unwrap();
    fs::write(dir.join("login.yml"), "authorization: {credentials: token-of-the-one-who-moves}").unwrap();
    let dry_run = format!("import m.om --dry-run --url={} --http.config.file=login.yml", first.http());
    assert_has(&run(dir, &dry_run, 0), &["12900 samples would be imported"]);
    assert_eq!(count(&nodes[0], "shop", end).await.unwrap(), "0");
    let proxy = Interrupter::start(first.http(), "POST /api/v1/admin/tsdb/import?job", 2);
    assert_has(
        &run(dir, &format!("import m.om --url={}", proxy.address), 1),
        &["status 401", "--http.config.file"],
    );
    let import = format!("import m.om --url={} --http.config.file=login.yml", proxy.address);
    assert_has(&run(dir, &format!("{import} --tenant=other"), 1), &["status 403"]);
    proxy.interrupt(dir, &import);
    let text = run(dir, &import, 0);
    assert!(
        text.starts_with("koios: going on at") && text.lines().skip(1).eq(["12900 samples imported"]),
        "{text}"
    );
    for node in &nodes {
        assert_eq!(count(node, "shop", end).await.unwrap(), "12900", "{}", node.spec.name);
        assert_eq!(count(node, "default-tenant", end).await.unwrap(), "0");
    }
    let (_, blocks) = nodes[0].api().get("/api/v1/blocks", &[]).await.unwrap();
    assert_has(&blocks, &["\"tenant_id\":\"shop\""]);
    // Gossip needs a moment to tell the others that the blocks have second copies.
    for node in &nodes[1..] {
        until("the copies are known", TIMEOUT, async || {
            let all = node.api().data("/api/v1/cluster/nodes", &[]).await?;
            let single = &all["nodes"][0]["head"]["singleCopyRanges"];
            let is_recent = |range: &Value| range["from"].as_i64() > Some(end * 1000);
            single.as_array().unwrap().iter().all(is_recent).then_some(()).ok_or_else(|| single.to_string())
        })
        .await;
    }
    nodes[0].kill();
    assert_eq!(until("a complete answer", TIMEOUT, || count(&nodes[1], "shop", end)).await, "12900");
    let exported = run(dir, &format!("export --url={} --tenant=shop --end={end}", nodes[2].spec.http()), 0);
    assert!(sample_lines(&exported) == sample_lines(&history(end, 4300)));
}

#[tokio::test]
async fn three_nodes_with_buckets_of_their_own() {
    three_nodes_take_the_history_of_a_tenant(false).await;
}

#[tokio::test]
async fn three_nodes_with_a_shared_bucket() {
    three_nodes_take_the_history_of_a_tenant(true).await;
}

#[tokio::test]
async fn samples_beside_those_of_the_head_survive_a_kill_and_compaction() {
    let root = scratch();
    let (dir, end) = (root.path(), now() as i64);
    let spec = spec("n", dir, "");
    let (mut node, url) = (spec.start(), spec.http());
    node.ready().await;
    let push = async |times: &[i64]| {
        let samples = Vec::from_iter(times.iter().map(|t| (t * 1000, 1.0)));
        assert_eq!(
            Push::v1(vec![series(&[("__name__", "m"), ("s", "0")], &samples)]).to(url).await.unwrap().status,
            204
        );
    };
    // The first of them is in the file too.
    push(&[end - 600, end - 300]).await;
    fs::write(dir.join("m.om"), history(end, 200)).unwrap();
    let import = format!("import - --url={url}");
    for _ in 0..2 {
        let text = finish(command(dir, &import).stdin(fs::File::open(dir.join("m.om")).unwrap()), 0);
        assert_eq!(text, "600 samples imported\n");
    }
    push(&[end - 200]).await;
    assert_eq!(count(&node, "", end).await.unwrap(), "602");
    node.kill();
    let node = spec.start();
    node.ready().await;
    until("a merge", TIMEOUT, async || {
        let merges = node.api().metric("prometheus_tsdb_compactions_total").await?;
        if merges > 0.0 { Ok(()) } else { Err("none".to_owned()) }
    })
    .await;
    assert_eq!(count(&node, "", end).await.unwrap(), "602");

    let deleted = node.api().post_form("/api/v1/admin/tsdb/delete_series", "match[]=m").await.unwrap();
    assert_eq!((deleted.0, &*count(&node, "", end).await.unwrap()), (204, "0"));
    run(dir, &format!("import m.om --url={url}"), 0);
    assert_eq!(count(&node, "", end).await.unwrap(), "600", "what was deleted can be imported again");
    assert_has(&run(dir, &format!("import m.om --url={url} --tenant=shop"), 1), &["tenant"]);
}

#[tokio::test]
async fn an_export_reaches_an_end_that_is_ahead_of_the_clock() {
    let root = scratch();
    let (node, ahead) = (spec("n", root.path(), "").start(), now() as i64 + 300);
    node.ready().await;
    let (line, url) = (format!("m{{s=\"0\"}} 1 {ahead}.000"), node.spec.http());
    fs::write(root.path().join("m.om"), format!("{line}\n# EOF\n")).unwrap();
    run(root.path(), &format!("import m.om --url={url}"), 0);
    let exported = run(root.path(), &format!("export --url={url} --match=m --end=2200-01-01"), 0);
    assert_eq!(sample_lines(&exported), [line.as_str()]);
}

#[tokio::test]
async fn an_export_begins_with_the_oldest_sample_also_before_1970() {
    let root = scratch();
    let node = spec("n", root.path(), "").arg("--storage.tsdb.retention.time=200y").start();
    node.ready().await;
    let text = "m 1 -1000000.500\nm 2 0.000\n{\"a.b\",\"c.d\"=\"e\"} 3 1700000000.001\n# EOF\n";
    fs::write(root.path().join("m.om"), text).unwrap();
    run(root.path(), &format!("import m.om --url={}", node.spec.http()), 0);
    let exported = run(root.path(), &format!("export --url={}", node.spec.http()), 0);
    assert_eq!(exported, format!("3 samples exported\n{text}"));
}

#[tokio::test]
async fn each_retention_that_will_delete_samples_is_named() {
    let root = scratch();
    let spec = spec("n", root.path(), "koios: {compact: {retention_raw: 5d}}")
        .arg("--storage.tsdb.retention.time=9d");
    let node = spec.arg("--storage.tsdb.retention.size=100B").start();
    node.ready().await;
    for (days, warnings) in [
        (1, &["by size"][..]),
        (6, &["raw samples that are older than 5d", "by size"]),
        (
            30_000,
            &["older than 9d. To keep them, raise --storage.tsdb.retention.time", "retention_raw", "by size"],
        ),
    ] {
        fs::write(root.path().join("m.om"), history(now() as i64 - days * 86_400, 1)).unwrap();
        let text = run(root.path(), &format!("import m.om --url={}", node.spec.http()), 0);
        assert_has(&text, warnings);
        assert_eq!(text.matches("warning: ").count(), warnings.len(), "{text}");
    }
}

#[tokio::test]
#[ignore = "needs promtool"]
async fn an_interrupted_export_has_each_sample_once_and_promtool_reads_it() {
    koios_testing::require(&["promtool"]);
    let root = scratch();
    let (dir, text) = (root.path(), history(now() as i64 - 3600, 200));
    let node = spec("n", dir, "").start();
    node.ready().await;
    fs::write(dir.join("m.om"), &text).unwrap();
    run(dir, &format!("import m.om --url={}", node.spec.http()), 0);
    for name in ["out.om", "out.om.gz"] {
        let proxy = Interrupter::start(node.spec.http(), "POST /api/v1/read?", 4);
        let export = format!("export --url={} --output={name}", proxy.address);
        proxy.interrupt(dir, &export);
        assert!(!dir.join(name).exists());
        // What a kill in the middle of a window leaves.
        let partial = dir.join(format!("{name}.partial"));
        fs::write(&partial, [fs::read(&partial).unwrap(), b"m{s=\"0\"} 1 17".to_vec()].concat()).unwrap();
        assert_has(&run(dir, &export, 0), &["going on at", "600 samples exported"]);
        assert!(!partial.exists() && !dir.join(format!("{name}.state")).exists());
    }
    let (plain, mut unpacked) = (fs::read_to_string(dir.join("out.om")).unwrap(), String::new());
    flate2::read::MultiGzDecoder::new(fs::File::open(dir.join("out.om.gz")).unwrap())
        .read_to_string(&mut unpacked)
        .unwrap();
    assert!(sample_lines(&plain) == sample_lines(&text) && sample_lines(&unpacked) == sample_lines(&text));
    let mut promtool = std::process::Command::new("promtool");
    finish(
        promtool.args(["tsdb", "create-blocks-from", "openmetrics", "out.om", "blocks"]).current_dir(dir),
        0,
    );
    assert!(sample_lines(&run(dir, "tsdb dump --format=openmetrics blocks", 0)) == sample_lines(&text));
}
