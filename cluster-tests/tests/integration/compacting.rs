//! Koios compacts a bucket of two-hour blocks. A node then returns the same results from it as Thanos after its own
//! compactor. A single node compacts its own directory in the same way.

use std::path::{Path, PathBuf};
use std::process::Output;
use std::time::Duration;

use koios_block::meta::ThanosMeta;
use koios_block::{BlockMetaExtras, BlockWriter};
use koios_chunk::encode_xor;
use koios_cluster_tests::block_checker::{self, BucketUser};
use koios_cluster_tests::peers::prometheus;
use koios_cluster_tests::recorded::{cases, copy, differing, on_thanos_bucket};
use koios_cluster_tests::{Api, NodeSpec, binary, scratch, until};
use koios_model::{BlockId, Labels, SampleColumns};
use koios_testing::{require, shared};
use serde_json::Value;

const TIMEOUT: Duration = Duration::from_secs(60);

/// Runs the compaction tool on the bucket below `root`.
fn compact(root: &Path, flags: &[&str]) -> Output {
    let yaml = format!("type: FILESYSTEM\nconfig: {{directory: {}}}\n", root.join("bucket").display());
    let done = std::process::Command::new(binary::koios())
        .args(["bucket", "compact", "--once", &format!("--objstore.config={yaml}")])
        .arg(format!("--storage.path={}", root.join("data").display()))
        .args(flags)
        .output()
        .expect("the binary runs");
    assert!(done.status.success(), "{}", String::from_utf8_lossy(&done.stderr));
    done
}

/// Copies the recorded bucket and starts the block checker for it.
fn raw(root: &Path) -> BucketUser {
    copy(&shared("fixtures/thanos-raw/bucket"), &root.join("bucket"));
    block_checker::watch(&root.join("bucket"), root, i64::MAX)
}

/// Compares the result of every `step`th request with the recorded one.
async fn answers(name: &str, root: &Path, expected: &str, step: usize) {
    let node = on_thanos_bucket(name, root).arg("--query.replica-label=replica").start();
    node.ready().await;
    let all = cases(&shared("fixtures").join(expected));
    assert!(all.len() > 150);
    let mut cases: Vec<Value> = all.into_iter().step_by(step).collect();
    cases
        .iter_mut()
        .filter(|_| name == "deduplicated")
        .for_each(koios_cluster_tests::recorded::count_the_reset);
    let wrong = differing(&node.api(), &cases).await;
    assert!(wrong.is_empty(), "{} of {} differ:\n{}", wrong.len(), cases.len(), wrong.join("\n"));
}

#[tokio::test]
#[ignore = "needs ../shared"]
async fn a_compacted_bucket_answers_as_thanos_did() {
    let root = scratch();
    let checker = raw(root.path());
    let said = String::from_utf8(compact(root.path(), &[]).stdout).unwrap();
    assert!(said.contains("552 blocks before, 34 after"), "{said}");
    answers("plain", root.path(), "thanos-bucket/expected.json.gz", 1).await;
    let again = String::from_utf8(compact(root.path(), &["--dry-run"]).stdout).unwrap();
    assert!(again.contains("0 steps"), "a fixpoint: {again}");
    assert!(checker.end() >= 34);
}

/// Before the source blocks are deleted, their samples are not counted twice, and after that nothing is missing.
/// Debian's tools can read the remaining blocks.
#[tokio::test]
#[ignore = "needs ../shared, promtool, prometheus"]
async fn a_deduplicated_bucket_answers_as_thanos_did() {
    require(&["promtool", "prometheus"]);
    let root = scratch();
    let checker = raw(root.path());
    let flags = ["--deduplication.replica-label=replica", "--deduplication.func=penalty"];
    compact(root.path(), &flags);
    answers("waiting", root.path(), "thanos-raw/expected-dedup.json.gz", 30).await;
    let said = compact(root.path(), &[&flags[..], &["--delete-delay=0s"]].concat());
    let said = String::from_utf8(said.stdout).unwrap();
    assert!(said.contains("0 compactions of 0 blocks") && said.contains(", 17 after, in"), "{said}");
    answers("deduplicated", root.path(), "thanos-raw/expected-dedup.json.gz", 1).await;
    assert!(checker.end() >= 17);
    debians_tools_read_it(root.path()).await;
}

