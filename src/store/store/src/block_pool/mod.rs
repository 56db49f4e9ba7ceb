//! The block pool: the blocks that this node has open.
//!
//! A block of a local bucket is opened in place. Of any other block only the parts that queries need are fetched, into
//! the cache directory (`crate::sparse_block`, `crate::prefetch`), or into memory if the disk does not take them. Data
//! that fails verification is fetched once more. A block that still fails is refused with the reason and recorded as
//! damaged; other blocks are not affected. `block_opening` opens blocks, `block_fetching` fetches what a query reads,
//! `block_scrub` checks blocks without a query.
//! No lock is held for one block while another is fetched. Bounds: 4,096 open blocks, of which the least recently used
//! is closed first; requests as in `range_fetcher`.

mod block_fetching;
mod block_opening;
mod block_scrub;
pub mod expired_samples;
mod tombstone_copies;
mod tombstone_tokens;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use futures::{StreamExt, stream};
use koios_block::BlockError;
use koios_model::{BlockId, Clock, Labels, SystemClock};
use koios_objstore::Bucket;
use parking_lot::Mutex;

use self::block_opening::OpeningBlocks;
use self::tombstone_copies::TombstoneCopies;
use self::tombstone_tokens::TombstoneTokens;
use crate::block_visibility::TOMBSTONES;
use crate::catalogue::CatalogueView;
use crate::disk_cache::BlockFileCache;
use crate::disk_room::{DiskRoom, RoomProbe};
use crate::error::StoreError;
use crate::fetch_stats::FetchStats;
use crate::index_cache::{INDEX_CACHE_BYTES, IndexCache};
use crate::own_blocks::OwnBlocks;
use crate::range_fetcher::RangeFetcher;
use crate::served_block::{ServedBlock, SharedBlock};
use crate::silent_blocks::SilentBlocks;
use crate::sparse_block;

/// Maximum number of open blocks.
const OPEN_MAX: usize = 4096;
const TOMBSTONE_READS_IN_FLIGHT: usize = 32;
/// Default limit for the bytes of fetched blocks on disk.
pub const CACHE_BYTES: u64 = 20 << 30;
/// Maximum number of recorded damaged blocks.
const DAMAGED_MAX: usize = 10_000;
/// How long a block whose copy in the bucket is damaged is not fetched again, nanoseconds.
const QUARANTINE_NS: u64 = 60_000_000_000;

struct PooledBlock {
    block: SharedBlock,
    used: u64,
}

struct DamageRecord {
    why: String,
    /// Earliest time to fetch the block again, monotonic nanoseconds.
    until_ns: u64,
    /// Whether it is in parts that opening the block does not read. Queries still get the sound ones.
    is_from_scrub: bool,
}

/// The open blocks of one bucket. Clones share them.
#[derive(Clone)]
pub struct BlockPool {
    fetcher: RangeFetcher,
    cache: Arc<BlockFileCache>,
    index_cache: Arc<IndexCache>,
    own: Arc<OwnBlocks>,
    open: Arc<Mutex<HashMap<BlockId, PooledBlock>>>,
    /// Each version of a block that was opened. A query may still read one that is closed. Locked after `open`.
    versions: Arc<Mutex<HashMap<BlockId, Vec<Weak<ServedBlock>>>>>,
    opening: Arc<OpeningBlocks>,
    damaged: Arc<Mutex<BTreeMap<BlockId, DamageRecord>>>,
    silent: Arc<SilentBlocks>,
    /// When series were last deleted in a block, as far as this pool has applied it, wall-clock milliseconds.
    deletions: Arc<Mutex<BTreeMap<BlockId, i64>>>,
    tombstone_tokens: Arc<Mutex<TombstoneTokens>>,
    tombstone_copies: Option<Arc<TombstoneCopies>>,
    /// Locked before `open`.
    expired: Arc<Mutex<Option<Arc<expired_samples::ExpiredSamples>>>>,
    /// Locks for blocks that are being opened or changed.
    change_locks: Arc<Mutex<HashMap<BlockId, Weak<tokio::sync::Mutex<()>>>>>,
    tick: Arc<AtomicU64>,
    clock: Arc<dyn Clock>,
}

