//! Reads the state of a bucket for compaction: the blocks with their marks, and whether all their files
//! exist.
//!
//! Each scan lists all objects once. `meta.json` and mark files are read only once. A block with missing
//! files is in `short`, so that no plan uses it and it replaces no other block. Between scans the state is estimated from
//! the node's catalogue. An estimate only says whether a scan is worth its requests. Bounds: those of the catalogue.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::{StreamExt, stream};
use koios_block::BlockMeta;
use koios_compact::bucket_plan::BlockState;
use koios_compact::coordination::block_objects::{self, BlockObjects};
use koios_compact::series_changes::SeriesMarks;
use koios_model::{BlockId, Clock};
use koios_node_storage::StorageError;
use koios_objstore::Bucket;
use koios_store::block_visibility::{TOMBSTONES, deletion_mark_time, has_tombstones};
use koios_store::write_marks::{BlockMark, is_set_by_failure};
use koios_store::{Catalogue, Listing, VisibilityDelays};

use crate::REQUESTS_AT_ONCE;
use crate::series_deletion::read_tombstones;
use crate::series_steps::{EXPIRED_BY_AGE, GUARD_DETAILS, has_details};

/// Longest time for which the copy of a head waits for that head, milliseconds.
const HEAD_COPY_WAIT_MS: i64 = 86_400_000;

/// Whether a block is the copy of a head, and no block of that time was cut yet. A merge would be repeated with each
/// further copy, and queries could no longer tell that its samples are in a head.
fn waits_for_head(meta: &BlockMeta, all: &BTreeMap<BlockId, Arc<BlockMeta>>, now_ms: i64) -> bool {
    let is_cut = |m: &Arc<BlockMeta>| {
        m.is_from_koios() && m.copied_head().is_none() && m.overlaps(meta.min_time, meta.max_time - 1)
    };
    meta.copied_head().is_some()
        && now_ms.saturating_sub(meta.max_time) < HEAD_COPY_WAIT_MS
        && !all.values().any(is_cut)
}

/// What a mark says, or the value that keeps its block if the store denies the mark.
fn or_if_denied<T>(read: Result<T, StorageError>, keeping: T) -> Result<T, StorageError> {
    read.or_else(|why| if why.is_of_one_object() { Ok(keeping) } else { Err(why) })
}

/// Scans a bucket repeatedly.
pub struct BucketScanner {
    bucket: Bucket,
    catalogue: Catalogue,
    visibility: VisibilityDelays,
    /// The last scan, without its objects.
    last: Option<BucketSnapshot>,
    /// Times at which blocks were marked for deletion, from the mark files.
    deletions: BTreeMap<BlockId, i64>,
    /// The size of each mark that `test_mark` has read, and the result.
    tested: BTreeMap<(BlockId, &'static str), (u64, bool)>,
    /// The size of each deletion mark that a retention of whole blocks has written.
    marked_by_age: BTreeMap<BlockId, u64>,
    /// Number of deleted ranges of each block, and the size of its tombstone file.
    tombstones: BTreeMap<BlockId, (u64, u64)>,
}

/// Result of a scan.
#[derive(Clone, Debug, Default)]
pub struct BucketSnapshot {
    /// Blocks with a `meta.json`.
    pub blocks: BTreeMap<BlockId, BlockState>,
    /// Those of them that have missing files, or tombstones that cannot be read.
    pub short: BTreeSet<BlockId>,
    /// Blocks whose `meta.json` cannot be read, with the reason.
    pub damaged: BTreeMap<BlockId, String>,
    /// Objects of each block, with or without a `meta.json`.
    pub lying: BTreeMap<BlockId, BlockObjects>,
    /// Time of the newest object by the clock of the object store, milliseconds.
    pub newest_ms: i64,
}

impl BucketScanner {
    /// A scanner that ignores blocks uploaded by other programs less than `consistency_delay_ms` ago.
    pub fn new(bucket: Bucket, clock: Arc<dyn Clock>, consistency_delay_ms: i64) -> Self {
        // Blocks marked for deletion are included, however old the mark is, because compaction must delete
        // them.
        let all = VisibilityDelays { ignore_deletion_marks_ms: i64::MAX, consistency_delay_ms };
        let catalogue = Catalogue::new(bucket.clone(), clock, all);
        let (deletions, tested, marked_by_age, tombstones) = Default::default();
        Self { bucket, catalogue, visibility: all, last: None, deletions, tested, marked_by_age, tombstones }
    }

