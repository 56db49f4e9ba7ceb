//! A node's storage and small blocks for the tests of this crate.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use koios_block::{Block, BlockMeta, BlockMetaExtras, BlockWriter, list_blocks};
use koios_bucket_compaction::{LeaseManager, WorkerContext};
use koios_chunk::SeriesChunks;
use koios_compact::merge_budget::MergeBudget;
use koios_heads::HeadViews;
use koios_model::{BlockId, Clock, Labels, ManualClock, ReplicaSlot, RequestMemory, SampleColumns};
use koios_node_storage::head_parts::block_meta_extras;
use koios_node_storage::recently_cut::RecentlyCutBlocks;
use koios_node_storage::{BlockStorage, CatalogueHandle, NodeStorage};
use koios_objstore::block_transfer::fetch_block;
use koios_objstore::{Bucket, BucketConfig};
use koios_placement::wal_recovery::SILENCE_NS;
use koios_store::{BlockPool, Catalogue, VisibilityDelays};
use koios_tsdb::ShardOptions;
use koios_wal_archive::WalRecovery;
use koios_wal_archive::metrics::WalArchiveStats;
use tokio::runtime::Handle;

use crate::actix_ext::NodeRuntime;
use crate::ingest::ShardRouter;
use crate::store::catalogue::{CatalogueActor, CatalogueSetup};

/// Time between the samples of `write_block`, milliseconds.
pub const STEP: i64 = 100;

pub fn id(n: u64) -> BlockId {
    BlockId::from_parts(n, 7)
}

/// Writes block `n` with a series for each name, which has a sample every `STEP` in `times`.
pub fn write_block(
    root: &Path,
    n: u64,
    names: &[&str],
    times: std::ops::Range<i64>,
    extras: BlockMetaExtras,
) -> BlockMeta {
    let mut writer = BlockWriter::create(root, id(n)).unwrap();
    let mut samples = SampleColumns::default();
    times.clone().step_by(STEP as usize).for_each(|t| samples.push(t, t as f64));
    for &name in names {
        writer
            .add_series(&Labels::from_pairs([("__name__", name)]), &koios_chunk::encode_xor(&samples, 120))
            .unwrap();
    }
    writer.finish(times.start, times.end, extras).unwrap()
}

/// The blocks in a directory.
pub fn on_disk(root: &Path) -> Vec<BlockId> {
    list_blocks(root).unwrap().into_iter().map(|entry| entry.id).collect()
}

/// Its actors stop when it is dropped.
pub fn runtime(clock: Arc<dyn Clock>) -> NodeRuntime {
    NodeRuntime::new(clock, Handle::current(), RequestMemory::unlimited(), 2)
}

/// The storage of the node `n` in `dir`, with its own bucket.
pub async fn storage(runtime: &NodeRuntime, dir: &Path) -> BlockStorage {
    let bucket = Bucket::open(&BucketConfig::directory(dir.join("bucket")), id(99)).await.unwrap();
    storage_on(runtime, dir, bucket)
}

/// As `storage`, on any bucket.
pub fn storage_on(runtime: &NodeRuntime, dir: &Path, bucket: Bucket) -> BlockStorage {
    BlockStorage {
        node: "n".to_owned(),
        dir: dir.to_owned(),
        block_range_ms: 7_200_000,
        disk_hangs: Arc::default(),
        cutting: Arc::default(),
        recently_cut: RecentlyCutBlocks::open(dir.join("moved"), runtime.clock.clone()),
        ledger: koios_ledger::SharedLedger::open(&dir.join("cluster"), 0),
        block_pool: Arc::new(BlockPool::new(bucket.clone(), dir.join("cache"), Labels::empty())),
        removed: koios_node_storage::removed_blocks::RemovedBlocks::open(
            dir,
            bucket.clone(),
            true,
            runtime.clock.clone(),
        ),
        bucket,
        own_bucket: true,
        catalogue: CatalogueHandle::new(CatalogueActor::mailbox()),
        external: Labels::empty().into(),
        pool: runtime.pool.clone(),
        net: runtime.net.clone(),
        clock: runtime.clock.clone(),
    }
}

/// Adds a head without shards.
pub fn with_head(blocks: Arc<BlockStorage>) -> Arc<NodeStorage> {
    let shards = Box::new(ShardRouter::new(Vec::new()));
    Arc::new(NodeStorage { blocks, heads: Arc::new(HeadViews::new(0)), shards })
}