impl BlockPool {
    /// An empty pool without a cluster; results hide external labels that equal `own_labels`.
    pub fn new(bucket: Bucket, cache_dir: PathBuf, own_labels: Labels) -> Self {
        Self {
            fetcher: RangeFetcher::new(bucket, DiskRoom::below(cache_dir.clone())),
            cache: Arc::new(BlockFileCache::new(cache_dir, CACHE_BYTES)),
            index_cache: IndexCache::new(INDEX_CACHE_BYTES),
            own: Arc::new(OwnBlocks::none(own_labels)),
            open: Arc::default(),
            versions: Arc::default(),
            opening: Arc::default(),
            damaged: Arc::default(),
            silent: Arc::default(),
            deletions: Arc::default(),
            tombstone_tokens: Arc::default(),
            tombstone_copies: None,
            expired: Arc::default(),
            change_locks: Arc::default(),
            tick: Arc::default(),
            clock: SystemClock::shared(),
        }
    }

    /// The same pool with another limit for the bytes of fetched blocks on disk.
    #[must_use]
    pub fn with_cache_bytes(self, bytes_max: u64) -> Self {
        let cache = Arc::new(BlockFileCache::new(self.cache.dir().to_path_buf(), bytes_max));
        Self { cache, ..self }
    }

    /// The same pool with another source for the room on the disk of the cache.
    #[must_use]
    pub fn with_room_probe(self, probe: RoomProbe) -> Self {
        let fetcher = RangeFetcher::new(self.fetcher.bucket.clone(), DiskRoom::new(probe));
        Self { fetcher, ..self }
    }

    /// The same pool with another limit for the bytes of the index cache.
    #[must_use]
    pub fn with_memory_bytes(mut self, bytes_max: u64) -> Self {
        self.index_cache = IndexCache::new(bytes_max);
        self
    }

    /// The same pool, which keeps copies of tombstones in `dir` and puts back those that a block loses.
    #[must_use]
    pub fn with_tombstone_copies(self, dir: PathBuf) -> Self {
        Self { tombstone_copies: Some(Arc::new(TombstoneCopies::open(dir))), ..self }
    }

    /// The same pool with another clock.
    #[must_use]
    pub fn with_clock(mut self, clock: Arc<dyn Clock>) -> Self {
        self.clock = clock;
        self
    }

    /// The same pool in a cluster whose own data is in these blocks.
    #[must_use]
    pub fn with_own_blocks(self, own: OwnBlocks) -> Self {
        Self { own: Arc::new(own), ..self }
    }

    /// External labels of this cluster.
    pub fn own_labels(&self) -> Labels {
        self.own.labels()
    }

    /// Says which blocks have this cluster's own data.
    pub fn own_blocks(&self) -> &OwnBlocks {
        &self.own
    }

    /// Counters of requests to the bucket.
    pub fn fetch_stats(&self) -> &FetchStats {
        &self.fetcher.counts
    }

    /// Expanded postings and prefetch results of open blocks.
    pub fn index_cache(&self) -> &IndexCache {
        &self.index_cache
    }

    fn opening_lock(&self, id: BlockId) -> Arc<tokio::sync::Mutex<()>> {
        let mut change_locks = self.change_locks.lock();
        if let Some(change_lock) = change_locks.get(&id).and_then(Weak::upgrade) {
            return change_lock;
        }
        change_locks.retain(|_, change_lock| change_lock.strong_count() > 0);
        let change_lock = Arc::default();
        change_locks.insert(id, Arc::downgrade(&change_lock));
        change_lock
    }

    /// Records damage in the files of a block. Errors of the operating system (no such file, too many open files) are
    /// not recorded.
    fn record_failure(&self, id: BlockId, error: StoreError, until_ns: u64) -> StoreError {
        let detail = match &error {
            StoreError::Block(BlockError::Io { .. } | BlockError::Absent { .. }) => return error,
            StoreError::Block(damage) => damage.to_string(),
            _ => return error,
        };
        self.record_damage(id, detail.clone(), until_ns);
        StoreError::Damaged { id, detail }
    }

    fn record_damage(&self, id: BlockId, why: String, until_ns: u64) {
        self.open.lock().remove(&id);
        let mut damaged = self.damaged.lock();
        if damaged.len() < DAMAGED_MAX || damaged.contains_key(&id) {
            damaged.insert(id, DamageRecord { why, until_ns, is_from_scrub: false });
        }
    }

    /// Records that a block is damaged, as a reader found out, until it can be opened again. A fetched copy is removed.
    pub fn mark_damaged(&self, id: BlockId, detail: String) {
        self.record_damage(id, detail, 0);
        if self.fetcher.bucket.local_root().is_none() {
            self.cache.remove(id);
        }
    }

