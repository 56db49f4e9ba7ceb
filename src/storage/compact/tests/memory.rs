//! Memory of a merge, files that it has mapped and all, does not grow with its sources, and that of many stays in one budget.
//!
//! Merges run in a process of their own, this test started again, whose high-water mark the kernel keeps (`VmHWM`, proc(5)).

#[path = "integration/common/mod.rs"]
mod common;

use std::path::Path;
use std::process::Command;

use common::{id, labels, open_all};
use koios_block::{BlockMetaExtras, BlockWriter, list_blocks};
use koios_chunk::{Chunk, encode_floats};
use koios_compact::disk_usage::dir_bytes;
use koios_compact::estimate::{SourceStats, estimate_merge};
use koios_compact::merge_budget::MergeBudget;
use koios_compact::{MergeOptions, merge_blocks};

const MIB: u64 = 1 << 20;
const SOURCES: &str = "KOIOS_TEST_MERGE_SOURCES";
const CHUNKS: i64 = 20;

/// A run of chunks of about a kilobyte.
fn chunks(from: i64, count: i64) -> Vec<Chunk> {
    let noise = |n: i64| f64::from_bits((n as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 2);
    encode_floats((0..count * 120).map(|n| (from + n * 1000, noise(n))), 120)
}

fn write(dir: &Path, n: u64, series: usize, chunks: &[Chunk]) {
    let mut w = BlockWriter::create(dir, id(n)).unwrap();
    (0..series).for_each(|i| w.add_series(&labels(&format!("m{i:06}")), chunks).unwrap());
    let (first, last) = (&chunks[0], &chunks[chunks.len() - 1]);
    w.finish(first.min_time, last.max_time + 1, BlockMetaExtras::default()).unwrap();
}

/// Eight blocks one after the other and one that overlaps the first; what the rest of the test `name` takes at most that is done
/// with them, and their bytes.
fn measured(name: &str, series: usize) -> (u64, u64) {
    let dir = tempfile::tempdir().unwrap();
    for n in 0..8 {
        write(dir.path(), n, series, &chunks(n as i64 * CHUNKS * 120_000, CHUNKS));
    }
    write(dir.path(), 8, series, &chunks(500, 1));
    let bytes = dir_bytes(dir.path());
    let mut again = Command::new(std::env::current_exe().unwrap());
    let output = again.args(["--exact", name, "--nocapture"]).env(SOURCES, dir.path()).output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(output.status.success(), "{text}");
    let peak = text.lines().find_map(|l| l.strip_prefix("VmHWM:")).unwrap();
    (peak.trim().trim_end_matches(" kB").parse::<u64>().unwrap() * 1024, bytes)
}

/// Merges all blocks of a directory into one, `out` of another.
fn merge(dir: &Path, into: &Path, out: u64) {
    let sources = open_all(dir);
    let made = merge_blocks(&sources, &MergeOptions::new(into, id(out), &|| false)).unwrap();
    assert_eq!(made[0].stats.num_series, sources[0].meta().stats.num_series);
}

/// Says what this process took, in lines of their own whatever the test harness wrote before.
fn show() {
    println!("\n{}", std::fs::read_to_string("/proc/self/status").unwrap());
}

#[test]
fn memory_does_not_grow_with_the_sources() {
    if let Some(dir) = std::env::var_os(SOURCES) {
        let into = tempfile::tempdir().unwrap();
        merge(Path::new(&dir), into.path(), 100);
        return show();
    }
    let name = "memory_does_not_grow_with_the_sources";
    let (small, few) = measured(name, 200);
    let (large, many) = measured(name, 1600);
    assert!(many > few + 150 * MIB, "{few} and {many} bytes");
    assert!(large < small + 24 * MIB, "{small} bytes for {few}, {large} for {many}");
}

/// The groups have the same blocks, each its own view of them and its own output.
#[test]
fn twenty_groups_in_parallel_stay_within_one_budget() {
    const BUDGET: u64 = 128 * MIB;
    let Some(dir) = std::env::var_os(SOURCES) else {
        let (peak, _) = measured("twenty_groups_in_parallel_stay_within_one_budget", 100);
        assert!(peak <= BUDGET, "{peak} bytes of {BUDGET}");
        return;
    };
    let (dir, into) = (Path::new(&dir), tempfile::tempdir().unwrap());
    let sources = Vec::from_iter(open_all(dir).iter().map(SourceStats::from_block));
    let needed = estimate_merge(&sources).memory_bytes;
    assert!((BUDGET / 8..BUDGET / 2).contains(&needed), "several at a time, not all: {needed}");
    let budget = MergeBudget::new(BUDGET, 20);
    std::thread::scope(|scope| {
        for n in 0..20 {
            let (budget, into) = (&budget, into.path());
            scope.spawn(move || {
                let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
                let _permit = runtime.block_on(budget.acquire(needed));
                merge(dir, into, 100 + n);
            });
        }
    });
    assert_eq!(list_blocks(into.path()).unwrap().len(), 20);
    show();
}
