//! A file that a node may not read or change costs only what needs it, and `/cluster` says so.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use koios_cluster_tests::api::now;
use koios_cluster_tests::peers::prometheus_at;
use koios_cluster_tests::push::{Push, ms, named};
use koios_cluster_tests::test_blocks::{serving, write_block_of};
use koios_cluster_tests::wait::until_equal;
use koios_cluster_tests::{Node, NodeSpec, bucket_content, free_ports, scratch};
use koios_model::{BlockId, Labels, SampleColumns};
use rustix::thread::{CapabilitySet, remove_capability_from_bounding_set};

use crate::cluster_settings::write_history;
use crate::hanging_disk::health_says;

const HOUR_MS: i64 = 3_600_000;
const FAILING: &str = "compaction keeps failing";

/// Starts a node to which the modes of files apply, also if the test runs as root.
fn start(spec: NodeSpec) -> Node {
    let started = std::thread::spawn(|| {
        for capability in [CapabilitySet::DAC_OVERRIDE, CapabilitySet::DAC_READ_SEARCH] {
            // Other users do not have them.
            let _ = remove_capability_from_bounding_set(capability);
        }
        spec.without_block_checks().start()
    });
    started.join().unwrap()
}

fn set_mode(path: &Path, mode: u32) {
    fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
}

/// Writes two blocks of a group that overlap, so that they are merged at once.
fn write_pair(bucket: &Path, group: i64, hours_ago: i64) -> [PathBuf; 2] {
    let hour = ms() / HOUR_MS - hours_ago;
    [0, 1].map(|n| {
        let (start, mut samples) = (hour * HOUR_MS + 2 * group + n, SampleColumns::default());
        samples.push(start, 7.0);
        let series = [(Labels::from_pairs([("__name__", "orders")]), samples)];
        write_block_of(bucket, (start, start + 1000), ("sidecar", &[("g", &group.to_string())]), series);
        bucket.join(BlockId::from_parts(start as u64, 42).to_string())
    })
}

fn compacting(root: &Path, bucket: &Path, lease: &str) -> Node {
    let compact =
        format!("include_thanos_blocks: true, lease: {lease}, consistency_delay: 0s, delete_delay: 0s");
    start(serving(root, bucket, &format!("compact: {{{compact}}}")))
}

async fn are_deleted(blocks: &[PathBuf]) {
    until_equal(None, async || Ok(blocks.iter().find(|block| block.exists()))).await;
}

#[tokio::test]
async fn compaction_goes_on_beside_blocks_that_cannot_be_read_or_marked() {
    let dir = scratch();
    let bucket = dir.path().join("bucket");
    let [unread, unmarked, sound] = [3000, 2000, 1000].map(|hours| write_pair(&bucket, 0, hours));
    let of_other_group = write_pair(&bucket, 1, 1000);
    set_mode(&unread[0].join("index"), 0);
    set_mode(&unmarked[0], 0o555);
    let node = compacting(dir.path(), &bucket, "2s");
    are_deleted(&[&sound, &of_other_group, &unmarked[1..]].concat()).await;
    health_says(&node, FAILING, true).await;
    assert!(unread.iter().all(|block| block.exists() && !block.join("no-compact-mark.json").exists()));
    set_mode(&unread[0].join("index"), 0o644);
    set_mode(&unmarked[0], 0o755);
    are_deleted(&[unread, unmarked].concat()).await;
    health_says(&node, FAILING, false).await;
    until_equal(8.0, async || node.api().number("sum(count_over_time(orders[1y]))", now()).await).await;
}

#[tokio::test]
async fn a_round_is_not_limited_to_one_group() {
    let dir = scratch();
    let bucket = dir.path().join("bucket");
    let blocks = Vec::from_iter((0..40).flat_map(|group| write_pair(&bucket, group, 10)));
    let _node = compacting(dir.path(), &bucket, "5s");
    are_deleted(&blocks).await;
}

#[tokio::test]
async fn a_bucket_is_used_beside_folders_and_marks_that_cannot_be_read() {
    let dir = scratch();
    let bucket = dir.path().join("bucket");
    let [closed, marked, sound] = [3000, 2000, 1000].map(|hours| write_pair(&bucket, 0, hours));
    let denied = [marked[0].join("deletion-mark.json"), bucket.join("lost+found"), closed[0].clone()];
    fs::write(&denied[0], "{}").unwrap();
    fs::create_dir(&denied[1]).unwrap();
    denied.iter().for_each(|path| set_mode(path, 0));
    let node = compacting(dir.path(), &bucket, "2s");
    are_deleted(&sound).await;
    let count =
        async |range| node.api().number(&format!("sum(count_over_time(orders[{range}]))"), now()).await;
    until_equal(4.0, async || count("2500h").await).await;
    assert!(count("1y").await.is_err_and(|why| why.contains("Permission denied")));
    health_says(&node, "Permission denied", true).await;
    denied.iter().for_each(|path| set_mode(path, 0o755));
    until_equal(6.0, async || count("1y").await).await;
}

