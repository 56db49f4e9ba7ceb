//! The catalogue: which blocks the bucket contains.
//!
//! It lists the blocks with a readable `meta.json`; `meta_cache` reads those that are new. A block without `meta.json`
//! (its upload is still running) is checked again at the next refresh. Marks and tombstones are found by listing the
//! whole bucket every five minutes; `block_visibility` decides which blocks count. A peer's `listing` can replace both
//! kinds of listing. Views are immutable. Bound: `BLOCKS_MAX`.

mod active_blocks;
mod listing;
mod outage;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures::{StreamExt, TryStreamExt};
use koios_block::BlockMeta;
use koios_model::{BlockId, Clock, Matcher};
use koios_objstore::block_transfer::META;
use koios_objstore::{Bucket, ObjstoreError};
use koios_placement::archived_wals::ArchiveCoverage;
use koios_tenant::names::selects_tenant;

use crate::block_ranges::{BlockRanges, PREFER_RAW, select_block_ranges};
use crate::block_visibility::{
    BlockMarks, DELETION_MARK, MARKS, NO_COMPACT_MARK, TOMBSTONES, VisibilityDelays, deletion_mark_time,
    has_tombstones, mark_reason,
};
use crate::bucket_status::BucketStatus;
use crate::error::StoreError;
use crate::meta_cache::{BucketListing, MetaCache};
use crate::own_blocks::tenant_of;
use active_blocks::ActiveBlocks;
pub use listing::{Listing, PeerListing, is_bucket_there};

/// Maximum number of blocks in a catalogue; beyond that the newest are kept.
pub const BLOCKS_MAX: usize = 500_000;
/// Time between two searches for marks: five minutes.
const MARKS_INTERVAL_NS: u64 = 300_000_000_000;
const MARK_READS_IN_FLIGHT: usize = 32;

/// An immutable snapshot of the bucket's blocks.
#[derive(Clone, Debug, Default)]
pub struct CatalogueView {
    blocks: Arc<BTreeMap<BlockId, Arc<BlockMeta>>>,
    damaged_blocks: BTreeMap<BlockId, String>,
    active: Arc<ActiveBlocks>,
    archives: Arc<ArchiveCoverage>,
    marks: Arc<BTreeMap<BlockId, BlockMarks>>,
    /// Blocks for which the object store does not answer, with the reason.
    silent: BTreeMap<BlockId, String>,
    read: bool,
    /// Whether this is the list of an earlier process, because this one has not read the bucket yet.
    remembered: bool,
    read_ms: i64,
    /// See `overdue_times`.
    overdue: Option<(i64, i64)>,
    status: Arc<BucketStatus>,
}

impl CatalogueView {
    /// A view of these blocks. `damaged` gives the reason for each damaged block.
    pub fn new(blocks: BTreeMap<BlockId, Arc<BlockMeta>>, damaged: BTreeMap<BlockId, String>) -> Self {
        Self { read: true, ..Self::default() }.with_blocks(blocks, damaged)
    }

    fn with_blocks(
        mut self,
        blocks: BTreeMap<BlockId, Arc<BlockMeta>>,
        damaged: BTreeMap<BlockId, String>,
    ) -> Self {
        let is_same = blocks.values().map(Arc::as_ptr).eq(self.blocks.values().map(Arc::as_ptr));
        if !is_same || damaged.keys().ne(self.damaged_blocks.keys()) {
            self.active = Arc::new(ActiveBlocks::new(&blocks, &damaged));
        }
        Self { blocks: Arc::new(blocks), damaged_blocks: damaged, ..self }
    }

    /// The blocks that an earlier process saw, until this one has read the bucket.
    pub fn remembered(blocks: BTreeMap<BlockId, Arc<BlockMeta>>) -> Self {
        Self { read: false, remembered: true, ..Self::new(blocks, BTreeMap::new()) }
    }

    /// The same view with the state of the bucket.
    #[must_use]
    pub fn with_status(self, status: Arc<BucketStatus>) -> Self {
        Self { status, ..self }
    }

    /// Problems of the bucket, and blocks in former buckets. It changes while the view does not.
    pub fn status(&self) -> &Arc<BucketStatus> {
        &self.status
    }

