//! CatalogueActor: owns the list of blocks in the bucket.
//!
//! Messages: `Refresh`, `WithdrawBlocks` and `SetArchiveCoverage`. It also refreshes the list every 10 s. It
//! publishes a `CatalogueView` (an `ArcSwap` that queries read) and closes open blocks that are no longer in
//! the bucket. Bound: 16 messages. After a panic the last published list stays in use until the actor has
//! read the bucket again.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use actix::{Actor, ActorFutureExt, AsyncContext, AtomicResponse, Context, Handler, Message, WrapFuture};
use arc_swap::ArcSwap;
use koios_block::BlockMeta;
use koios_model::{BlockId, Clock};
use koios_objstore::Bucket;
use koios_placement::archived_wals::ArchiveCoverage;
use koios_store::{BlockPool, BucketIssue, BucketNotice, Catalogue, CatalogueView, VisibilityDelays};
use tokio::runtime::Handle;

use crate::actix_ext::{BoundedMessage, ExitGuard, Mailbox};

/// Bound of the mailbox.
pub const BOUND: usize = 16;
/// Time between regular refreshes.
pub const REFRESH_INTERVAL: Duration = Duration::from_secs(10);
const PATIENCE: Duration = Duration::from_secs(60);
const PAUSE: Duration = Duration::from_millis(100);
const TRIES: usize = 40;

/// Whether a block belongs in the list at a time, in wall-clock milliseconds.
pub type BlockFilter = Arc<dyn Fn(&BlockMeta, i64) -> bool + Send + Sync>;

/// The published list of blocks, and the means to refresh it.
#[derive(Clone)]
pub struct CatalogueHandle {
    /// The list that queries read.
    pub view: Arc<ArcSwap<CatalogueView>>,
    /// The actor; see the module documentation.
    pub mailbox: Mailbox<CatalogueActor>,
    /// Set when there are new marks or deletions. The next refresh then looks for them.
    pub refresh_flag: Arc<AtomicBool>,
}

impl CatalogueHandle {
    /// Reads the bucket again and returns the new list. The read starts after this call.
    ///
    /// # Errors
    /// Why the bucket could not be read. The last list stays in use.
    pub async fn refresh(&self) -> Result<Arc<CatalogueView>, String> {
        // A refresh that is already running may have started too early, so another one follows it.
        for _ in 0..TRIES {
            match self.mailbox.ask(Refresh, PATIENCE).await.map_err(|e| e.to_string())? {
                Ok(()) => return Ok(self.view.load_full()),
                Err(RefreshError::Running) => tokio::time::sleep(PAUSE).await,
                Err(RefreshError::Failed(why)) => return Err(why),
            }
        }
        Err("the list of blocks is being refreshed. Try again".to_owned())
    }
}

/// The actor; see the module documentation.
pub struct CatalogueActor {
    bucket: Bucket,
    /// `None` while a refresh is running.
    catalogue: Option<Catalogue>,
    view: Arc<ArcSwap<CatalogueView>>,
    block_pool: Arc<BlockPool>,
    /// Blocks that are about to be deleted. They are removed from the list before their files.
    withdrawn: BTreeSet<BlockId>,
    clock: Arc<dyn Clock>,
    visibility: VisibilityDelays,
    filter: BlockFilter,
    kept_in: Option<PathBuf>,
    refresh_flag: Arc<AtomicBool>,
    net: Handle,
    _exit_guard: ExitGuard,
}

impl CatalogueActor {
    /// A catalogue for a bucket. It publishes its list in `view`.
    pub fn new(
        bucket: Bucket,
        view: Arc<ArcSwap<CatalogueView>>,
        block_pool: Arc<BlockPool>,
        (clock, visibility): (Arc<dyn Clock>, VisibilityDelays),
        net: Handle,
        exit_guard: ExitGuard,
    ) -> Self {
        let catalogue = Some(Catalogue::new(bucket.clone(), clock.clone(), visibility));
        Self {
            bucket,
            catalogue,
            view,
            block_pool,
            withdrawn: BTreeSet::new(),
            clock,
            visibility,
            filter: Arc::new(|_, _| true),
            kept_in: None,
            refresh_flag: Arc::default(),
            net,
            _exit_guard: exit_guard,
        }
    }

