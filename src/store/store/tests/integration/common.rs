//! A bucket whose faults a test sets, with blocks in it.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use koios_block::{Block, BlockMetaExtras, BlockWriter};
use koios_chunk::Chunk;
use koios_faulty_store::FaultyStore;
use koios_model::{BlockId, Labels, Matcher};
use koios_objstore::Bucket;
use koios_objstore::block_transfer::upload_block;
use koios_store::served_block::SharedBlock;
use koios_store::{BlockPool, ExternalLabelMode, PrefetchDepth, PrefetchRequest, StoreError};

pub fn id(n: u64) -> BlockId {
    BlockId::from_parts(n, 0)
}

pub struct Bench {
    dir: tempfile::TempDir,
    pub faulty: Arc<FaultyStore>,
    pub bucket: Bucket,
}

impl Bench {
    pub async fn new() -> Self {
        let faulty = Arc::new(FaultyStore::in_memory(7));
        let bucket = Bucket::from_store(faulty.clone(), None, id(99)).await.unwrap();
        Self { dir: tempfile::tempdir().unwrap(), faulty, bucket }
    }

    /// A path in the temporary directory.
    pub fn path(&self, name: impl ToString) -> PathBuf {
        self.dir.path().join(name.to_string())
    }

    /// Writes block `n` with these sorted series into the temporary directory. A segment has at most 2 MiB.
    pub fn write(&self, n: u64, series: impl IntoIterator<Item = (Labels, Vec<Chunk>)>) -> Block {
        let (mut writer, mut end) =
            (BlockWriter::with_segment_limit(self.dir.path(), id(n), Some(2 << 20)).unwrap(), 0);
        for (labels, chunks) in series {
            writer.add_series(&labels, &chunks).unwrap();
            end = chunks.iter().map(|chunk| chunk.max_time + 1).fold(end, i64::max);
        }
        writer.finish(0, end, BlockMetaExtras::default()).unwrap();
        Block::open(&self.path(id(n))).unwrap()
    }

    /// Uploads block `n` from the temporary directory.
    pub async fn upload(&self, n: u64) -> Result<u64, koios_objstore::ObjstoreError> {
        upload_block(&self.bucket, &self.path(id(n)), id(n)).await
    }

    /// A pool with this cache directory.
    pub fn pool(&self, cache: &str) -> BlockPool {
        BlockPool::new(self.bucket.clone(), self.path(cache), Labels::empty())
    }
}

/// A request without limits.
pub fn request(matchers: &[Matcher], depth: PrefetchDepth) -> PrefetchRequest {
    let (label_mode, picked_max, series_max, bytes_max) =
        (ExternalLabelMode::default(), u64::MAX, u64::MAX, u64::MAX);
    PrefetchRequest {
        matchers: matchers.into(),
        label_mode,
        depth,
        only: None,
        series_limit: usize::MAX,
        picked_max,
        series_max,
        bytes_max,
    }
}

/// Block `n` with all of its parts.
pub async fn whole(pool: &BlockPool, n: u64) -> Result<SharedBlock, StoreError> {
    let block = pool.get(id(n)).await?;
    Ok(pool.prefetch(&block, &request(&[], PrefetchDepth::Chunks), (0, i64::MAX)).await?.0)
}

/// Disk space of the files below a directory, in bytes.
pub fn disk_bytes(dir: &Path) -> u64 {
    let bytes = |e: std::fs::DirEntry| {
        if e.path().is_dir() { disk_bytes(&e.path()) } else { e.metadata().map_or(0, |m| m.blocks() * 512) }
    };
    std::fs::read_dir(dir).into_iter().flatten().flatten().map(bytes).sum()
}
