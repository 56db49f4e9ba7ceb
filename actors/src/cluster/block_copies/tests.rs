//! Copies over an interrupted connection, to nodes that reject them, and of blocks that are corrupted in
//! transit.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use async_trait::async_trait;
use koios_block::{Block, BlockMeta, BlockMetaExtras};
use koios_block_copies::protocol::{
    CopyAlone, CopyEnd, CopyFile, CopyOffer, CopyPart, CopyState, CopyTarget, HoldingsRequest, file_sizes,
};
use koios_block_copies::sender::{CopyStats, send_block};
use koios_block_copies::{CopyError, CopyPlacement, CopyReceiver, Holdings, PlacementSetup};
use koios_cluster::Member;
use koios_model::{BlockId, Labels, SystemClock};
use parking_lot::Mutex;
use tokio::sync::mpsc;

use crate::actix_ext::NodeRuntime;
use crate::testing::{self, id, write_block};

fn write(root: &Path, n: u64) -> Arc<BlockMeta> {
    write_block(root, n, &["a", "b"], 0..50_000, BlockMetaExtras::default()).into()
}

/// A simulated node that receives copies, with faults on the connection.
struct Taker {
    dir: tempfile::TempDir,
    receiver: CopyReceiver,
    /// Number of parts that still arrive.
    parts: AtomicUsize,
    /// Corrupts the next part.
    damages: AtomicBool,
    alone: Mutex<Vec<CopyAlone>>,
    _runtime: NodeRuntime,
}

impl Taker {
    async fn open() -> Arc<Self> {
        let (dir, runtime) = (tempfile::tempdir().unwrap(), testing::runtime(SystemClock::shared()));
        let storage = testing::with_catalogue(&runtime, testing::storage(&runtime, dir.path()).await);
        storage.catalogue.refresh().await.unwrap();
        let receiver =
            CopyReceiver { storage: testing::with_head(storage), local: None, stops: Arc::default() };
        let (parts, (damages, alone)) = (AtomicUsize::new(usize::MAX), Default::default());
        Arc::new(Self { dir, receiver, parts, damages, alone, _runtime: runtime })
    }

    fn on_disk(&self) -> Vec<BlockId> {
        testing::on_disk(&self.dir.path().join("bucket"))
    }
}

#[async_trait]
impl CopyTarget for Taker {
    async fn offer(&self, offer: &CopyOffer) -> Result<CopyState, CopyError> {
        Ok(self.receiver.offer(offer))
    }

    async fn holdings(&self, request: &HoldingsRequest) -> Result<Holdings, CopyError> {
        self.receiver.holdings(request.clone()).await
    }

    async fn stream(&self, file: &CopyFile, mut parts: mpsc::Receiver<Vec<u8>>) -> Result<(), CopyError> {
        let mut part = file.start.clone();
        while let Some(mut data) = parts.recv().await {
            let left = self.parts.load(Ordering::Relaxed).checked_sub(1);
            self.parts.store(left.ok_or(CopyError::refused("the connection broke off"))?, Ordering::Relaxed);
            if part.file.starts_with("chunks/") && self.damages.swap(false, Ordering::Relaxed) {
                data[100] ^= 1;
            }
            let bytes = data.len() as u64;
            self.receiver.part(part.clone(), data).await?;
            part.offset += bytes;
        }
        Ok(())
    }

    async fn end(&self, end: &CopyEnd) -> Result<(), CopyError> {
        self.receiver.end(end.clone()).await
    }

    async fn alone(&self, alone: &CopyAlone) -> Result<(), CopyError> {
        self.alone.lock().push(*alone);
        Ok(())
    }
}