    /// Publishes only the blocks that `filter` selects.
    #[must_use]
    pub fn with_filter(self, filter: BlockFilter) -> Self {
        Self { filter, ..self }
    }

    /// The blocks of `view` that are withdrawn or not selected.
    fn hidden(&self, view: &CatalogueView) -> BTreeSet<BlockId> {
        let now_ms = self.clock.now_ms();
        let unselected = view.blocks().values().filter(|m| !(self.filter)(m, now_ms)).map(|m| m.ulid);
        unselected.chain(self.withdrawn.iter().copied()).collect()
    }

    /// Saves what was read from the bucket in `file`, for the next start.
    #[must_use]
    pub fn with_cache_file(mut self, file: PathBuf) -> Self {
        self.catalogue = self.catalogue.map(|c| c.with_cache_file(file.clone()));
        self.kept_in = Some(file);
        self
    }

    /// Looks for new marks when `refresh_flag` is set.
    #[must_use]
    pub fn with_refresh_flag(mut self, refresh_flag: Arc<AtomicBool>) -> Self {
        self.catalogue = self.catalogue.map(|c| c.with_refresh_flag(refresh_flag.clone()));
        Self { refresh_flag, ..self }
    }

    /// Creates a new catalogue, because a refresh that panicked lost the old one.
    fn handle_lost_refresh(&mut self, why: &str) -> Result<(), RefreshError> {
        let catalogue = Catalogue::new(self.bucket.clone(), self.clock.clone(), self.visibility)
            .with_refresh_flag(self.refresh_flag.clone());
        self.catalogue = Some(match self.kept_in.clone() {
            Some(file) => catalogue.with_cache_file(file),
            None => catalogue,
        });
        Err(RefreshError::Failed(format!("internal error while refreshing the list of blocks: {why}")))
    }

    /// The problem for users when the bucket cannot be read.
    fn unreadable(&self, why: &str) -> BucketNotice {
        let advice = match self.bucket.is_elsewhere() {
            true => {
                "mount the volume or correct the configuration. New samples stay in the WAL of this node until \
                 then. If the new bucket is right, run `koios bucket accept` on this node and restart it"
            }
            false => {
                "restore it or the connection to it. New samples stay in the WAL of this node until then"
            }
        };
        BucketNotice {
            cause: format!("the bucket {} cannot be read: {why}", self.bucket.place()),
            advice: advice.to_owned(),
        }
    }

    /// Publishes the blocks that the last process saw, until the bucket was read.
    fn publish_remembered(&self) {
        let last = self.view.load();
        let remembered = self.catalogue.as_ref().and_then(Catalogue::remembered_view);
        // The place was read and is empty, but it may not become a bucket.
        let is_empty = self.bucket.is_elsewhere() && self.bucket.id().is_empty();
        let remembered =
            remembered.or_else(|| is_empty.then(|| CatalogueView::new(BTreeMap::new(), BTreeMap::new())));
        if let Some(view) = remembered.filter(|_| !last.was_read()) {
            let view = view.without_blocks(&self.hidden(&view), BTreeMap::new());
            let archives = if is_empty { Arc::default() } else { last.archives().clone() };
            self.view.store(Arc::new(view.with_archives(archives).with_status(last.status().clone())));
        }
    }

    fn handle_refresh(
        &mut self,
        catalogue: Catalogue,
        result: Result<Arc<CatalogueView>, String>,
    ) -> Result<(), RefreshError> {
        self.catalogue = Some(catalogue);
        let loads = &self.block_pool.fetch_stats().loads;
        loads.listings.fetch_add(1, Ordering::Relaxed);
        loads.listings_failed.fetch_add(u64::from(result.is_err()), Ordering::Relaxed);
        let status = self.view.load().status().clone();
        status.set(BucketIssue::Read, result.as_ref().err().map(|why| self.unreadable(why)));
        let read = result.map_err(RefreshError::Failed)?;
        self.withdrawn.retain(|id| read.blocks().contains_key(id));
        self.block_pool.retain(|id| read.blocks().contains_key(&id));
        let view = read
            .without_blocks(&self.hidden(&read), self.block_pool.damaged())
            .with_archives(self.view.load().archives().clone())
            .with_status(status);
        for (id, why) in view.damaged_blocks() {
            if !self.view.load().damaged_blocks().contains_key(id) {
                tracing::error!(block = %id, err = why, "block is corrupted and is not read");
            }
        }
        self.view.store(Arc::new(view));
        Ok(())
    }
}

