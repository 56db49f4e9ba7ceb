//! A node's storage and small blocks for the tests of this crate.

use std::path::Path;
use std::sync::Arc;

use koios_block::{BlockMeta, BlockMetaExtras, BlockWriter, list_blocks};
use koios_model::{BlockId, Clock, Labels, RequestMemory, SampleColumns};
use koios_objstore::{Bucket, BucketConfig};
use koios_store::{BlockPool, VisibilityDelays};
use tokio::runtime::Handle;

use crate::actix_ext::NodeRuntime;
use crate::ingest::{HeadViews, ShardRouter};
use crate::store::{CatalogueActor, CatalogueHandle, CatalogueSetup, NodeStorage};
use crate::upload::recently_cut::RecentlyCutBlocks;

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

/// The storage of the node `n` in `dir`, with its own bucket and without shards.
pub async fn storage(runtime: &NodeRuntime, dir: &Path) -> NodeStorage {
    let bucket = Bucket::open(&BucketConfig::directory(dir.join("bucket")), id(99)).await.unwrap();
    NodeStorage {
        node: "n".to_owned(),
        dir: dir.to_owned(),
        heads: Arc::new(HeadViews::new(0)),
        router: ShardRouter::new(Vec::new()),
        block_range_ms: 7_200_000,
        cutting: Arc::default(),
        recently_cut: RecentlyCutBlocks::open(dir.join("moved"), runtime.clock.clone()),
        block_pool: Arc::new(BlockPool::new(bucket.clone(), dir.join("cache"), Labels::empty())),
        bucket,
        own_bucket: true,
        catalogue: CatalogueHandle::default(),
        external: Labels::empty().into(),
        pool: runtime.pool.clone(),
        net: runtime.net.clone(),
        clock: runtime.clock.clone(),
    }
}

/// Starts a catalogue of all blocks, without a cache file.
pub fn with_catalogue(runtime: &NodeRuntime, storage: NodeStorage) -> Arc<NodeStorage> {
    let storage = Arc::new(storage);
    let setup = CatalogueSetup { visibility: VisibilityDelays::default(), selector: None, cache_file: None };
    CatalogueActor::start(runtime, storage.clone(), setup);
    storage
}
