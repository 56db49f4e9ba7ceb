//! Fetches what queries read of open blocks, and makes room for it.
//!
//! Fetching is a task of its own. If the query gives up, the task ends after the requests that are running, and keeps
//! what they brought for the next query. A write that the disk refuses does not fail a read: other blocks make room, or
//! the block moves into memory.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::Instant;
use tracing::Instrument;

use super::block_opening::opened;
use super::{BlockPool, PooledBlock, QUARANTINE_NS};
use crate::disk_room::{FileSystemRoom, NoRoom};
use crate::error::{StoreError, blocking, joined};
use crate::prefetch::{PrefetchPlan, PrefetchRequest, PrefetchResult};
use crate::range_fetcher::FetchTurn;
use crate::served_block::SharedBlock;
use crate::sparse_block::SparseBlock;

/// Time between two looks at the room on the disk.
const ROOM_CHECK_INTERVAL: Duration = Duration::from_millis(250);
const ROOM_CHECKS_PER_MINUTE: u32 = 240;

impl BlockPool {
    /// Fetches everything that a query reads of a block for times in the inclusive `range`. Does nothing for a block of
    /// a local bucket. Read the returned instance of the block: it may be a new one, in memory.
    ///
    /// # Errors
    /// `Damaged` with the reason, or errors of the bucket.
    pub async fn prefetch(
        &self,
        block: &SharedBlock,
        request: &PrefetchRequest,
        range: (i64, i64),
    ) -> Result<(SharedBlock, PrefetchResult), StoreError> {
        let Some(plan) = PrefetchPlan::new(block, request, range) else {
            return Ok((block.clone(), PrefetchResult::default()));
        };
        if let Some(known) = plan.cached(block) {
            return Ok((block.clone(), known));
        }
        let caller = Arc::new(());
        let (pool, needed, id, block) = (self.clone(), Arc::downgrade(&caller), block.id(), block.clone());
        let span = koios_telemetry::child_span!("fetch from block", block = %id);
        let task = tokio::spawn(FetchTurn::current().scope(async move {
            let fetched = pool
                .fetch_parts(block, &Arc::new(plan), &|| needed.strong_count() > 0)
                .instrument(span)
                .await;
            pool.silent.record(id, &fetched);
            fetched
        }));
        joined(id, task.await)?
    }

    /// Like `prefetch`, but waits at most until this time.
    ///
    /// # Errors
    /// `ObjstoreError::Late` after that time, or as `prefetch`.
    pub async fn prefetch_until(
        &self,
        block: &SharedBlock,
        request: &PrefetchRequest,
        range: (i64, i64),
        until: Instant,
    ) -> Result<(SharedBlock, PrefetchResult), StoreError> {
        self.wait_until(block.id(), until, self.prefetch(block, request, range)).await
    }

    async fn fetch_parts(
        &self,
        mut block: SharedBlock,
        plan: &Arc<PrefetchPlan>,
        is_needed: &(dyn Fn() -> bool + Sync),
    ) -> Result<(SharedBlock, PrefetchResult), StoreError> {
        let (id, mut may_make_room) = (block.id(), true);
        loop {
            let Some(sparse) = block.sparse() else { return Ok((block, PrefetchResult::default())) };
            let done = plan.run(&block, sparse, is_needed).await;
            if matches!(done, Ok((_, true)) | Err(_)) {
                self.save_fetched(&block).await;
            }
            match done {
                Ok((prepared, _)) => return Ok((block, prepared)),
                Err(e @ StoreError::Block(_)) => {
                    let refused = self.record_failure(id, e, self.clock.mono_ns() + QUARANTINE_NS);
                    if matches!(refused, StoreError::Damaged { .. }) {
                        self.cache.remove(id);
                    }
                    return Err(refused);
                }
                Err(e) if !e.is_local() => return Err(e),
                Err(_) if std::mem::take(&mut may_make_room) && self.make_room() => {}
                Err(_) if sparse.is_on_disk() => block = self.move_to_memory(&block).await?,
                Err(e) => return Err(e),
            }
        }
    }

