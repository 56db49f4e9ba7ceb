//! Blocks in an object store are read by ranges: in few requests, with little more than the part of each file in which
//! a query reads, and nothing twice.
//!
//! The test computes the needed bytes from a copy of the block on disk, not from the store's own counters.

use std::mem::discriminant;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::FutureExt;
use koios_block::{Block, ChunkSelection, index_parts};
use koios_chunk::encode_floats;
use koios_faulty_store::StoreFault;
use koios_model::{Labels, MatchType, Matcher};
use koios_objstore::ObjstoreError;
use koios_store::disk_room::FileSystemRoom;
use koios_store::fetch_stats::BlockPart;
use koios_store::served_block::SharedBlock;
use koios_store::{BlockPool, ExternalLabelMode, PrefetchDepth, PrefetchRequest, StoreError};

use crate::common::{Bench, id, request};

const SERIES: i64 = 300;
const DAY_MS: i64 = 86_400_000;
const STEP_MS: i64 = 60_000;

/// A bucket with a day of three metrics with 300 series each, and that block on disk.
async fn with_block() -> (Bench, Block) {
    let (b, mut all) = (Bench::new().await, Vec::new());
    for (name, i) in ["cpu", "disk", "net"].into_iter().flat_map(|name| (0..SERIES).map(move |i| (name, i))) {
        let (host, zone) = (format!("host{i}"), ["a", "b"][i as usize % 2]);
        all.push(Labels::from_pairs([("__name__", name), ("host", &host), ("zone", zone)]));
    }
    all.sort();
    let chunks = |i: i64| {
        let sample = |t: i64| (t, (t / 7919 * (i % SERIES + 3) % 1013) as f64);
        encode_floats((0..DAY_MS / STEP_MS).map(|k| sample(k * STEP_MS)), 120)
    };
    let local = b.write(1, all.into_iter().zip((0..).map(chunks)));
    b.upload(1).await.unwrap();
    (b, local)
}

/// The ranges that a query reads: those of the header, postings, index entries, and the chunks in each segment.
fn needed_ranges(block: &Block, matchers: &[Matcher], range: (i64, i64)) -> Vec<Vec<Range<u64>>> {
    let index = std::fs::read(block.dir().join("index")).unwrap();
    let header = index_parts(&index, index.len() as u64).unwrap();
    let numbers = block.index().select(matchers).unwrap();
    let mut parts = [block.needed_postings(matchers).unwrap(), block.needed_series(&numbers)].concat();
    parts.extend(block.needed_chunks(&numbers, range, None, &mut ChunkSelection::default()).unwrap());
    let kinds = parts.chunk_by(|a, b| (discriminant(a), a.segment()) == (discriminant(b), b.segment()));
    let kinds = kinds.map(|parts| parts.iter().map(|part| block.exact_range(part).unwrap()).collect());
    kinds.chain(header.map(|part| vec![part])).collect()
}

fn needed_bytes(block: &Block, matchers: &[Matcher], range: (i64, i64)) -> u64 {
    needed_ranges(block, matchers, range).concat().iter().map(|r| r.end - r.start).sum()
}

/// Like `needed_bytes`, with the gaps between ranges of one kind.
fn spanned_bytes(block: &Block, matchers: &[Matcher], range: (i64, i64)) -> u64 {
    needed_ranges(block, matchers, range).iter().map(|all| all[all.len() - 1].end - all[0].start).sum()
}

fn without_disk(b: &Bench) -> BlockPool {
    b.pool("none").with_room_probe(Arc::new(|| FileSystemRoom { free_bytes: 0, reserve_bytes: 1 }))
}

fn matcher(kind: MatchType, name: &str, value: &str) -> Matcher {
    Matcher::new(kind, name, value).unwrap()
}

async fn prepared(
    block_pool: &BlockPool,
    wanted: &PrefetchRequest,
    range: (i64, i64),
) -> Result<SharedBlock, StoreError> {
    let block = block_pool.get(id(1)).await?;
    block_pool.prefetch(&block, wanted, range).await?;
    Ok(block)
}

fn queries() -> Vec<(Vec<Matcher>, (i64, i64))> {
    let name = |n: &str| Matcher::equal("__name__", n);
    vec![
        (vec![name("disk")], (0, DAY_MS)),
        (vec![name("disk"), Matcher::equal("host", "host17")], (0, DAY_MS)),
        (vec![name("cpu"), matcher(MatchType::Regex, "host", "host[0-9]*7")], (0, DAY_MS)),
        (vec![name("net"), matcher(MatchType::NotEqual, "zone", "a")], (0, DAY_MS)),
        (vec![name("net"), Matcher::equal("host", "host3")], (DAY_MS / 2, DAY_MS / 2 + 3_600_000)),
        (vec![], (0, DAY_MS)),
    ]
}

