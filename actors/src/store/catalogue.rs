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
use futures::future::OptionFuture;
use koios_block::BlockMeta;
use koios_model::BlockId;
use koios_placement::archived_wals::ArchiveCoverage;
use koios_store::{
    BlockSelector, BucketIssue, BucketNotice, Catalogue, CatalogueView, StoreError, VisibilityDelays,
};
use tokio::sync::Mutex;
use tokio::task::{JoinError, JoinHandle};

use super::{NodeStorage, StorageError};
use crate::actix_ext::{BoundedMessage, ExitGuard, Mailbox, NodeRuntime};

/// Bound of the mailbox.
const BOUND: usize = 16;
/// Time between regular refreshes.
pub const REFRESH_INTERVAL: Duration = Duration::from_secs(10);
const TIMEOUT: Duration = Duration::from_secs(60);
const PAUSE: Duration = Duration::from_millis(100);
const TRIES: usize = 40;

/// The published list of blocks, and the means to refresh it.
#[derive(Clone)]
pub struct CatalogueHandle {
    /// The list that queries read.
    pub view: Arc<ArcSwap<CatalogueView>>,
    /// The actor that owns the list.
    pub mailbox: Mailbox<CatalogueActor>,
    /// Set when there are new marks or deletions. The next refresh then looks for them.
    pub refresh_flag: Arc<AtomicBool>,
}

impl Default for CatalogueHandle {
    /// An empty list, without an actor yet.
    fn default() -> Self {
        Self { view: Arc::default(), mailbox: Mailbox::new("catalogue", BOUND), refresh_flag: Arc::default() }
    }
}

impl CatalogueHandle {
    /// Reads the bucket again and returns the new list. The read starts after this call.
    ///
    /// # Errors
    /// Why the bucket could not be read. The last list stays in use.
    pub async fn refresh(&self) -> Result<Arc<CatalogueView>, StorageError> {
        // A refresh that is already running may have started too early, so another one follows it.
        for _ in 0..TRIES {
            match self.mailbox.ask(Refresh, TIMEOUT).await? {
                Ok(()) => return Ok(self.view.load_full()),
                Err(RefreshError::Running) => tokio::time::sleep(PAUSE).await,
                Err(RefreshError::Failed(why)) => return Err(why),
            }
        }
        Err("the list of blocks is being refreshed. Try again".into())
    }
}

/// Settings of the catalogue.
pub struct CatalogueSetup {
    /// When new and marked blocks count.
    pub visibility: VisibilityDelays,
    /// Selects the blocks that are published; `None` for all.
    pub selector: Option<BlockSelector>,
    /// Keeps what was read from the bucket for the next start.
    pub cache_file: Option<PathBuf>,
}

impl CatalogueSetup {
    fn new_catalogue(&self, storage: &NodeStorage) -> Catalogue {
        let catalogue = Catalogue::new(storage.bucket.clone(), storage.clock.clone(), self.visibility)
            .with_refresh_flag(storage.catalogue.refresh_flag.clone());
        match self.cache_file.clone() {
            Some(file) => catalogue.with_cache_file(file),
            None => catalogue,
        }
    }
}

/// The catalogue after a read of the bucket, and the result.
type FinishedRead = (Catalogue, Result<Arc<CatalogueView>, StoreError>);

/// Reads the bucket and publishes its list of blocks.
pub struct CatalogueActor {
    storage: Arc<NodeStorage>,
    setup: Arc<CatalogueSetup>,
    /// `None` while a refresh is running.
    catalogue: Option<Catalogue>,
    /// Held during a read. Outlives a restart, so that two reads never write the cache file at once.
    read_lock: Arc<Mutex<()>>,
    /// Blocks that are about to be deleted. They are removed from the list before their files.
    withdrawn: BTreeSet<BlockId>,
    _exit_guard: ExitGuard,
}