    /// Saves which parts of a block are on disk, so that they survive a restart. If saving fails, they are fetched
    /// again.
    async fn save_fetched(&self, block: &SharedBlock) {
        let is_open = self.open.lock().get(&block.id()).is_some_and(|s| Arc::ptr_eq(&s.block, block));
        if !is_open || !block.sparse().is_some_and(SparseBlock::is_on_disk) {
            return;
        }
        let saved = block.clone();
        let save = move || saved.sparse().map_or(Ok(()), SparseBlock::save_present_ranges);
        if let Err(e) = tokio::task::spawn_blocking(save).await.unwrap_or(Ok(())) {
            tracing::debug!(block = %block.id(), err = %e, "could not save which parts of the block are in the \
                 disk cache; they will be downloaded again after a restart");
        }
        self.cache.add(block.id(), self.next_tick(), self);
    }

    /// Replaces a block on disk by a copy in memory, which can take more.
    async fn move_to_memory(&self, block: &SharedBlock) -> Result<SharedBlock, StoreError> {
        let id = block.id();
        let change_lock = self.opening_lock(id);
        let _guard = change_lock.lock().await;
        let in_memory = |b: &SharedBlock| b.sparse().is_some_and(|s| !s.is_on_disk());
        if let Some(moved) = self.get_if_open(id).filter(in_memory) {
            return Ok(moved);
        }
        let source = block.clone();
        let copied =
            blocking(id, move || source.sparse().ok_or(StoreError::Abandoned)?.copy_to_memory()).await?;
        let (copied, sparse) = blocking(id, move || opened(copied)).await?;
        let moved = self.serve(id, copied, Some(sparse));
        self.cache.remove(id);
        Ok(moved)
    }

    /// Removes fetched data that no query reads, least recently used first, until there is some room again on the disk,
    /// and in the memory that replaces it. Returns whether anything was removed.
    pub(super) fn make_room(&self) -> bool {
        let closed = self.close_in_memory(u64::MAX);
        self.cache.shrink(self, None, |_| self.fetcher.disk.now().has_step()) > 0 || closed > 0
    }

    /// Closes blocks in memory that no query reads and that were last used before `tick`. Returns their number.
    fn close_in_memory(&self, tick: u64) -> usize {
        if self.fetcher.memory.used() == 0 {
            return 0;
        }
        let is_old = |s: &PooledBlock| {
            s.used < tick
                && Arc::strong_count(&s.block) == 1
                && s.block.sparse().is_some_and(|s| !s.is_on_disk())
        };
        let mut open = self.open.lock();
        let before = open.len();
        open.retain(|_, s| !is_old(s));
        before - open.len()
    }

    /// Removes fetched data until other work can write this many bytes.
    ///
    /// # Errors
    /// How much room there is, when it is not enough.
    pub fn make_room_for(&self, bytes: u64) -> Result<(), NoRoom> {
        let room = || self.fetcher.disk.now();
        self.cache.shrink(self, None, |_| room().spare_bytes() >= bytes);
        let FileSystemRoom { free_bytes, reserve_bytes } = room();
        if free_bytes.saturating_sub(reserve_bytes) >= bytes {
            return Ok(());
        }
        Err(NoRoom { dir: self.cache.dir().to_owned(), needed_bytes: bytes, free_bytes, reserve_bytes })
    }

    /// Keeps room on the disk for as long as the node runs: removes fetched data while the disk is short of room for
    /// other reasons, and closes blocks in memory that no query has read for a minute.
    pub async fn give_way(self) {
        let mut last = 0;
        loop {
            for _ in 0..ROOM_CHECKS_PER_MINUTE {
                tokio::time::sleep(ROOM_CHECK_INTERVAL).await;
                let pool = self.clone();
                // A disk may hang.
                let _ = tokio::task::spawn_blocking(move || pool.give_way_once()).await;
            }
            self.close_in_memory(last);
            last = self.tick.load(Ordering::Relaxed);
        }
    }

    /// One round of `give_way`.
    pub fn give_way_once(&self) {
        let disk = &self.fetcher.disk;
        if disk.now().is_short() {
            self.cache.shrink(self, None, |_| disk.now().has_step());
        }
    }
}
