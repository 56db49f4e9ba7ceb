//! Counts the instructions of the ten hottest paths and compares them with `instructions.json`. Unlike times, the
//! counts hardly depend on other work of the machine.
//!
//! `cargo bench -p koios-tools --bench instructions` needs `valgrind`, and fails when a path takes 3 % more than its
//! baseline. With `-- --write` it stores a new baseline. Counts depend on compiler, C library and kind of processor, so
//! write one before a change and compare after it. Only the calling thread is counted, without the kernel. The load is
//! that of `koios bench`.

#[path = "../src/bench/data.rs"]
#[cfg_attr(test, allow(unused_imports, reason = "its tests are left out here"))]
mod data;

use std::hint::black_box;
use std::path::Path;
use std::process::{Command, ExitCode};
use std::sync::Arc;

use data::{TARGET, exposition, labels, value};
use koios_block::{Block, BlockMetaExtras, BlockWriter};
use koios_chunk::{InternedList, decode_xor, encode_xor};
use koios_compact::{MergeOptions, merge_blocks};
use koios_config::{Config, ScrapeConfig};
use koios_model::{BlockId, Labels, ManualClock, Matcher, ReplicaSlot, RequestMemory, SampleColumns};
use koios_promql::{MemorySeries, MemorySet, QueryControl, QueryParams, QueryPlan};
use koios_proto::prometheus as pb;
use koios_remote_api::series_cache::CachedSeries;
use koios_remote_api::{
    PushBatch, PushError, PushOutcome, Receiver, SeriesCache, WriteBackend, WriteProtocol,
};
use koios_scrape::parse::ExpositionFormat;
use koios_scrape::{IngestSettings, ScrapeBody, ScrapeLoopState};
use koios_tsdb::{AppendBatch, SampleEntry, SeriesKey, Shard, ShardOptions};
use prost::Message;
use serde_json::{Map, Value};

const BASELINE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/benches/instructions.json");
const TOLERANCE: f64 = 1.03;
/// Start of a two-hour block.
const START: i64 = 1_700_006_400_000;
/// Samples of a series: one hour.
const TICKS: u64 = 240;
const SAMPLES: usize = TARGET * TICKS as usize;

/// Prepares its data in a directory, and calls `counted` for the work.
type HotPath = fn(&Path);

/// Each with its name and the number of its samples or series.
const PATHS: [(&str, usize, HotPath); 10] = [
    ("scrape, per sample", TARGET, |_| scrape()),
    ("remote write, per sample", TARGET, |_| remote_write()),
    ("head: new series", TARGET, |dir| drop(head(dir, 0..1))),
    ("head: append, per sample", SAMPLES - TARGET, |dir| drop(head(dir, 1..TICKS))),
    ("head: replay, per sample", SAMPLES, replay),
    ("head: select, per series", TARGET, select),
    ("decode, per sample", SAMPLES, |_| decode()),
    ("sum by of rate, per sample", SAMPLES, |_| sum_of_rates()),
    ("block: labels and samples, per series", TARGET, read_block),
    ("merge of two blocks, per series", TARGET, merge),
];

/// Callgrind counts what runs below the function with this name.
#[inline(never)]
fn counted(work: &mut dyn FnMut()) {
    black_box(work)();
    // Keeps the call from becoming a jump.
    black_box(());
}

fn time(tick: u64) -> i64 {
    START + tick as i64 * 15_000
}

/// The samples of series `n` in an hour.
fn columns(n: usize, hour: u64) -> SampleColumns {
    let mut columns = SampleColumns::default();
    (hour * TICKS..(hour + 1) * TICKS).for_each(|tick| columns.push(time(tick), value(n, tick)));
    columns
}

fn scrape() {
    let settings = IngestSettings::from_job(&ScrapeConfig::named("bench", &Config::default().global));
    let mut state = ScrapeLoopState::new(Labels::from_pairs([("instance", "i"), ("job", "j")]), settings);
    let mut out = Vec::new();
    for tick in 0..3 {
        let page = exposition(0, tick);
        out.clear();
        let mut work = || {
            let body = ScrapeBody { bytes: page.as_bytes(), format: ExpositionFormat::Text };
            assert!(state.ingest(time(tick), Ok(body), 0.1, &mut out).up);
        };
        if tick < 2 { work() } else { counted(&mut work) }
    }
}

