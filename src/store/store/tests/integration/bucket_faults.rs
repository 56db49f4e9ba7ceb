//! Faults of a bucket, scenario by scenario, and their effect on the catalogue and the block pool.
//!
//! `koios_faulty_store` simulates the faults. Nothing may be lost, duplicated, removed too early or locked
//! for ever.

use std::sync::Arc;
use std::time::Duration;

use koios_chunk::encode_floats;
use koios_faulty_store::StoreFault;
use koios_model::{BlockId, Labels, ManualClock, SystemClock};
use koios_objstore::block_transfer::{self, delete_block, upload_block};
use koios_objstore::{Bucket, BucketConfig, ObjstoreError};
use koios_store::{BlockPool, Catalogue, PrefetchDepth, StoreError, VisibilityDelays};

use crate::common::{Bench, id, request, whole};

/// More attempts than a fault rate of 30 % can defeat.
const TRIES: usize = 200;
const SAMPLES: i64 = 200;

fn catalogue(bucket: Bucket) -> Catalogue {
    Catalogue::new(bucket, SystemClock::shared(), VisibilityDelays::default())
}

/// Writes a block with 200 samples, and returns its `meta.json`.
fn write(b: &Bench, n: u64) -> Vec<u8> {
    let chunks = encode_floats((0..SAMPLES).map(|i| (i * 1000, (i * i) as f64)), 120);
    b.write(n, [(Labels::from_pairs([("__name__", "m")]), chunks)]).meta().to_json()
}

/// What a node has of a bucket.
struct Reader {
    catalogue: Catalogue,
    block_pool: BlockPool,
    clock: Arc<ManualClock>,
}

/// A bucket with blocks 1 to `blocks`, and its reader.
async fn with_blocks(blocks: u64) -> (Bench, Reader) {
    let (b, clock) = (Bench::new().await, ManualClock::at(0));
    for n in 1..=blocks {
        write(&b, n);
        b.upload(n).await.unwrap();
    }
    let block_pool = b.pool("cache").with_clock(clock.clone());
    let catalogue = catalogue(b.bucket.clone());
    (b, Reader { catalogue, block_pool, clock })
}

impl Reader {
    async fn refreshed(&mut self) -> Result<Vec<BlockId>, StoreError> {
        Ok(self.catalogue.refresh().await?.blocks().keys().copied().collect())
    }

    fn shown(&self) -> Vec<BlockId> {
        self.catalogue.view().blocks().keys().copied().collect()
    }

    /// Number of samples that a query reads from a block.
    async fn read(&self, n: u64) -> Result<usize, StoreError> {
        let block = whole(&self.block_pool, n).await?;
        let found = block.block().select(&[], 0, i64::MAX)?;
        Ok(found.iter().flat_map(|s| &s.chunks).map(|c| c.sample_count().unwrap()).sum())
    }
}

/// Repeats an action until it succeeds, which must happen soon.
async fn insist<T, E: std::fmt::Display>(what: &str, mut work: impl AsyncFnMut() -> Result<T, E>) -> T {
    let mut last = String::new();
    for _ in 0..TRIES {
        match work().await {
            Ok(done) => return done,
            Err(e) => last = e.to_string(),
        }
    }
    panic!("{what}: {last}");
}

/// A third of all requests fails.
#[tokio::test]
async fn a_third_of_all_requests_fails_and_everything_converges() {
    let (b, mut r) = with_blocks(0).await;
    let many = 100;
    write(&b, 1);
    for n in 2..=many {
        b.bucket.put(&format!("{}/meta.json", id(n)), write(&b, n)).await.unwrap();
    }
    b.faulty.set(vec![StoreFault::Errors { share: 0.3 }]);
    insist("upload", async || b.upload(1).await).await;
    let shown = insist("catalogue", async || r.refreshed().await).await;
    assert_eq!(shown, (1..=many).map(id).collect::<Vec<_>>(), "each once");
    assert_eq!(insist("fetch", async || r.read(1).await).await, SAMPLES as usize);
    b.faulty.set(Vec::new());
    let files = b.bucket.list(&id(1).to_string()).await.unwrap();
    assert_eq!(files.len(), 4, "one block and nothing beside it: {files:?}");
}

/// While the bucket is unavailable, the last catalogue view and cached blocks stay usable.
#[tokio::test]
async fn the_picture_outlives_an_absence() {
    let (b, mut r) = with_blocks(2).await;
    r.refreshed().await.unwrap();
    assert_eq!(r.read(1).await.unwrap(), SAMPLES as usize);
    b.faulty.set(vec![StoreFault::Away]);
    let why = r.refreshed().await.unwrap_err().to_string();
    assert!(why.contains("no route to the store"), "{why}");
    assert_eq!(r.shown(), [id(1), id(2)], "the last picture");
    assert_eq!(r.read(1).await.unwrap(), SAMPLES as usize, "what is here is served");
    assert!(matches!(r.read(2).await, Err(StoreError::Bucket(_))), "what is not is no damage");
    assert!(r.block_pool.damaged().is_empty());
    b.faulty.set(Vec::new());
    assert_eq!(r.refreshed().await.unwrap(), [id(1), id(2)]);
    assert_eq!(r.read(2).await.unwrap(), SAMPLES as usize);
}

