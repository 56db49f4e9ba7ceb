//! Time and memory of merging, deduplicating and downsampling blocks.
//!
//! `cargo bench -p koios-compact --bench merge [-- SET [SERIES]]`, where SET is
//! - `small` (when not given): three blocks of two hours one after the other, chunks copied, and the same with a fourth
//!   that overlaps all of them;
//! - `day`: twelve blocks of two hours, 20,000 series, a sample every 15 s (115 million), merged into one, which is then
//!   downsampled;
//! - `replicas`: six hours of two replicas made one, which were scraped at different times, and at the same times;
//! - `million`: eight blocks that overlap, of 1,000,000 series.
//!
//! Ten labels a series. CPU is this process', user and system, of the cheapest of `KOIOS_BENCH_RUNS` (3) runs; memory is the
//! most that was resident, mapped files and all; bytes are those of the sources, and of what was made of them.
//! `KOIOS_BENCH_KEEP=DIR` leaves the sources there for the next time; `KOIOS_BENCH_ONLY=NAME` runs that line alone. Where
//! Prometheus is installed it merges the same blocks (`peer`), which begins within a minute.

mod peer;

use std::path::{Path, PathBuf};
use std::process::Command;

use koios_block::{Block, BlockMeta, BlockMetaExtras, BlockWriter, remove_block};
use koios_chunk::encode_xor;
use koios_compact::downsample::{FIVE_MINUTES, HOUR as ONE_HOUR};
use koios_compact::{CompactError, DedupMode, MergeOptions, downsample_block, merge_blocks};
use koios_model::{BlockId, Labels, SampleColumns, SystemClock};
use rustix::time::{ClockId, clock_gettime};

const HOUR: i64 = 3_600_000;

fn labels(i: usize) -> Labels {
    let own: Vec<(String, String)> =
        (0..9).map(|k| (format!("label_{k}"), format!("value-{}", i % (7 << k)))).collect();
    let pairs = own.iter().map(|(n, v)| (n.as_str(), v.as_str()));
    let number = format!("metric_{i:08}");
    Labels::from_pairs(pairs.chain([("__name__", number.as_str())]))
}

fn id(n: u64) -> BlockId {
    BlockId::from_parts(n, 0)
}

/// Writes a block, unless an earlier run left it.
fn write(dir: &Path, n: u64, series: usize, (from, to): (i64, i64), (offset, step): (i64, i64)) {
    if dir.join(id(n).to_string()).exists() {
        return;
    }
    let mut w = BlockWriter::create(dir, id(n)).expect("a block");
    let mut c = SampleColumns::default();
    for i in 0..series {
        c.clear();
        let value = |t: i64| ((t / step * (i as i64 % 13)) % 100_000) as f64 / 8.0;
        (from..to).step_by(step as usize).for_each(|t| c.push(t + offset, value(t)));
        w.add_series(&labels(i), &encode_xor(&c, 120)).expect("a series");
    }
    w.finish(from - from % HOUR, to, BlockMetaExtras::default()).expect("a meta");
}

/// A number of a file of a process below `/proc`, by the beginning of its line.
fn proc_field(process: &str, file: &str, name: &str) -> u64 {
    let text = std::fs::read_to_string(format!("/proc/{process}/{file}")).unwrap_or_default();
    let line = text.lines().find_map(|l| l.strip_prefix(name)).map(str::to_owned);
    line.and_then(|l| l.split_whitespace().next()?.parse().ok()).unwrap_or(0)
}

/// Nanoseconds of processor time so far, of all threads.
fn cpu_ns() -> u64 {
    let now = clock_gettime(ClockId::ProcessCPUTime);
    now.tv_sec as u64 * 1_000_000_000 + now.tv_nsec as u64
}

/// What one run took.
#[derive(Clone, Copy, Default)]
struct Took {
    cpu_ns: u64,
    wall_ns: u64,
    /// Resident memory at most, bytes.
    peak: u64,
    read: u64,
    wrote: u64,
}

impl Took {
    fn show(&self, name: &str, samples_in: u64) {
        let each = |ns: u64| ns as f64 / samples_in as f64;
        println!(
            "{name:>25}: {:.0} million samples, {:.2} ns CPU a sample, {:.1} s, peak {} MiB, \
             read {} MiB, wrote {} MiB",
            samples_in as f64 / 1e6,
            each(self.cpu_ns),
            self.wall_ns as f64 / 1e9,
            self.peak >> 20,
            self.read >> 20,
            self.wrote >> 20,
        );
    }
}

/// Whether a line is asked for.
fn wanted(name: &str) -> bool {
    std::env::var("KOIOS_BENCH_ONLY").ok().is_none_or(|only| only == name)
}

/// Runs one piece of work, which makes block `out` below `dir` of `sources`, reading it back, and says what the cheapest of
/// its runs took.
fn measured(
    name: &'static str,
    (dir, out): (&Path, BlockId),
    sources: &[Block],
    work: impl Fn(&(dyn Fn() -> bool + Sync)) -> Result<Vec<BlockMeta>, CompactError>,
) {
    if !wanted(name) {
        return;
    }
    let clock = SystemClock::shared();
    let mut best: Option<Took> = None;
    for _ in 0..runs() {
        remove_block(dir, out).expect("removes");
        // The high-water mark of resident memory begins anew.
        std::fs::write("/proc/self/clear_refs", "5").expect("resets");
        let (start, cpu) = (clock.mono_ns(), cpu_ns());
        assert_eq!(work(&|| false).expect("no fault").len(), 1);
        let worked = cpu_ns();
        let block = Block::open(&dir.join(out.to_string())).expect("opens");
        let took = Took {
            cpu_ns: worked - cpu,
            wall_ns: clock.mono_ns() - start,
            peak: proc_field("self", "status", "VmHWM:") << 10,
            read: sources.iter().map(Block::bytes).sum(),
            wrote: block.bytes(),
        };
        if best.is_none_or(|b| took.cpu_ns < b.cpu_ns) {
            best = Some(took);
        }
    }
    best.expect("a run").show(name, samples(sources));
}