/// Starts a catalogue of all blocks, without a cache file.
pub fn with_catalogue(runtime: &NodeRuntime, storage: BlockStorage) -> Arc<BlockStorage> {
    let mailbox = CatalogueActor::mailbox();
    let storage = Arc::new(BlockStorage { catalogue: CatalogueHandle::new(mailbox.clone()), ..storage });
    let setup = CatalogueSetup { visibility: VisibilityDelays::default(), selector: None, cache_file: None };
    CatalogueActor::start(runtime, &mailbox, storage.clone(), setup);
    storage
}

/// Block `n` as a node cuts it, with the series `a` and `b`.
pub fn write_own_block(root: &Path, n: u64, times: std::ops::Range<i64>) -> BlockMeta {
    write_block(root, n, &["a", "b"], times, block_meta_extras(&Labels::empty(), ReplicaSlot(0)))
}

/// Name and time of the samples in the blocks that a query would read. Each has its time as its value.
pub async fn samples_in(bucket: &Bucket) -> BTreeSet<(String, i64)> {
    let mut catalogue = Catalogue::new(bucket.clone(), ManualClock::at(0), VisibilityDelays::default());
    let (view, copies) = (catalogue.refresh().await.unwrap(), tempfile::tempdir().unwrap());
    assert!(view.damaged_blocks().is_empty(), "{:?}", view.damaged_blocks());
    let mut all = BTreeSet::new();
    for id in view.covering_blocks(i64::MIN, i64::MAX) {
        let dir = match bucket.local_block_dir(id) {
            Some(dir) => dir,
            None => fetch_block(bucket, copies.path(), id).await.unwrap(),
        };
        std::fs::create_dir_all(dir.join("chunks")).unwrap();
        all.extend(samples_of(Block::open(&dir).unwrap().select(&[], i64::MIN, i64::MAX).unwrap()));
    }
    all
}

/// As `samples_in`, for selected series.
pub fn samples_of(selected: Vec<SeriesChunks>) -> BTreeSet<(String, i64)> {
    let mut all = BTreeSet::new();
    for series in selected {
        let samples = series.read(i64::MIN, i64::MAX).unwrap();
        assert!(samples.times.iter().zip(&samples.values).all(|(t, v)| *t as f64 == *v));
        all.extend(samples.times.iter().map(|t| (series.labels.get("__name__").unwrap().to_owned(), *t)));
    }
    all
}

/// What `samples_in` returns for these series and times.
pub fn samples(names: &[&str], times: std::ops::Range<i64>) -> BTreeSet<(String, i64)> {
    let of =
        |name: &&str| Vec::from_iter(times.clone().step_by(STEP as usize).map(|t| ((*name).to_owned(), t)));
    names.iter().flat_map(of).collect()
}

/// The leases of a node in a shared bucket.
pub fn leases(storage: &BlockStorage) -> Arc<LeaseManager> {
    Arc::new(LeaseManager {
        disk_hangs: storage.disk_hangs.clone(),
        bucket: storage.bucket.clone(),
        owner: storage.node.clone(),
        generation: 1,
        ttl_ms: 600_000,
        clock: storage.clock.clone(),
        net: storage.net.clone(),
        taken: Default::default(),
    })
}

/// What a node needs to compact a shared bucket.
pub fn worker_context(storage: &BlockStorage) -> WorkerContext {
    WorkerContext {
        removed: None,
        bucket: storage.bucket.clone(),
        clock: storage.clock.clone(),
        pool: storage.pool.clone(),
        budget: MergeBudget::new(1 << 40, 1),
        memory: RequestMemory::unlimited(),
        disk: MergeBudget::new(1 << 40, 1),
        make_room: Arc::new(|_| Ok(())),
        scratch: storage.dir.join("compact"),
        segment_bytes: 1 << 20,
        by: storage.node.clone(),
        stop: Arc::default(),
    }
}

/// The recovery of a node that is ready and alone, and whose own WAL has the number 99.
pub fn wal_recovery(storage: Arc<BlockStorage>) -> WalRecovery {
    let archiver = WalArchiveStats::default();
    archiver.log.store(99, std::sync::atomic::Ordering::Relaxed);
    WalRecovery {
        storage,
        generation: 5,
        shard: ShardOptions::new("", 0),
        silence_ns: SILENCE_NS,
        ready: Arc::new(|| true),
        urgent_silence_ns: SILENCE_NS,
        view: Arc::new(Arc::default),
        cluster: Arc::new(|| None),
        archiver: archiver.into(),
        stats: Arc::default(),
    }
}