/// Stores nothing, but makes the series known as a node does.
struct CacheFiller(Arc<SeriesCache>);

#[async_trait::async_trait]
impl WriteBackend for CacheFiller {
    async fn push(&self, batch: Arc<PushBatch>) -> Result<PushOutcome, PushError> {
        assert_eq!(batch.series.len(), TARGET);
        for (id, (series, (key, known))) in (0..).zip(batch.series.iter().zip(self.0.identify(&batch.series)))
        {
            if known.is_none() {
                self.0.update(&[(key, Some(CachedSeries { id, hash: series.hash64() }))]);
            }
        }
        Ok(PushOutcome::default())
    }
}

fn remote_write() {
    let label = |(name, value): (&str, &str)| pb::Label { name: name.into(), value: value.into() };
    let series = |n| pb::TimeSeries {
        labels: labels(n).iter().map(label).collect(),
        samples: vec![pb::Sample { value: value(n, 0), timestamp: START }],
        ..pb::TimeSeries::default()
    };
    let request = pb::WriteRequest { timeseries: (0..TARGET).map(series).collect(), metadata: Vec::new() };
    let body = snap::raw::Encoder::new().compress_vec(&request.encode_to_vec()).expect("a body");
    let cache = Arc::new(SeriesCache::new(ManualClock::at(START)));
    let (backend, protocols) = (Arc::new(CacheFiller(cache.clone())), WriteProtocol::ALL.to_vec());
    let receiver =
        Receiver::new(backend, Default::default(), protocols, RequestMemory::unlimited()).with_cache(cache);
    let runtime = tokio::runtime::Builder::new_current_thread().build().expect("a runtime");
    let mut work = || {
        let mut request = receiver.start_request(Default::default(), None).expect("valid headers");
        receiver.push_body(&mut request, &body).expect("a small body");
        black_box(runtime.block_on(receiver.write(receiver.decode(request).expect("a valid body"))));
    };
    work();
    counted(&mut work);
}

fn open_head(dir: &Path) -> Shard {
    Shard::open(ShardOptions::new(dir, 0), ManualClock::at(time(TICKS))).expect("a head").0
}

/// Fills a head, and counts the appends of some ticks.
fn head(dir: &Path, counted_ticks: std::ops::Range<u64>) -> Shard {
    let (mut shard, mut refs) = (open_head(dir), Vec::new());
    for tick in 0..TICKS {
        let entry = |n: usize| SampleEntry {
            series: refs
                .get(n)
                .map_or_else(|| SeriesKey::New(ReplicaSlot(0), labels(n)), |r| SeriesKey::Ref(*r)),
            t: time(tick),
            v: value(n, tick).into(),
        };
        let batch = AppendBatch { entries: (0..TARGET).map(entry).collect(), ..AppendBatch::default() };
        let mut work = || {
            let appended = shard.append(&batch).expect("an append");
            assert!(appended.rejected.is_empty());
            if tick == 0 {
                refs = appended.refs;
            }
        };
        if counted_ticks.contains(&tick) { counted(&mut work) } else { work() }
    }
    shard
}

fn replay(dir: &Path) {
    drop(head(dir, 0..0));
    let mut shard = None;
    counted(&mut || shard = Some(open_head(dir)));
    assert_eq!(shard.map(|shard| shard.view().stats().series), Some(TARGET as u64));
}

fn matchers() -> [Matcher; 2] {
    [Matcher::equal("job", "bench"), Matcher::equal("node", "node-0")]
}

fn select(dir: &Path) {
    let (shard, matchers) = (head(dir, 0..0), matchers());
    counted(&mut || {
        let mut found = InternedList::default();
        let state = koios_tsdb::HeadState::of(shard.view());
        state.select_into(&[&matchers], (START, time(TICKS)), &mut found, &mut |_| true).expect("a select");
        assert_eq!(found.series.len(), TARGET);
    });
}

fn decode() {
    let chunks = Vec::from_iter((0..TARGET).flat_map(|n| encode_xor(&columns(n, 0), 120)));
    let mut out = SampleColumns::default();
    counted(&mut || {
        for chunk in &chunks {
            out.clear();
            decode_xor(&chunk.data, black_box(&mut out)).expect("a chunk");
        }
    });
}