fn blocks(root: &Path) -> Vec<(PathBuf, Value)> {
    let entries =
        std::fs::read_dir(root.join("bucket")).expect("a bucket").map(|e| e.expect("an entry").path());
    let meta = |dir: &PathBuf| std::fs::read(dir.join("meta.json")).ok();
    let of = |dir: PathBuf| Some((meta(&dir).map(|m| serde_json::from_slice(&m).expect("JSON"))?, dir));
    entries.filter_map(of).map(|(meta, dir)| (dir, meta)).collect()
}

async fn debians_tools_read_it(root: &Path) {
    let all = blocks(root);
    assert_eq!(all.len(), 17);
    std::fs::create_dir_all(root.join("bucket/wal")).unwrap();
    for (dir, meta) in &all {
        let id = meta["ulid"].as_str().expect("an id");
        let mut tool = std::process::Command::new("promtool");
        let done =
            tool.args(["tsdb", "analyze"]).arg(root.join("bucket")).arg(id).output().expect("promtool runs");
        assert!(done.status.success(), "{id}: {}", String::from_utf8_lossy(&done.stderr));
        // Debian's Prometheus does not support downsampled chunks.
        if meta["thanos"]["downsample"]["resolution"].as_i64() != Some(0) {
            std::fs::remove_dir_all(dir).expect("its own bucket");
        }
    }
    let config = root.join("prometheus.yml");
    std::fs::write(&config, "scrape_configs: []\n").unwrap();
    let theirs = prometheus(&root.join("bucket"), &config);
    let api = Api::new(([127, 0, 0, 1], theirs.port).into());
    let ask = [("query", "count({__name__=~\"demo_.*\"})"), ("time", "1790300000")];
    let data = until("Prometheus reads the blocks", TIMEOUT, || api.data("/api/v1/query", &ask)).await;
    assert_eq!(data["result"][0]["value"][1], "61");
    theirs.end(TIMEOUT);
}

