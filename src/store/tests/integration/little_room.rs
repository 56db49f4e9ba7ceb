//! Blocks of an object store when the disk has little room or none, and when queries give up.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use koios_block::{BlockMetaExtras, BlockWriter};
use koios_chunk::encode_xor;
use koios_model::{BlockId, Labels, SampleColumns};
use koios_objstore::block_transfer::upload_block;
use koios_objstore::faulty_store::{FaultyStore, StoreFault};
use koios_objstore::{Bucket, ObjstoreError};
use koios_store::disk_room::FileSystemRoom;
use koios_store::{BlockPool, ExternalLabelMode, PrefetchDepth, PrefetchRequest, StoreError};

const BLOCKS: u64 = 6;
const SERIES: usize = 50;

fn id(n: u64) -> BlockId {
    BlockId::from_parts(n, 0)
}

struct Bench {
    dir: tempfile::TempDir,
    faulty: Arc<FaultyStore>,
    bucket: Bucket,
    /// Free bytes on the disk, without what the cache uses.
    free: Arc<AtomicU64>,
}

impl Bench {
    async fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let faulty = Arc::new(FaultyStore::in_memory(7));
        let bucket = Bucket::from_store(faulty.clone(), None, id(99)).await.unwrap();
        for n in 1..=BLOCKS {
            let mut w = BlockWriter::create(dir.path(), id(n)).unwrap();
            for i in 0..SERIES {
                let mut samples = SampleColumns::default();
                (0..120).for_each(|k| samples.push(k * 1000, ((k * i as i64) as f64).sin()));
                let labels = Labels::from_pairs([("__name__", "m"), ("n", &format!("{i:03}"))]);
                w.add_series(&labels, &encode_xor(&samples, 120)).unwrap();
            }
            w.finish(0, 120_000, BlockMetaExtras::default()).unwrap();
            upload_block(&bucket, &dir.path().join(id(n).to_string()), id(n)).await.unwrap();
        }
        Self { dir, faulty, bucket, free: Arc::new(AtomicU64::new(u64::MAX / 2)) }
    }

    /// A pool on a disk of which 100,000 bytes must stay free.
    fn pool(&self) -> BlockPool {
        let (free, cache) = (self.free.clone(), self.dir.path().join("cache"));
        let own = cache.clone();
        let probe = move || FileSystemRoom {
            free_bytes: free.load(Ordering::Relaxed).saturating_sub(used(&own)),
            reserve_bytes: 100_000,
        };
        BlockPool::new(self.bucket.clone(), cache, Labels::empty()).with_room_probe(Arc::new(probe))
    }
}

/// Bytes on disk below a directory.
fn used(dir: &std::path::Path) -> u64 {
    use std::os::unix::fs::MetadataExt;
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    let bytes = |e: std::fs::DirEntry| {
        if e.path().is_dir() { used(&e.path()) } else { e.metadata().map_or(0, |m| m.blocks() * 512) }
    };
    entries.map(bytes).sum()
}

fn everything() -> PrefetchRequest {
    let (matchers, label_mode, depth) =
        ([].into(), ExternalLabelMode::WithoutClusterLabels, PrefetchDepth::Chunks);
    let (picked_max, series_max, bytes_max) = (u64::MAX, u64::MAX, u64::MAX);
    PrefetchRequest { matchers, label_mode, depth, keep: None, picked_max, series_max, bytes_max }
}

/// Reads all blocks at the same time and returns the number of series of each.
async fn read_all(pool: &BlockPool) -> Vec<usize> {
    let read = |n| async move {
        let block = pool.get(id(n)).await.unwrap();
        let (block, _) = pool.prefetch(&block, &everything(), (0, i64::MAX)).await.unwrap();
        block
    };
    let blocks = futures::future::join_all((1..=BLOCKS).map(read)).await;
    blocks.iter().map(|b| b.select(&[], 0, i64::MAX).unwrap().len()).collect()
}

#[tokio::test]
async fn what_the_disk_does_not_take_is_read_through_memory() {
    let b = Bench::new().await;
    let whole = vec![SERIES; BLOCKS as usize];
    let pool = b.pool();
    assert_eq!(read_all(&pool).await, whole);
    let all = pool.cached_bytes();
    assert!(all > 200_000, "{all}");
    // Now half of it has room.
    b.free.store(100_000 + all / 2, Ordering::Relaxed);
    pool.give_way_once();
    assert!(pool.cached_bytes() <= all / 2, "{} of {all}", pool.cached_bytes());
    for _ in 0..3 {
        assert_eq!(read_all(&pool).await, whole);
        assert!(used(&b.dir.path().join("cache")) <= all / 2 + 50_000);
    }
    b.free.store(0, Ordering::Relaxed);
    pool.give_way_once();
    assert_eq!((read_all(&pool).await, pool.cached_bytes()), (whole, 0), "all in memory");
    assert!(pool.make_room_for(1).unwrap_err().to_string().contains("kept for new samples"));
}

#[tokio::test]
async fn a_query_that_gives_up_leaves_its_work_to_the_next() {
    let b = Bench::new().await;
    let pool = b.pool();
    b.faulty.set(vec![StoreFault::Slow { share: 1.0, time: Duration::from_millis(300) }]);
    let soon = || tokio::time::sleep(Duration::from_millis(100)).deadline();
    let late = pool.get_until(id(1), soon()).await;
    assert!(matches!(late, Err(StoreError::Bucket(ObjstoreError::Late { .. }))), "{late:?}");
    let mut tries = 1;
    while pool.get_until(id(1), soon()).await.is_err() {
        tries += 1;
        assert!(tries < 50, "it begins anew each time");
    }
    let block = pool.get(id(1)).await.unwrap();
    while pool.prefetch_until(&block, &everything(), (0, i64::MAX), soon()).await.is_err() {
        tries += 1;
        assert!(tries < 50, "it begins anew each time");
    }
    let before = b.faulty.request_count();
    assert_eq!(block.select(&[], 0, i64::MAX).unwrap().len(), SERIES);
    assert_eq!(b.faulty.request_count(), before);
}