/// Each query starts with an empty cache. Repeating it costs nothing, not even after a restart.
#[tokio::test]
async fn little_more_is_fetched_than_is_needed_and_nothing_twice() {
    let (b, local) = with_block().await;
    for (n, (matchers, range)) in queries().into_iter().enumerate() {
        let cache = format!("cache{n}");
        let block_pool = b.pool(&cache);
        let wanted = request(&matchers, PrefetchDepth::Chunks);
        let block = prepared(&block_pool, &wanted, range).await.unwrap();
        let want = local.select(&matchers, range.0, range.1).unwrap();
        assert!(!want.is_empty());
        assert_eq!(block.block().select(&matchers, range.0, range.1).unwrap(), want, "{matchers:?}");
        let (fetched, touched) = block_pool.fetch_stats().bytes();
        let needed = needed_bytes(&local, &matchers, range);
        assert_eq!(touched, needed, "{matchers:?}: the counters say what was needed");
        let spanned = spanned_bytes(&local, &matchers, range);
        assert!(fetched * 10 <= spanned * 13, "{matchers:?}: {fetched} bytes fetched, {spanned} spanned");
        // Without room on the disk, gaps are left out.
        let in_memory = without_disk(&b);
        prepared(&in_memory, &wanted, range).await.unwrap();
        let fetched = in_memory.fetch_stats().bytes().0;
        assert!(fetched * 10 <= needed * 13, "{matchers:?}: {fetched} bytes fetched, {needed} needed");
        let requests: u64 = BlockPart::ALL
            .iter()
            .map(|d| block_pool.fetch_stats().part(*d).requests.load(Ordering::Relaxed))
            .sum();
        assert!(requests <= 12, "{matchers:?}: {requests} requests");

        let requests = b.faulty.request_count();
        prepared(&block_pool, &wanted, range).await.unwrap();
        let again = b.pool(&cache);
        let block = prepared(&again, &wanted, range).await.unwrap();
        assert_eq!(block.block().select(&matchers, range.0, range.1).unwrap(), want);
        assert_eq!(b.faulty.request_count(), requests, "{matchers:?}: nothing is fetched twice");
    }
}

#[tokio::test]
async fn the_long_lists_of_wide_matchers_are_not_fetched() {
    let labels = |n: i64| {
        let (name, pod) = (format!("m{:03}", n / 40), format!("p{:02}", n % 40));
        Labels::from_pairs([
            ("__name__", &*name),
            ("job", "j"),
            ("pod", &pod),
            ("z", ["", "z"][usize::from(n % 40 < 30)]),
        ])
    };
    let b = Bench::new().await;
    let local = b.write(1, (0..8000).map(|n| (labels(n), encode_floats([(n, 1.0)], 120))));
    b.upload(1).await.unwrap();
    let matchers = [
        Matcher::equal("job", "j"),
        Matcher::equal("__name__", "m100"),
        matcher(MatchType::NotEqual, "z", ""),
    ];
    for depth in [PrefetchDepth::Values("pod".into()), PrefetchDepth::Series, PrefetchDepth::Chunks] {
        let block_pool = without_disk(&b);
        let block = prepared(&block_pool, &request(&matchers, depth.clone()), (0, DAY_MS)).await.unwrap();
        assert_eq!(block.block().label_values("pod", &matchers).unwrap().len(), 30);
        if depth == PrefetchDepth::Chunks {
            assert_eq!(
                block.block().select(&matchers, 0, DAY_MS).unwrap(),
                local.select(&matchers, 0, DAY_MS).unwrap()
            );
        }
        let part = |kind| block_pool.fetch_stats().part(kind);
        assert!(part(BlockPart::Postings).fetched_bytes.load(Ordering::Relaxed) < 200);
        assert_eq!(part(BlockPart::Series).requests.load(Ordering::Relaxed), 1);
    }
}