    /// Marks of a block.
    pub fn marks(&self, id: BlockId) -> Option<&BlockMarks> {
        self.marks.get(&id)
    }

    /// The same view with the blocks for which the object store does not answer, each with the reason.
    #[must_use]
    pub fn with_silent_blocks(&self, silent: BTreeMap<BlockId, String>) -> Self {
        Self { silent, ..self.clone() }
    }

    /// Why a block in use cannot be read although it is not damaged.
    pub fn silent_blocks(&self) -> &BTreeMap<BlockId, String> {
        &self.silent
    }

    /// Blocks in which series were deleted, each with the time of the last deletion, wall-clock milliseconds.
    pub fn tombstone_times(&self) -> impl Iterator<Item = (BlockId, i64)> + '_ {
        self.marks.iter().filter_map(|(id, m)| Some((*id, m.deletions_ms?)))
    }

    /// When the bucket was read, wall-clock milliseconds.
    pub fn read_ms(&self) -> i64 {
        self.read_ms
    }

    /// The same view with the state of the archived WALs.
    #[must_use]
    pub fn with_archives(&self, archives: Arc<ArchiveCoverage>) -> Self {
        Self { archives, ..self.clone() }
    }

    /// Which archived WALs are in these blocks, and which are not yet.
    pub fn archives(&self) -> &Arc<ArchiveCoverage> {
        &self.archives
    }

    /// Blocks with a readable meta.json.
    pub fn blocks(&self) -> &BTreeMap<BlockId, Arc<BlockMeta>> {
        &self.blocks
    }

    /// Damaged blocks, with the reason. One that is also in `blocks` is ignored where undamaged blocks have its
    /// samples. Where none do, the covering blocks still contain it, so that a query result says what is missing.
    pub fn damaged_blocks(&self) -> &BTreeMap<BlockId, String> {
        &self.damaged_blocks
    }

    /// The blocks whose `meta.json` cannot be read, if they may have samples from `mint` on that no other block has. Each comes
    /// with the latest time that it may have, and the reason. No sample is newer than the id of its block.
    pub fn blocks_without_meta(&self, mint: i64) -> impl Iterator<Item = (BlockId, i64, &str)> {
        self.damaged_blocks.iter().filter_map(move |(id, why)| {
            let made_ms = id.timestamp_ms() as i64;
            // A gap that reaches the present for good would stop all rules.
            let until = if made_ms <= self.read_ms { made_ms } else { self.read_ms - 3_600_000 };
            (until >= mint && !self.contains_samples_of(*id)).then_some((*id, until, why.as_str()))
        })
    }

    /// The damaged blocks in use whose samples no finer block has, each with the times that it may have and the reason.
    pub fn irreplaceable_damage(&self) -> impl Iterator<Item = (BlockId, (i64, i64), &str)> {
        let finest = std::cell::LazyCell::new(|| self.covering_blocks(i64::MIN, i64::MAX));
        let listed = self.damaged_blocks.iter().filter_map(move |(id, why)| {
            let m = self.blocks.get(id).filter(|_| !self.is_superseded(*id))?;
            let is_finest = m.resolution() == 0 || finest.binary_search(id).is_ok();
            is_finest.then_some((*id, (m.min_time, m.max_time), why.as_str()))
        });
        listed.chain(self.blocks_without_meta(i64::MIN).map(|(id, until, why)| (id, (0, until), why)))
    }

    /// Whether all blocks with samples from `mint` on are in the list.
    pub fn knows_blocks_from(&self, mint: i64) -> bool {
        self.read && self.blocks_without_meta(mint).next().is_none()
    }

    /// Whether the bucket was ever read. Without that, an empty view says nothing about the bucket.
    pub fn was_read(&self) -> bool {
        self.read
    }

    /// The same view without the blocks in `gone`, and with additional damaged ones.
    #[must_use]
    pub fn without_blocks(&self, gone: &BTreeSet<BlockId>, damaged: BTreeMap<BlockId, String>) -> Self {
        if gone.is_empty() && damaged.is_empty() {
            return self.clone();
        }
        let mut blocks = self.blocks().clone();
        blocks.retain(|id, _| !gone.contains(id));
        self.clone().with_blocks(blocks, self.damaged_blocks.clone().into_iter().chain(damaged).collect())
    }

    /// The blocks with the finest samples in `[mint, maxt]`, without those that another one supersedes
    /// (`BlockMeta::supersedes`). Ascending by id.
    pub fn covering_blocks(&self, mint: i64, maxt: i64) -> Vec<BlockId> {
        self.covering_block_ranges(mint, maxt, PREFER_RAW).into_keys().collect()
    }

    /// The blocks to read for a request with this resolution, with the time ranges to read of each; see
    /// `crate::block_ranges`.
    pub fn covering_block_ranges(&self, mint: i64, maxt: i64, resolution_max: i64) -> BlockRanges {
        self.matching_block_ranges((mint, maxt), resolution_max, [&[][..]])
    }

    /// The same without the blocks whose tenant or external labels fit none of the selectors. They need not even be opened.
    pub fn matching_block_ranges<'a>(
        &self,
        range: (i64, i64),
        resolution_max: i64,
        selectors: impl IntoIterator<Item = &'a [Matcher]> + Clone,
    ) -> BlockRanges {
        let is_wanted =
            |meta: &BlockMeta| selectors.clone().into_iter().any(|matchers| self.may_match(meta, matchers));
        let is_damaged = |m: &BlockMeta| m.resolution() > 0 && self.damaged_blocks.contains_key(&m.ulid);
        let coarser_until = |m: &BlockMeta| {
            let hidden = self.status.expired.get().and_then(|expired| expired.of(m)?.coarser_until);
            hidden.max(koios_compact::series_changes::AppliedChanges::of(m).coarser_until)
        };
        let blocks = self.blocks_in(range.0, range.1);
        select_block_ranges(blocks, range, resolution_max, is_wanted, is_damaged, coarser_until)
    }

    /// Whether the tenant and the external labels of a block fit the matchers.
    pub fn may_match(&self, meta: &BlockMeta, matchers: &[Matcher]) -> bool {
        tenant_of(meta).is_none_or(|tenant| selects_tenant(matchers, tenant))
            && self.status.own_blocks.get().is_none_or(|own| own.may_match(meta, matchers))
    }

    /// Blocks with time in `[mint, maxt]` that no other one supersedes, ascending by their end and then by id.
    pub fn blocks_in(&self, mint: i64, maxt: i64) -> impl Iterator<Item = &Arc<BlockMeta>> {
        self.active.overlapping(mint, maxt)
    }

    /// Blocks that no other one supersedes, ascending by id.
    pub fn active_blocks(&self) -> impl Iterator<Item = &Arc<BlockMeta>> {
        self.active.by_id.iter()
    }

    /// Whether undamaged blocks contain everything in this one.
    pub fn is_superseded(&self, id: BlockId) -> bool {
        self.active.superseded.contains(&id)
    }

    /// Whether the bucket has the samples of block `id`, in that block or in one that was compacted from it.
    pub fn contains_samples_of(&self, id: BlockId) -> bool {
        // Queries ask for blocks that were cut lately.
        self.blocks.contains_key(&id)
            || self.blocks.values().rev().any(|m| m.resolution() == 0 && m.compaction.sources.contains(&id))
    }

    /// Start of the oldest block, milliseconds.
    pub fn min_time(&self) -> Option<i64> {
        self.active.min_time
    }

    /// Order-independent digest of the block ids; 0 for an empty bucket.
    pub fn digest(&self) -> u64 {
        self.active.digest
    }

    /// The newest block of each cluster, and of those that name none.
    pub fn newest_of_clusters(&self) -> impl Iterator<Item = &BlockMeta> {
        self.active.newest_of_clusters.iter().filter_map(|id| Some(&**self.blocks.get(id)?))
    }

    /// Whether one view was made of the other without a change of its blocks, or of which are damaged.
    pub fn has_blocks_of(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.active, &other.active)
    }
}

