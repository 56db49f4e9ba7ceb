//! Tests of the `koios bucket` commands on small buckets.

use super::*;
use crate::testing::{id, write_block};
use clap::Parser as _;
use koios_block::BlockMetaExtras;
use koios_block::meta::ThanosMeta;
use koios_model::{Labels, ManualClock};
use serde_json::json;

#[derive(clap::Parser)]
struct Line {
    #[command(subcommand)]
    what: BlocksCommand,
}

fn write(data: &std::path::Path, n: u64, range: std::ops::Range<i64>, sources: &[u64]) -> koios_block::Block {
    let chunks = koios_chunk::encode_floats((0..10).map(|i| (range.start + i, i as f64)), 120);
    let thanos = Some(ThanosMeta::new("sidecar", [("cluster", if n == 3 { "us" } else { "eu" })]));
    let extras =
        BlockMetaExtras { thanos, sources: sources.iter().map(|n| id(*n)).collect(), ..Default::default() };
    write_block(&data.join("bucket"), n, range, extras, &[(Labels::from_pairs([("__name__", "m")]), chunks)])
}

async fn ran(data: &std::path::Path, words: &[&str]) -> (Result<(), String>, String) {
    let path = format!("--storage.path={}", data.display());
    let line = Line::try_parse_from(["bucket"].iter().chain(words).copied().chain([path.as_str()])).unwrap();
    let mut out = Vec::new();
    let clock = ManualClock::at(1_700_000_000_000);
    let done = work(line.what, &*clock, &mut out).await.map_err(|e| e.to_string());
    (done, String::from_utf8(out).unwrap())
}

#[tokio::test]
async fn blocks_are_listed_marked_and_chosen() {
    let dir = tempfile::tempdir().unwrap();
    assert!(ran(dir.path(), &["ls"]).await.0.unwrap_err().contains("--storage.path"), "nothing is begun");
    let missing =
        format!("--objstore.config={{type: FILESYSTEM, config: {{directory: {:?}}}}}", dir.path().join("no"));
    assert!(ran(dir.path(), &["ls", &missing]).await.0.unwrap_err().contains("no such bucket"));
    assert!(!dir.path().join("no").exists());
    write(dir.path(), 1, 7_200_000..14_400_000, &[]);
    write(dir.path(), 2, 0..7_200_000, &[]);
    write(dir.path(), 3, 0..7_200_000, &[]);
    let one = format!("--id={}", id(1));
    let mark = ["mark", "--marker=deletion-mark.json", &one, "--details=too old"];
    ran(dir.path(), &mark).await.0.unwrap();
    assert!(ran(dir.path(), &mark).await.0.unwrap_err().contains("--remove"), "its time stays");
    let file = dir.path().join("bucket").join(id(1).to_string()).join("deletion-mark.json");
    let output: serde_json::Value = serde_json::from_slice(&std::fs::read(&file).unwrap()).unwrap();
    let want =
        json!({"id": id(1).to_string(), "version": 1, "details": "too old", "deletion_time": 1_700_000_000});
    assert_eq!(output, want);

    let (_, listed) = ran(dir.path(), &["ls"]).await;
    let lines: Vec<&str> = listed.lines().collect();
    assert_eq!(lines.len(), 4, "{listed}");
    let words: Vec<&str> = lines[1].split_whitespace().collect();
    let first = id(1).to_string();
    assert_eq!(words[..2], [first.as_str(), "1970-01-01T02:00:00.000Z"]);
    assert_eq!(words[3..9], ["2h", "1", "0s", "1", "10", "1"]);
    assert_eq!(words[10..], ["sidecar", "cluster=eu", "deletion-mark.json"]);
    let (_, json) = ran(dir.path(), &["ls", "--output=json"]).await;
    assert_eq!(BlockMeta::parse(json.lines().next().unwrap().as_bytes()).unwrap().ulid, id(1));
    let (_, csv) = ran(dir.path(), &["inspect", "--output=csv", "-l", "cluster=\"eu\""]).await;
    let ids: Vec<&str> = csv.lines().skip(1).map(|l| l.split(',').next().unwrap()).collect();
    assert_eq!(ids, [id(2).to_string(), first], "by time, of one cluster");
    assert!(ran(dir.path(), &["inspect", "--sort-by=x"]).await.0.unwrap_err().contains("COMP-LEVEL"));

    ran(dir.path(), &["mark", "--marker=deletion-mark.json", &one, "--remove"]).await.0.unwrap();
    assert!(!file.exists());
    let missing = format!("--id={}", id(9));
    let gone = ran(dir.path(), &["mark", "--marker=no-compact-mark.json", &missing, "--details=x"]).await.0;
    assert!(gone.unwrap_err().contains("does not exist"), "no mark without a block");
}