/// Queries without samples fetch no chunks, and label names only need the header.
#[tokio::test]
async fn only_as_deep_as_the_question() {
    let (b, local) = with_block().await;
    // In memory, so that the gaps between the series of a shard are left out.
    let block_pool = without_disk(&b);
    let bytes = |data: BlockPart| block_pool.fetch_stats().part(data).fetched_bytes.load(Ordering::Relaxed);
    let block = prepared(&block_pool, &request(&[], PrefetchDepth::Labels), (0, DAY_MS)).await.unwrap();
    assert_eq!(
        block.label_values("host", &[], ExternalLabelMode::WithoutClusterLabels).unwrap().len(),
        SERIES as usize
    );
    assert_eq!(bytes(BlockPart::Postings) + bytes(BlockPart::Series), 0);
    let disk = vec![Matcher::equal("__name__", "disk")];
    let first = PrefetchRequest { series_limit: 3, ..request(&disk, PrefetchDepth::Series) };
    let (block, numbers) =
        (prepared(&block_pool, &first, (0, DAY_MS)).await.unwrap(), local.index().select(&disk).unwrap());
    let is_here = |at: usize| block.block().index().series(numbers[at]).is_ok();
    assert_eq!([2, numbers.len() - 1].map(is_here), [true, false]);
    for depth in [PrefetchDepth::Series, PrefetchDepth::Labels] {
        let block = prepared(&block_pool, &request(&disk, depth), (0, DAY_MS)).await.unwrap();
        assert_eq!(series_labels(block.block(), &disk).len(), SERIES as usize);
    }
    assert_eq!(bytes(BlockPart::Chunks), 0);
    let why = block.block().select(&disk, 0, DAY_MS).unwrap_err().to_string();
    assert!(why.contains(" of chunks/00000") && why.ends_with("is not here"), "{why}");
    let only = Some(local.index().select(&disk).unwrap().into_iter().step_by(4).collect());
    let some = PrefetchRequest { only, ..request(&disk, PrefetchDepth::Chunks) };
    prepared(&block_pool, &some, (0, DAY_MS)).await.unwrap();
    let part = bytes(BlockPart::Chunks);
    let bounded = PrefetchRequest { bytes_max: 1, ..request(&disk, PrefetchDepth::Chunks) };
    prepared(&block_pool, &bounded, (0, DAY_MS)).await.unwrap();
    assert_eq!(bytes(BlockPart::Chunks), part, "what nobody will get is not fetched");
    let all = local.bytes() - local.index().byte_len();
    assert!(part > 0 && part < all / 3 / 2, "{part} of {all} bytes for a quarter of a third");
}

/// The values of a label in many series that are spread over the index come from its postings, without their entries.
#[tokio::test]
async fn values_are_fetched_where_they_are_read() {
    let (b, local) = with_block().await;
    let cases =
        [("zone", "a", "host", false), ("host", "host7", "__name__", true), ("zone", "a", "absent", false)];
    for (n, (name, value, label, needs_entries)) in cases.into_iter().enumerate() {
        let (block_pool, matchers) = (b.pool(&format!("cache{n}")), [Matcher::equal(name, value)]);
        let wanted = request(&matchers, PrefetchDepth::Values(label.to_owned()));
        let block = prepared(&block_pool, &wanted, (0, DAY_MS)).await.unwrap();
        let mut values =
            Vec::from_iter(series_labels(&local, &matchers).iter().map(|l| l.value(label).to_owned()));
        values.retain(|value| !value.is_empty());
        values.sort();
        values.dedup();
        assert_eq!(block.label_values(label, &matchers, ExternalLabelMode::default()).unwrap(), values);
        let requests = block_pool.fetch_stats().part(BlockPart::Series).requests.load(Ordering::Relaxed);
        assert_eq!(requests > 0, needs_entries, "{label} of {matchers:?}");
    }
}

/// Two queries that need the same data at the same time fetch it once.
#[tokio::test(flavor = "multi_thread")]
async fn many_who_ask_at_once_share_what_comes() {
    let (b, _) = with_block().await;
    let (one, many) = (b.pool("one"), b.pool("many"));
    let wanted = request(&[], PrefetchDepth::Chunks);
    prepared(&one, &wanted, (0, DAY_MS)).await.unwrap();
    let requests = (0..8).map(|_| prepared(&many, &wanted, (0, DAY_MS)));
    for done in futures::future::join_all(requests).await {
        assert_eq!(done.unwrap().block().select(&[], 0, DAY_MS).unwrap().len() as i64, 3 * SERIES);
    }
    assert_eq!(many.fetch_stats().bytes().0, one.fetch_stats().bytes().0);
}