    /// Damaged blocks, each with the reason.
    pub fn damaged(&self) -> BTreeMap<BlockId, String> {
        self.damaged.lock().iter().map(|(id, d)| (*id, d.why.clone())).collect()
    }

    /// Blocks for which the object store does not answer or that it refuses, each with the reason. Queries lack them.
    pub fn silent(&self) -> BTreeMap<BlockId, String> {
        self.silent.reasons()
    }

    /// Closes a block whose tombstones have changed, so that the next query opens it again. Running queries keep their
    /// version.
    pub fn close_for_reload(&self, id: BlockId) {
        self.open.lock().remove(&id);
        self.tombstone_tokens.lock().renew(id);
    }

    /// Forgets which fetched parts of a block have passed their checks, so that damaged ones are fetched again.
    pub fn recheck(&self, id: BlockId) {
        if self.get_if_open(id).is_some_and(|block| block.sparse().is_some()) {
            self.close_for_reload(id);
        }
    }

    /// A number that changes when the tombstones of a block were read again; `None` if they never were.
    pub fn tombstone_token(&self, id: BlockId) -> Option<u64> {
        self.tombstone_tokens.lock().get(id)
    }

    /// Reads the tombstones of a cached block again, so that later queries do not see deleted series.
    ///
    /// # Errors
    /// Errors of the bucket or the disk; the block is then unchanged.
    pub async fn reload_tombstones(&self, id: BlockId) -> Result<(), StoreError> {
        let change_lock = self.opening_lock(id);
        let _guard = change_lock.lock().await;
        let bucket = &self.fetcher.bucket;
        let cached = bucket.local_root().is_none().then(|| self.cache.get(id, self.next_tick())).flatten();
        let key = format!("{id}/{TOMBSTONES}");
        let bytes = match (&cached, &self.tombstone_copies) {
            (Some(_), _) => bucket.find(&key).await?,
            // The block is opened again anyway, which reports a failure.
            (None, Some(_)) => bucket.find(&key).await.unwrap_or_default(),
            (None, None) => None,
        };
        if let Some(bytes) = bytes {
            cached.map(|dir| sparse_block::put_tombstones(&dir, &bytes)).transpose()?;
            self.tombstone_copies.iter().for_each(|copies| copies.save(id, &bytes));
        }
        self.close_for_reload(id);
        Ok(())
    }

    /// Puts the tombstones of a block back if it has lost them.
    async fn restore_tombstones(&self, id: BlockId) -> Result<(), StoreError> {
        let Some(copies) = &self.tombstone_copies else { return Ok(()) };
        copies.restore(&self.fetcher.bucket, id).await
    }

    /// Reads the tombstones again of all blocks in which, according to `view`, series were deleted since the last call.
    /// Puts back those that are lost.
    pub async fn sync_tombstones(&self, view: &CatalogueView) {
        // Looking into a directory costs nothing.
        let is_local = self.fetcher.bucket.local_root().is_some();
        let is_unlisted = |id: &BlockId| is_local || view.marks(*id).is_none_or(|m| m.deletions_ms.is_none());
        let copied = self.tombstone_copies.as_ref().map(|copies| copies.blocks()).unwrap_or_default();
        for id in copied.into_iter().filter(|id| view.blocks().contains_key(id) && is_unlisted(id)) {
            let restored = self.restore_tombstones(id).await;
            if restored.is_err() {
                self.silent.record(id, &restored);
            }
        }
        let fresh = |(id, ms): &(BlockId, i64)| self.deletions.lock().get(id) != Some(ms);
        let mut reads = stream::iter(Vec::from_iter(view.tombstone_times().filter(fresh)))
            .map(|(id, changed_ms)| async move { (id, changed_ms, self.reload_tombstones(id).await) })
            .buffer_unordered(TOMBSTONE_READS_IN_FLIGHT);
        while let Some((id, changed_ms, read)) = reads.next().await {
            koios_telemetry::log_state!(
                advice: "remove that cause. Until then, results may show deleted series",
                read.as_ref().err(),
                "cannot read the tombstones of the block, will retry",
                block = id
            );
            if read.is_ok() {
                self.deletions.lock().insert(id, changed_ms);
            }
        }
    }