/// Requests hang. A caller's timeout ends the wait, and no lock stays held.
#[tokio::test]
async fn a_deadline_ends_the_wait_and_nothing_stays_held() {
    let (b, r) = with_blocks(8).await;
    let stalls =
        [StoreFault::Stall { share: 1.0 }, StoreFault::Slow { share: 1.0, time: Duration::from_secs(3600) }];
    for fault in stalls {
        b.faulty.set(vec![fault]);
        // More blocks than can be fetched at once, and one block twice.
        let requests = [1, 2, 3, 4, 5, 5].map(|n| r.block_pool.get(id(n)));
        let waits =
            tokio::time::timeout(Duration::from_millis(100), futures::future::join_all(requests)).await;
        assert!(waits.is_err(), "{fault:?} does not end by itself");
    }
    b.faulty.set(Vec::new());
    for n in 1..=8 {
        let read = tokio::time::timeout(Duration::from_secs(20), r.read(n)).await;
        assert_eq!(read.expect("nobody holds it").unwrap(), SAMPLES as usize);
    }
}

/// A block whose fetch hangs does not delay another.
#[tokio::test]
async fn other_blocks_are_fetched_beside_one_that_stalls() {
    let (b, r) = with_blocks(2).await;
    b.faulty.set(vec![StoreFault::Stall { share: 1.0 }]);
    let mut stalled = Box::pin(r.block_pool.get(id(1)));
    assert!(tokio::time::timeout(Duration::from_millis(100), &mut stalled).await.is_err());
    b.faulty.set(Vec::new());
    let read = tokio::time::timeout(Duration::from_secs(20), r.read(2)).await;
    assert_eq!(read.expect("the other one's lock is its own").unwrap(), SAMPLES as usize);
}

/// Lists and reads are outdated. A block is never dropped because of a single list.
#[tokio::test]
async fn no_block_is_given_up_on_one_list() {
    let (b, mut r) = with_blocks(1).await;
    r.refreshed().await.unwrap();
    b.faulty.set(vec![StoreFault::StaleLists, StoreFault::LateReads]);
    let meta = write(&b, 2);
    b.upload(2).await.unwrap();
    assert_eq!(r.refreshed().await.unwrap(), [id(1)], "not seen yet");
    b.faulty.set(vec![StoreFault::LateReads]);
    b.bucket.put(&format!("{}/meta.json", id(2)), meta).await.unwrap();
    assert_eq!(r.refreshed().await.unwrap(), [id(1)], "listed, and its description is late");
    assert_eq!(r.refreshed().await.unwrap(), [id(1), id(2)]);
    b.faulty.set(vec![StoreFault::StaleLists]);
    for n in [1, 2] {
        // Upload again: the outdated list does not show it.
        b.upload(n).await.unwrap();
    }
    assert!(!b.bucket.list_blocks().await.unwrap().contains(&id(2)), "the list is old");
    assert_eq!(r.refreshed().await.unwrap(), [id(1), id(2)], "the list alone does not decide");
    b.faulty.set(Vec::new());
    delete_block(&b.bucket, id(1)).await.unwrap();
    assert_eq!(r.refreshed().await.unwrap(), [id(2)], "gone is gone");
}

/// Truncated and corrupted responses are never served.
#[tokio::test]
async fn bodies_that_are_short_or_changed_are_never_served() {
    for fault in [StoreFault::Cut { share: 0.3 }, StoreFault::Flip { share: 0.2 }] {
        let (b, mut r) = with_blocks(4).await;
        b.faulty.set(vec![fault]);
        let shown = insist("catalogue", async || {
            let shown = r.refreshed().await.map_err(|e| e.to_string())?;
            if shown.len() == 4 { Ok(shown) } else { Err(format!("{shown:?}")) }
        });
        shown.await;
        for n in 1..=4 {
            let read = insist("fetch", async || {
                r.clock.advance_ms(61_000);
                r.read(n).await
            });
            assert_eq!(read.await, SAMPLES as usize, "{fault:?}");
        }
        assert!(r.block_pool.damaged().is_empty(), "what opens is not damaged");
    }
}