impl CatalogueActor {
    /// Starts the actor, which reads the bucket at once.
    pub fn start(runtime: &NodeRuntime, storage: Arc<NodeStorage>, setup: CatalogueSetup) {
        let (mailbox, setup) = (storage.catalogue.mailbox.clone(), Arc::new(setup));
        let read_lock = Arc::new(Mutex::new(()));
        runtime.start_actor(&mailbox, "background", move |exit_guard| Self {
            storage: storage.clone(),
            setup: setup.clone(),
            catalogue: Some(setup.new_catalogue(&storage)),
            read_lock: read_lock.clone(),
            withdrawn: BTreeSet::new(),
            _exit_guard: exit_guard,
        });
    }

    fn publish(&self, view: CatalogueView) {
        self.storage.catalogue.view.store(Arc::new(view));
    }

    /// Starts to read the bucket; `None` if a read is running.
    fn start_read(&mut self) -> Option<JoinHandle<FinishedRead>> {
        let mut catalogue = self.catalogue.take()?;
        let block_pool = self.storage.block_pool.clone();
        let read_lock = self.read_lock.clone();
        Some(self.storage.net.spawn(async move {
            let _held = read_lock.lock().await;
            let result = catalogue.refresh().await;
            if let Ok(view) = &result {
                block_pool.sync_tombstones(view).await;
            }
            (catalogue, result)
        }))
    }

    /// The blocks of `view` that are withdrawn or not selected.
    fn hidden(&self, view: &CatalogueView) -> BTreeSet<BlockId> {
        let now_ms = self.storage.clock.now_ms();
        let is_selected =
            |meta: &BlockMeta| self.setup.selector.as_ref().is_none_or(|s| s.selects(meta, now_ms));
        let unselected = view.blocks().values().filter(|m| !is_selected(m)).map(|m| m.ulid);
        unselected.chain(self.withdrawn.iter().copied()).collect()
    }

    /// The problem for users when the bucket cannot be read.
    fn unreadable(&self, why: &StoreError) -> BucketNotice {
        let advice = if self.storage.bucket.is_elsewhere() {
            "mount the volume or correct the configuration. New samples stay in the WAL of this node until \
                 then. If the new bucket is right, run `koios bucket accept` on this node and restart it"
        } else {
            "restore it or the connection to it. New samples stay in the WAL of this node until then"
        };
        BucketNotice {
            cause: format!("the bucket {} cannot be read: {why}", self.storage.bucket.place()),
            advice: advice.to_owned(),
        }
    }

    /// Publishes the blocks that the last process saw, until the bucket was read.
    fn publish_remembered(&self) {
        let last = self.storage.view();
        let remembered = self.catalogue.as_ref().and_then(Catalogue::remembered_view);
        // The place was read and is empty, but it may not become a bucket.
        let is_empty = self.storage.bucket.is_elsewhere() && self.storage.bucket.id().is_empty();
        let remembered =
            remembered.or_else(|| is_empty.then(|| CatalogueView::new(BTreeMap::new(), BTreeMap::new())));
        if let Some(view) = remembered.filter(|_| !last.was_read()) {
            let view = view.without_blocks(&self.hidden(&view), BTreeMap::new());
            let archives = if is_empty { Arc::default() } else { last.archives().clone() };
            self.publish(view.with_archives(archives).with_status(last.status().clone()));
        }
    }

