//! Blocks of a node's own directory come into a shared bucket, also after an interruption, and are always
//! served.

use std::sync::atomic::{AtomicBool, Ordering};

use koios_block::{BlockMetaExtras, BlockWriter, list_blocks};
use koios_chunk::encode_xor;
use koios_model::{Labels, ManualClock, SampleColumns};
use koios_objstore::BucketConfig;
use koios_store::{BlockPool, VisibilityDelays};
use parking_lot::Mutex;

use super::*;
use crate::actix_ext::{Arbiters, Mailbox, Supervisor};
use crate::store::catalogue;
use crate::store::catalogue::{CatalogueActor, CatalogueSetup};

fn id(n: u64) -> BlockId {
    BlockId::from_parts(n, 7)
}

fn write(root: &std::path::Path, n: u64) {
    let mut w = BlockWriter::create(root, id(n)).unwrap();
    let mut samples = SampleColumns::default();
    (0..500).for_each(|t| samples.push(t * 100, t as f64));
    w.add_series(&Labels::from_pairs([("__name__", "a")]), &encode_xor(&samples, 120)).unwrap();
    w.finish(0, 50_000, BlockMetaExtras::default()).unwrap();
}

struct Lab {
    dir: tempfile::TempDir,
    clock: Arc<ManualClock>,
    catalogue: CatalogueHandle,
    bucket: Bucket,
    peers_see: Arc<AtomicBool>,
    empty: Arc<Mutex<Vec<String>>>,
    _supervisor: Supervisor,
    _arbiters: Arbiters,
}

impl Lab {
    async fn open() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let bucket = Bucket::open(&BucketConfig::directory(dir.path().join("new")), id(99)).await.unwrap();
        let pool = Arc::new(BlockPool::new(bucket.clone(), dir.path().join("cache"), Labels::empty()));
        let catalogue = CatalogueHandle {
            view: Arc::default(),
            mailbox: Mailbox::new("catalogue", catalogue::BOUND),
            refresh_flag: Arc::default(),
        };
        let arbiters = Arbiters::new();
        let clock = ManualClock::at(0);
        let supervisor = Supervisor::start(
            &koios_runtime::Tasks::current(),
            catalogue.mailbox.clone(),
            arbiters.arbiter("test"),
            CatalogueActor::factory(CatalogueSetup::plain(bucket.clone(), &catalogue, pool, clock.clone())),
        );
        catalogue.refresh().await.unwrap();
        let (peers_see, empty) = (Arc::new(AtomicBool::new(true)), Arc::default());
        let (_supervisor, _arbiters) = (supervisor, arbiters);
        Self { dir, clock, catalogue, bucket, peers_see, empty, _supervisor, _arbiters }
    }

    /// A process that was just started.
    async fn mover(&self) -> FormerBuckets {
        let root = self.dir.path().join("old");
        let old = Bucket::open(&BucketConfig::directory(&root), id(98)).await.unwrap();
        let pool = BlockPool::new(old.clone(), self.dir.path().join("old-cache"), Labels::empty());
        let catalogue = Catalogue::new(old.clone(), self.clock.clone(), VisibilityDelays::default());
        let former = Arc::new(FormerBucket::new(old, Arc::new(pool), CatalogueView::default()));
        let mut source = FormerSource::new(former.clone(), catalogue, self.dir.path().join("notes"), true);
        source.refresh(&*self.clock).await.unwrap();
        let status = self.catalogue.view.load().status().clone();
        status.set_former(vec![former]);
        let (seen, empty) = (self.peers_see.clone(), self.empty.clone());
        let setup = FormerBucketsSetup {
            status,
            bucket: self.bucket.clone(),
            catalogue: self.catalogue.clone(),
            moved: Arc::new(RecentlyCutBlocks::open(self.dir.path().join("moved"), self.clock.clone())),
            peers_see: Arc::new(move || seen.load(Ordering::Relaxed)),
            clock: self.clock.clone(),
            node: "n".to_owned(),
            cluster: Arc::new(|| "c".to_owned()),
            own_blocks: OwnBlocks::none(Labels::from_pairs([("site", "a")])),
            shared: true,
            keep: Duration::from_secs(60),
            rank: Arc::new(|_, _| None),
            on_empty: Arc::new(move |id| empty.lock().push(id.to_owned())),
        };
        FormerBuckets::new(setup, vec![source])
    }

    fn on_disk(&self, root: &str) -> Vec<BlockId> {
        list_blocks(&self.dir.path().join(root)).unwrap().into_iter().map(|e| e.id).collect()
    }

    /// Blocks that queries read: in the former bucket, and in the current one.
    fn served(&self) -> (usize, usize) {
        let view = self.catalogue.view.load();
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
    let shown = lab.catalogue.view.load().status().notices();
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
    assert_eq!(lab.on_disk("new"), [id(1), id(2), id(3)]);

    let meta = BlockMeta::read(&lab.dir.path().join("new").join(id(1).to_string())).unwrap();
    let labels: Vec<_> = meta.external_labels().into_iter().collect();
    let pair = |n: &str, v: &str| (n.to_owned(), v.to_owned());
    assert_eq!(labels, [pair("replica", "0"), pair("site", "a")]);
    assert_eq!(meta.cluster(), Some("c"));

    assert_eq!(lab.on_disk("old").len(), 3, "running queries may read them");
    lab.clock.advance_ms(61_000);
    assert!(!mover.round().await.unwrap());
    assert_eq!(lab.on_disk("old"), []);
    assert_eq!((lab.empty.lock().len(), mover.sources.len()), (1, 0));
    assert_eq!(lab.catalogue.view.load().status().notices().len(), 0);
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
    assert_eq!((lab.on_disk("new"), lab.served()), (vec![id(2)], (1, 1)));
    lab.clock.advance_ms(61_000);
    assert!(!mover.round().await.unwrap());
    assert_eq!(lab.on_disk("old"), [id(1)]);
    let shown = lab.catalogue.view.load().status().notices();
    assert!(shown[&BucketIssue::Former].cause.contains("checksum"), "{shown:?}");
}