#[actix::test]
async fn what_broke_off_goes_on_and_damage_never_counts() {
    let source = tempfile::tempdir().unwrap();
    write(source.path(), 1);
    let (dir, taker, stats) =
        (source.path().join(id(1).to_string()), Taker::open().await, CopyStats::default());
    let clock = SystemClock::shared();
    let send = || send_block(&dir, id(1), &*taker, &*clock, &stats);

    taker.parts.store(1, Ordering::Relaxed);
    assert!(send().await.unwrap_err().to_string().contains("broke off"));
    assert_eq!(taker.on_disk(), [], "a part of a block is none");
    // The first file has arrived.
    taker.parts.store(file_sizes(&dir).unwrap().len() - 1, Ordering::Relaxed);
    send().await.unwrap();
    taker.parts.store(usize::MAX, Ordering::Relaxed);
    let all = stats.bytes.load(Ordering::Relaxed);
    assert_eq!(taker.on_disk(), [id(1)]);
    assert!(taker.receiver.storage.view().contains_samples_of(id(1)));
    let copy = Block::open(&taker.dir.path().join("bucket").join(id(1).to_string())).unwrap();
    assert_eq!(copy.verify().unwrap().samples, 1000);
    send().await.unwrap();
    assert_eq!(stats.bytes.load(Ordering::Relaxed), all, "who has it is sent nothing");

    write(source.path(), 2);
    let dir = source.path().join(id(2).to_string());
    taker.damages.store(true, Ordering::Relaxed);
    let why = send_block(&dir, id(2), &*taker, &*clock, &stats).await.unwrap_err().to_string();
    assert!(why.contains("corrupted") && taker.on_disk() == [id(1)], "{why}");
    send_block(&dir, id(2), &*taker, &*clock, &stats).await.unwrap();
    assert_eq!(taker.on_disk(), [id(1), id(2)]);
}

#[actix::test]
async fn parts_belong_into_their_block() {
    let taker = Taker::open().await;
    for file in ["../x", "/etc/x", "chunks/../../x", "chunks/1", "x", "chunks/+00001"] {
        let part = CopyPart { block: id(1), file: file.into(), offset: 0 };
        assert!(taker.receiver.part(part, vec![1]).await.is_err(), "{file}");
    }
    let part = CopyPart { block: id(1), file: "index".into(), offset: 5 };
    assert!(taker.receiver.part(part, vec![1]).await.unwrap_err().to_string().contains("begins at 5"));
    let offer = CopyOffer { block: id(1), bytes: u64::MAX, max_time: None };
    assert!(taker.receiver.offer(&offer).refused.contains("no room"));
    taker.receiver.storage.disk_hangs.store(true, Ordering::Relaxed);
    assert!(taker.receiver.offer(&CopyOffer { bytes: 1, ..offer }).refused.contains("disk hangs"));
    taker.receiver.stops.store(true, Ordering::Relaxed);
    assert!(taker.receiver.offer(&CopyOffer { bytes: 1, ..offer }).refused.contains("shutting down"));
}

fn member(name: &str, zone: &str) -> Arc<Member> {
    Arc::new(koios_test_members::member(name, zone, 1))
}

/// A placement on the `takers`, of which each node has its number as its name.
fn placement(takers: &[Arc<Taker>], nodes: Vec<Arc<Member>>, source: &Path) -> CopyPlacement {
    let takers = takers.to_vec();
    let setup = PlacementSetup {
        storage: takers[0].receiver.storage.clone(),
        out_dir: source.join("parts"),
        connect: Arc::new(move |m| takers[m.name.parse::<usize>().unwrap()].clone() as Arc<dyn CopyTarget>),
        stats: Arc::default(),
    };
    CopyPlacement::new(setup, nodes)
}