    /// Closes a block unless a query reads it or it is being opened. Returns whether it is closed. Its fetched data
    /// stays on disk while there is space.
    pub fn close_if_unused(&self, id: BlockId) -> bool {
        let mut open = self.open.lock();
        let users: usize = self.versions.lock().get(&id).into_iter().flatten().map(Weak::strong_count).sum();
        if users > usize::from(open.contains_key(&id)) || self.is_opening(id) {
            return false;
        }
        self.dropped(usize::from(open.remove(&id).is_some()));
        true
    }

    /// When a block that stayed open was last used.
    pub(crate) fn last_use(&self, id: BlockId) -> Option<u64> {
        self.open.lock().get(&id).map(|s| s.used)
    }

    fn next_tick(&self) -> u64 {
        self.tick.fetch_add(1, Ordering::Relaxed)
    }

    fn dropped(&self, blocks: usize) {
        self.fetch_stats().loads.dropped.fetch_add(blocks as u64, Ordering::Relaxed);
    }

    /// Ids of the open blocks.
    pub fn open_blocks(&self) -> BTreeSet<BlockId> {
        self.open.lock().keys().copied().collect()
    }

    /// Whether the block is open. This does not count as a use.
    pub fn is_loaded(&self, id: BlockId) -> bool {
        self.open.lock().contains_key(&id)
    }

    /// Returns the block if it is open.
    pub fn get_if_open(&self, id: BlockId) -> Option<SharedBlock> {
        let mut open = self.open.lock();
        let slot = open.get_mut(&id)?;
        slot.used = self.next_tick();
        Some(slot.block.clone())
    }

    /// Closes blocks that are no longer in the bucket, and removes their fetched data. If a query reads a block, its data stays until
    /// a later call, because the query may still fetch parts of it.
    pub fn retain(&self, keep: impl Fn(BlockId) -> bool) {
        let mut open = self.open.lock();
        let before = open.len();
        open.retain(|id, _| keep(*id));
        self.dropped(before - open.len());
        drop(open);
        self.versions.lock().retain(|_, versions| versions.iter().any(|block| block.strong_count() > 0));
        self.damaged.lock().retain(|id, _| keep(*id));
        self.silent.retain(&keep);
        self.deletions.lock().retain(|id, _| keep(*id));
        self.tombstone_copies.iter().for_each(|copies| copies.retain(&keep));
        if self.fetcher.bucket.local_root().is_none() {
            self.cache.retain(|id| keep(id) || !self.close_if_unused(id));
        }
    }

    /// Number of open blocks.
    pub fn len(&self) -> usize {
        self.open.lock().len()
    }

    /// Whether no block is open.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Bytes of fetched blocks on disk.
    pub fn cached_bytes(&self) -> u64 {
        self.cache.bytes()
    }

    fn insert(&self, id: BlockId, block: SharedBlock) {
        let mut open = self.open.lock();
        if open.len() >= OPEN_MAX {
            let oldest = open.iter().min_by_key(|(_, s)| s.used).map(|(id, _)| *id);
            self.dropped(usize::from(oldest.and_then(|id| open.remove(&id)).is_some()));
        }
        let mut all = self.versions.lock();
        let versions = all.entry(id).or_default();
        versions.retain(|block| block.strong_count() > 0);
        versions.push(Arc::downgrade(&block));
        open.insert(id, PooledBlock { block, used: self.next_tick() });
    }