/// Reads the bucket and caches what it has read.
pub struct Catalogue {
    bucket: Bucket,
    clock: Arc<dyn Clock>,
    visibility: VisibilityDelays,
    known: MetaCache,
    listing: Arc<Listing>,
    view: Arc<CatalogueView>,
    marks: Arc<BTreeMap<BlockId, BlockMarks>>,
    /// Time of the last search for marks, monotonic nanoseconds.
    marks_ns: Option<u64>,
    /// Set by other tasks when they know of new marks.
    refresh_flag: Arc<AtomicBool>,
}

impl Catalogue {
    /// An empty catalogue of `bucket`.
    pub fn new(bucket: Bucket, clock: Arc<dyn Clock>, visibility: VisibilityDelays) -> Self {
        let (view, known, listing, marks, refresh_flag) = Default::default();
        Self { bucket, clock, visibility, view, known, listing, marks, marks_ns: None, refresh_flag }
    }

    /// The same catalogue, which searches for marks at the next refresh after `refresh_flag` was set.
    #[must_use]
    pub fn with_refresh_flag(self, refresh_flag: Arc<AtomicBool>) -> Self {
        Self { refresh_flag, ..self }
    }

    /// The same catalogue, which stores in `file` what it has read, so that it survives a restart.
    #[must_use]
    pub fn with_cache_file(mut self, file: PathBuf) -> Self {
        self.known = MetaCache::open(file, &self.bucket);
        self
    }