#[tokio::test]
async fn what_is_wrong_is_named() {
    let dir = tempfile::tempdir().unwrap();
    write(dir.path(), 1, 0..7_200_000, &[]);
    write(dir.path(), 2, 7_200_000..14_400_000, &[]);
    write(dir.path(), 3, 0..14_400_000, &[]);
    write(dir.path(), 4, 0..14_400_000, &[1, 2]);
    let (done, output) = ran(dir.path(), &["verify"]).await;
    assert_eq!(
        (done, output.as_str()),
        (Ok(()), "4 blocks verified, no issues\n"),
        "a block and its sources"
    );
    write(dir.path(), 5, 0..14_400_000, &[1, 2]);
    write(dir.path(), 6, 7_000_000..7_200_000, &[]);
    let chunks = dir.path().join("bucket").join(id(2).to_string()).join("chunks/000001");
    let mut bytes = std::fs::read(&chunks).unwrap();
    let end = bytes.len();
    bytes[end - 6] ^= 0x20;
    std::fs::write(&chunks, bytes).unwrap();
    let (done, output) = ran(dir.path(), &["verify"]).await;
    assert!(done.unwrap_err().contains("issues in 6 blocks"), "{output}");
    for words in [
        format!("damaged {}: ", id(2)),
        format!("duplicated-compaction {} {}", id(4), id(5)),
        format!("overlapped-blocks {} {}", id(1), id(6)),
    ] {
        assert!(output.contains(&words), "want {words:?} in:\n{output}");
    }
    assert!(!output.contains(&id(3).to_string()), "other labels are another group: {output}");
    let (done, output) = ran(dir.path(), &["verify", &format!("--id={}", id(3))]).await;
    assert_eq!((done, output.as_str()), (Ok(()), "1 blocks verified, no issues\n"));
}