#[actix::test]
async fn only_series_with_too_few_holders_are_sent() {
    let (source, takers) = (tempfile::tempdir().unwrap(), [Taker::open().await, Taker::open().await]);
    let extras = || koios_node_storage::head_parts::block_meta_extras(&Labels::empty(), Default::default());
    let own = write_block(source.path(), 1, &["a", "b", "c"], 0..50_000, extras());
    for (taker, names) in takers.iter().zip([&["a", "b"][..], &["a"]]) {
        write_block(&taker.dir.path().join("bucket"), 2, names, 0..50_000, extras());
        taker.receiver.storage.catalogue.refresh().await.unwrap();
    }
    let series = || -> u64 {
        let views = takers.iter().map(|t| t.receiver.storage.view());
        views.map(|v| v.active_blocks().map(|m| m.stats.num_series).sum::<u64>()).sum()
    };
    let placement = placement(&takers, vec![member("0", "x"), member("1", "x")], source.path());
    let (dir, me) = (source.path().join(id(1).to_string()), member("me", "x"));
    for _ in 0..2 {
        let placed = placement.place(&dir, &own, Some(&me)).await;
        assert_eq!((placed.copies, series()), (1, 4), "only c had no second holder");
    }
    let placed = placement.place(&dir, &own, None).await;
    assert_eq!((placed.copies, series()), (2, 6), "for a node that leaves, both have all");
}

#[actix::test]
async fn only_the_samples_that_no_node_has_are_sent() {
    let (source, takers) = (tempfile::tempdir().unwrap(), [Taker::open().await, Taker::open().await]);
    let extras = || koios_node_storage::head_parts::block_meta_extras(&Labels::empty(), Default::default());
    let own = write_block(source.path(), 1, &["a", "b"], 0..50_000, extras());
    for (taker, times) in takers.iter().zip([-9_000..20_000, 21_000..90_000]) {
        write_block(&taker.dir.path().join("bucket"), 2, &["a", "b"], times, extras());
        taker.receiver.storage.catalogue.refresh().await.unwrap();
    }
    let placement = placement(&takers, vec![member("0", "x"), member("1", "y")], source.path());
    let (dir, me) = (source.path().join(id(1).to_string()), member("me", "z"));
    let placed = placement.place(&dir, &own, Some(&me)).await;
    assert!(placed.copies == 1 && placed.is_zone_safe);
    let views = Vec::from_iter(takers.iter().map(|t| t.receiver.storage.view()));
    let copies = views.iter().flat_map(|v| v.active_blocks()).filter(|m| m.ulid != id(2));
    let copies = Vec::from_iter(copies.map(|m| (m.min_time, m.max_time, m.stats.num_samples)));
    assert_eq!(copies, [(20_000, 20_901, 20)]);
}

#[actix::test]
async fn each_block_has_two_copies_or_its_holder_says_that_it_has_one() {
    let source = tempfile::tempdir().unwrap();
    let blocks: Vec<Arc<BlockMeta>> = (1..5).map(|n| write(source.path(), n)).collect();
    let takers = [Taker::open().await, Taker::open().await, Taker::open().await];
    let spread = async |nodes: &[Arc<Member>]| {
        let (to, mut placed) = (placement(&takers, nodes.to_vec(), source.path()), Vec::new());
        for meta in &blocks {
            placed
                .push((meta.clone(), to.place(&source.path().join(meta.ulid.to_string()), meta, None).await));
        }
        to.tell_holders(&placed).await.unwrap();
        Vec::from_iter(placed.iter().map(|(_, block)| block.copies))
    };
    let copies = |n: u64| takers.iter().filter(|t| t.on_disk().contains(&id(n))).count();
    let all = [member("0", "x"), member("1", "x"), member("2", "y")];

    takers[2].receiver.stops.store(true, Ordering::Relaxed);
    assert_eq!(spread(&all).await, [2; 4]);
    assert!((1..5).all(|n| copies(n) == 2));
    assert!(
        takers[0].alone.lock().iter().all(|a| a.zone),
        "both copies are in one zone, and one is not alone"
    );

    assert_eq!(spread(&all[2..]).await, [0; 4]);
    takers[2].receiver.stops.store(false, Ordering::Relaxed);
    assert_eq!(spread(&all[2..]).await, [1; 4]);
    assert_eq!(*takers[2].alone.lock(), [CopyAlone { from: 0, until: 50_000, zone: false }]);
}