    /// The same catalogue, which writes a `meta.json` again that a block has lost.
    #[must_use]
    pub fn restoring(mut self) -> Self {
        self.known.restores = true;
        self
    }

    /// Has the next listing look into the folders that were empty, because a block may have been put into one.
    pub fn expect_uploads(&mut self) {
        self.known.empty_folders.clear();
    }

    /// The latest view.
    pub fn view(&self) -> Arc<CatalogueView> {
        self.view.clone()
    }

    /// The blocks that an earlier process saw, from the file of `with_cache_file`; `None` without one.
    pub fn remembered_view(&self) -> Option<CatalogueView> {
        let read_ms = self.known.written_ms().filter(|_| self.known.is_from_file())?;
        Some(CatalogueView { read_ms, ..CatalogueView::remembered(self.known.blocks()) })
    }

    /// Reads the bucket and returns the new view.
    ///
    /// # Errors
    /// When the bucket cannot be listed; the last view stays.
    pub async fn refresh(&mut self) -> Result<Arc<CatalogueView>, StoreError> {
        self.list(MARKS_INTERVAL_NS).await
    }

    /// As `refresh`, for a node that leaves the regular search for marks to a peer.
    ///
    /// # Errors
    /// When the bucket cannot be listed; the last view stays.
    pub async fn refresh_blocks(&mut self) -> Result<Arc<CatalogueView>, StoreError> {
        self.list(u64::MAX).await
    }

    async fn list(&mut self, marks_interval_ns: u64) -> Result<Arc<CatalogueView>, StoreError> {
        let mut listed = self.known.list_blocks(&self.bucket, self.clock.mono_ns()).await?;
        self.fetch_marks(&listed.0, marks_interval_ns).await?;
        // A deleted block whose folder is still listed has lost the mark that hid it.
        listed.0.retain(|id, _| self.known.has(*id));
        Ok(self.set_listing(listed))
    }

    fn set_listing(&mut self, listed: BucketListing) -> Arc<CatalogueView> {
        self.listing = Arc::new(Listing::new(listed, &self.marks, self.marks_ns));
        self.build_view(self.clock.now_ms())
    }

    /// A new view of the last listing, without a request: which blocks count depends on the time.
    pub fn review(&mut self) -> Arc<CatalogueView> {
        self.build_view(self.view.read_ms)
    }

    fn build_view(&mut self, read_ms: i64) -> Arc<CatalogueView> {
        let (now_ms, marks) = (self.clock.now_ms(), self.listing.marks.clone());
        let visible = Vec::from_iter(self.listing.blocks.iter().filter(|(id, meta)| {
            self.visibility.is_visible(meta, marks.get(id).and_then(|m| m.deletion_ms), now_ms)
        }));
        let mut view = CatalogueView { marks, read_ms, read: true, ..(*self.view).clone() };
        let is_same =
            visible.iter().map(|(_, meta)| Arc::as_ptr(meta)).eq(view.blocks.values().map(Arc::as_ptr));
        if !is_same || view.damaged_blocks != self.listing.damaged {
            let blocks = visible.into_iter().map(|(id, meta)| (*id, meta.clone())).collect();
            view = view.with_blocks(blocks, self.listing.damaged.clone());
        }
        self.view = Arc::new(view);
        self.view.clone()
    }

