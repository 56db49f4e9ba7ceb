//! Blocks of an object store when the disk has little room or none, and when queries give up.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use koios_chunk::encode_floats;
use koios_faulty_store::StoreFault;
use koios_model::Labels;
use koios_objstore::ObjstoreError;
use koios_store::disk_room::FileSystemRoom;
use koios_store::{BlockPool, PrefetchDepth, StoreError};

use crate::common::{Bench, disk_bytes, id, request, whole};

const BLOCKS: u64 = 6;
const SERIES: usize = 50;

async fn with_blocks() -> Bench {
    let b = Bench::new().await;
    let series = |i: usize| {
        let chunks = encode_floats((0..120).map(|k| (k * 1000, ((k * i as i64) as f64).sin())), 120);
        (Labels::from_pairs([("__name__", "m"), ("n", &format!("{i:03}"))]), chunks)
    };
    for n in 1..=BLOCKS {
        b.write(n, (0..SERIES).map(series));
        b.upload(n).await.unwrap();
    }
    b
}

/// A pool on a disk of which 100,000 bytes must stay free. `free` are its free bytes without what the cache uses.
fn pool(b: &Bench, free: &Arc<AtomicU64>) -> BlockPool {
    let (free, cache) = (free.clone(), b.path("cache"));
    b.pool("cache").with_room_probe(Arc::new(move || FileSystemRoom {
        free_bytes: free.load(Ordering::Relaxed).saturating_sub(disk_bytes(&cache)),
        reserve_bytes: 100_000,
    }))
}

/// Reads all blocks at the same time and returns the number of series of each.
async fn read_all(pool: &BlockPool) -> Vec<usize> {
    let blocks = futures::future::try_join_all((1..=BLOCKS).map(|n| whole(pool, n))).await.unwrap();
    blocks.iter().map(|b| b.block().select(&[], 0, i64::MAX).unwrap().len()).collect()
}

#[tokio::test]
async fn a_missing_segment_is_found_in_memory_too() {
    let b = with_blocks().await;
    let first = format!("{}/chunks/000001", id(1));
    b.bucket
        .put(&format!("{}/chunks/000002", id(1)), b.bucket.get(&first).await.unwrap().to_vec())
        .await
        .unwrap();
    b.bucket.delete(&first).await.unwrap();
    let why = pool(&b, &Arc::default()).get(id(1)).await.unwrap_err().to_string();
    assert!(why.contains("a segment before this one is missing"), "{why}");
}

#[tokio::test]
async fn what_the_disk_does_not_take_is_read_through_memory() {
    let (b, free) = (with_blocks().await, Arc::new(AtomicU64::new(u64::MAX / 2)));
    let (pool, whole) = (pool(&b, &free), vec![SERIES; BLOCKS as usize]);
    assert_eq!(read_all(&pool).await, whole);
    let all = pool.cached_bytes();
    assert!(all > 200_000, "{all}");
    // Now half of it has room.
    free.store(100_000 + all / 2, Ordering::Relaxed);
    pool.give_way_once();
    assert!(pool.cached_bytes() <= all / 2, "{} of {all}", pool.cached_bytes());
    for _ in 0..3 {
        assert_eq!(read_all(&pool).await, whole);
        assert!(disk_bytes(&b.path("cache")) <= all / 2 + 50_000);
    }
    free.store(0, Ordering::Relaxed);
    pool.give_way_once();
    assert_eq!((read_all(&pool).await, pool.cached_bytes()), (whole, 0), "all in memory");
    assert!(pool.make_room_for(1).unwrap_err().to_string().contains("kept for new samples"));
}

#[tokio::test]
async fn a_query_that_gives_up_leaves_its_work_to_the_next() {
    let b = with_blocks().await;
    let pool = b.pool("cache");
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
    while pool
        .prefetch_until(&block, &request(&[], PrefetchDepth::Chunks), (0, i64::MAX), soon())
        .await
        .is_err()
    {
        tries += 1;
        assert!(tries < 50, "it begins anew each time");
    }
    let before = b.faulty.request_count();
    assert_eq!(block.block().select(&[], 0, i64::MAX).unwrap().len(), SERIES);
    assert_eq!(b.faulty.request_count(), before);
}
