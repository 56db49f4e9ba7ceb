//! The settings that decide which samples are kept belong to the cluster.

use std::time::Duration;

use koios_cluster_tests::push::{Push, ms, series};
use koios_cluster_tests::test_blocks::write_block_at;
use koios_cluster_tests::wait::until_equal;
use koios_cluster_tests::{Node, NodeSpec, scratch, until};
use koios_model::{Labels, SampleColumns};

const TIMEOUT: Duration = Duration::from_secs(90);
const HOUR_MS: i64 = 3_600_000;

async fn started(spec: &NodeSpec) -> Node {
    let node = spec.start();
    node.ready().await;
    node
}

async fn retention(node: &Node) -> Result<String, String> {
    let info = node.api().data("/api/v1/status/runtimeinfo", &[]).await?;
    Ok(info["storageRetention"].as_str().unwrap_or_default().to_owned())
}

/// Waits until `/cluster` has this text.
pub async fn page_says(node: &Node, text: &str) {
    until(text, TIMEOUT, || async {
        let (_, page) = node.api().get("/cluster", &[]).await?;
        if page.split_whitespace().collect::<Vec<_>>().join(" ").contains(text) { Ok(()) } else { Err(page) }
    })
    .await;
}

/// Gives a node that has not started yet a block with one sample of `orders` at each of these ages.
pub fn write_history(spec: &NodeSpec, hours: &[i64]) {
    for start in hours.iter().map(|hours| (ms() / HOUR_MS - hours) * HOUR_MS) {
        let mut samples = SampleColumns::default();
        samples.push(start, 7.0);
        let series = [(Labels::from_pairs([("__name__", "orders")]), samples)];
        write_block_at(&spec.dir.join("bucket"), (start, start + HOUR_MS), series);
    }
}

#[tokio::test]
async fn nodes_that_only_join_keep_what_the_first_one_kept() {
    let dir = scratch();
    let file = dir.path().join("first.yml");
    let text = "storage: {tsdb: {out_of_order_time_window: 3h}}\nkoios: {receive: {label_limit: 1}}";
    std::fs::write(&file, text).unwrap();
    let first = NodeSpec::new("a", dir.path()).config(&file).arg("--storage.tsdb.retention.time=1y");
    write_history(&first, &[40 * 24, 5]);
    let (mut a, joins) = (started(&first).await, NodeSpec::new("b", dir.path()).join(&first));
    let mut b = started(&joins).await;
    assert_eq!(retention(&b).await.unwrap(), "1y");
    let send = async |node: &Node, one| Push::v1(vec![one]).to(node.spec.http()).await.unwrap().status;
    let with_label = series(&[("__name__", "m"), ("x", "y")], &[(ms(), 1.0)]);
    assert_eq!(send(&b, with_label).await, 400, "the limit of labels");

    // A shorter retention on a new node shortens nothing, and that node gets nothing that it would delete.
    let short = NodeSpec::new("c", dir.path()).join(&first).arg("--storage.tsdb.retention.time=2d");
    let mut c = started(&short).await;
    page_says(&b, "the nodes differ in the retention (time=1y on a, b; time=2d on c)").await;
    a.terminate();
    assert!(a.wait(TIMEOUT).is_some_and(|status| status.success()), "{}", a.log());
    c.kill();
    b.kill();
    let b = started(&joins).await;
    assert_eq!(retention(&b).await.unwrap(), "1y");
    // With two nodes away only a partial response is possible, but this one has both samples itself.
    let params = [("query", "count_over_time(orders[50d])"), ("partial_response", "true")];
    let (_, answer) = b.api().get("/api/v1/query", &params).await.unwrap();
    assert!(answer.contains(",\"2\"]"), "{answer}");
    let blocks = koios_block::list_blocks(&short.dir.join("bucket")).unwrap();
    assert!(blocks.iter().all(|block| block.id.timestamp_ms() as i64 > ms() - 48 * HOUR_MS), "{blocks:?}");

    // A change by the operator is followed.
    let c =
        started(&NodeSpec::new("c", dir.path()).join(&joins).arg("--storage.tsdb.retention.time=3d")).await;
    until_equal("3d", async || retention(&b).await).await;
    for t in [ms(), ms() - 2 * HOUR_MS] {
        assert_eq!(
            send(&c, series(&[("__name__", "late")], &[(t, 1.0)])).await,
            204,
            "the out-of-order window of the first node"
        );
    }
}

#[tokio::test]
async fn state_files_that_cannot_be_read_are_kept_and_shown() {
    let dir = scratch();
    let spec = NodeSpec::new("a", dir.path());
    started(&spec).await.kill();
    let (state, names) =
        (spec.dir.join("cluster"), ["settings.json", "loopback-claims.json", "ledger.jsonl"]);
    names.iter().for_each(|name| std::fs::write(state.join(name), name).unwrap());
    page_says(&started(&spec).await, ".unreadable").await;
    let files = std::fs::read_dir(&state).unwrap().map(|entry| entry.unwrap().path());
    let kept = files.filter(|path| path.extension().is_some_and(|e| e == "unreadable"));
    let texts = Vec::from_iter(kept.map(|path| std::fs::read_to_string(path).unwrap()));
    assert!(names.iter().all(|name| texts.contains(&(*name).to_owned())), "{texts:?}");
}
