//! Blocks that are read once, from start to end: all data arrives, little of it is on disk at any time, and nothing is
//! fetched twice.

use std::path::Path;
use std::sync::atomic::Ordering;

use koios_block::{Block, MergeIndexWriter, SegmentWriter, SequentialReader};
use koios_chunk::{Chunk, encode_floats};
use koios_faulty_store::StoreFault;
use koios_model::Labels;
use koios_objstore::Bucket;
use koios_objstore::block_transfer::upload_block;
use koios_store::StreamingBlockReader;
use koios_store::fetch_stats::BlockPart;
use tokio::runtime::Handle;

use crate::common::{Bench, disk_bytes, id};

const SERIES: u64 = 1500;
/// So many blocks that windows have their minimum size: 64 KiB.
const MANY: usize = 1000;

fn chunks(n: u64) -> Vec<Chunk> {
    let noise = |t: u64| f64::from_bits((t * 31 + n).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 2);
    encode_floats((0..480).map(|t| (t as i64 * 15_000, noise(t))), 120)
}

/// A bucket with a block of about 6 MB, and that block on disk.
async fn with_block() -> (Bench, Block) {
    let b = Bench::new().await;
    let labels = |n: u64| Labels::from_pairs([("__name__", "m"), ("n", &*format!("{n:05}"))]);
    let local = b.write(1, (0..SERIES).map(|n| (labels(n), chunks(n))));
    b.upload(1).await.unwrap();
    (b, local)
}

/// The same block with its chunks in reverse order, which no known writer produces.
fn backwards(dir: &Path, block: &Block) -> std::path::PathBuf {
    let to = dir.join(id(1).to_string());
    std::fs::create_dir_all(to.join("chunks")).unwrap();
    std::fs::copy(block.dir().join("meta.json"), to.join("meta.json")).unwrap();
    let mut segments = SegmentWriter::new(&to, Some(2 << 20));
    let mut refs: Vec<Vec<_>> =
        (0..SERIES).rev().map(|n| chunks(n).iter().map(|c| segments.add(c).unwrap()).collect()).collect();
    segments.finish().unwrap();
    let mut index = MergeIndexWriter::create(&to, block.index().symbols()).unwrap();
    let (mut names, mut unused) = (Vec::new(), Vec::new());
    for number in block.index().all_series().unwrap() {
        block.index().numbered_series(number, &mut names, &mut unused).unwrap();
        let names: Vec<_> = names.iter().map(|&(n, v)| (n as u32, v as u32)).collect();
        index.add_series(&names, &refs.pop().unwrap()).unwrap();
    }
    index.finish().unwrap();
    to
}

/// Reads a whole block of the bucket. Returns the maximum disk space used and the bytes received.
async fn passed(bucket: &Bucket, dir: &Path) -> (u64, u64) {
    let streaming = StreamingBlockReader::new(bucket.clone(), Handle::current(), MANY);
    let block = streaming.open(dir, id(1)).await.unwrap();
    let through = move || {
        let reader = SequentialReader::new(&block, 1 << 20);
        let (mut names, mut refs, mut most) = (Vec::new(), Vec::new(), 0);
        for (n, number) in block.index().all_series().unwrap().enumerate() {
            reader.series(number, &mut names, &mut refs).unwrap();
            let got = reader.chunks(&[], &refs).unwrap();
            assert_eq!(got, chunks(n as u64), "series {n}");
            for (at, chunk) in refs.iter().zip(&got) {
                assert_eq!(reader.raw_chunk(at).unwrap().data, &chunk.data[..]);
            }
            if n % 50 == 0 {
                most = most.max(disk_bytes(block.dir()));
            }
        }
        most
    };
    // Use a thread outside the async runtime, as compaction does.
    let most = std::thread::spawn(through);
    let most = tokio::task::spawn_blocking(|| most.join().unwrap()).await.unwrap();
    assert_eq!(streaming.fetched_bytes(), streaming.counts().bytes().0);
    assert!(streaming.counts().part(BlockPart::Chunks).requests.load(Ordering::Relaxed) > 50);
    (most, streaming.fetched_bytes())
}

#[tokio::test]
async fn a_block_comes_in_windows_and_leaves() {
    let (b, local) = with_block().await;
    let (most, fetched) = passed(&b.bucket, &b.path("scratch")).await;
    let all = local.bytes();
    assert!(fetched <= all, "{fetched} of {all} bytes came");
    assert!(most < all / 4, "{most} of {all} bytes were here at a time");

    upload_block(&b.bucket, &backwards(&b.path("backwards"), &local), id(1)).await.unwrap();
    let (most, fetched) = passed(&b.bucket, &b.path("back")).await;
    assert!(most <= all * 5 / 4, "{most} of {all} bytes were here at a time");
    assert!(fetched < all * 5, "{fetched} of {all} bytes came");
}

#[tokio::test]
async fn a_store_that_is_away_is_no_fault_of_the_block() {
    let (b, _) = with_block().await;
    let streaming = StreamingBlockReader::new(b.bucket.clone(), Handle::current(), MANY);
    let block = streaming.open(&b.path("scratch"), id(1)).await.unwrap();
    b.faulty.set(vec![StoreFault::Away]);
    let read = move || {
        let reader = SequentialReader::new(&block, 1 << 20);
        let first = block.index().all_series().unwrap().next().unwrap();
        reader.series(first, &mut Vec::new(), &mut Vec::new()).unwrap_err()
    };
    let e = tokio::task::spawn_blocking(|| std::thread::spawn(read).join().unwrap()).await.unwrap();
    assert!(matches!(e, koios_block::BlockError::Io { what: "fetch", .. }), "{e}");
}
