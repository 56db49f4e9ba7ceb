//! Cache of the `meta.json` files of a bucket's blocks.
//!
//! Owns when each of them is read, and a file that keeps them over a restart, so that a node with many blocks need not
//! read as many objects before it is ready. A block's `meta.json` normally never changes. In a local bucket its time
//! and size are compared nevertheless, because users edit files. A single listing is not trusted: a block that is
//! missing in it counts as gone only when its `meta.json` is missing too and a second listing agrees. Results that were
//! read stay cached when other reads fail. A block that has lost only its `meta.json` is not being deleted, because that begins with a
//! mark. It gets the file back from here, or counts as damaged. A damaged cache file is ignored. Bounds: `BLOCKS_MAX` blocks; 1 GiB for the file.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use futures::{StreamExt, stream};
use koios_block::BlockMeta;
use koios_model::BlockId;
use koios_objstore::block_transfer::META;
use koios_objstore::{Bucket, ObjstoreError};
use koios_runtime::disk::blocking;
use xxhash_rust::xxh3::xxh3_64;

use crate::block_import::publish::list_block_objects;
use crate::cache_file::{self, put_bytes, take_bytes, take_u64};
use crate::catalogue::{BLOCKS_MAX, is_bucket_there};
use crate::error::StoreError;
use crate::write_marks::is_given_up;

const READS_IN_FLIGHT: usize = 32;
/// A refresh stops when this many more reads failed than succeeded: the bucket is unavailable. So it is if more
/// than this many are denied, because each refresh would repeat them.
const FAILURES_MAX: usize = 32;
/// The file is written when more than this fraction (1/n) of the entries is new, or after `UNSAVED_MAX`.
const UNSAVED_SHARE: usize = 50;
/// With at most this many entries the file is small, and written after each change.
pub(crate) const SMALL: usize = 5_000;
/// A new block is in the file after this time. For an hour, the node that cut it names it too.
const UNSAVED_MAX: Duration = Duration::from_secs(600);
/// For this long after a block was read, peers may not know it yet. Nanoseconds.
pub(crate) const NEW_BLOCK_NS: u64 = 300_000_000_000;
const FILE_BYTES_MAX: u64 = 1 << 30;
const MAGIC: &[u8; 8] = b"KOCATAL1";

/// Undamaged blocks, and damaged ones with the reason.
pub(crate) type BucketListing = (BTreeMap<BlockId, Arc<BlockMeta>>, BTreeMap<BlockId, String>);

/// A parsed `meta.json`, and a stamp of its file if that is local.
struct CachedMeta {
    meta: Arc<BlockMeta>,
    stamp: u64,
    /// When it was read, monotonic nanoseconds; 0 if that was not by this cache.
    read_ns: u64,
}

/// The cached `meta.json` files by block.
#[derive(Default)]
pub(crate) struct MetaCache {
    entries: BTreeMap<BlockId, CachedMeta>,
    /// File that keeps them over a restart.
    file: Option<PathBuf>,
    unsaved: usize,
    /// Monotonic nanoseconds.
    saved_ns: u64,
    from_file: bool,
    /// Whether a lost `meta.json` is written again.
    pub(crate) restores: bool,
    /// The blocks that have lost it, with the reason why it stays lost.
    without_meta: BTreeMap<BlockId, String>,
    /// Folders that the last listing had, and that are no blocks.
    pub(crate) other_folders: BTreeSet<BlockId>,
    /// Those of them that had no object at the last search for marks. Nothing is read in them.
    pub(crate) empty_folders: BTreeSet<BlockId>,
}

enum MetaReadResult {
    Valid(CachedMeta),
    Damaged(String),
    Denied(ObjstoreError),
    Missing,
}

impl MetaCache {
    /// Loads the cache from `file`; empty if the file is missing, damaged or from another bucket.
    pub(crate) fn open(file: PathBuf, bucket: &Bucket) -> Self {
        let entries = load(&file, bucket);
        let from_file = entries.is_some();
        Self { entries: entries.unwrap_or_default(), file: Some(file), from_file, ..Self::default() }
    }

    /// Whether `open` found a valid file.
    pub(crate) fn is_from_file(&self) -> bool {
        self.from_file
    }

    /// When the file was written, Unix milliseconds.
    pub(crate) fn written_ms(&self) -> Option<i64> {
        let written = std::fs::metadata(self.file.as_ref()?).ok()?.modified().ok()?;
        Some(written.duration_since(UNIX_EPOCH).ok()?.as_millis() as i64)
    }