    fn is_opening(&self, id: BlockId) -> bool {
        self.change_locks.lock().get(&id).is_some_and(|change_lock| change_lock.strong_count() > 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::served_block::ExternalLabelMode;
    use crate::testing::id;
    use koios_block::{BlockMetaExtras, BlockWriter};
    use koios_chunk::encode_floats;
    use koios_model::Matcher;
    use koios_objstore::{BucketConfig, block_transfer};

    async fn bucket_with_block(dir: &std::path::Path, labels: &[(&str, &str)]) -> Bucket {
        let bucket = Bucket::open(&BucketConfig::directory(dir.join("bucket")), id(99)).await.unwrap();
        let mut w = BlockWriter::create(&dir.join("out"), id(1)).unwrap();
        let chunks = encode_floats((0..10).map(|i| (i * 1000, i as f64)), 120);
        w.add_series(&Labels::from_pairs([("__name__", "m"), ("x", "1")]), &chunks).unwrap();
        let thanos = Some(koios_block::meta::ThanosMeta::new("", labels.iter().copied()));
        w.finish(0, 10_000, BlockMetaExtras { thanos, ..BlockMetaExtras::default() }).unwrap();
        block_transfer::upload_block(&bucket, &dir.join("out").join(id(1).to_string()), id(1)).await.unwrap();
        bucket
    }

    #[tokio::test]
    async fn external_labels_show_except_slot_and_own() {
        let dir = tempfile::tempdir().unwrap();
        let bucket =
            bucket_with_block(dir.path(), &[("cluster", "eu1"), ("region", "r"), ("replica", "1")]).await;
        let own = Labels::from_pairs([("cluster", "eu1")]);
        let block_pool = BlockPool::new(bucket, dir.path().join("cache"), own);
        let block = block_pool.get(id(1)).await.unwrap();
        let shown = block.external_labels(ExternalLabelMode::default());
        assert_eq!(shown, Labels::from_pairs([("region", "r")]));
        assert_eq!(block.block().slot().0, 1);
        let mode = ExternalLabelMode::WithoutClusterLabels;
        assert_eq!(block.label_values("region", &[], mode).unwrap(), ["r"]);
        assert!(block.label_names(&[], (0, 9999), mode).unwrap().contains(&"region".to_owned()));
        assert_eq!(
            block.external_labels(ExternalLabelMode::All).to_string(),
            r#"{cluster="eu1", region="r"}"#
        );
        assert_eq!(block_pool.len(), 1);
        block_pool.retain(|_| false);
        assert!(block_pool.is_empty());
    }

    #[tokio::test]
    async fn damaged_and_missing_blocks_are_refused_with_a_reason() {
        let dir = tempfile::tempdir().unwrap();
        let bucket = bucket_with_block(dir.path(), &[]).await;
        let index = bucket.local_block_dir(id(1)).unwrap().join("index");
        let mut bytes = std::fs::read(&index).unwrap();
        let end = bytes.len();
        bytes[end - 10] ^= 0xff;
        std::fs::write(&index, bytes).unwrap();
        let block_pool = BlockPool::new(bucket, dir.path().join("cache"), Labels::empty());
        assert!(matches!(block_pool.get(id(1)).await, Err(StoreError::Damaged { .. })));
        assert!(matches!(block_pool.get(id(2)).await, Err(StoreError::Block(_))), "missing is not damaged");
        assert!(block_pool.is_empty());
        assert_eq!(block_pool.damaged().keys().copied().collect::<Vec<_>>(), [id(1)]);
        let mut bytes = std::fs::read(&index).unwrap();
        bytes[end - 10] ^= 0xff;
        std::fs::write(&index, bytes).unwrap();
        block_pool.get(id(1)).await.unwrap();
        assert!(block_pool.damaged().is_empty(), "it opens again");
        block_pool.mark_damaged(id(1), "a chunk does not decode".to_owned());
        assert!(block_pool.is_empty() && block_pool.damaged().len() == 1);
    }

    #[tokio::test]
    async fn a_flipped_bit_in_a_chunk_is_an_error_of_its_block_alone() {
        let dir = tempfile::tempdir().unwrap();
        let bucket = bucket_with_block(dir.path(), &[]).await;
        let (one, two) = (bucket.local_block_dir(id(1)).unwrap(), bucket.local_block_dir(id(2)).unwrap());
        let entry = koios_block::BlockEntry { id: id(1), path: one.clone() };
        std::fs::rename(koios_block::link_block(&entry, &dir.path().join("copy")).unwrap(), &two).unwrap();
        let path = two.join("chunks/000001");
        let mut bytes = std::fs::read(&path).unwrap();
        let end = bytes.len();
        bytes[end - 6] ^= 0x20;
        // The file is a hard link. Remove it first, so that the file of the undamaged block stays as it is.
        std::fs::remove_file(&path).unwrap();
        std::fs::write(&path, bytes).unwrap();
        let block_pool = BlockPool::new(bucket, dir.path().join("cache"), Labels::empty());
        let damaged = block_pool.get(id(2)).await.unwrap();
        let why =
            damaged.block().select(&[Matcher::equal("__name__", "m")], 0, 9999).unwrap_err().to_string();
        assert!(why.contains("chunks/000001 is damaged at byte 8: checksum"), "{why}");
        assert_eq!(block_pool.get(id(1)).await.unwrap().block().select(&[], 0, 9999).unwrap().len(), 1);
        assert!(
            damaged.block().select(&[Matcher::equal("__name__", "other")], 0, 9999).unwrap().is_empty(),
            "not read, not met"
        );
    }
}