    /// Finds and reads the marks. A mark takes effect only a day after it was written, so this is not done at every
    /// refresh.
    async fn fetch_marks(
        &mut self,
        known: &BTreeMap<BlockId, Arc<BlockMeta>>,
        interval_ns: u64,
    ) -> Result<(), StoreError> {
        if self.visibility.ignore_deletion_marks_ms == i64::MAX {
            // Marked blocks stay visible. A caller that wants the marks reads them itself.
            return Ok(());
        }
        let now_ns = self.clock.mono_ns();
        let due = self.marks_ns.is_none_or(|t| now_ns.saturating_sub(t) >= interval_ns);
        let is_requested = self.refresh_flag.swap(false, Ordering::AcqRel);
        if !(due || is_requested) || known.is_empty() {
            return Ok(());
        }
        let found = self.bucket.blocks_with_files(&MARKS).await?;
        // A clean-up by age leaves the younger files of a block, and some stores list its empty folder.
        // The listing of a directory lacks the folders that may not be read.
        let is_store = self.bucket.local_root().is_none();
        let lacks_meta =
            |id: &BlockId| found.get(id).map_or(is_store, |files| files.iter().all(|f| f.0 != META));
        self.known
            .restore_or_forget(&self.bucket, known.keys().copied().filter(lacks_meta).collect())
            .await?;
        let is_empty = |id: &&BlockId| is_store && !found.contains_key(*id);
        self.known.empty_folders = self.known.other_folders.iter().filter(is_empty).copied().collect();
        let marked = found
            .into_iter()
            .filter(|(id, files)| known.contains_key(id) && files.iter().any(|f| f.0 != META));
        let reads = Vec::from_iter(marked.map(|(id, files)| self.read_marks(id, files)));
        let marks = futures::stream::iter(reads).buffer_unordered(MARK_READS_IN_FLIGHT).try_collect().await?;
        self.marks = Arc::new(marks);
        self.marks_ns = Some(now_ns);
        Ok(())
    }