    /// What a scan would probably find, without the objects: the last one, with the blocks and marks of `listing`.
    pub(super) fn estimate(&self, listing: &Listing, now_ms: i64) -> BucketSnapshot {
        let (short, newest_ms) =
            self.last.as_ref().map_or((BTreeSet::new(), now_ms), |last| (last.short.clone(), last.newest_ms));
        let mut snapshot = BucketSnapshot { short, newest_ms, ..BucketSnapshot::default() };
        for (id, meta) in &listing.blocks {
            if !self.visibility.is_visible(meta, None, now_ms)
                || waits_for_head(meta, &listing.blocks, newest_ms)
            {
                continue;
            }
            let scanned = self.last.as_ref().and_then(|last| last.blocks.get(id));
            let mut state = scanned.cloned().unwrap_or_else(|| BlockState::unmarked(meta.clone()));
            if let Some(marks) = listing.marks.get(id) {
                state.deletion_ms = state.deletion_ms.or(marks.deletion_ms);
                state.no_compact |= marks.no_compact.is_some();
                state.no_downsample |= marks.no_downsample.is_some();
            }
            snapshot.blocks.insert(*id, state);
        }
        snapshot
    }

    /// Spares the next scan the `meta.json` files that the node's catalogue has read.
    pub fn recall(&mut self, listing: &Listing) {
        self.catalogue.recall(listing);
    }

    /// Scans the bucket.
    ///
    /// # Errors
    /// The error of the object store.
    pub async fn scan(&mut self) -> Result<BucketSnapshot, StorageError> {
        let view = self.catalogue.refresh().await?;
        let objects = self.bucket.objects("").await?;
        let newest_ms = objects.iter().map(|(_, _, modified_ms)| *modified_ms).max().unwrap_or(0);
        let lying = block_objects::group_by_block(objects);
        let marked = |id: &BlockId| lying.get(id).is_some_and(|l| l.has(BlockMark::Deletion.file_name()));
        self.deletions.retain(|id, _| marked(id));
        let mark_bytes = |id: &BlockId| lying.get(id).map(|l| l.bytes(BlockMark::Deletion.file_name()));
        for (id, _) in self.marked_by_age.extract_if(.., |id, bytes| mark_bytes(id) != Some(*bytes)) {
            self.deletions.remove(&id);
        }
        self.tested.retain(|(id, file), (bytes, _)| lying.get(id).is_some_and(|l| l.bytes(file) == *bytes));
        self.tombstones.retain(|id, _| lying.contains_key(id));
        let denied = self.read_deletion_marks(view.blocks().keys().copied().filter(marked).collect()).await?;
        let mut snapshot =
            BucketSnapshot { damaged: view.damaged_blocks().clone(), newest_ms, ..BucketSnapshot::default() };
        for (id, meta) in view.blocks() {
            let Some(lies) = lying.get(id) else { continue };
            let files = lies.check_files(Some(meta));
            if !files.meta || waits_for_head(meta, view.blocks(), newest_ms) {
                continue;
            }
            let mut seen = BlockState::unmarked(meta.clone());
            let bytes = lies.bytes(TOMBSTONES);
            if has_tombstones(bytes) {
                // `meta.json` never changes, but the number of deleted ranges does.
                let mut meta = (**meta).clone();
                match self.deleted_ranges(*id, bytes).await {
                    Err(why) if why.is_of_one_object() => drop(snapshot.short.insert(*id)),
                    ranges => meta.stats.num_tombstones = ranges?,
                }
                seen.meta = meta.into();
            }
            seen.deletion_ms =
                if denied.contains(id) { Some(i64::MAX) } else { self.deletions.get(id).copied() };
            seen.no_compact = lies.has(BlockMark::NoCompact.file_name());
            seen.no_downsample = lies.has(BlockMark::NoDownsample.file_name());
            for mark in [BlockMark::NoCompact, BlockMark::NoDownsample] {
                // This only delays retention, so it need not stop the scan.
                let in_doubt = |e: StorageError| {
                    tracing::warn!(block = %id, err = %e, "a mark cannot be read, so retention takes its block for damaged");
                    true
                };
                seen.is_set_aside |= lies.has(mark.file_name())
                    && self.test_mark(*id, mark, is_set_by_failure).await.unwrap_or_else(in_doubt);
            }
            seen.series = SeriesMarks::of_files(lies.names());
            seen.series.is_marked_by_age = self.marked_by_age.contains_key(id);
            if lies.has(BlockMark::Hold.file_name()) {
                let is_guard = self.test_mark(*id, BlockMark::Hold, |m| has_details(m, GUARD_DETAILS)).await;
                seen.series.is_guarded = or_if_denied(is_guard, false)?;
                seen.held = !seen.series.is_guarded;
            }
            if !files.complete {
                snapshot.short.insert(*id);
            }
            snapshot.blocks.insert(*id, seen);
        }
        self.last = Some(snapshot.clone());
        snapshot.lying = lying;
        Ok(snapshot)
    }