fn sum_of_rates() {
    // One counter of each of many targets.
    let series = |n| Arc::new(MemorySeries { labels: labels(n), columns: columns(n, 0) });
    let mut set = MemorySet {
        series: (0..TARGET).map(|target| series(target * TARGET + 60)).collect(),
        until_ms: None,
    };
    set.series.sort_by(|a, b| a.labels.cmp(&b.labels));
    let expr =
        koios_promql::parse("sum by (namespace) (rate(container_3_events_total[5m]))").expect("a query");
    let plan = QueryPlan::new(&expr, &QueryParams::range(START, time(TICKS), 60_000)).expect("a plan");
    counted(&mut || {
        black_box(plan.evaluate(vec![Box::new(set.clone())], &QueryControl::new()).expect("a result"));
    });
}

fn block(dir: &Path, hour: u64) -> Block {
    let id = BlockId::from_parts(hour + 1, 0);
    let mut writer = BlockWriter::create(dir, id).expect("a block");
    let mut series = Vec::from_iter((0..TARGET).map(|n| (labels(n), n)));
    series.sort();
    for (labels, n) in series {
        writer.add_series(&labels, &encode_xor(&columns(n, hour), 120)).expect("a series");
    }
    writer.finish(time(hour * TICKS), time((hour + 1) * TICKS), BlockMetaExtras::default()).expect("a meta");
    Block::open(&dir.join(id.to_string())).expect("a valid block")
}

fn read_block(dir: &Path) {
    let (block, matchers, mut out) = (block(dir, 0), matchers(), SampleColumns::default());
    counted(&mut || {
        for series in block.select(&matchers, START, time(TICKS)).expect("series") {
            out.clear();
            series.chunks.iter().for_each(|chunk| chunk.read(START, time(TICKS), &mut out).expect("samples"));
        }
    });
    assert_eq!(out.len(), TICKS as usize);
}

fn merge(dir: &Path) {
    let blocks = [block(dir, 0), block(dir, 1)];
    let options = MergeOptions::new(dir, BlockId::from_parts(3, 0), &|| false);
    counted(&mut || drop(merge_blocks(&blocks, &options).expect("a merge")));
}

/// Runs this program for one path under Callgrind, and returns the count.
fn count(path: &str, dir: &Path) -> f64 {
    let profile = dir.join("profile");
    let status = Command::new("valgrind")
        .args(["--quiet", "--tool=callgrind", "--toggle-collect=instructions::counted"])
        .arg(format!("--callgrind-out-file={}", profile.display()))
        .arg(std::env::current_exe().expect("the path of this program"))
        .args(["--run", path])
        .status()
        .expect("valgrind is installed");
    assert!(status.success(), "{path} failed");
    let profile = std::fs::read_to_string(profile).expect("a profile");
    let total = profile.lines().find_map(|line| line.strip_prefix("totals: ")?.trim().parse().ok());
    total.filter(|total| *total > 0.0).expect("a count in the profile")
}

fn main() -> ExitCode {
    let (args, dir) = (Vec::from_iter(std::env::args()), tempfile::tempdir().expect("a directory"));
    if let Some((.., run)) = PATHS.iter().find(|(name, ..)| args[1..] == ["--run", name]) {
        run(dir.path());
        return ExitCode::SUCCESS;
    }
    // `cargo test --all-targets` runs this program too.
    if !args.iter().any(|arg| arg == "--bench") {
        return ExitCode::SUCCESS;
    }
    let stored = std::fs::read(BASELINE).ok().and_then(|text| serde_json::from_slice::<Value>(&text).ok());
    let (stored, mut counts, mut is_worse) = (stored.unwrap_or_default(), Map::new(), false);
    println!("{:<40} {:>12} {:>10} {:>6}", "", "instructions", "baseline", "ratio");
    for (name, units, _) in PATHS {
        let now = (count(name, dir.path()) / units as f64 * 10.0).round() / 10.0;
        let before = stored[name].as_f64();
        is_worse |= before.is_none_or(|before| now > before * TOLERANCE);
        let before = before.unwrap_or(f64::NAN);
        println!("{name:<40} {now:>12.1} {before:>10.1} {:>6.2}", now / before);
        counts.insert(name.to_owned(), now.into());
    }
    if args.iter().any(|arg| arg == "--write") {
        std::fs::write(BASELINE, format!("{:#}\n", Value::Object(counts))).expect("the baseline is writable");
    } else if is_worse {
        eprintln!(
            "A path takes more than its baseline, or has none. If that is intended, run with -- --write"
        );
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}
