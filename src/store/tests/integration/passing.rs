//! Blocks that are read once, from start to end: all data arrives, little of it is on disk at any time, and nothing is
//! fetched twice.

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use koios_block::{Block, BlockMetaExtras, BlockWriter, MergeIndexWriter, SegmentWriter, SequentialReader};
use koios_chunk::{Chunk, encode_xor};
use koios_model::{BlockId, Labels, SampleColumns};
use koios_objstore::Bucket;
use koios_objstore::block_transfer::upload_block;
use koios_objstore::faulty_store::{FaultyStore, StoreFault};
use koios_store::StreamingBlockReader;
use koios_store::fetch_stats::BlockPart;
use tokio::runtime::Handle;

const SERIES: u64 = 1500;
/// So many blocks that windows have their minimum size: 64 KiB.
const MANY: usize = 1000;

fn id(n: u64) -> BlockId {
    BlockId::from_parts(n, 0)
}

fn labels(n: u64) -> Labels {
    Labels::from_pairs([("__name__", "m"), ("n", &*format!("{n:05}"))])
}

fn chunks(n: u64) -> Vec<Chunk> {
    let mut samples = SampleColumns::default();
    let noise = |t: u64| f64::from_bits((t * 31 + n).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 2);
    (0..480).for_each(|t| samples.push(t as i64 * 15_000, noise(t)));
    encode_xor(&samples, 120)
}

/// Creates a block of about 6 MB.
fn made(dir: &Path) -> Block {
    let mut w = BlockWriter::with_segment_limit(dir, id(1), Some(2 << 20)).unwrap();
    (0..SERIES).for_each(|n| w.add_series(&labels(n), &chunks(n)).unwrap());
    w.finish(0, 7_200_000, BlockMetaExtras::default()).unwrap();
    Block::open(&dir.join(id(1).to_string())).unwrap()
}

/// The same block with its chunks in reverse order, which no known writer produces.
fn backwards(dir: &Path, block: &Block) -> std::path::PathBuf {
    let to = dir.join("backwards").join(id(1).to_string());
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

/// Disk space of the files below a directory, in bytes.
fn taken(dir: &Path) -> u64 {
    let entries = std::fs::read_dir(dir).unwrap().map(|e| e.unwrap());
    let of = |e: std::fs::DirEntry| {
        if e.file_type().unwrap().is_dir() { taken(&e.path()) } else { e.metadata().unwrap().blocks() * 512 }
    };
    entries.map(of).sum()
}

/// Reads a whole block of the bucket. Returns the maximum disk space used and the bytes received.
async fn passed(bucket: &Bucket, dir: &Path) -> (u64, u64) {
    let passage = StreamingBlockReader::new(bucket.clone(), Handle::current(), MANY);
    let block = passage.open(dir, id(1)).await.unwrap();
    let through = move || {
        let sweep = SequentialReader::new(&block, 1 << 20);
        let (mut names, mut refs, mut most) = (Vec::new(), Vec::new(), 0);
        for (n, number) in block.index().all_series().unwrap().enumerate() {
            sweep.series(number, &mut names, &mut refs).unwrap();
            let got = sweep.chunks(number, &refs).unwrap();
            assert_eq!(got, chunks(n as u64), "series {n}");
            for (at, chunk) in refs.iter().zip(&got) {
                assert_eq!(sweep.raw_chunk(at).unwrap().data, &chunk.data[..]);
            }
            if n % 50 == 0 {
                most = most.max(taken(block.dir()));
            }
        }
        most
    };
    // Use a thread outside the async runtime, as compaction does.
    let most = std::thread::spawn(through);
    let most = tokio::task::spawn_blocking(|| most.join().unwrap()).await.unwrap();
    assert_eq!(passage.fetched_bytes(), passage.counts().bytes().0);
    assert!(passage.counts().part(BlockPart::Chunks).requests.load(Ordering::Relaxed) > 50);
    (most, passage.fetched_bytes())
}

#[tokio::test]
async fn a_block_comes_in_windows_and_leaves() {
    let dir = tempfile::tempdir().unwrap();
    let (local, faulty) = (made(dir.path()), Arc::new(FaultyStore::in_memory(7)));
    let bucket = Bucket::from_store(faulty.clone(), None, id(99)).await.unwrap();
    upload_block(&bucket, local.dir(), id(1)).await.unwrap();
    let (most, fetched) = passed(&bucket, &dir.path().join("scratch")).await;
    let all = local.bytes();
    assert!(fetched <= all, "{fetched} of {all} bytes came");
    assert!(most < all / 4, "{most} of {all} bytes were here at a time");

    upload_block(&bucket, &backwards(dir.path(), &local), id(1)).await.unwrap();
    let (most, fetched) = passed(&bucket, &dir.path().join("back")).await;
    assert!(most <= all * 5 / 4, "{most} of {all} bytes were here at a time");
    assert!(fetched < all * 5, "{fetched} of {all} bytes came");
}

#[tokio::test]
async fn a_store_that_is_away_is_no_fault_of_the_block() {
    let dir = tempfile::tempdir().unwrap();
    let (local, faulty) = (made(dir.path()), Arc::new(FaultyStore::in_memory(7)));
    let bucket = Bucket::from_store(faulty.clone(), None, id(99)).await.unwrap();
    upload_block(&bucket, local.dir(), id(1)).await.unwrap();
    let passage = StreamingBlockReader::new(bucket, Handle::current(), MANY);
    let block = passage.open(&dir.path().join("scratch"), id(1)).await.unwrap();
    faulty.set(vec![StoreFault::Away]);
    let read = move || {
        let sweep = SequentialReader::new(&block, 1 << 20);
        let first = block.index().all_series().unwrap().next().unwrap();
        sweep.series(first, &mut Vec::new(), &mut Vec::new()).unwrap_err()
    };
    let e = tokio::task::spawn_blocking(|| std::thread::spawn(read).join().unwrap()).await.unwrap();
    assert!(matches!(e, koios_block::BlockError::Io { what: "fetch", .. }), "{e}");
}
