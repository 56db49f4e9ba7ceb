//! What is shown of blocks, beside what promtool shows of the same ones.

use std::collections::BTreeSet;
use std::process::Command;

use clap::Parser as _;
use koios_block::BlockMetaExtras;
use koios_block::meta::ThanosMeta;
use koios_chunk::{ChunkPacker, IntHistogram, StoredValue, encode_floats, pack_buckets};
use koios_compact::{MergeOptions, delete_from_block, merge_blocks};
use koios_model::Labels;

use super::*;
use crate::testing::{id, write_block};

#[derive(clap::Parser)]
struct Line {
    #[command(subcommand)]
    what: TsdbCommand,
}

fn run(args: &[&str]) -> ToolResult<String> {
    let mut out = Vec::new();
    show(Line::parse_from(["tsdb"].iter().chain(args)).what, &mut out)
        .map(|()| String::from_utf8(out).unwrap())
}

fn koios(args: &[&str], dir: &Path) -> String {
    run(&[args, &[dir.to_str().unwrap()]].concat()).unwrap()
}

fn promtool(args: &[&str], dir: &Path) -> String {
    koios_testing::require(&["promtool"]);
    // It wants a log, if an empty one.
    std::fs::create_dir_all(dir.join("wal")).unwrap();
    let out = Command::new("promtool").arg("tsdb").args(args).arg(dir).output().unwrap();
    assert!(out.status.success(), "{}", String::from_utf8_lossy(&out.stderr));
    String::from_utf8(out.stdout).unwrap()
}

/// Says the first line that differs, not both texts.
fn same(own: &str, theirs: &str) {
    for (n, (a, b)) in own.lines().zip(theirs.lines()).enumerate() {
        assert_eq!(a, b, "line {n}");
    }
    assert_eq!(own.lines().count(), theirs.lines().count());
}

const NUMBERS: [f64; 12] =
    [0.0, 1.0, -2.5, 123_456.0, 1_234_567.0, 1e21, 1e-5, 0.000_123, f64::INFINITY, f64::NAN, 0.1, 1e300];

const ONE_RANGE: [&str; 4] = ["dump", "--min-time=3600000", "--max-time=7300000", "--match={text=\"a\"}"];

/// Two blocks one after the other and one that overlaps both at other instants, labels that need quoting among them.
fn blocks() -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    for (n, from) in [(1, 0), (2, 7_200_000), (3, 3_600_001)] {
        let series = [(0, "a"), (1, "b \"q\" \\ ü\n"), (2, "c")].map(|(i, text)| {
            let sample =
                |k: i64| (from + k * 15_000 * (i + 1) / 2 + 7, NUMBERS[(k + i) as usize % NUMBERS.len()]);
            (
                Labels::from_pairs([("__name__", "m"), ("text", text)]),
                encode_floats((0..240).map(sample), 120),
            )
        });
        write_block(dir.path(), n, from..from + 7_200_000, BlockMetaExtras::default(), &series);
    }
    dir
}

#[test]
#[ignore = "needs promtool"]
fn dump_list_and_analyze_say_what_promtool_says() {
    let dir = blocks();
    for args in [&["dump"][..], &ONE_RANGE, &["list"], &["list", "-r"]] {
        same(&koios(args, dir.path()), &promtool(args, dir.path()));
    }
    // Ties come in any order there; newer versions say "Total Series".
    let [own, theirs] = [koios, promtool].map(|program| {
        let text = program(&["analyze", "--extended"], dir.path());
        BTreeSet::from_iter(text.lines().map(|l| l.replace("Total Series", "Series").trim_end().to_owned()))
    });
    assert_eq!(own, theirs);
}

#[test]
#[ignore = "needs promtool"]
fn promtool_makes_the_same_blocks_of_an_openmetrics_dump() {
    let (dir, again) = (blocks(), tempfile::tempdir().unwrap());
    let series =
        [&[("__name__", "a")][..], &[("__name__", "b"), ("x", "\t\u{a0}"), ("y", "} 1 2 #")]].map(|pairs| {
            (Labels::from_pairs(pairs.iter().copied()), encode_floats((1000..1100).map(|t| (t, 1.0)), 120))
        });
    write_block(dir.path(), 4, 0..2000, BlockMetaExtras::default(), &series);
    let file = dir.path().join("dump.om");
    std::fs::write(&file, koios(&["dump", "--format=openmetrics"], dir.path())).unwrap();
    promtool(&["create-blocks-from", "openmetrics", file.to_str().unwrap()], again.path());
    same(&koios(&["dump"], again.path()), &koios(&["dump"], dir.path()));
}

#[test]
fn a_dump_has_each_selected_sample_once() {
    let dir = blocks();
    let (own, part) = (koios(&["dump"], dir.path()), koios(&ONE_RANGE, dir.path()));
    assert_eq!(own.lines().count(), own.lines().collect::<BTreeSet<_>>().len(), "each sample once");
    assert!(!part.is_empty() && part.lines().all(|l| own.contains(l)));
    let both = koios(&["dump", "--match={text=\"a\"}", "--match=m{text=\"a\"}"], dir.path());
    assert_eq!(both.lines().count(), own.lines().filter(|l| l.contains("\"a\"")).count());
}