    /// The cached blocks.
    pub(crate) fn blocks(&self) -> BTreeMap<BlockId, Arc<BlockMeta>> {
        self.entries.iter().map(|(id, e)| (*id, e.meta.clone())).collect()
    }

    /// Whether the block is cached.
    pub(crate) fn has(&self, id: BlockId) -> bool {
        self.entries.contains_key(&id)
    }

    /// Lists the blocks that the bucket contains now, at `now_ns` of the monotonic clock.
    ///
    /// # Errors
    /// When the bucket cannot be listed or read. What was read stays cached.
    pub(crate) async fn list_blocks(
        &mut self,
        bucket: &Bucket,
        now_ns: u64,
    ) -> Result<BucketListing, StoreError> {
        let mut ids = bucket.list_blocks().await?;
        let mut emptied = BTreeSet::from_iter(self.without_meta.keys().copied());
        if self.entries.len() <= SMALL && bucket.local_root().is_some() {
            // Deleting the files of a block leaves its directory in the listing.
            let dirs = self.entries.keys().filter_map(|id| Some((*id, bucket.local_block_dir(*id)?)));
            blocking(|| emptied.extend(dirs.filter(|(_, dir)| is_emptied(dir)).map(|(id, _)| id)));
        }
        self.restore_or_forget(bucket, emptied).await?;
        let listed: BTreeSet<BlockId> = ids.iter().copied().collect();
        koios_telemetry::log_state!(
            advice: "move some of them to another bucket. Until then, results lack their samples",
            (ids.len() > BLOCKS_MAX).then(|| format!("{} instead of at most {BLOCKS_MAX}", ids.len())),
            "too many blocks in the bucket; the oldest are not read",
            bucket = bucket.location()
        );
        let newest_unread = ids.drain(..ids.len().saturating_sub(BLOCKS_MAX)).next_back();
        let unlisted = self.entries.keys().copied().filter(|id| !listed.contains(id));
        let is_unread = |id: &BlockId| !self.entries.contains_key(id) && !self.empty_folders.contains(id);
        let unread = ids.iter().copied().filter(is_unread).chain(unlisted).collect();
        let (mut damaged, gone) = self.read(bucket, unread, now_ns).await?;
        damaged.extend(self.without_meta.clone());
        // Results then warn for all times up to that block.
        let why = "the bucket has too many blocks, so this one and all older ones are left out. Move some to another bucket";
        damaged.extend(newest_unread.map(|id| (id, why.to_owned())));
        if !gone.is_empty() {
            let again: BTreeSet<BlockId> = bucket.list_blocks().await?.into_iter().collect();
            for id in gone.difference(&again) {
                self.unsaved += usize::from(self.entries.remove(id).is_some());
            }
        }
        self.other_folders = ids.iter().copied().filter(|id| !self.entries.contains_key(id)).collect();
        if let Some(first) = ids.first().filter(|_| listed.len() > BLOCKS_MAX) {
            self.entries = self.entries.split_off(first);
        }
        bucket.set_known_blocks(self.entries.keys().rev().copied());
        self.save(bucket, now_ns).await;
        Ok((self.blocks(), damaged))
    }

    /// As `list_blocks`, with the blocks that a peer has `told` in place of a listing. Each difference is checked in the
    /// bucket, and so are the blocks that were `damaged`. `None` if only a listing can decide.
    pub(crate) async fn follow(
        &mut self,
        bucket: &Bucket,
        told: &BTreeSet<BlockId>,
        damaged: Vec<BlockId>,
        now_ns: u64,
    ) -> Option<BucketListing> {
        if told.len().max(self.entries.len()) >= BLOCKS_MAX || !self.without_meta.is_empty() {
            return None;
        }
        let known: BTreeSet<BlockId> = self.entries.keys().copied().collect();
        let differing = BTreeSet::from_iter(known.symmetric_difference(told).copied().chain(damaged));
        let (damaged, gone) = self.read(bucket, Vec::from_iter(differing), now_ns).await.ok()?;
        // A block is gone only if the peer agrees, and has had the time to learn of it.
        let is_new = |entry: &CachedMeta| now_ns.saturating_sub(entry.read_ns) < NEW_BLOCK_NS;
        let is_in_doubt = |id: &BlockId| told.contains(id) || self.entries.get(id).is_some_and(is_new);
        if gone.iter().any(is_in_doubt) || !gone.is_empty() && !is_bucket_there(bucket).await {
            return None;
        }
        self.forget(|id| gone.contains(&id));
        bucket.set_known_blocks(self.entries.keys().rev().copied());
        self.save(bucket, now_ns).await;
        Some((self.blocks(), damaged))
    }