/// A chunk has two hours.
#[tokio::test]
async fn a_range_that_moves_costs_only_its_new_chunks() {
    const HOUR_MS: i64 = DAY_MS / 24;
    let (b, local) = with_block().await;
    let (pool, disk) = (without_disk(&b), [Matcher::equal("__name__", "disk")]);
    let (block, wanted) = (pool.get(id(1)).await.unwrap(), request(&disk, PrefetchDepth::Chunks));
    let stopped = PrefetchRequest { series_max: 1, ..wanted.clone() };
    pool.prefetch(&block, &stopped, (0, 3 * HOUR_MS)).await.unwrap();
    let first = pool.prefetch(&block, &wanted, (0, 3 * HOUR_MS)).await.unwrap().1;
    let limited = PrefetchRequest { series_max: 1000, ..wanted.clone() };
    let moved = pool.prefetch(&block, &limited, (HOUR_MS, 4 * HOUR_MS - 1)).now_or_never();
    assert_eq!(moved.expect("it needs no task").unwrap().1, first);
    let checked = || pool.fetch_stats().part(BlockPart::Chunks).touched.load(Ordering::Relaxed);
    assert_eq!(checked(), 2 * SERIES as u64);
    pool.prefetch(&block, &wanted, (HOUR_MS, 4 * HOUR_MS)).await.unwrap();
    assert_eq!(checked(), 3 * SERIES as u64);
    assert_eq!(
        block.block().select(&disk, 0, 4 * HOUR_MS).unwrap(),
        local.select(&disk, 0, 4 * HOUR_MS).unwrap()
    );
}

#[tokio::test]
async fn a_query_does_not_wait_for_other_ranges_of_its_block() {
    let (b, _) = with_block().await;
    let pool = b.pool("cache");
    let [cpu, net] =
        ["cpu", "net"].map(|name| request(&[Matcher::equal("__name__", name)], PrefetchDepth::Chunks));
    let block = pool.get(id(1)).await.unwrap();
    let before = b.faulty.request_count();
    b.faulty.set(vec![StoreFault::Stall { share: 1.0 }]);
    let both = futures::future::join(
        pool.prefetch(&block, &cpu, (0, DAY_MS)),
        pool.prefetch(&block, &net, (0, DAY_MS)),
    );
    let mut both = std::pin::pin!(both);
    // It ends before a silent request is repeated.
    for _ in 0..150 {
        if b.faulty.request_count() < before + 2 {
            assert!(tokio::time::timeout(Duration::from_millis(10), &mut both).await.is_err());
        }
    }
    assert!(b.faulty.request_count() >= before + 2, "each has requested its postings");
}

/// Chunks that become damaged on disk are fetched again, as far as they fail verification.
#[tokio::test]
async fn what_rots_on_disk_is_not_served() {
    let (b, local) = with_block().await;
    let wanted = request(&[], PrefetchDepth::Chunks);
    let want = local.select(&[], 0, DAY_MS).unwrap();
    prepared(&b.pool("cache"), &wanted, (0, DAY_MS)).await.unwrap();
    let dir = b.path("cache").join(id(1).to_string());
    for (file, at) in [("chunks/000001", 5000), ("index", 30_000), ("index", 100)] {
        let mut bytes = std::fs::read(dir.join(file)).unwrap();
        bytes[at] ^= 4;
        std::fs::write(dir.join(file), bytes).unwrap();
        let block = prepared(&b.pool("cache"), &wanted, (0, DAY_MS)).await.unwrap();
        assert_eq!(block.block().select(&[], 0, DAY_MS).unwrap(), want, "{file} at {at}");
    }
}

/// While the bucket is unavailable, cached data is still served, and other queries get an error that says so.
#[tokio::test]
async fn a_store_that_is_away_is_no_damage() {
    let (b, _) = with_block().await;
    let block_pool = b.pool("cache");
    let disk = request(&[Matcher::equal("__name__", "disk")], PrefetchDepth::Chunks);
    prepared(&block_pool, &disk, (0, DAY_MS)).await.unwrap();
    b.faulty.set(vec![StoreFault::Away]);
    prepared(&block_pool, &disk, (0, DAY_MS)).await.unwrap();
    let net = request(&[Matcher::equal("__name__", "net")], PrefetchDepth::Chunks);
    let refused = prepared(&block_pool, &net, (0, DAY_MS)).await;
    assert!(matches!(refused, Err(StoreError::Bucket(ObjstoreError::Store { .. }))), "{refused:?}");
    assert!(block_pool.damaged().is_empty());
    b.faulty.set(Vec::new());
    prepared(&block_pool, &net, (0, DAY_MS)).await.unwrap();
}

/// The labels of the matching series, from the index alone.
fn series_labels(block: &koios_block::Block, matchers: &[Matcher]) -> Vec<koios_model::Labels> {
    let index = block.index();
    index.select(matchers).unwrap().into_iter().map(|number| index.series(number).unwrap().labels).collect()
}
