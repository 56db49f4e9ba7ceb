//! Brings a node's blocks from the buckets that it used before into its current one.
//!
//! A node gets another bucket when an object store is configured, replaced or removed. Until a block is in
//! the current bucket, this node answers from the former one (`koios_store::bucket_status`). The order of
//! steps protects the samples: import the block (`koios_store::block_import`), wait until queries
//! here and on peers find it, note that it is done, and only then remove it from the list of the former
//! bucket. Only in a directory of this node alone are its files deleted afterwards. Blocks keep their ULIDs
//! and external labels. After a restart the notes say where to continue. Bounds: one block at a time,
//! `BYTES_PER_SECOND`, one file on disk.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use koios_block::{BlockMeta, remove_block};
use koios_model::{BlockId, Clock, TimeRange};
use koios_node_storage::catalogue_handle::wait_for_peers;
use koios_node_storage::{BlockStorage, StorageError};
use koios_objstore::{BucketAccess, ConnectOptions};
use koios_store::block_import::publish::list_block_objects;
use koios_store::block_import::{BlockSource, ImportError, Labelling, import_block};
use koios_store::installations::BlockOwner;
use koios_store::{BucketIssue, BucketNotice, Catalogue, CatalogueView, FormerBucket};

use crate::bucket_files::note_empty;

/// Rate limit of the copies.
const BYTES_PER_SECOND: u64 = 32 << 20;
/// Pause while there is nothing to do, or after an error.
const PAUSE: Duration = Duration::from_secs(5);
/// The same until the current bucket is read.
const START_PAUSE: Duration = Duration::from_secs(1);
/// Time between two reads of a former bucket, nanoseconds.
const READ_INTERVAL_NS: u64 = 60_000_000_000;
/// How long peers may take to see a copied block, as for a new one.
const PEERS_TIMEOUT: Duration = Duration::from_secs(45);
/// File with the ids of the blocks that are done, one per line.
const DONE: &str = "done";
/// Empty file that says that the node has taken what the bucket kept for an undo.
const KEPT_TAKEN: &str = "kept-taken";

/// A former bucket and the notes about it.
pub struct FormerSource {
    former: Arc<FormerBucket>,
    catalogue: Catalogue,
    /// Directory for the notes and for files in transit.
    dir: PathBuf,
    /// Whether it is a directory of this node alone.
    private: bool,
    done: BTreeSet<BlockId>,
    /// When the blocks were done whose files are still there, monotonic nanoseconds.
    leaving: BTreeMap<BlockId, u64>,
    read_ns: Option<u64>,
}

impl FormerSource {
    /// A former bucket. `catalogue` reads it, and may remember its blocks.
    pub fn new(former: Arc<FormerBucket>, catalogue: Catalogue, dir: PathBuf, private: bool) -> Self {
        let text = std::fs::read_to_string(dir.join(DONE)).unwrap_or_default();
        let done = text.lines().filter_map(|l| l.parse().ok()).collect();
        let source = Self { former, catalogue, dir, private, done, leaving: BTreeMap::new(), read_ns: None };
        if let Some(view) = source.catalogue.remembered_view() {
            source.publish(&view);
        }
        source
    }

    /// The bucket, as queries see it.
    pub fn former(&self) -> &Arc<FormerBucket> {
        &self.former
    }

    /// Reads the bucket, unless that was done lately.
    ///
    /// # Errors
    /// Why it cannot be read. The last list stays in use.
    pub async fn refresh(&mut self, clock: &dyn Clock) -> Result<(), StorageError> {
        let now = clock.mono_ns();
        if self.read_ns.is_some_and(|at| now.saturating_sub(at) < READ_INTERVAL_NS) {
            return Ok(());
        }
        if self.former.bucket.access() == BucketAccess::Closed {
            let how = ConnectOptions { fresh_id: BlockId::from_parts(0, 0), may_create: false };
            let opened = self.former.bucket.connect(&how).await;
            if self.former.bucket.access() == BucketAccess::Closed {
                opened?;
            }
        }
        let view = self.catalogue.refresh().await?;
        self.publish(&view);
        self.read_ns = Some(now);
        Ok(())
    }

    fn publish(&self, view: &CatalogueView) {
        self.former.set_left(view.without_blocks(&self.done, self.former.block_pool.damaged()));
    }