    /// Takes blocks that this process has read elsewhere. Only for a cache without a file.
    pub(crate) fn recall(&mut self, blocks: &BTreeMap<BlockId, Arc<BlockMeta>>) {
        for (id, meta) in blocks {
            self.entries.entry(*id).or_insert_with(|| CachedMeta {
                meta: meta.clone(),
                stamp: 0,
                read_ns: 0,
            });
        }
    }

    /// Takes blocks in which no `meta.json` was found, and drops those that are being deleted.
    ///
    /// # Errors
    /// When the files of one cannot be listed.
    pub(crate) async fn restore_or_forget(
        &mut self,
        bucket: &Bucket,
        ids: BTreeSet<BlockId>,
    ) -> Result<(), StoreError> {
        for id in ids {
            self.without_meta.remove(&id);
            let Some(meta) = self.entries.get(&id).map(|entry| entry.meta.clone()) else { continue };
            let files = list_block_objects(bucket, id).await?.check_files(Some(&meta));
            if files.meta {
                continue;
            }
            if !files.can_write_meta() {
                self.entries.remove(&id);
                self.unsaved += 1;
            } else if !self.restores {
                self.without_meta.insert(id, format!("{META} is missing"));
            } else if let Err(e) = bucket.try_create(&format!("{id}/{META}"), meta.to_json()).await {
                self.without_meta.insert(id, format!("{META} is missing, and cannot be written again: {e}"));
            } else {
                tracing::warn!(block = %id, "the block had lost its meta.json, which was written again");
            }
        }
        Ok(())
    }

    /// Drops the blocks that are gone.
    fn forget(&mut self, is_gone: impl Fn(BlockId) -> bool) {
        let before = self.entries.len();
        self.entries.retain(|id, _| !is_gone(*id));
        self.unsaved += before - self.entries.len();
    }

    /// Reads these blocks. Returns the damaged ones, and those without `meta.json`, which are being uploaded or
    /// deleted.
    async fn read(
        &mut self,
        bucket: &Bucket,
        ids: Vec<BlockId>,
        now_ns: u64,
    ) -> Result<(BTreeMap<BlockId, String>, BTreeSet<BlockId>), StoreError> {
        let (mut damaged, mut gone) = (BTreeMap::new(), BTreeSet::new());
        let (mut sound, mut failures, mut why, mut denied) = (0, 0, None, Vec::new());
        let mut reads = stream::iter(ids)
            .map(|id| async move { (id, read(bucket, id).await) })
            .buffer_unordered(READS_IN_FLIGHT);
        while let Some((id, read)) = reads.next().await {
            match read {
                Ok(MetaReadResult::Valid(entry)) => {
                    sound += 1;
                    self.unsaved += usize::from(
                        self.entries.insert(id, CachedMeta { read_ns: now_ns, ..entry }).is_none(),
                    );
                }
                Ok(MetaReadResult::Damaged(why)) => drop(damaged.insert(id, why)),
                Ok(MetaReadResult::Missing) => drop(gone.insert(id)),
                Ok(MetaReadResult::Denied(e)) if denied.len() < FAILURES_MAX => {
                    damaged.insert(id, e.to_string());
                    denied.push(e);
                }
                Ok(MetaReadResult::Denied(e)) | Err(e) => {
                    failures += 1;
                    why.get_or_insert(e);
                    if failures > sound + FAILURES_MAX {
                        break;
                    }
                }
            }
        }
        if why.is_none() && !denied.is_empty() && !is_bucket_there(bucket).await {
            why = denied.pop();
        }
        why.map_or(Ok((damaged, gone)), |e| Err(e.into()))
    }

    /// Writes the file. An error does no harm: the next start reads more from the bucket.
    async fn save(&mut self, bucket: &Bucket, now_ns: u64) {
        let is_old = now_ns.saturating_sub(self.saved_ns) >= UNSAVED_MAX.as_nanos() as u64;
        let is_due =
            self.entries.len() <= SMALL || is_old || self.unsaved * UNSAVED_SHARE > self.entries.len();
        // An empty list is saved too: it says that the bucket was read.
        let is_changed = self.unsaved > 0 || !self.from_file;
        let Some(file) = self.file.clone().filter(|_| is_changed && is_due) else { return };
        let mut bytes = MAGIC.to_vec();
        put_bytes(&mut bytes, bucket.id().as_bytes());
        for entry in self.entries.values() {
            bytes.extend(entry.stamp.to_le_bytes());
            put_bytes(&mut bytes, &entry.meta.to_json());
        }
        let write = move || cache_file::write(&file, bytes).map_err(|e| e.source);
        let saved = tokio::task::spawn_blocking(write).await.unwrap_or_else(|panic| Err(panic.into()));
        koios_telemetry::log_state!(saved.as_ref().err(), "could not save the list of known blocks to disk");
        if saved.is_ok() {
            (self.unsaved, self.saved_ns, self.from_file) = (0, now_ns, true);
        }
    }
}