/// The copy in the bucket itself is damaged.
#[tokio::test]
async fn what_stays_damaged_is_put_aside_and_not_fetched_each_time() {
    let (b, r) = with_blocks(2).await;
    let chunks = format!("{}/chunks/000001", id(1));
    let sound = b.bucket.get(&chunks).await.unwrap().to_vec();
    let mut torn = sound.clone();
    torn[40] ^= 1;
    b.bucket.put(&chunks, torn).await.unwrap();
    let why = r.read(1).await.unwrap_err().to_string();
    assert!(why.contains("checksum"), "{why}");
    assert_eq!(r.block_pool.damaged().keys().copied().collect::<Vec<_>>(), [id(1)]);
    let requests = b.faulty.request_count();
    assert!(matches!(r.read(1).await, Err(StoreError::Damaged { .. })));
    assert_eq!(b.faulty.request_count(), requests, "it waits in quarantine");
    assert_eq!(r.read(2).await.unwrap(), SAMPLES as usize, "others are served");
    b.bucket.put(&chunks, sound).await.unwrap();
    r.clock.advance_ms(61_000);
    assert_eq!(r.read(1).await.unwrap(), SAMPLES as usize);
    assert!(r.block_pool.damaged().is_empty());
}

/// The store refuses, or has lost a file. That is reported without a query, and is no damage.
#[tokio::test]
async fn a_block_that_the_store_does_not_send_is_named_until_it_does() {
    let (b, r) = with_blocks(1).await;
    b.faulty.set(vec![StoreFault::Denied]);
    assert!(r.read(1).await.is_err() && r.block_pool.silent().contains_key(&id(1)));
    b.faulty.set(Vec::new());
    assert!(r.block_pool.probe(id(1)).await && r.block_pool.silent().is_empty());
    b.bucket.delete(&format!("{}/chunks/000001", id(1))).await.unwrap();
    assert!(!r.block_pool.probe(id(1)).await);
    r.block_pool.get(id(1)).await.unwrap();
    assert!(r.block_pool.silent()[&id(1)].contains("chunks/000001"), "although the index can be read");
    assert!(r.block_pool.damaged().is_empty());
}

/// The fetched copy on the local disk is damaged.
#[tokio::test]
async fn a_copy_that_rots_is_fetched_again() {
    let (b, r) = with_blocks(1).await;
    r.read(1).await.unwrap();
    let index = b.path("cache").join(id(1).to_string()).join("index");
    r.block_pool.close_for_reload(id(1));
    std::fs::write(&index, b"rotten").unwrap();
    assert_eq!(r.read(1).await.unwrap(), SAMPLES as usize);
    assert!(r.block_pool.damaged().is_empty());
    r.block_pool.mark_damaged(id(1), "a chunk does not decode".to_owned());
    assert!(!index.exists(), "who read in it found it damaged: the copy goes");
    assert_eq!(r.read(1).await.unwrap(), SAMPLES as usize);
}

/// A user edits and deletes files in the bucket. Other blocks are served, and repaired ones work again.
#[tokio::test]
async fn somebody_edits_and_deletes_in_the_bucket() {
    let (b, mut r) = with_blocks(5).await;
    b.bucket.put(&format!("{}/meta.json", id(2)), b"{\"ulid\": oops".to_vec()).await.unwrap();
    b.bucket.put(&format!("{}/index", id(3)), b"notes".to_vec()).await.unwrap();
    b.bucket.delete(&format!("{}/chunks/000001", id(4))).await.unwrap();
    assert_eq!(r.refreshed().await.unwrap(), [id(1), id(3), id(4), id(5)]);
    assert!(r.catalogue.view().damaged_blocks()[&id(2)].starts_with("meta.json: "));
    for _ in 0..3 {
        assert!(matches!(r.read(3).await, Err(StoreError::Damaged { .. })));
        assert!(r.read(4).await.is_err());
        assert_eq!(r.read(1).await.unwrap(), SAMPLES as usize, "the rest is served");
    }
    assert!(r.block_pool.damaged().contains_key(&id(3)));
    for (path, _) in b.bucket.list(&id(5).to_string()).await.unwrap() {
        b.bucket.delete(&path).await.unwrap();
    }
    assert_eq!(r.refreshed().await.unwrap(), [id(1), id(3), id(4)]);
    let gone = r.read(5).await;
    assert!(matches!(gone, Err(StoreError::Bucket(ObjstoreError::NotFound(_)))), "{gone:?}");
    for n in [2, 3, 4] {
        b.upload(n).await.unwrap();
    }
    r.clock.advance_ms(61_000);
    assert_eq!(r.refreshed().await.unwrap(), [id(1), id(2), id(3), id(4)]);
    for n in 1..=4 {
        assert_eq!(r.read(n).await.unwrap(), SAMPLES as usize, "put back, it is served");
    }
}