    /// Notes that a block is in the current bucket, with those that it replaced.
    fn finish(&mut self, meta: &BlockMeta) -> Result<(), StorageError> {
        let left = self.former.left();
        let replaced = left.blocks().values().filter(|m| meta.supersedes(m)).map(|m| m.ulid);
        let ids: Vec<BlockId> = std::iter::once(meta.ulid).chain(replaced).collect();
        let text: String = ids.iter().map(|id| format!("{id}\n")).collect();
        let path = self.dir.join(DONE);
        let note = || -> std::io::Result<()> {
            koios_runtime::disk::create_dir(&self.dir)?;
            let mut file = std::fs::OpenOptions::new().create(true).append(true).open(&path)?;
            file.write_all(text.as_bytes())?;
            file.sync_all()
        };
        note().map_err(StorageError::file(&path))?;
        self.done.extend(ids);
        self.publish(&left);
        Ok(())
    }

    /// Deletes the files of blocks that are done, once no query can read them any more.
    fn remove_files(&mut self, now: u64, keep: Duration) -> Result<(), StorageError> {
        let Some(root) = self.former.bucket.local_root().filter(|_| self.private) else { return Ok(()) };
        let is_left = |id: &&BlockId| self.done.contains(*id) && root.join(id.to_string()).exists();
        for id in self.catalogue.view().blocks().keys().filter(is_left) {
            self.leaving.entry(*id).or_insert(now);
        }
        let is_due = |since: &u64| now.saturating_sub(*since) >= keep.as_nanos() as u64;
        let due: Vec<BlockId> = self.leaving.iter().filter(|(_, t)| is_due(t)).map(|(id, _)| *id).collect();
        let mut outcome = Ok(());
        for id in due {
            outcome = outcome.and(remove_block(root, id).map(|()| _ = self.leaving.remove(&id)));
        }
        Ok(outcome?)
    }

    /// Copies a block into the current bucket, and returns its id there. A damaged one is noted and stays.
    async fn copy_block(&self, id: BlockId, storage: &BlockStorage) -> Result<BlockId, ImportError> {
        let (former, view) = (&self.former, storage.view());
        let rate = Some((&*storage.clock, BYTES_PER_SECOND));
        let source = BlockSource::Bucket { bucket: &former.bucket, id, scratch: &self.dir, rate };
        // In the bucket of one node, all blocks of Koios are those of its cluster, also from before it joined.
        let labelling = Labelling::Cluster {
            own: storage.own_blocks(),
            bucket: view.blocks(),
            tenant: None,
            claims: self.private,
        };
        let copied = import_block(source, labelling, storage.import_target()).await;
        if let Err(ImportError::Unreadable(e)) = &copied
            && e.is_bad_data()
        {
            former.block_pool.mark_damaged(id, e.to_string());
            former.set_left(former.left().without_blocks(&BTreeSet::new(), former.block_pool.damaged()));
        }
        copied
    }

    /// Whether nothing is left there.
    fn is_empty(&self) -> bool {
        let is_listed = !self.former.left().blocks().is_empty() || self.unlisted().is_some();
        self.read_ns.is_some() && self.leaving.is_empty() && !is_listed && self.is_kept_taken()
    }

    /// A node keeps the blocks of its own bucket beside it.
    fn is_kept_taken(&self) -> bool {
        self.private || self.dir.join(KEPT_TAKEN).exists()
    }

    /// Takes what an undo needs, once.
    async fn take_kept(&self, storage: &BlockStorage) -> Result<(), StorageError> {
        if self.is_kept_taken() || self.read_ns.is_none() || self.former.bucket.id() == storage.bucket.id() {
            return Ok(());
        }
        let is_own = |meta: &BlockMeta| storage.own_blocks().owner(meta) != BlockOwner::Other;
        storage.removed.take_from(&self.former.bucket, &self.dir.join("kept"), is_own).await?;
        let path = self.dir.join(KEPT_TAKEN);
        let note = koios_runtime::disk::create_dir(&self.dir).and_then(|()| std::fs::write(&path, ""));
        note.map_err(StorageError::file(&path))
    }

    /// Notes the blocks that only this node can read and that nobody copies. Returns the problem for `/cluster`.
    fn note_unreplicated(&self, is_only_here: &IsOnlyHere) -> Option<BucketNotice> {
        let (left, bucket) = (self.former.left(), &self.former.bucket);
        let blocks =
            Vec::from_iter(left.active_blocks().filter(|m| !self.private && is_only_here(bucket.id(), m)));
        let times = blocks.iter().map(|m| m.min_time).min().zip(blocks.iter().map(|m| m.max_time - 1).max());
        self.former.unreplicated.set(times.map(|(from, until)| TimeRange { from, until }));
        times.map(|_| BucketNotice {
            cause: format!(
                "only this node can read {} in its former bucket {}. They are older than the retention, and are not copied",
                koios_model::format::counted(blocks.len(), "block"),
                bucket.location()
            ),
            advice: "raise the retention to keep them. To give them up, run `koios bucket accept --forget-former` on this \
                     node and restart it"
                .to_owned(),
        })
    }