fn samples(blocks: &[Block]) -> u64 {
    blocks.iter().map(|b| b.meta().stats.num_samples).sum()
}

/// How often a piece of work is measured.
fn runs() -> usize {
    std::env::var("KOIOS_BENCH_RUNS").ok().and_then(|r| r.parse().ok()).unwrap_or(3)
}

fn open(dir: &Path, ids: &[u64]) -> Vec<Block> {
    ids.iter().map(|n| Block::open(&dir.join(id(*n).to_string())).expect("opens")).collect()
}

/// Merges blocks into block `out`.
fn merged(name: &'static str, dir: &Path, ids: &[u64], out: u64, how: DedupMode) {
    let blocks = open(dir, ids);
    let work = |stop: &(dyn Fn() -> bool + Sync)| {
        merge_blocks(&blocks, &MergeOptions { how, ..MergeOptions::new(dir, id(out), stop) })
    };
    measured(name, (dir, id(out)), &blocks, work);
}

fn coarse(name: &'static str, dir: &Path, from: u64, out: u64, to: i64) {
    let source = open(dir, &[from]);
    let work = |stop: &(dyn Fn() -> bool + Sync)| {
        Ok(downsample_block(&source[0], to, &MergeOptions::new(dir, id(out), stop))?.into_iter().collect())
    };
    measured(name, (dir, id(out)), &source, work);
}

/// `count` blocks of two hours with a sample every 15 s, one after the other, numbered from `first`.
fn two_hours(dir: &Path, series: usize, first: u64, count: u64, offset: i64) {
    for n in 0..count {
        let from = n as i64 * 2 * HOUR;
        write(dir, first + n, series, (from, from + 2 * HOUR), (offset, 15_000));
    }
}

/// What is merged, and what then is measured.
struct Set {
    name: &'static str,
    series: usize,
    write: fn(&Path, usize),
    measure: fn(&Path),
}

const SETS: [Set; 4] = [
    Set {
        name: "small",
        series: 20_000,
        write: |dir, series| {
            two_hours(dir, series, 0, 3, 0);
            write(dir, 3, series, (0, 6 * HOUR), (7, 60_000));
        },
        measure: |dir| {
            merged("copied", dir, &[0, 1, 2], 100, DedupMode::Exact);
            merged("overlapping", dir, &[0, 1, 2, 3], 101, DedupMode::Exact);
        },
    },
    Set {
        name: "day",
        series: 20_000,
        write: |dir, series| two_hours(dir, series, 0, 12, 0),
        measure: |dir| {
            let all: Vec<u64> = (0..12).collect();
            merged("merge", dir, &all, 100, DedupMode::Exact);
            peer::compacted("merge by Prometheus", dir, &all);
            coarse("to 5m", dir, 100, 101, FIVE_MINUTES);
            coarse("5m to 1h", dir, 101, 102, ONE_HOUR);
        },
    },
    Set {
        name: "replicas",
        series: 20_000,
        write: |dir, series| {
            two_hours(dir, series, 0, 3, 0);
            two_hours(dir, series, 20, 3, 4_200);
            // As long as the others together, so that its chunks begin and end elsewhere.
            write(dir, 30, series, (30_000, 6 * HOUR), (0, 15_000));
        },
        measure: |dir| {
            merged("penalty", dir, &[0, 1, 2, 20, 21, 22], 103, DedupMode::Penalty);
            merged("interleaved", dir, &[0, 1, 2, 20, 21, 22], 104, DedupMode::Exact);
            peer::compacted("interleaved by Prometheus", dir, &[0, 1, 2, 20, 21, 22]);
            merged("same times", dir, &[0, 1, 2, 30], 105, DedupMode::Exact);
            peer::compacted("same times by Prometheus", dir, &[0, 1, 2, 30]);
        },
    },
    Set {
        name: "million",
        series: 1_000_000,
        write: |dir, series| {
            (0..8).for_each(|n| write(dir, n as u64, series, (0, 2 * HOUR), (n * 1000, 600_000)));
        },
        measure: |dir| {
            merged("million", dir, &(0..8).collect::<Vec<_>>(), 100, DedupMode::Exact);
            peer::compacted("million by Prometheus", dir, &(0..8).collect::<Vec<_>>());
        },
    },
];

/// The directory of the sources, for the process that measures.
const SOURCES: &str = "KOIOS_BENCH_SOURCES";

fn main() {
    let args: Vec<String> = std::env::args().skip(1).filter(|a| !a.starts_with("--")).collect();
    let set = SETS.iter().find(|s| args.first().is_some_and(|a| a == s.name)).unwrap_or(&SETS[0]);
    if let Some(dir) = std::env::var_os(SOURCES) {
        return (set.measure)(Path::new(&dir));
    }
    let dir = tempfile::tempdir().expect("a directory");
    let kept = std::env::var_os("KOIOS_BENCH_KEEP").map(PathBuf::from);
    let at = kept.as_deref().unwrap_or(dir.path());
    (set.write)(at, args.iter().find_map(|a| a.parse().ok()).unwrap_or(set.series));
    // Measured in a process whose memory has never seen the writing of the sources.
    let again = std::env::current_exe().expect("this program");
    let ended = Command::new(again).arg(set.name).env(SOURCES, at).status().expect("starts again");
    assert!(ended.success());
}