async fn read(bucket: &Bucket, id: BlockId) -> Result<MetaReadResult, ObjstoreError> {
    let stamp = bucket.local_block_dir(id).map_or(0, |dir| blocking(|| stamp(&dir)));
    let unusable = match bucket.get(&format!("{id}/{META}")).await.map(|bytes| BlockMeta::parse(&bytes)) {
        Ok(Ok(meta)) if meta.ulid == id => {
            return Ok(MetaReadResult::Valid(CachedMeta { meta: Arc::new(meta), stamp, read_ns: 0 }));
        }
        Ok(Ok(meta)) => MetaReadResult::Damaged(format!("meta.json belongs to block {}", meta.ulid)),
        Ok(Err(why)) => MetaReadResult::Damaged(format!("meta.json: {why}")),
        Err(ObjstoreError::NotFound(_)) => return Ok(MetaReadResult::Missing),
        Err(e @ ObjstoreError::TooLarge { .. }) => MetaReadResult::Damaged(e.to_string()),
        Err(e) if e.is_denied() => MetaReadResult::Denied(e),
        Err(e) => return Err(e),
    };
    Ok(if is_given_up(bucket, id).await { MetaReadResult::Missing } else { unusable })
}

/// Whether a directory exists and has no `meta.json`.
fn is_emptied(dir: &Path) -> bool {
    dir.join(META).try_exists().is_ok_and(|exists| !exists) && dir.exists()
}

/// Digest of the time and size of a block's `meta.json`; 0 when there is none.
fn stamp(dir: &Path) -> u64 {
    let Ok(file) = std::fs::metadata(dir.join(META)) else { return 0 };
    let time = file.modified().ok().and_then(|t| t.duration_since(UNIX_EPOCH).ok());
    let nanos = time.map_or(0, |t| t.as_nanos());
    xxh3_64(&[nanos.to_le_bytes().as_slice(), &file.len().to_le_bytes()].concat()).max(1)
}

/// Reads the file, and returns the identity of its bucket and the entries; `None` when it is missing or damaged.
fn read_file(file: &Path) -> Option<(String, Vec<u8>)> {
    let content = cache_file::read(file, MAGIC, FILE_BYTES_MAX)?;
    let mut rest = &content[..];
    let id = String::from_utf8(take_bytes(&mut rest)?.to_vec()).ok()?;
    Some((id, rest.to_vec()))
}

/// Identity of the bucket whose blocks are listed in the file of `Catalogue::with_cache_file`; `None` without a valid
/// file.
pub fn bucket_of_cache_file(file: &Path) -> Option<String> {
    read_file(file).map(|(id, _)| id)
}

/// Tells `bucket` the newest blocks in the file of `Catalogue::with_cache_file`, so that it can be recognized by them.
pub fn recall_blocks(file: &Path, bucket: &Bucket) {
    let Some((_, entries)) = read_file(file).filter(|(id, _)| id == bucket.id()) else { return };
    let mut rest = &entries[..];
    let metas =
        Vec::from_iter(std::iter::from_fn(|| take_u64(&mut rest).and_then(|_| take_bytes(&mut rest))));
    bucket.set_known_blocks(metas.iter().rev().filter_map(|json| Some(BlockMeta::parse(json).ok()?.ulid)));
}

/// Reads the entries of the file; `None` when it is missing, damaged or from another bucket.
fn load(file: &Path, bucket: &Bucket) -> Option<BTreeMap<BlockId, CachedMeta>> {
    let (_, entries) = read_file(file).filter(|(id, _)| id == bucket.id())?;
    let mut rest = &entries[..];
    let mut entries = BTreeMap::new();
    while let Some(stamp_then) = take_u64(&mut rest) {
        let meta = BlockMeta::parse(take_bytes(&mut rest)?).ok()?;
        // Nothing can be compared while the directory is not mounted, or the file is lost.
        let is_same = |dir: PathBuf| [0, stamp_then].contains(&stamp(&dir));
        if bucket.local_block_dir(meta.ulid).is_none_or(is_same) {
            entries.insert(meta.ulid, CachedMeta { meta: Arc::new(meta), stamp: stamp_then, read_ns: 0 });
        }
    }
    Some(entries)
}