    fn finish_read(&mut self, joined: Result<FinishedRead, JoinError>) -> Result<(), StorageError> {
        let (catalogue, result) = joined.map_err(|panic| {
            // The read that panicked has lost the catalogue.
            self.catalogue = Some(self.setup.new_catalogue(&self.storage));
            StorageError::context("internal error while refreshing the list of blocks", panic)
        })?;
        self.catalogue = Some(catalogue);
        let loads = &self.storage.block_pool.fetch_stats().loads;
        loads.listings.fetch_add(1, Ordering::Relaxed);
        loads.listings_failed.fetch_add(u64::from(result.is_err()), Ordering::Relaxed);
        let status = self.storage.view().status().clone();
        status.set(BucketIssue::Read, result.as_ref().err().map(|why| self.unreadable(why)));
        let read = result?;
        self.withdrawn.retain(|id| read.blocks().contains_key(id));
        self.storage.block_pool.retain(|id| read.blocks().contains_key(&id));
        let view = read
            .without_blocks(&self.hidden(&read), self.storage.block_pool.damaged())
            .with_archives(self.storage.view().archives().clone())
            .with_status(status);
        for (id, why) in view.damaged_blocks() {
            if !self.storage.view().damaged_blocks().contains_key(id) {
                tracing::error!(block = %id, err = why, "block is corrupted and is not read");
            }
        }
        self.publish(view);
        Ok(())
    }
}

impl Actor for CatalogueActor {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Context<Self>) {
        self.publish_remembered();
        ctx.notify_later(RefreshDue, Duration::ZERO);
    }
}

/// It is time for the regular refresh.
#[derive(Message)]
#[rtype(result = "()")]
struct RefreshDue;

impl Handler<RefreshDue> for CatalogueActor {
    type Result = ();

    fn handle(&mut self, _: RefreshDue, ctx: &mut Context<Self>) {
        let Some(read) = self.start_read() else {
            ctx.notify_later(RefreshDue, REFRESH_INTERVAL);
            return;
        };
        ctx.spawn(read.into_actor(self).map(|joined, me, ctx| {
            if let Err(why) = me.finish_read(joined) {
                tracing::warn!(err = %why, "cannot read the bucket; using the last known list of blocks");
            }
            ctx.notify_later(RefreshDue, REFRESH_INTERVAL);
        }));
    }
}

/// Reads the bucket now. `CatalogueHandle::refresh` repeats it until a read of its own has finished.
#[derive(Message)]
#[rtype(result = "Result<(), RefreshError>")]
pub struct Refresh;

/// Why there is no new list.
#[derive(Debug)]
pub enum RefreshError {
    /// Another refresh is running and will publish its list.
    Running,
    /// The bucket could not be read, with the reason.
    Failed(StorageError),
}

impl Handler<BoundedMessage<Refresh>> for CatalogueActor {
    type Result = AtomicResponse<Self, Result<(), RefreshError>>;

    fn handle(&mut self, m: BoundedMessage<Refresh>, _: &mut Context<Self>) -> Self::Result {
        let read = OptionFuture::from(self.start_read());
        AtomicResponse::new(Box::pin(read.into_actor(self).map(move |joined, me, _| {
            drop(m.permit);
            // Without a read of its own, the regular refresh is still running and will publish its list.
            me.finish_read(joined.ok_or(RefreshError::Running)?).map_err(RefreshError::Failed)
        })))
    }
}

/// Removes blocks from the list at once. Before deleting their files, the sender waits until running queries
/// have finished.
#[derive(Message)]
#[rtype(result = "()")]
pub struct WithdrawBlocks(pub Vec<BlockId>);

impl Handler<BoundedMessage<WithdrawBlocks>> for CatalogueActor {
    type Result = ();

    fn handle(&mut self, m: BoundedMessage<WithdrawBlocks>, _: &mut Context<Self>) {
        self.withdrawn.extend(m.body.0);
        let view = self.storage.view().without_blocks(&self.withdrawn, BTreeMap::new());
        self.publish(view);
    }
}

/// Says which archived WALs are in blocks. The sender must refresh the list first, so that it contains these.
#[derive(Message)]
#[rtype(result = "()")]
pub struct SetArchiveCoverage(pub Arc<ArchiveCoverage>);

impl Handler<BoundedMessage<SetArchiveCoverage>> for CatalogueActor {
    type Result = ();

    fn handle(&mut self, m: BoundedMessage<SetArchiveCoverage>, _: &mut Context<Self>) {
        self.publish(self.storage.view().with_archives(m.body.0));
    }
}
