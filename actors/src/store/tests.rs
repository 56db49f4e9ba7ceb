//! Blocks of a node's own directory come into a shared bucket, also after an interruption, and are always
//! served.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use koios_block::{BlockMeta, BlockMetaExtras};
use koios_model::{BlockId, Labels, ManualClock};
use koios_node_bucket::former_buckets::{FormerBuckets, FormerBucketsSetup, FormerSource};
use koios_node_bucket::known_buckets::{KnownBucket, KnownBuckets};
use koios_node_storage::BlockStorage;
use koios_objstore::{Bucket, BucketConfig};
use koios_store::{
    BlockPool, BucketIssue, Catalogue, CatalogueView, FormerBucket, OwnBlocks, VisibilityDelays,
};

use crate::actix_ext::NodeRuntime;
use crate::testing::{self, id};

fn write(root: &Path, n: u64) {
    testing::write_block(root, n, &["a"], 0..50_000, BlockMetaExtras::default());
}

struct Lab {
    _runtime: NodeRuntime,
    dir: tempfile::TempDir,
    clock: Arc<ManualClock>,
    storage: Arc<BlockStorage>,
    peers_see: Arc<AtomicBool>,
}

impl Lab {
    async fn open() -> Self {
        let (dir, clock) = (tempfile::tempdir().unwrap(), ManualClock::at(0));
        let runtime = testing::runtime(clock.clone());
        let storage = testing::storage(&runtime, dir.path()).await;
        let own = OwnBlocks::of_cluster(Labels::from_pairs([("site", "a")]), Arc::new(|| "c".to_owned()));
        let pool = BlockPool::new(storage.bucket.clone(), dir.path().join("cache"), Labels::empty());
        let shared =
            BlockStorage { own_bucket: false, block_pool: pool.with_own_blocks(own).into(), ..storage };
        let storage = testing::with_catalogue(&runtime, shared);
        storage.catalogue.refresh().await.unwrap();
        Self { _runtime: runtime, dir, clock, storage, peers_see: Arc::new(true.into()) }
    }

    /// A process that was just started.
    async fn mover(&self) -> FormerBuckets {
        let root = self.dir.path().join("old");
        let old = Bucket::open(&BucketConfig::directory(&root), id(98)).await.unwrap();
        let known = KnownBucket { id: old.id().to_owned(), ..KnownBucket::default() };
        KnownBuckets { current: None, former: vec![known] }.save(self.dir.path()).unwrap();
        let pool = BlockPool::new(old.clone(), self.dir.path().join("old-cache"), Labels::empty());
        let catalogue = Catalogue::new(old.clone(), self.clock.clone(), VisibilityDelays::default());
        let former = Arc::new(FormerBucket::new(old, Arc::new(pool), CatalogueView::default()));
        let mut source = FormerSource::new(former.clone(), catalogue, self.dir.path().join("notes"), true);
        source.refresh(&*self.clock).await.unwrap();
        self.storage.view().status().set_former(vec![former]);
        let seen = self.peers_see.clone();
        let setup = FormerBucketsSetup {
            peers_see: Arc::new(move || seen.load(Ordering::Relaxed)),
            keep: Duration::from_secs(60),
            rank: Arc::new(|_, _| None),
            is_only_here: Arc::new(|_, _| false),
        };
        FormerBuckets::new(self.storage.clone(), setup, vec![source])
    }

    fn on_disk(&self, root: &str) -> Vec<BlockId> {
        testing::on_disk(&self.dir.path().join(root))
    }

    /// Blocks that queries read: in the former bucket, and in the current one.
    fn served(&self) -> (usize, usize) {
        let view = self.storage.view();
        let former = view.status().former_ranges(0, 50_000, 0).iter().map(|(_, blocks)| blocks.len()).sum();
        (former, view.covering_blocks(0, 50_000).len())
    }
}

#[actix::test]
async fn blocks_move_one_by_one_and_go_on_after_a_restart() {
    let lab = Lab::open().await;
    (1..=3).for_each(|n| write(&lab.dir.path().join("old"), n));
    let mut mover = lab.mover().await;
    assert_eq!(lab.served(), (3, 0));
    assert!(mover.round().await.unwrap());
    assert_eq!(lab.served(), (2, 1));
    let shown = lab.storage.view().status().notices();
    assert!(shown[&BucketIssue::Moving].cause.starts_with("3 of 3 blocks"), "{shown:?}");

    // The next block is copied, but the process ends before it is noted.
    lab.peers_see.store(false, Ordering::Relaxed);
    assert!(tokio::time::timeout(Duration::from_millis(500), mover.round()).await.is_err());
    assert_eq!(lab.served(), (2, 2), "served twice rather than not at all");
    drop(mover);
    lab.peers_see.store(true, Ordering::Relaxed);
    let mut mover = lab.mover().await;
    assert_eq!(lab.served(), (2, 2));
    while mover.round().await.unwrap() {}
    assert_eq!(lab.served(), (0, 3));
    assert_eq!(lab.on_disk("bucket"), [id(1), id(2), id(3)]);

    let meta = BlockMeta::read(&lab.dir.path().join("bucket").join(id(1).to_string())).unwrap();
    let labels: Vec<_> = meta.external_labels().into_iter().collect();
    let pair = |n: &str, v: &str| (n.to_owned(), v.to_owned());
    assert_eq!(labels, [pair("replica", "0"), pair("site", "a")]);
    assert_eq!(meta.cluster(), Some("c"));

    assert_eq!(lab.on_disk("old").len(), 3, "running queries may read them");
    lab.clock.advance_ms(61_000);
    assert!(!mover.round().await.unwrap());
    assert_eq!(lab.on_disk("old"), []);
    assert!(KnownBuckets::load(lab.dir.path()).former[0].empty && mover.sources.is_empty());
    assert_eq!(lab.storage.view().status().notices().len(), 0);
}

#[actix::test]
async fn damage_stays_where_it_is_and_is_reported() {
    let lab = Lab::open().await;
    (1..=2).for_each(|n| write(&lab.dir.path().join("old"), n));
    let chunks = lab.dir.path().join("old").join(id(1).to_string()).join("chunks/000001");
    let mut bytes = std::fs::read(&chunks).unwrap();
    bytes[100] ^= 1;
    std::fs::write(&chunks, bytes).unwrap();
    let mut mover = lab.mover().await;
    assert!(mover.round().await.is_err());
    while mover.round().await.unwrap() {}
    assert_eq!((lab.on_disk("bucket"), lab.served()), (vec![id(2)], (1, 1)));
    lab.clock.advance_ms(61_000);
    assert!(!mover.round().await.unwrap());
    assert_eq!(lab.on_disk("old"), [id(1)]);
    let shown = lab.storage.view().status().notices();
    assert!(shown[&BucketIssue::Former].cause.contains("checksum"), "{shown:?}");
}
