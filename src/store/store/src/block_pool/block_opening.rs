//! Opens blocks, each once for all who need it.
//!
//! Opening a block is a task of its own. A query that gives up does not end it, so the next query finds the block open
//! or joins the same task. `get_until` limits how long a query waits. Owns the running tasks.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, Shared};
use koios_block::{Block, BlockError};
use koios_model::BlockId;
use koios_objstore::ObjstoreError;
use parking_lot::Mutex;
use tokio::time::Instant;
use tracing::Instrument;

use super::{BlockPool, QUARANTINE_NS};
use crate::error::{StoreError, blocking, joined};
use crate::range_fetcher::FetchTurn;
use crate::served_block::{ServedBlock, SharedBlock};
use crate::sparse_block::{BlockListing, SparseBlock};

/// How long a query waits for a block whose last read failed.
const SILENT_TIMEOUT: Duration = Duration::from_secs(1);

/// The result of opening a block, for all who wait for it.
type Opening = Shared<BoxFuture<'static, Result<SharedBlock, Arc<StoreError>>>>;

/// The blocks that are being opened.
#[derive(Default)]
pub(super) struct OpeningBlocks(Mutex<HashMap<BlockId, Opening>>);

/// Ends an opening, also when it panics.
struct OpeningGuard(Arc<OpeningBlocks>, BlockId);

impl Drop for OpeningGuard {
    fn drop(&mut self) {
        self.0.0.lock().remove(&self.1);
    }
}

impl BlockPool {
    /// Returns the block, opened and verified. If the caller goes away, the block is opened nevertheless.
    ///
    /// # Errors
    /// `Damaged` with the reason, or errors of the bucket.
    pub async fn get(&self, id: BlockId) -> Result<SharedBlock, StoreError> {
        if let Some(block) = self.get_if_open(id) {
            return Ok(block);
        }
        self.opening(id).await.map_err(|e| e.duplicate())
    }

    /// Like `get`, but waits at most until this time, and only briefly if the last read of the block failed.
    ///
    /// # Errors
    /// `ObjstoreError::Late` after that time, or as `get`.
    pub async fn get_until(&self, id: BlockId, until: Instant) -> Result<SharedBlock, StoreError> {
        if let Some(block) = self.get_if_open(id) {
            return Ok(block);
        }
        // A query over thousands of blocks must not begin to open all of them when its time is over.
        if until <= tokio::time::sleep(Duration::ZERO).deadline() {
            return Err(self.late(id));
        }
        self.wait_until(id, until, self.get(id)).await
    }

    /// Waits for a read of a block at most until this time.
    pub(super) async fn wait_until<T>(
        &self,
        id: BlockId,
        until: Instant,
        read: impl Future<Output = Result<T, StoreError>>,
    ) -> Result<T, StoreError> {
        let until = match self.silent.get(id) {
            Some(_) => until.min(tokio::time::sleep(SILENT_TIMEOUT).deadline()),
            None => until,
        };
        tokio::time::timeout_at(until, read).await.unwrap_or_else(|_| Err(self.late(id)))
    }

    /// Why a block is not here: the store does not answer, or needs more time.
    fn late(&self, id: BlockId) -> StoreError {
        let late = || ObjstoreError::Late { store: self.fetcher.bucket.name().clone() };
        self.silent.get(id).unwrap_or_else(late).into()
    }

    /// Joins the task that opens the block, or starts it.
    fn opening(&self, id: BlockId) -> Opening {
        let mut openings = self.opening.0.lock();
        if let Some(opening) = openings.get(&id) {
            return opening.clone();
        }
        let (pool, span) = (self.clone(), koios_telemetry::child_span!("open block", block = %id));
        let task = tokio::spawn(FetchTurn::current().scope(async move {
            // Not made before: a runtime that is shutting down drops the task here, while the lock is held.
            let _guard = OpeningGuard(pool.opening.clone(), id);
            pool.open_once(id).instrument(span).await.map_err(Arc::new)
        }));
        let opening = task.map(move |done| joined(id, done)?).boxed().shared();
        openings.insert(id, opening.clone());
        opening
    }