#[tokio::test]
async fn retention_goes_on_beside_a_block_that_cannot_be_deleted() {
    let dir = scratch();
    let config = dir.path().join("koios.yml");
    fs::write(&config, "koios: {storage: {block_range: 4s}}").unwrap();
    let spec = NodeSpec::new("n", dir.path()).config(&config).arg("--query.timeout=1s");
    write_history(&spec, &[3000, 2000, 5]);
    let blocks = Vec::from_iter(
        koios_block::list_blocks(&spec.dir.join("bucket")).unwrap().into_iter().map(|b| b.path),
    );
    set_mode(&blocks[0].join("chunks"), 0o555);
    let node = start(spec);
    are_deleted(&blocks[..2]).await;
    health_says(&node, FAILING, true).await;
    let rest = blocks[0].with_extension("tmp-for-deletion");
    set_mode(&rest.join("chunks"), 0o755);
    are_deleted(&[rest]).await;
    health_says(&node, FAILING, false).await;
}

#[tokio::test]
async fn a_wal_that_is_not_archived_and_a_block_that_is_not_imported_are_reported() {
    let dir = scratch();
    let (bucket, archive) = (dir.path().join("bucket"), dir.path().join("bucket/_koios/wal"));
    fs::create_dir_all(&archive).unwrap();
    set_mode(&archive, 0o555);
    let node = start(serving(dir.path(), &bucket, "storage: {wal_archive_interval: 500ms}"));
    node.ready().await;
    assert_eq!(Push::v1(vec![named("m", &[(ms(), 1.0)])]).to(node.spec.http()).await.unwrap().status, 204);
    health_says(&node, "is not archived", true).await;
    set_mode(&archive, 0o755);
    health_says(&node, "is not archived", false).await;

    let [block, _] = write_pair(&dir.path().join("made"), 0, 10);
    set_mode(&block.join("index"), 0);
    fs::rename(&block, node.spec.dir.join(block.file_name().unwrap())).unwrap();
    health_says(&node, "is not imported", true).await;
}

#[tokio::test]
#[ignore = "needs prometheus"]
async fn a_sidecar_reports_and_keeps_the_blocks_that_it_cannot_read() {
    koios_testing::require(&["prometheus"]);
    let dir = scratch();
    let (at, [port]) = (|name: &str| dir.path().join(name), free_ports());
    fs::write(at("prometheus.yml"), "global: {external_labels: {g: '0'}}").unwrap();
    let _prometheus = prometheus_at(port, &at("empty"), &at("prometheus.yml"), &[]);
    let [linked, _] = write_pair(&at("data/thanos/upload"), 0, 20);
    let [first, second] = write_pair(&at("data"), 0, 10);
    // The last one of a round is reported.
    let denied = [second.join("meta.json"), first.join("index"), linked.join("index")];
    denied.iter().for_each(|file| set_mode(file, 0));
    let spec = NodeSpec::new("sidecar", dir.path())
        .in_place_of("sidecar")
        .arg(format!("--prometheus.url=http://127.0.0.1:{port}"))
        .arg(crate::thanos_components::bucket_flag(&at("bucket")))
        .arg("--tsdb.path=data");
    let node = start(spec);
    for (block, file) in [second, first, linked].iter().zip(&denied) {
        health_says(&node, &format!("not uploaded: block {}", block.file_name().unwrap().display()), true)
            .await;
        set_mode(file, 0o644);
    }
    health_says(&node, "not uploaded", false).await;
    assert_eq!(bucket_content::blocks(&at("bucket")), 4);
}

#[tokio::test]
async fn snapshots_and_hand_overs_do_not_succeed_without_a_denied_block() {
    let dir = scratch();
    let spec = NodeSpec::new("a", dir.path()).arg("--web.enable-admin-api");
    write_history(&spec, &[5]);
    let block = koios_block::list_blocks(&spec.dir.join("bucket")).unwrap().remove(0);
    set_mode(&block.path.join("meta.json"), 0);
    let (mut a, _b) = (start(spec.clone()), start(NodeSpec::new("b", dir.path()).join(&spec)));
    until_equal((), async || a.api().all_ready(2).await).await;
    let (status, body) = a.api().post_form("/api/v1/admin/tsdb/snapshot", "").await.unwrap();
    assert!(status >= 500 && body.contains(&block.id.to_string()), "{status} {body}");
    a.terminate();
    a.wait(std::time::Duration::from_secs(120)).expect("the node stops");
    assert!(a.log().contains(&format!("no other node has 1 block: {}", block.id)), "{}", a.log());
}

#[tokio::test]
async fn work_in_the_background_that_keeps_failing_is_reported() {
    let dir = scratch();
    let (bucket, stored) = (dir.path().join("bucket"), dir.path().join("bucket/_koios/stored"));
    fs::create_dir_all(&stored).unwrap();
    set_mode(&stored, 0);
    let node = start(serving(dir.path(), &bucket, "storage: {wal_archive: never}"));
    health_says(&node, "cannot synchronize with the bucket", true).await;
    set_mode(&stored, 0o755);
    health_says(&node, "healthy", true).await;
}