/// Expired credentials lose no data.
#[tokio::test]
async fn credentials_that_expire_lose_nothing() {
    let (b, mut r) = with_blocks(1).await;
    r.refreshed().await.unwrap();
    r.read(1).await.unwrap();
    write(&b, 2);
    b.faulty.set(vec![StoreFault::Denied]);
    let why = b.upload(2).await.unwrap_err().to_string();
    assert!(why.contains("credentials"), "{why}");
    assert!(r.refreshed().await.is_err() && r.shown() == [id(1)]);
    assert_eq!(r.read(1).await.unwrap(), SAMPLES as usize);
    assert!(r.block_pool.damaged().is_empty() && b.path(id(2)).join("meta.json").exists());
    b.faulty.set(Vec::new());
    b.upload(2).await.unwrap();
    assert_eq!(r.refreshed().await.unwrap(), [id(1), id(2)]);
    assert_eq!(r.read(2).await.unwrap(), SAMPLES as usize);
}

/// The directory of fetched blocks has a limit. Blocks that a query reads stay, and the least recently used go first.
#[tokio::test]
async fn fetched_blocks_make_room_for_others() {
    let (b, r) = with_blocks(5).await;
    r.read(1).await.unwrap();
    let one = r.block_pool.cached_bytes();
    let cache = b.path("small");
    let block_pool = b.pool("small").with_cache_bytes(3 * one + 100);
    let held = whole(&block_pool, 1).await.unwrap();
    for n in [2, 3] {
        whole(&block_pool, n).await.unwrap();
    }
    block_pool.get_if_open(id(2)).unwrap();
    whole(&block_pool, 4).await.unwrap();
    let there = |n: u64| cache.join(id(n).to_string()).exists();
    assert_eq!([1, 2, 3, 4].map(there), [true, true, false, true]);
    assert!(block_pool.get_if_open(id(3)).is_none() && block_pool.cached_bytes() <= 3 * one + 100);
    assert_eq!(held.block().select(&[], 0, i64::MAX).unwrap().len(), 1);
    drop(held);
    block_pool.retain(|block| block != id(2));
    assert!(!there(2), "what the bucket lost goes here too");
    let again = b.pool("small").with_cache_bytes(one + 100);
    assert_eq!(again.cached_bytes(), 2 * one, "an earlier run's are counted");
    whole(&again, 5).await.unwrap();
    assert_eq!([1, 4, 5].map(there), [false, false, true]);
}

/// A block gets tombstones and is replaced, between its opening and the fetching of its chunks.
#[tokio::test]
async fn a_query_goes_on_with_a_block_that_has_left_the_catalogue() {
    let (_bench, Reader { block_pool, .. }) = with_blocks(1).await;
    let held = block_pool.get(id(1)).await.unwrap();
    block_pool.close_for_reload(id(1));
    block_pool.get(id(1)).await.unwrap();
    block_pool.retain(|_| false);
    block_pool.prefetch(&held, &request(&[], PrefetchDepth::Chunks), (0, i64::MAX)).await.unwrap();
    assert_eq!(held.block().select(&[], 0, i64::MAX).unwrap().len(), 1);
    drop(held);
    block_pool.retain(|_| false);
    assert_eq!((block_pool.len(), block_pool.cached_bytes()), (0, 0));
}

/// Meta files that were read are not read again after a restart, unless they changed.
#[tokio::test]
async fn a_restart_reads_only_what_is_new() {
    let (b, _) = with_blocks(6).await;
    let file = b.path("known");
    let kept = || catalogue(b.bucket.clone()).with_cache_file(file.clone());
    let cold = {
        let before = b.faulty.request_count();
        kept().refresh().await.unwrap();
        b.faulty.request_count() - before
    };
    let before = b.faulty.request_count();
    let view = kept().refresh().await.unwrap();
    let warm = b.faulty.request_count() - before;
    // Only two lists remain: of blocks and of marks.
    assert_eq!((view.blocks().len(), cold - warm, warm), (6, 6, 2));
    let mut bytes = std::fs::read(&file).unwrap();
    bytes[100] ^= 1;
    std::fs::write(&file, bytes).unwrap();
    assert_eq!(kept().refresh().await.unwrap().blocks().len(), 6, "damaged, it is made anew");

    let local = Bucket::open(&BucketConfig::directory(b.path("local")), id(98)).await.unwrap();
    upload_block(&local, &b.path(id(1)), id(1)).await.unwrap();
    let kept = || catalogue(local.clone()).with_cache_file(file.clone());
    assert_eq!(kept().refresh().await.unwrap().blocks().len(), 1, "another bucket's is not believed");
    let meta = local.local_block_dir(id(1)).unwrap().join(block_transfer::META);
    std::fs::write(&meta, b"{").unwrap();
    assert_eq!(kept().refresh().await.unwrap().damaged_blocks().len(), 1, "an edited file is read again");
}