    async fn open_once(&self, id: BlockId) -> Result<SharedBlock, StoreError> {
        let change_lock = self.opening_lock(id);
        let _guard = change_lock.lock().await;
        if let Some(block) = self.get_if_open(id) {
            return Ok(block);
        }
        let loads = &self.fetch_stats().loads;
        loads.tried.fetch_add(1, Ordering::Relaxed);
        let opened = self.load(id).await;
        if opened.is_err() {
            loads.failed.fetch_add(1, Ordering::Relaxed);
        }
        self.silent.record(id, &opened);
        opened
    }

    async fn load(&self, id: BlockId) -> Result<SharedBlock, StoreError> {
        let (block, sparse) = match self.fetcher.bucket.local_block_dir(id) {
            Some(dir) => {
                self.restore_tombstones(id).await?;
                let opened = blocking(id, move || Block::open(&dir)).await;
                (opened.map_err(|e| self.record_failure(id, e, 0))?, None)
            }
            None => self.open_cached(id).await.map(|(block, sparse)| (block, Some(sparse)))?,
        };
        self.damaged.lock().retain(|block, damage| *block != id || damage.is_from_scrub);
        Ok(self.serve(id, block, sparse))
    }

    /// Adds an open block to the pool, in place of an earlier instance.
    pub(super) fn serve(&self, id: BlockId, mut block: Block, sparse: Option<SparseBlock>) -> SharedBlock {
        let expired = self.expired.lock();
        block.set_expiry(super::expired_samples::series_expiry(expired.as_deref(), block.meta()));
        let served = Arc::new(ServedBlock::new(block, sparse, &self.own, &self.index_cache));
        self.insert(id, served.clone());
        served
    }

    /// Opens the block from the cache directory or, if that fails, from the bucket.
    async fn open_cached(&self, id: BlockId) -> Result<(Block, SparseBlock), StoreError> {
        if let Some(d) = self.damaged.lock().get(&id).filter(|d| self.clock.mono_ns() < d.until_ns) {
            return Err(StoreError::Damaged { id, detail: d.why.clone() });
        }
        if let Some(dir) = self.cache.get(id, self.next_tick()) {
            let fetcher = self.fetcher.clone();
            match blocking(id, move || SparseBlock::open_existing(fetcher, &dir, id).map(opened).transpose())
                .await
            {
                Ok(Some(found)) => return Ok(found),
                Ok(None) => {
                    tracing::debug!(block = %id, "no record of the cached parts of the block; downloading it again")
                }
                Err(e) => {
                    tracing::warn!(block = %id, err = %e, "cached block cannot be opened; downloading it again")
                }
            }
            self.cache.remove(id);
        }
        // A truncated or corrupted response may be correct the next time.
        match self.open_sparse(id).await {
            Err(StoreError::Block(e)) => {
                tracing::warn!(block = %id, err = %e, "downloaded block data is invalid, will retry")
            }
            Err(StoreError::Bucket(e @ ObjstoreError::Store { .. })) => {
                tracing::debug!(block = %id, err = %e, "download failed")
            }
            done => return done,
        }
        self.open_sparse(id)
            .await
            .map_err(|e| self.record_failure(id, e, self.clock.mono_ns() + QUARANTINE_NS))
    }

    /// Fetches the parts that are needed to open a block, and opens it: on disk or, if that does not take them, in
    /// memory. Data that fails verification is removed.
    async fn open_sparse(&self, id: BlockId) -> Result<(Block, SparseBlock), StoreError> {
        self.restore_tombstones(id).await?;
        let listing = BlockListing::fetch(&self.fetcher, id).await?;
        let on_disk = || SparseBlock::create(self.fetcher.clone(), self.cache.dir(), &listing);
        let mut created = on_disk().await;
        if created.as_ref().is_err_and(StoreError::is_local) && self.make_room() {
            created = on_disk().await;
        }
        if let Err(e) = &created
            && e.is_local()
        {
            tracing::debug!(block = %id, err = %e, "the disk does not take it; keeping it in memory");
            created = SparseBlock::create_in_memory(self.fetcher.clone(), &listing).await;
        }
        let sparse = created?;
        let (block, sparse) =
            blocking(id, move || opened(sparse)).await.inspect_err(|_| self.cache.remove(id))?;
        if sparse.is_on_disk() {
            self.cache.add(id, self.next_tick(), self);
        }
        Ok((block, sparse))
    }
}

pub(super) fn opened(sparse: SparseBlock) -> Result<(Block, SparseBlock), BlockError> {
    sparse.open().map(|block| (block, sparse))
}