    /// The marks of a block with these files, each with its size and time. One that was read before is not read again.
    async fn read_marks(
        &self,
        id: BlockId,
        files: Vec<(&'static str, u64, i64)>,
    ) -> Result<(BlockId, BlockMarks), ObjstoreError> {
        let mut before = self.marks.get(&id).cloned().unwrap_or_default();
        let mut now = BlockMarks::default();
        for (file, bytes, changed_ms) in files {
            match file {
                META => {}
                TOMBSTONES => now.deletions_ms = has_tombstones(bytes).then_some(changed_ms),
                DELETION_MARK if before.deletion_ms.is_some() => now.deletion_ms = before.deletion_ms,
                DELETION_MARK => {
                    match self.read_mark(id, file).await?.map(|mark| deletion_mark_time(&mark)) {
                        Some(Err(why)) => {
                            tracing::warn!(block = %id, err = %why, "invalid mark file ignored")
                        }
                        time => now.deletion_ms = time.and_then(Result::ok),
                    }
                }
                NO_COMPACT_MARK if before.no_compact.is_some() => now.no_compact = before.no_compact.take(),
                NO_COMPACT_MARK => {
                    now.no_compact = self.read_mark(id, file).await?.as_deref().map(mark_reason)
                }
                _ if before.no_downsample.is_some() => now.no_downsample = before.no_downsample.take(),
                _ => now.no_downsample = self.read_mark(id, file).await?.as_deref().map(mark_reason),
            }
        }
        Ok((id, now))
    }

    /// The content of a mark; `None` if it was removed meanwhile. One that is denied counts as invalid.
    async fn read_mark(&self, id: BlockId, file: &str) -> Result<Option<bytes::Bytes>, ObjstoreError> {
        match self.bucket.find(&format!("{id}/{file}")).await {
            Err(e) if e.is_denied() => Ok(Some(bytes::Bytes::new())),
            found => found,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::served_block::match_external_labels;
    use crate::testing::{self, derived, id};
    use koios_model::{Labels, ManualClock, MatchType};
    use koios_objstore::BucketConfig;

    fn meta(n: u64, range: (i64, i64), sources: &[u64], resolution: i64) -> Arc<BlockMeta> {
        derived(testing::meta(n, range, "test", &[("replica", "0")]), sources, resolution)
    }

    fn view(metas: Vec<Arc<BlockMeta>>) -> CatalogueView {
        CatalogueView::new(metas.into_iter().map(|m| (m.ulid, m)).collect(), BTreeMap::new())
    }

    #[test]
    fn cover_takes_the_compacted_block_and_not_its_sources() {
        let v = view(vec![
            meta(1, (0, 10), &[1], 0),
            meta(2, (10, 20), &[2], 0),
            meta(3, (0, 20), &[1, 2], 0),
            meta(4, (20, 30), &[4], 0),
            meta(5, (0, 20), &[1, 2], 300_000),
            meta(6, (0, 20), &[1, 2], 0),
        ]);
        assert_eq!(v.covering_blocks(0, 100), [id(3), id(4)], "of two equal outputs the smaller id");
        assert_eq!(v.covering_blocks(25, 26), [id(4)]);
        assert_eq!(v.covering_blocks(30, 40), [], "maxTime is exclusive");
        assert_eq!(v.min_time(), Some(0));
        let torn = v.without_blocks(&BTreeSet::new(), [3, 6].map(|n| (id(n), "torn".to_owned())).into());
        assert_eq!(
            torn.covering_blocks(0, 100),
            [id(1), id(2), id(4)],
            "sources stand in for damaged outputs"
        );
        let torn = torn.without_blocks(&[id(2)].into(), BTreeMap::new());
        assert_eq!(torn.covering_blocks(0, 100), [id(1), id(3), id(4), id(6)], "what is missing is named");
        let later = view(vec![meta(3, (0, 20), &[1, 2], 0)]);
        assert!(
            later.contains_samples_of(id(1))
                && later.contains_samples_of(id(3))
                && !later.contains_samples_of(id(4))
        );
        assert_ne!(v.digest(), view(vec![]).digest());
    }

    #[test]
    fn a_block_is_left_out_exactly_if_its_reader_would_refuse_its_external_labels() {
        let mut metas = Vec::new();
        for (source, dc) in
            ["koios", "sidecar"].into_iter().flat_map(|source| ["", "0", "1"].map(|dc| (source, dc)))
        {
            for cluster in ["this", "other"] {
                let mut meta =
                    testing::meta(metas.len() as u64, (0, 10), source, &[("dc", dc), ("replica", "0")]);
                meta.thanos.as_mut().unwrap().set_cluster(cluster);
                metas.push(Arc::new(meta));
            }
        }
        let own =
            crate::OwnBlocks::of_cluster(Labels::from_pairs([("dc", "1")]), Arc::new(|| "this".to_owned()));
        let view = view(metas.clone());
        view.status().own_blocks.set(own.clone()).unwrap();
        for (name, kind) in
            ["dc", "replica"].into_iter().flat_map(|name| MatchType::ALL.map(|kind| (name, kind)))
        {
            for matchers in ["", "0", "1", "1|2"].map(|value| [Matcher::new(kind, name, value).unwrap()]) {
                let read = metas
                    .iter()
                    .filter(|m| match_external_labels(&own.visible_labels(m), &matchers).is_some());
                let found = view.matching_block_ranges((0, 9), 0, [&matchers[..]]);
                assert!(found.into_keys().eq(read.map(|m| m.ulid)), "{matchers:?}");
            }
        }
    }

    #[test]
    fn a_block_without_a_meta_may_have_any_time_before_its_id_unless_it_is_replaced() {
        let damaged = [1, 3, 5, 9_000_000].map(|n| (id(n), String::new())).into();
        let v = view(vec![meta(3, (0, 2), &[1, 2], 0)]).without_blocks(&BTreeSet::new(), damaged);
        let v = CatalogueView { read_ms: 3_600_007, ..v };
        let ends = |mint| Vec::from_iter(v.blocks_without_meta(mint).map(|(_, until, _)| until));
        assert_eq!([0, 5, 6, 8].map(ends), [&[5, 7][..], &[5, 7], &[7], &[]]);
    }

    #[test]
    fn the_index_is_made_again_only_for_other_blocks_or_other_damage() {
        let v = view(vec![meta(1, (10, 20), &[1], 0), meta(2, (0, 40), &[2], 0), meta(3, (20, 30), &[3], 0)]);
        let ids = |mint, maxt| Vec::from_iter(v.blocks_in(mint, maxt).map(|m| m.ulid.timestamp_ms()));
        assert_eq!(
            [ids(19, 20), ids(20, 20), ids(0, 19), ids(40, 50)],
            [&[1, 3, 2][..], &[3, 2], &[1, 2], &[]]
        );
        let is_kept = |gone: u64, damaged| v.without_blocks(&[id(gone)].into(), damaged).has_blocks_of(&v);
        let rest = v.without_blocks(&[id(2)].into(), BTreeMap::new());
        assert_eq!((v.min_time(), rest.min_time(), rest.active_blocks().count()), (Some(0), Some(10), 2));
        assert_ne!(rest.digest(), v.digest());
        assert!(
            is_kept(9, [].into()) && !is_kept(1, [].into()) && !is_kept(9, [(id(1), String::new())].into())
        );
    }

    #[tokio::test]
    async fn refresh_reads_new_metas_puts_damaged_aside_and_waits_for_uploads() {
        let dir = tempfile::tempdir().unwrap();
        let bucket = Bucket::open(&BucketConfig::directory(dir.path()), id(99)).await.unwrap();
        let clock = ManualClock::at(0);
        let mut catalogue = Catalogue::new(bucket.clone(), clock.clone(), VisibilityDelays::default());
        assert!(catalogue.refresh().await.unwrap().blocks().is_empty());
        let put = async |n: u64, file: &str, bytes: &[u8]| {
            bucket.put(&format!("{}/{file}", id(n)), bytes.to_vec()).await.unwrap();
        };
        put(1, "meta.json", &meta(1, (0, 10), &[1], 0).to_json()).await;
        put(2, "index", b"upload under way").await;
        put(3, "meta.json", b"{broken").await;
        put(4, "meta.json", &meta(1, (0, 10), &[1], 0).to_json()).await;
        let v = catalogue.refresh().await.unwrap();
        assert_eq!(v.blocks().keys().copied().collect::<Vec<_>>(), [id(1)]);
        assert_eq!(v.damaged_blocks().keys().copied().collect::<Vec<_>>(), [id(3), id(4)]);
        put(2, "meta.json", &meta(2, (10, 20), &[2], 0).to_json()).await;
        assert_eq!(catalogue.refresh().await.unwrap().blocks().len(), 2);

        let mark = |s: i64| format!(r#"{{"id":"x","version":1,"details":"","deletion_time":{s}}}"#);
        put(1, DELETION_MARK, mark(0).as_bytes()).await;
        put(2, DELETION_MARK, b"{half").await;
        clock.advance_ms(299_000);
        assert_eq!(catalogue.refresh().await.unwrap().blocks().len(), 2, "not looked for yet");
        clock.advance_ms(86_400_000);
        let v = catalogue.refresh().await.unwrap();
        assert_eq!(
            v.blocks().keys().copied().collect::<Vec<_>>(),
            [id(2)],
            "a day is over; half a mark is none"
        );
        bucket.delete(&format!("{}/{DELETION_MARK}", id(1))).await.unwrap();
        put(2, NO_COMPACT_MARK, br#"{"reason":"manual"}"#).await;
        clock.advance_ms(300_000);
        let v = catalogue.refresh().await.unwrap();
        assert_eq!(v.blocks().len(), 2, "the mark was taken back");
        assert_eq!(v.marks(id(1)), None);
        assert_eq!(v.marks(id(2)).unwrap().no_compact.as_deref(), Some("manual"));
    }
}
