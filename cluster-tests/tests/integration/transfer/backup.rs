//! `koios backup` and `restore`: three nodes get back what they deleted by mistake, and then everything.

use koios_cluster_tests::api::now;
use koios_cluster_tests::push::{Push, named};
use koios_cluster_tests::wait::until_equal;
use koios_cluster_tests::{Api, Node, peers, scratch, until};

use super::*;

const HOURS: i64 = 72;
/// Of each series.
const SAMPLES: i64 = HOURS * 6;
const RULES: &str = "/config/v1/rules";

/// Two shops with a sample every ten minutes, until an hour before `end_s`.
fn history(end_s: i64) -> String {
    let line = |shop, n| format!("orders{{shop=\"{shop}\"}} {n} {}\n", end_s - 3600 - (SAMPLES - n) * 600);
    String::from_iter(["a", "b"].into_iter().flat_map(|shop| (0..SAMPLES).map(move |n| line(shop, n))))
        + "# EOF\n"
}

async fn cluster(root: &Path, is_shared: bool) -> Vec<Node> {
    std::fs::create_dir_all(root.join("bucket")).unwrap();
    let mut nodes: Vec<Node> = Vec::new();
    for name in ["n1", "n2", "n3"] {
        let mut spec = spec(name, root, "");
        if is_shared {
            spec = spec.arg(format!(
                "--objstore.config={{type: FILESYSTEM, config: {{directory: {}/bucket}}}}",
                root.display()
            ));
        }
        nodes.push(if let Some(first) = nodes.first() {
            spec.join(&first.spec).start()
        } else {
            spec.start()
        });
    }
    for node in &nodes {
        until("all are ready", TIMEOUT, || async { node.api().all_ready(3).await }).await;
    }
    nodes
}