    /// What is wrong with the first block whose `meta.json` cannot be read.
    fn unlisted(&self) -> Option<String> {
        let view = self.catalogue.view();
        view.damaged_blocks().iter().next().map(|(id, why)| format!("block {id}: {why}"))
    }
}

/// Returns the rank of this node among those that would copy a block of the bucket with this identity.
pub type CopierRank = Arc<dyn Fn(&str, &BlockMeta) -> Option<usize> + Send + Sync>;

/// Returns whether a block of the bucket with this identity stays there, and would leave the cluster with this node.
pub type IsOnlyHere = Arc<dyn Fn(&str, &BlockMeta) -> bool + Send + Sync>;

/// Dependencies.
pub struct FormerBucketsSetup {
    /// Whether all peers on the bucket see the same blocks as this node.
    pub peers_see: Arc<dyn Fn() -> bool + Send + Sync>,
    /// How long the files of a copied block are kept for running queries.
    pub keep: Duration,
    /// The rank of this node among those that would copy a block of this bucket; `None` if it should not.
    pub rank: CopierRank,
    /// Which blocks only this node can read.
    pub is_only_here: IsOnlyHere,
}

/// Copies the blocks of all former buckets, one at a time.
pub struct FormerBuckets {
    storage: Arc<BlockStorage>,
    setup: FormerBucketsSetup,
    /// The buckets in which something is left.
    pub sources: Vec<FormerSource>,
    /// Number of failed attempts for each block. The others come first.
    failures: BTreeMap<BlockId, u32>,
    /// Why the last round failed.
    error: Option<String>,
}

impl FormerBuckets {
    /// Moves the blocks of `sources`, which queries already see.
    pub fn new(storage: Arc<BlockStorage>, setup: FormerBucketsSetup, sources: Vec<FormerSource>) -> Self {
        let left = sources.iter().map(|source| source.former.left().blocks().len()).sum();
        let buckets = Self { storage, setup, sources, failures: BTreeMap::new(), error: None };
        // The first round may wait long for a bucket.
        buckets.report_progress(left);
        buckets
    }

    /// Runs until nothing is left.
    pub async fn run(&mut self) {
        while !self.sources.is_empty() {
            let round = self.round().await;
            koios_telemetry::log_state!(
                round.as_ref().err(),
                "could not copy a block from the former bucket, will retry"
            );
            self.error = round.as_ref().err().map(ToString::to_string);
            let pause = match round {
                Ok(true) => Duration::ZERO,
                Ok(false) if !self.storage.view().was_read() => START_PAUSE,
                _ => PAUSE,
            };
            tokio::time::sleep(pause).await;
        }
        self.storage.view().status().set(BucketIssue::Moving, None);
    }

    /// Moves one block. Returns whether there was one.
    pub async fn round(&mut self) -> Result<bool, StorageError> {
        self.read_sources().await;
        let (storage, setup) = (&self.storage, &self.setup);
        let mut todo = Vec::new();
        for (at, source) in self.sources.iter().enumerate() {
            let (left, id) = (source.former.left(), source.former.bucket.id());
            let is_sound = |m: &&Arc<BlockMeta>| {
                let is_marked = left.marks(m.ulid).is_some_and(|marks| marks.deletion_ms.is_some());
                !is_marked && !left.damaged_blocks().contains_key(&m.ulid)
            };
            let mine = left.active_blocks().filter(is_sound).filter_map(|m| {
                let rank = if source.private { Some(0) } else { (setup.rank)(id, m) };
                let failures = self.failures.get(&m.ulid).copied().unwrap_or(0);
                Some(((failures, rank?, m.min_time, m.ulid), at, m.clone()))
            });
            todo.extend(mine);
        }
        self.report_progress(todo.len());
        if storage.bucket.check_writable().is_err() || !storage.view().was_read() {
            return Ok(false);
        }
        let mut kept = Ok(());
        for source in &self.sources {
            kept = kept.and(source.take_kept(storage).await);
        }
        self.note_untaken_kept();
        let Some((_, at, meta)) = todo.into_iter().min_by_key(|(order, ..)| *order) else {
            return kept.map(|()| false);
        };
        let moved = self.move_block(at, &meta).await;
        if moved.is_err() {
            *self.failures.entry(meta.ulid).or_default() += 1;
        }
        moved.map(|()| true).map_err(|why| StorageError::context(format!("block {}", meta.ulid), why))
    }