impl Actor for CatalogueActor {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Context<Self>) {
        self.publish_remembered();
        tick(ctx, Duration::ZERO);
    }
}

fn tick(ctx: &mut Context<CatalogueActor>, after: Duration) {
    ctx.run_later(after, |me, ctx| {
        let Some(catalogue) = me.catalogue.take() else { return tick(ctx, REFRESH_INTERVAL) };
        let work = me.net.spawn(read(catalogue, me.block_pool.clone()));
        let done = work.into_actor(me).map(|joined, me, ctx| {
            let done = match joined {
                Ok((catalogue, result)) => me.handle_refresh(catalogue, result),
                Err(e) => me.handle_lost_refresh(&e.to_string()),
            };
            if let Err(RefreshError::Failed(why)) = done {
                tracing::warn!(err = why, "cannot read the bucket; using the last known list of blocks");
            }
            tick(ctx, REFRESH_INTERVAL);
        });
        ctx.spawn(done);
    });
}

async fn read(
    mut catalogue: Catalogue,
    block_pool: Arc<BlockPool>,
) -> (Catalogue, Result<Arc<CatalogueView>, String>) {
    let result = catalogue.refresh().await.map_err(|e| e.to_string());
    if let Ok(view) = &result {
        block_pool.sync_tombstones(view).await;
    }
    (catalogue, result)
}

/// Reads the bucket now. `CatalogueHandle::refresh` repeats it until a read of its own has finished.
pub struct Refresh;

/// Why there is no new list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RefreshError {
    /// Another refresh is running and will publish its list.
    Running,
    /// The bucket could not be read, with the reason.
    Failed(String),
}

impl Message for Refresh {
    type Result = Result<(), RefreshError>;
}

impl Handler<BoundedMessage<Refresh>> for CatalogueActor {
    type Result = AtomicResponse<Self, Result<(), RefreshError>>;

    fn handle(&mut self, m: BoundedMessage<Refresh>, _: &mut Context<Self>) -> Self::Result {
        let work = self.catalogue.take().map(|c| self.net.spawn(read(c, self.block_pool.clone())));
        let wait = async move {
            match work {
                Some(work) => Some(work.await.map_err(|e| e.to_string())),
                // The regular refresh is still running and will publish its list.
                None => None,
            }
        };
        AtomicResponse::new(Box::pin(wait.into_actor(self).map(move |done, me, _| {
            drop(m.permit);
            match done {
                Some(Ok((catalogue, result))) => me.handle_refresh(catalogue, result),
                Some(Err(e)) => me.handle_lost_refresh(&e),
                None => Err(RefreshError::Running),
            }
        })))
    }
}

/// Removes blocks from the list at once. Before deleting their files, the sender waits until running queries
/// have finished.
pub struct WithdrawBlocks(pub Vec<BlockId>);

impl Message for WithdrawBlocks {
    type Result = ();
}

impl Handler<BoundedMessage<WithdrawBlocks>> for CatalogueActor {
    type Result = ();

    fn handle(&mut self, m: BoundedMessage<WithdrawBlocks>, _: &mut Context<Self>) {
        self.withdrawn.extend(m.body.0);
        let view = self.view.load().without_blocks(&self.withdrawn, BTreeMap::new());
        self.view.store(Arc::new(view));
    }
}

/// Says which archived WALs are in blocks. The sender must refresh the list first, so that it contains these.
pub struct SetArchiveCoverage(pub Arc<ArchiveCoverage>);

impl Message for SetArchiveCoverage {
    type Result = ();
}

impl Handler<BoundedMessage<SetArchiveCoverage>> for CatalogueActor {
    type Result = ();

    fn handle(&mut self, m: BoundedMessage<SetArchiveCoverage>, _: &mut Context<Self>) {
        self.view.store(Arc::new(self.view.load().with_archives(m.body.0)));
    }
}