/// All samples. No sample lies on the edge of the range, where versions of Prometheus differ.
async fn samples(api: &Api, end_s: i64) -> Result<serde_json::Value, String> {
    let mut answer = api.query(r#"{__name__=~"orders|recent"}[100h]"#, end_s as f64 + 0.5).await?;
    let all = answer["result"].as_array_mut().ok_or("no result")?;
    all.sort_by_key(|series| series["metric"].to_string());
    Ok(all.clone().into())
}

async fn all_have(nodes: &[Node], wanted: &serde_json::Value, end_s: i64) {
    for node in nodes {
        until_equal(wanted.clone(), async || samples(&node.api(), end_s).await).await;
    }
}

async fn delete(node: &Node, selector: &str) {
    let api = node.api();
    let deleted =
        api.request("POST", "/api/v1/admin/tsdb/delete_series", &[("match[]", selector)], &[]).await;
    assert_eq!(deleted.unwrap().0, 204);
    assert_eq!(api.post_form("/api/v1/admin/tsdb/clean_tombstones", "").await.unwrap().0, 204);
}

async fn back_up_and_restore(is_shared: bool) {
    koios_testing::require(&["prometheus"]);
    let root = scratch();
    let end_s = now() as i64;
    let dir = root.path();
    let nodes = cluster(&dir.join("old"), is_shared).await;
    let url = |node: &Node| format!("--url={}", node.spec.http());
    std::fs::write(dir.join("orders.om"), history(end_s)).unwrap();
    run(dir, &format!("import orders.om {}", url(&nodes[0])), 0);
    let recent = Vec::from_iter((1..=30).rev().map(|n| ((end_s - n) * 1000, n as f64)));
    assert_eq!(Push::v1(vec![named("recent", &recent)]).to(nodes[1].spec.http()).await.unwrap().status, 204);
    let group = "{name: g, rules: [{record: one, expr: vector(1)}]}";
    assert_eq!(nodes[0].api().post_form(&format!("{RULES}/team"), group).await.unwrap().0, 202);
    let count = r#"sum(count_over_time(orders[100h])) + sum(count_over_time(recent[100h]))"#;
    until_equal((2 * SAMPLES + 30) as f64, async || nodes[2].api().number(count, end_s as f64).await).await;
    let whole = samples(&nodes[2].api(), end_s).await.unwrap();

    let proxy = Interrupter::start(nodes[0].spec.http(), "GET /api/v1/admin/tsdb/backup?", 5);
    proxy.interrupt(dir, &format!("backup backups --url={}", proxy.address));
    assert_has(&run(dir, "restore backups --output=none", 1), &["no finished backup"]);
    assert_has(&run(dir, &format!("backup backups {}", url(&nodes[0])), 0), &["copied and verified"]);
    let first = run(dir, "restore backups --list", 0);
    let first = first.split(' ').next().unwrap();

    delete(&nodes[1], r#"{shop="a"}"#).await;
    delete(&nodes[1], "recent").await;
    until_equal(1, async || Ok(samples(&nodes[0].api(), end_s).await?.as_array().unwrap().len())).await;
    run(dir, &format!("backup backups {}", url(&nodes[2])), 0);
    let series = format!(r#"restore backups --match={{shop="a"}} --match=recent {}"#, url(&nodes[2]));
    assert_has(&run(dir, &series, 1), &["no samples were restored", "--backup"]);
    run(dir, &format!("{series} --backup={first} --end={}", end_s - 40 * 3600), 0);
    let of_a = r#"count_over_time(orders{shop="a"}[100h])"#;
    until_equal((SAMPLES - 39 * 6 + 1) as f64, async || nodes[0].api().number(of_a, end_s as f64).await)
        .await;
    run(dir, &format!("{series} --backup={first}"), 0);
    all_have(&nodes, &whole, end_s).await;
    run(dir, &format!("backup backups --keep=1 {}", url(&nodes[1])), 0);
    assert_eq!(run(dir, "restore backups --list", 0).lines().count(), 1);

    drop(nodes);
    std::fs::remove_dir_all(dir.join("old")).unwrap();
    let mut nodes = cluster(&dir.join("new"), is_shared).await;
    let proxy = Interrupter::start(nodes[0].spec.http(), "POST /api/v1/admin/tsdb/restore?step=end", 1);
    let restore = format!("restore backups --url={}", proxy.address);
    proxy.interrupt(dir, &restore);
    assert_has(&run(dir, &restore, 0), &["and 1 rule group restored"]);
    all_have(&nodes, &whole, end_s).await;
    until("all has two copies", TIMEOUT, || async { nodes[0].api().has_two_copies().await }).await;
    nodes.remove(0);
    all_have(&nodes, &whole, end_s).await;

    run(dir, "restore backups --output=prometheus", 0);
    std::fs::write(dir.join("empty.yml"), "").unwrap();
    let prometheus = peers::prometheus(&dir.join("prometheus"), &dir.join("empty.yml"));
    let api = Api::new(([127, 0, 0, 1], prometheus.port).into());
    until_equal(whole, async || samples(&api, end_s).await).await;
}

#[tokio::test]
#[ignore = "needs prometheus"]
async fn nodes_with_their_own_buckets_get_everything_back() {
    back_up_and_restore(false).await;
}

#[tokio::test]
#[ignore = "needs prometheus"]
async fn nodes_with_a_shared_bucket_get_everything_back() {
    back_up_and_restore(true).await;
}

#[tokio::test]
async fn a_backup_touches_no_bucket_and_a_restore_names_damaged_blocks() {
    let root = scratch();
    let end_s = now() as i64;
    let dir = root.path();
    let node = spec("n", root.path(), "koios: {compact: {enabled: false}}").start();
    node.ready().await;
    let url = format!("--url={}", node.spec.http());
    std::fs::write(dir.join("orders.om"), history(end_s)).unwrap();
    run(dir, &format!("import orders.om {url}"), 0);
    let into_bucket = format!("backup {} {url}", node.spec.dir.join("bucket").display());
    assert_has(&run(dir, &into_bucket, 1), &["has data that is no backup"]);
    assert_has(&run(dir, "restore typo", 1), &["typo", "No such file"]);

    run(dir, &format!("backup backups {url}"), 0);
    assert_has(&run(dir, &format!("backup backups {url}"), 0), &["of which 0 B were copied"]);
    let blocks = koios_block::list_blocks(&dir.join("backups")).unwrap();
    assert!(blocks.len() > 1);
    std::fs::write(blocks[0].path.join("chunks/000001"), "cut").unwrap();
    assert_has(
        &run(dir, &format!("restore backups {url}"), 3),
        &[&format!("block {} is left out", blocks[0].id)],
    );
    // The next backup mends it.
    run(dir, &format!("backup backups {url}"), 0);
    run(dir, "restore backups --output=prometheus", 0);
}
