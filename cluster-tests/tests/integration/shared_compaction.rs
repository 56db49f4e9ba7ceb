//! Nodes that compact one bucket together: the work is shared and done once. If a leader crashes or is stopped at any
//! step, no sample is lost and nothing is left behind.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use koios_cluster_tests::recorded::raw_groups;
use koios_cluster_tests::wait::until_equal;
use koios_cluster_tests::{Node, NodeSpec, binary, block_checker, bucket_content, scratch, until};
use koios_model::failpoint;
use serde_json::Value;

const TIMEOUT: Duration = Duration::from_secs(90);

/// A node that compacts blocks in the bucket without a delay.
fn node(name: &str, root: &Path, lease: &str) -> NodeSpec {
    let (config, store) = (root.join("koios.yml"), root.join("bucket.yml"));
    let text = format!(
        "scrape_configs: []\nkoios:\n  compact: {{include_thanos_blocks: true, lease: {lease}, consistency_delay: 0s, delete_delay: 0s, \
         partial_upload_delete_delay: 2s, segment_size: 16KiB}}\n"
    );
    std::fs::write(&config, text).expect("a file");
    let yaml = format!("type: FILESYSTEM\nconfig: {{directory: {}}}\n", root.join("bucket").display());
    std::fs::write(&store, yaml).expect("a file");
    NodeSpec::new(name, root).config(&config).arg(format!("--objstore.config-file={}", store.display()))
}

/// Groups that need compaction, as a node reports them.
async fn jobs(node: &Node) -> Result<Vec<Value>, String> {
    let data = node.api().data("/api/v1/cluster/compactions", &[]).await?;
    data["compactions"].as_array().cloned().ok_or(format!("{data}"))
}

/// Waits until nothing is left to compact or clean up, and checks that every sample still exists exactly once.
async fn at_rest(nodes: &[&Node], root: &Path, want: &bucket_content::BucketContent, blocks: usize) {
    at_rest_with_orphans(nodes, root, want, blocks, 0).await;
}

async fn at_rest_with_orphans(
    nodes: &[&Node],
    root: &Path,
    want: &bucket_content::BucketContent,
    blocks: usize,
    orphans_max: usize,
) {
    let bucket = root.join("bucket");
    until("the bucket is at rest", TIMEOUT, || async {
        for node in nodes {
            let left = jobs(node).await?;
            if !left.is_empty() {
                return Err(format!("{}: {left:?}", node.spec.name));
            }
        }
        let (there, orphans) = (bucket_content::blocks(&bucket), bucket_content::orphans(&bucket));
        if there != blocks || orphans.len() > orphans_max {
            return Err(format!("{there} of {blocks} blocks, orphans {orphans:?}"));
        }
        match bucket_content::read(&bucket) {
            Some(got) if got == *want => Ok(()),
            Some(got) => Err(format!("{} of {} series and hours", got.len(), want.len())),
            None => Err("blocks go".to_owned()),
        }
    })
    .await;
}