/// Merges blocks and demands that a program finds the same samples as in the sources.
fn merge_keeps_the_samples(program: fn(&[&str], &Path) -> String) {
    let (dir, into) = (blocks(), tempfile::tempdir().unwrap());
    let merge = MergeOptions::new(into.path(), id(9), &|| false);
    assert_eq!(merge_blocks(&open(dir.path()).unwrap(), &merge).unwrap().len(), 1);
    same(&program(&["dump"], into.path()), &program(&["dump"], dir.path()));
}

#[test]
fn a_merged_block_has_the_dump_of_its_sources() {
    merge_keeps_the_samples(koios);
}

#[test]
#[ignore = "needs promtool"]
fn promtool_reads_a_merged_block() {
    merge_keeps_the_samples(promtool);
}

/// Writes a block with 50 floats and three histograms into the bucket of a node.
fn mixed_block(data: &Path, n: u64, cluster: &str) -> Block {
    let mut histograms = ChunkPacker::new(120);
    for count in 1..=3 {
        let (positive_spans, positive) = pack_buckets([(0, count)]);
        let h =
            IntHistogram { count: count as u64, sum: 0.5, positive_spans, positive, ..Default::default() };
        histograms.push((count - 1) * 1000, &StoredValue::Histogram(h));
    }
    let series =
        [("f", encode_floats((0..50).map(|t| (t * 1000, t as f64)), 120)), ("h", histograms.finish())];
    let series =
        series.map(|(name, chunks)| (Labels::from_pairs([("__name__", name), ("job", "x")]), chunks));
    let thanos = Some(ThanosMeta::new("test", [("cluster", cluster)]));
    write_block(
        &data.join("bucket"),
        n,
        0..100_000,
        BlockMetaExtras { thanos, ..Default::default() },
        &series,
    )
}

#[test]
fn deletions_histograms_producers_and_damage() {
    let dir = tempfile::tempdir().unwrap();
    let block = mixed_block(dir.path(), 1, "c");
    delete_from_block(&block, &[vec![Matcher::equal("__name__", "f")]], 5000, i64::MAX).unwrap();
    let text = koios(&["dump"], dir.path());
    assert_eq!(text.lines().count(), 5 + 3);
    assert!(text.contains("{__name__=\"h\", job=\"x\"} {count:1, sum:0.5, (0.5,1]:1} 0\n"), "{text}");
    let text = koios(&["dump", "--format=openmetrics"], dir.path());
    assert!(text.starts_with("f{job=\"x\"} 0 0.000\nf{job=\"x\"} 1 1.000\n"), "{text}");
    assert!(text.ends_with("f{job=\"x\"} 4 4.000\n# EOF\n"), "floats only: {text}");

    let second = mixed_block(dir.path(), 2, "d");
    let text = koios(&["dump"], dir.path());
    assert!(
        text.contains("{__name__=\"f\", cluster=\"c\", job=\"x\"} 0 0\n") && text.contains("cluster=\"d\"")
    );
    std::fs::write(second.dir().join("index"), b"short").unwrap();
    assert_eq!(Vec::from_iter(open(dir.path()).unwrap().iter().map(|block| block.meta().ulid)), [id(1)]);
}

#[test]
fn flags_reach_the_blocks() {
    let dir = tempfile::tempdir().unwrap();
    mixed_block(dir.path(), 7, "c");
    let lines = |args: &[&str]| koios(args, dir.path()).lines().count();
    assert_eq!([lines(&["ls"]), lines(&["list", "-r"]), lines(&["dump"])], [2, 2, 53]);
    let few = ["dump", "--min-time=2000", "--max-time=3000", "--match=f", "--format=openmetrics"];
    assert_eq!(koios(&few, dir.path()), "f{job=\"x\"} 2 2.000\nf{job=\"x\"} 3 3.000\n# EOF\n");
    let analysis = koios(&["analyze", "--limit=1", "--extended", "--match=h"], dir.path());
    for want in ["Total Series: 2\nMatched Series: 1\n", "(total label pairs): 2\n", "100% is 120"] {
        assert!(analysis.contains(want), "{analysis}");
    }
    let db = dir.path().to_str().unwrap();
    assert!(run(&["analyze", db, &id(7).to_string()]).is_ok());
    for (args, want) in [
        (&["analyze", db, "01M83HF9580C2THH5FQ3YMEJWH"][..], "koios tsdb ls"),
        (&["dump", "--match={job=", db], "--match {job="),
        (&["ls", "/nowhere/at/all"], "list /nowhere"),
    ] {
        let why = run(args).unwrap_err().to_string();
        assert!(why.contains(want), "{why}");
    }
}