/// An unreadable block is marked and stays, an incomplete upload is deleted, and the other blocks are compacted.
#[test]
#[ignore = "needs ../shared"]
fn what_is_bad_stops_nothing() {
    let root = scratch();
    let bucket = root.path().join("bucket");
    let source = shared("fixtures/thanos-raw/bucket");
    let mut names: Vec<_> = std::fs::read_dir(&source).unwrap().map(|e| e.unwrap().file_name()).collect();
    names.sort();
    names[..40].iter().for_each(|n| copy(&source.join(n), &bucket.join(n)));
    let bad = bucket.join(&names[5]);
    let mut chunks = std::fs::read(bad.join("chunks/000001")).unwrap();
    let middle = chunks.len() / 2;
    chunks[middle] ^= 0x55;
    std::fs::write(bad.join("chunks/000001"), chunks).unwrap();
    let half = bucket.join("01M81Q5Q9XCZ1RMFJB6H6BW6ZZ");
    std::fs::create_dir_all(half.join("chunks")).unwrap();
    let file = std::fs::File::create(half.join("chunks/000001")).unwrap();
    let old = std::time::SystemTime::UNIX_EPOCH + Duration::from_secs(1_700_000_000);
    file.set_times(std::fs::FileTimes::new().set_modified(old)).unwrap();
    let checker = block_checker::watch(&bucket, root.path(), i64::MAX);
    let said = String::from_utf8(compact(root.path(), &["--delete-delay=0s"]).stdout).unwrap();
    assert!(checker.end() > 0);
    let name = names[5].to_string_lossy();
    assert!(
        said.contains(&format!("skipped {name}")) && said.contains("1 partial uploads removed"),
        "{said}"
    );
    assert!(!half.exists() && bad.join("no-compact-mark.json").exists() && bad.join("meta.json").exists());
    assert!(blocks(root.path()).len() < 20, "{said}");
    let again = String::from_utf8(compact(root.path(), &["--dry-run"]).stdout).unwrap();
    assert!(again.contains("0 steps"), "{again}");

    let expire = ["--delete-delay=0s", "--retention.resolution-raw=2d"];
    let raw = || blocks(root.path()).into_iter().filter(|b| b.1["thanos"]["downsample"]["resolution"] == 0);
    let labels = raw().find(|b| b.0 == bad).unwrap().1["thanos"]["labels"].clone();
    let too_short = Vec::from_iter(raw().filter(|b| b.1["thanos"]["labels"] == labels));
    compact(root.path(), &expire);
    assert_eq!(Vec::from_iter(raw()), too_short, "they can be downsampled once the block is restored");
    std::fs::write(bad.join("no-compact-mark.json"), r#"{"version":1,"reason":"manual"}"#).unwrap();
    compact(root.path(), &expire);
    assert_eq!(raw().count(), 0);
}

const MINUTE_MS: i64 = 60_000;
/// Longest compaction range when a block covers one minute, and length of the blocks written here.
const LONG_MS: i64 = 243 * MINUTE_MS;
const SHORT_MS: i64 = 9 * MINUTE_MS;

/// Writes a block with the series `gauge{n="0"..}`: the value of each is `n`, with four samples per minute.
fn write_short(bucket: &Path, mint: i64) {
    std::fs::create_dir_all(bucket).expect("bucket");
    let mut w = BlockWriter::create(bucket, BlockId::from_parts(mint as u64, 1)).expect("block writer");
    for n in 0..3 {
        let mut columns = SampleColumns::default();
        (mint..mint + SHORT_MS).step_by(15_000).for_each(|t| columns.push(t, f64::from(n)));
        let labels = Labels::from_pairs([("__name__", "gauge"), ("n", &n.to_string())]);
        w.add_series(&labels, &encode_xor(&columns, 120)).expect("series");
    }
    let labels = [("replica".to_owned(), "0".to_owned())].into();
    let thanos = ThanosMeta { labels, source: "koios".into(), ..ThanosMeta::default() };
    let extras = BlockMetaExtras { thanos: Some(thanos), ..BlockMetaExtras::default() };
    w.finish(mint, mint + SHORT_MS, extras).expect("finished block");
}

/// Short blocks are compacted into a long one, which is downsampled to both resolutions. Then the raw samples are
/// deleted, because they are older than their retention.
#[tokio::test]
async fn a_lone_node_downsamples_its_own_blocks() {
    let root = scratch();
    let config = root.path().join("koios.yml");
    let compact =
        "retention_raw: 30m, downsample_5m_min_block_duration: 27m, downsample_1h_min_block_duration: 81m";
    std::fs::write(
        &config,
        format!("scrape_configs: []\nkoios: {{storage: {{block_range: 1m}}, compact: {{{compact}}}}}\n"),
    )
    .unwrap();
    let spec = NodeSpec::new("lone", root.path()).config(&config);
    let now_ms = (koios_cluster_tests::api::now() * 1000.0) as i64;
    let start = (now_ms - 7 * 60 * MINUTE_MS) / LONG_MS * LONG_MS;
    let end = start + LONG_MS;
    // Add one more block, because the newest one is never compacted.
    (start..=end).step_by(SHORT_MS as usize).for_each(|mint| write_short(&spec.dir.join("bucket"), mint));

    let node = spec.start();
    node.ready().await;
    let api = node.api();
    let at = ((end - 1) as f64 / 1000.0).to_string();
    let ask = async |query: &str, resolution: &str| {
        let params = [("query", query), ("time", &at), ("max_source_resolution", resolution)];
        let data = api.data("/api/v1/query", &params).await?;
        let values = data["result"].as_array().into_iter().flatten();
        Ok::<_, String>(values.map(|s| s["value"][1].as_str().unwrap_or("").to_owned()).collect::<Vec<_>>())
    };
    until("raw samples go, and queries for them say so", TIMEOUT, async || {
        let params =
            [("query", "count_over_time(gauge[243m])"), ("time", &at), ("max_source_resolution", "0s")];
        let (_, body) = api.get("/api/v1/query", &params).await?;
        let is_answered = body.matches("\"972\"").count() == 3 && body.contains("downsampled to 5m are left");
        if is_answered { Ok(()) } else { Err(format!("{body}; {:?}", made(root.path()))) }
    })
    .await;
    let resolutions: Vec<i64> = made(root.path()).into_iter().map(|(_, resolution)| resolution).collect();
    assert!(resolutions.contains(&300_000) && resolutions.contains(&3_600_000), "{resolutions:?}");
    for resolution in ["5m", "1h"] {
        assert_eq!(
            ask("max_over_time(gauge[4h])", resolution).await.unwrap(),
            ["0", "1", "2"],
            "{resolution}"
        );
        let sums = ask("sum_over_time(gauge[243m])", resolution).await.unwrap();
        assert_eq!(sums, ["0", "972", "1944"], "972 samples, each once, at {resolution}");
    }
}

/// Length in minutes and resolution of each block of the node.
fn made(root: &Path) -> Vec<(i64, i64)> {
    let of = |meta: &Value| {
        let length = meta["maxTime"].as_i64()? - meta["minTime"].as_i64()?;
        Some((length / MINUTE_MS, meta["thanos"]["downsample"]["resolution"].as_i64()?))
    };
    blocks(&root.join("lone")).iter().filter_map(|(_, meta)| of(meta)).collect()
}