/// The committed outputs by their sources and resolution, with the nodes that made them.
fn plans(root: &Path) -> BTreeMap<String, Vec<String>> {
    let mut plans: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for entry in std::fs::read_dir(root.join("bucket/_koios/decision")).expect("decisions") {
        let path = entry.expect("an entry").path();
        if path.is_dir() {
            // Decisions about WAL recovery.
            continue;
        }
        let decision = std::fs::read(path).expect("a decision");
        let decision: Value = serde_json::from_slice(&decision).expect("JSON");
        if decision["verdict"] == "commit" {
            let text = |field: &str| decision[field].as_str().unwrap_or_default().to_owned();
            let meta: Value = serde_json::from_str(&text("meta")).expect("a meta.json");
            let plan = format!("{} {}", meta["compaction"]["sources"], meta["thanos"]["downsample"]);
            plans.entry(format!("{} {plan}", text("group"))).or_default().push(text("by"));
        }
    }
    plans
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ../shared"]
async fn three_nodes_share_the_work_and_do_each_job_once() {
    let root = scratch();
    raw_groups(root.path(), 6, 24);
    let before = bucket_content::read(&root.path().join("bucket")).expect("sound blocks");
    let first = node("n0", root.path(), "10s");
    let nodes: Vec<Node> = [first.clone()]
        .into_iter()
        .chain(["n1", "n2"].map(|n| node(n, root.path(), "10s").join(&first)))
        .map(|spec| spec.start())
        .collect();
    let leaders = until("groups have leaders", TIMEOUT, || {
        let asked = jobs(&nodes[1]);
        async {
            let led = |j: &Value| j["leaseHolder"].as_str().filter(|l| !l.is_empty()).map(str::to_owned);
            let now: Vec<String> = asked.await?.iter().filter_map(led).collect();
            if now.is_empty() { Err("nobody leads".to_owned()) } else { Ok(now) }
        }
    })
    .await;
    assert!(leaders.iter().all(|l| l.starts_with('n')), "{leaders:?}");
    let all: Vec<&Node> = nodes.iter().collect();
    until("all groups are done", TIMEOUT, || async {
        let left = jobs(&nodes[0]).await?.len() + jobs(&nodes[1]).await?.len() + jobs(&nodes[2]).await?.len();
        let there = bucket_content::blocks(&root.path().join("bucket"));
        if left == 0 && there < 6 * 24 { Ok(()) } else { Err(format!("{left} jobs, {there} blocks")) }
    })
    .await;
    let blocks = bucket_content::blocks(&root.path().join("bucket"));
    assert!(blocks <= 6 * 10, "{blocks}");
    at_rest(&all, root.path(), &before, blocks).await;
    let plans = plans(root.path());
    let twice: Vec<_> = plans.iter().filter(|(_, by)| by.len() != 1).collect();
    assert!(plans.len() >= 6 && twice.is_empty(), "{twice:?}");
    let by: BTreeSet<&String> = plans.values().flatten().collect();
    assert!(by.len() >= 2, "one did it all: {plans:?}");
    drop(nodes);
    assert!(block_checker::checked(&root.path().join("bucket")) >= 6, "a made block a group");
}

/// Three processes take the lease from each other, as on the sides of a partition. Each continues to work until it
/// notices.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ../shared"]
async fn compactors_that_all_believe_to_lead_do_no_harm() {
    let root = scratch();
    raw_groups(root.path(), 1, 24);
    let before = bucket_content::read(&root.path().join("bucket")).expect("sound blocks");
    let spec = node("n0", root.path(), "1s");
    let checker = block_checker::watch(&root.path().join("bucket"), root.path(), i64::MAX);
    let mut tools: Vec<std::process::Child> = (0..3)
        .map(|n| {
            Command::new(binary::koios())
                .args(["bucket", "compact", "--once", "--consistency-delay=0s"])
                .arg(format!("--objstore.config-file={}", root.path().join("bucket.yml").display()))
                .arg(format!("--storage.path={}", root.path().join(format!("tool-{n}")).display()))
                .stdout(Stdio::null())
                .spawn()
                .expect("the binary runs")
        })
        .collect();
    let ends: Vec<bool> = tools.iter_mut().map(|t| t.wait().expect("it ends").success()).collect();
    assert!(ends.contains(&true), "the last to take the lease does it all");
    let blocks = bucket_content::blocks(&root.path().join("bucket"));
    assert!(blocks <= 10, "{blocks}");
    let node = spec.start();
    node.ready().await;
    at_rest(&[&node], root.path(), &before, blocks).await;
    drop(node);
    assert!(checker.end() > 0);
}

/// Compacts one group of eight blocks. Its leader crashes or is stopped at `place`, and another node takes over.
async fn goes_on_after(place: &str, stopped: bool) {
    let root = scratch();
    raw_groups(root.path(), 1, 9);
    let before = bucket_content::read(&root.path().join("bucket")).expect("sound blocks");
    let variable = if stopped { failpoint::STOP_VARIABLE } else { failpoint::VARIABLE };
    let node = |name| node(name, root.path(), "1s");
    let first = node("n0");
    let mut leader = first.start_with(&[(variable, format!("{place}:1"))]);
    until(place, TIMEOUT, || {
        let there = leader.log().contains("failpoint");
        async move { if there { Ok(()) } else { Err("not there yet".to_owned()) } }
    })
    .await;
    if !stopped {
        assert!(leader.wait(TIMEOUT).is_some());
    }
    let other = node("n1").start();
    other.ready().await;
    at_rest(&[&other], root.path(), &before, NINE_COMPACTED).await;
    if stopped {
        leader.signal("-CONT");
        leader.ready().await;
        // It may upload the segments that were waiting. The nodes are two clusters, and once they have seen each other's
        // records, they keep an unfinished upload for 48 hours.
        let orphans_max = usize::from(MERGING.contains(&place));
        at_rest_with_orphans(&[&leader, &other], root.path(), &before, NINE_COMPACTED, orphans_max).await;
    }
    drop((leader, other));
    if stopped && MERGING.contains(&place) {
        // A cluster that replaces both is alone again, and must leave nothing behind.
        let last = node("n2").start();
        last.ready().await;
        at_rest(&[&last], root.path(), &before, NINE_COMPACTED).await;
    }
    assert!(block_checker::checked(&root.path().join("bucket")) > 0);
}

/// Number of blocks that compaction leaves of the first nine: four of them fill a range of eight hours.
const NINE_COMPACTED: usize = 6;

/// The places after which a leader may still upload segments.
const MERGING: [&str; 2] = ["compaction begun", "compaction segment uploaded"];

const PLACES: [&str; 8] = [
    "compaction begun",
    "compaction segment uploaded",
    "compaction built",
    "compaction uploaded",
    "compaction decided",
    "compaction described",
    "compaction marked",
    "bucket block removal",
];

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ../shared, a debug build"]
async fn a_leader_that_ends_at_any_step_loses_nothing() {
    for place in PLACES {
        goes_on_after(place, false).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ../shared, a debug build"]
async fn a_leader_that_sleeps_at_any_step_does_no_harm_when_it_wakes() {
    for place in PLACES {
        goes_on_after(place, true).await;
    }
}

/// A leader crashes after the decision that its output counts, but before the output is visible. Then series are
/// deleted. The cleanup finishes that output, and the deleted series must not come back.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ../shared, a debug build"]
async fn a_finished_output_lacks_what_was_deleted_since_it_was_made() {
    const GONE: &str = "demo_cpu_seconds_total";
    let root = scratch();
    raw_groups(root.path(), 1, 9);
    let bucket = root.path().join("bucket");
    let mut left = bucket_content::read(&bucket).expect("sound blocks");
    let all = left.len();
    left.retain(|(series, _), _| !series.contains(GONE));
    assert!(left.len() < all);
    let failpoint = (failpoint::VARIABLE, "compaction decided:1".to_owned());
    let mut leader = node("n0", root.path(), "1s").start_with(&[failpoint]);
    assert!(leader.wait(TIMEOUT).is_some());

    let idle = root.path().join("idle.yml");
    std::fs::write(&idle, "scrape_configs: []\nkoios: {compact: {enabled: false}}\n").expect("a file");
    let store = format!("--objstore.config-file={}", root.path().join("bucket.yml").display());
    let spec = NodeSpec::new("n1", root.path()).config(&idle).arg(store).arg("--web.enable-admin-api");
    let mut deleting = spec.start();
    deleting.ready().await;
    let path = "/api/v1/admin/tsdb/delete_series";
    let done = deleting.api().post_form(path, &format!("match[]={GONE}")).await;
    assert_eq!(done, Ok((204, String::new())));
    // A second running cluster with the same labels would be refused.
    deleting.kill();

    let next = node("n2", root.path(), "1s").start();
    next.ready().await;
    at_rest(&[&next], root.path(), &left, NINE_COMPACTED).await;
    until_equal(true, async || Ok(next.log().contains("finished an interrupted upload"))).await;
}