    /// Reads the former buckets, deletes files that are no longer needed, and drops the buckets that are
    /// empty.
    async fn read_sources(&mut self) {
        let (storage, setup) = (&self.storage, &self.setup);
        let mut problem = None;
        for source in &mut self.sources {
            let read = source.refresh(&*storage.clock).await;
            let cleaned = source.remove_files(storage.clock.mono_ns(), setup.keep);
            problem = problem.or(source.note_unreplicated(&setup.is_only_here));
            let left = source.former.left();
            let damaged = left.active_blocks().find_map(|m| left.damaged_blocks().get(&m.ulid));
            let why = read.and(cleaned).err().map(String::from).or_else(|| damaged.cloned());
            if let Some(why) = why.filter(|_| !left.blocks().is_empty()).or_else(|| source.unlisted()) {
                let (location, blocks) = (source.former.bucket.location(), left.blocks().len().max(1));
                problem = Some(BucketNotice {
                    cause: format!(
                        "not all of the {blocks} blocks of this node in its former bucket {location} can be read: {why}"
                    ),
                    advice: "restore them, or access to them. If they are lost, run `koios bucket accept \
                             --forget-former` on this node and restart it"
                        .to_owned(),
                });
            }
        }
        storage.view().status().set(BucketIssue::Former, problem);
        // The current bucket may turn out to be a former one at another address.
        let is_over =
            |source: &mut FormerSource| source.is_empty() || source.former.bucket.id() == storage.bucket.id();
        let before = self.sources.len();
        for source in self.sources.extract_if(.., is_over) {
            tracing::info!(bucket = source.former.bucket.location(), "nothing is left in the former bucket");
            note_empty(&storage.dir, source.former.bucket.id());
            koios_runtime::disk::remove_dir(&source.dir);
        }
        if self.sources.len() < before {
            storage.view().status().set_former(self.sources.iter().map(|f| f.former.clone()).collect());
        }
    }

    fn report_progress(&self, left: usize) {
        let done: usize = self.sources.iter().map(|f| f.done.len()).sum();
        let closed = self.storage.bucket.check_writable().err().map(|why| why.to_string());
        let error = closed.as_ref().or(self.error.as_ref()).map(|why| format!(", which fails: {why}"));
        let notice = (left > 0).then(|| BucketNotice {
            cause: format!(
                "{left} of {} blocks of this node are still being copied from its former bucket to {}{}",
                left + done,
                self.storage.bucket.location(),
                error.unwrap_or_default()
            ),
            advice: "keep the former bucket until this message is gone. Queries read the blocks there"
                .to_owned(),
        });
        self.storage.view().status().set(BucketIssue::Moving, notice);
        self.note_untaken_kept();
    }

    fn note_untaken_kept(&self) {
        self.storage.removed.awaits_former.set(self.sources.iter().any(|source| !source.is_kept_taken()));
    }

    async fn move_block(&mut self, at: usize, meta: &Arc<BlockMeta>) -> Result<(), StorageError> {
        let (storage, setup) = (&self.storage, &self.setup);
        let source = &mut self.sources[at];
        let mut id = meta.ulid;
        if !has_block(&storage.view(), meta) {
            id = source.copy_block(id, storage).await?;
            let view = storage.catalogue.refresh().await?;
            if !has_block(&view, meta) && !view.blocks().contains_key(&id) {
                return Err("it was copied, but the bucket does not show it yet".into());
            }
        }
        // The original is given up next.
        let view = storage.view();
        if let Some(copy) = view.blocks().get(&id)
            && (view.damaged_blocks().contains_key(&id)
                || !list_block_objects(&storage.bucket, id).await?.check_files(Some(copy)).complete)
        {
            return Err("its copy in the current bucket is damaged. Delete that copy".into());
        }
        // After this time a peer reads the block by its id, as that of a head that was cut.
        wait_for_peers(&*setup.peers_see, PEERS_TIMEOUT).await;
        storage.recently_cut.add(&[id], (meta.min_time, meta.max_time))?;
        source.finish(meta)?;
        tracing::info!(block = %id, "block copied from the former bucket");
        Ok(())
    }
}

/// Whether the current bucket has the samples of a block.
fn has_block(view: &CatalogueView, meta: &BlockMeta) -> bool {
    view.blocks().contains_key(&meta.ulid) || meta.resolution() == 0 && view.contains_samples_of(meta.ulid)
}