#[tokio::test]
async fn parts_of_a_split_block_are_no_duplicates() {
    let dir = tempfile::tempdir().unwrap();
    for (n, part) in [(4, 0), (5, 1), (6, 1)] {
        let block = write(dir.path(), n, 0..7_200_000, &[1, 2]);
        let mut meta = block.meta().clone();
        meta.set_part(part, 2);
        meta.write(block.dir()).unwrap();
    }
    let (_, output) = ran(dir.path(), &["verify"]).await;
    assert_eq!(
        output,
        format!("duplicated-compaction {} {}: compacted from the same source blocks\n", id(5), id(6))
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn parts_of_compaction_are_shown_before_they_are_done() {
    let dir = tempfile::tempdir().unwrap();
    write(dir.path(), 1, 0..7_200_000, &[]);
    write(dir.path(), 2, 7_200_000..14_400_000, &[]);
    write(dir.path(), 4, 0..14_400_000, &[1, 2]);
    let there = |n| dir.path().join("bucket").join(id(n).to_string()).exists();
    let held = format!("--id={}", id(1));
    ran(dir.path(), &["protect", &held, "--details=for the auditors"]).await.0.unwrap();
    let missing = format!("--id={}", id(9));
    assert!(ran(dir.path(), &["protect", &missing, "--details=x"]).await.0.unwrap_err().contains("no block"));

    let (done, output) = ran(dir.path(), &["cleanup", "--delete-delay=0s"]).await;
    assert!(
        done.is_ok() && output.contains("mark for deletion") && output.contains("--no-dry-run"),
        "{output}"
    );
    let (done, output) = ran(dir.path(), &["cleanup", "--delete-delay=0s", "--no-dry-run"]).await;
    assert!(done.is_ok() && output.contains("2 marked for deletion, 1 deleted"), "{done:?} {output}");
    assert!(there(1) && !there(2) && there(4), "one is held");
    ran(dir.path(), &["protect", &held, "--remove"]).await.0.unwrap();
    ran(dir.path(), &["cleanup", "--delete-delay=0s", "--no-dry-run"]).await.0.unwrap();
    assert!(!there(1) && there(4));

    let delete = ["rewrite", "--match={__name__=\"m\",cluster=\"eu\"}", "--max-time=0.007"];
    let (done, output) = ran(dir.path(), &delete).await;
    assert!(
        done.is_ok() && output.starts_with("series with samples to delete: 1") && there(4),
        "{done:?} {output}"
    );
    let (done, output) =
        ran(dir.path(), &[&delete[..], &["--no-dry-run", "--delete-delay=0s"]].concat()).await;
    assert!(
        done.is_ok() && output.contains("1 compactions of 1 blocks, 2 samples") && !there(4),
        "{done:?} {output}"
    );
    let (done, output) = ran(dir.path(), &["downsample", "--no-dry-run"]).await;
    assert!(done.is_ok() && output.contains("0 blocks downsampled"), "{done:?} {output}");
}

#[tokio::test(flavor = "multi_thread")]
async fn chosen_blocks_are_copied_uploaded_and_expired() {
    let (dir, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    (1..=3).for_each(|n| drop(write(dir.path(), n, 0..7_200_000, &[])));
    std::fs::create_dir(other.path().join("bucket")).unwrap();
    let ids = async |data: &std::path::Path, flag: &str| ran(data, &["ls", "--output=ids", flag]).await.1;
    let to = format!(
        "--objstore-to.config={{type: FILESYSTEM, config: {{directory: {:?}}}}}",
        other.path().join("bucket")
    );
    let replicate = ["replicate", &to, "--single-run", "--matcher=cluster=\"us\""];
    assert!(ran(dir.path(), &replicate).await.1.ends_with("1 block copied, 0 were there\n"));
    assert_eq!(ran(dir.path(), &replicate).await.1, "0 blocks copied, 1 was there\n");
    assert_eq!(ids(other.path(), "--exclude-delete").await, format!("{}\n", id(3)));

    let path = format!("--path={}", dir.path().join("bucket").display());
    let (done, output) = ran(other.path(), &["upload-blocks", &path, "--label=cluster=\"new\""]).await;
    assert!(done.is_ok() && output.ends_with("2 blocks uploaded\n"), "{done:?} {output}");
    let new = "--selector.relabel-config=[{action: keep, source_labels: [cluster], regex: new}]";
    assert_eq!(ids(other.path(), new).await, format!("{}\n{}\n", id(1), id(2)));
    assert_eq!(ran(other.path(), &["verify", &format!("--id={}", id(1))]).await.0, Ok(()));

    ran(other.path(), &["retention", "--retention.resolution-raw=1d", new, "--no-dry-run"]).await.0.unwrap();
    assert_eq!(ids(other.path(), "--exclude-delete").await, format!("{}\n", id(3)));
}

#[tokio::test(flavor = "multi_thread")]
async fn sound_blocks_are_copied_beside_damaged_ones_and_the_command_fails() {
    let (dir, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    (1..=3).for_each(|n| drop(write(dir.path(), n, 0..7_200_000, &[])));
    for (n, file) in [(1, "index"), (2, "meta.json")] {
        std::fs::write(dir.path().join(format!("bucket/{}/{file}", id(n))), "{").unwrap();
    }
    let to = format!("--objstore-to.config={{type: FILESYSTEM, config: {{directory: {:?}}}}}", other.path());
    let (done, output) = ran(dir.path(), &["replicate", &to, "--single-run"]).await;
    assert_eq!(
        (done, output),
        (Err("1 block copied, but 2 skipped".to_owned()), format!("uploaded {}\n", id(3)))
    );
}