    /// Whether a mark file passes `test`, which must be the same for all marks of a kind.
    async fn test_mark(
        &mut self,
        id: BlockId,
        mark: BlockMark,
        test: fn(&[u8]) -> bool,
    ) -> Result<bool, StorageError> {
        let key = (id, mark.file_name());
        if let Some((_, passes)) = self.tested.get(&key) {
            return Ok(*passes);
        }
        let file = self.bucket.find(&mark.path(id)).await?.unwrap_or_default();
        Ok(self.tested.entry(key).or_insert((file.len() as u64, test(&file))).1)
    }

    async fn deleted_ranges(&mut self, id: BlockId, bytes: u64) -> Result<u64, StorageError> {
        if let Some((_, ranges)) = self.tombstones.get(&id).filter(|(known, _)| *known == bytes) {
            return Ok(*ranges);
        }
        let ranges = read_tombstones(&self.bucket, id).await?.len() as u64;
        self.tombstones.insert(id, (bytes, ranges));
        Ok(ranges)
    }

    /// Reads those of the deletion marks that are new. Returns the blocks whose mark the store denies.
    async fn read_deletion_marks(
        &mut self,
        mut ids: Vec<BlockId>,
    ) -> Result<BTreeSet<BlockId>, StorageError> {
        ids.retain(|id| !self.deletions.contains_key(id));
        let bucket = &self.bucket;
        let mut reads = stream::iter(ids)
            .map(|id| async move { (id, bucket.find(&BlockMark::Deletion.path(id)).await) })
            .buffer_unordered(REQUESTS_AT_ONCE);
        let mut denied = BTreeSet::new();
        while let Some((id, read)) = reads.next().await {
            match read.map_err(StorageError::from) {
                Ok(Some(mark)) => {
                    // An unreadable mark still counts as a mark. The time `i64::MAX` keeps the files.
                    self.deletions.insert(id, deletion_mark_time(&mark).unwrap_or(i64::MAX));
                    self.marked_by_age
                        .extend(has_details(&mark, EXPIRED_BY_AGE).then_some((id, mark.len() as u64)));
                }
                Ok(None) => {}
                Err(why) if why.is_of_one_object() => _ = denied.insert(id),
                Err(why) => return Err(why),
            }
        }
        Ok(denied)
    }
}
