//! CatalogueActor: owns the list of blocks in the bucket.
//!
//! Messages: `Refresh`, `FollowPeer`, `WithdrawBlocks` and `SetArchiveCoverage`. Every 10 s it also decides again which
//! blocks count, and lists the bucket if that is due and no peer does it (`shared_listing`). It publishes a
//! `CatalogueView` (an `ArcSwap` that queries read) and closes open blocks that are no longer in the bucket. Bound: 16
//! messages. After a panic the last published list stays in use until the actor has read the bucket again.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use actix::{Actor, ActorFutureExt, AsyncContext, AtomicResponse, Context, Handler, Message, WrapFuture};
use async_trait::async_trait;
use futures::future::OptionFuture;
use koios_model::BlockId;
use koios_node_storage::{BlockStorage, CatalogueRequests, StorageError};
use koios_placement::archived_wals::ArchiveCoverage;
use koios_runtime::AskError;
use koios_store::catalogue::is_bucket_there;
use koios_store::{
    BlockSelector, BucketIssue, BucketNotice, Catalogue, CatalogueView, PeerListing, StoreError,
    VisibilityDelays,
};
use tokio::sync::Mutex;
use tokio::task::{JoinError, JoinHandle};

use crate::actix_ext::{BoundedMessage, ExitGuard, Mailbox, NodeRuntime};

/// Bound of the mailbox.
const BOUND: usize = 16;
/// Time between rounds. A directory is listed in each, and so is a bucket that could not be read.
const REFRESH_INTERVAL: Duration = Duration::from_secs(10);
/// Time between the listings of an object store, nanoseconds. Only blocks of other programs wait for them.
const LIST_INTERVAL_NS: u64 = 100_000_000_000;
/// A node that leaves the listing to a peer checks once in this many rounds that it can read the object store.
const PROBE_ROUNDS: u64 = 3;
/// How long a caller waits for a read, which lists every object of a large bucket.
const TIMEOUT: Duration = Duration::from_secs(300);
const PAUSE: Duration = Duration::from_millis(100);

#[async_trait]
impl CatalogueRequests for Mailbox<CatalogueActor> {
    async fn refresh(&self) -> Result<(), StorageError> {
        // A read that is already running may have started too early, so another one follows it. Its requests are bounded.
        loop {
            match self.ask(Refresh, TIMEOUT).await? {
                Ok(()) => return Ok(()),
                Err(RefreshError::Running) => tokio::time::sleep(PAUSE).await,
                Err(RefreshError::Failed(why)) => return Err(why),
            }
        }
    }

    async fn follow(&self, listing: PeerListing, asked_ns: u64) -> bool {
        matches!(self.ask(FollowPeer { listing, asked_ns }, TIMEOUT).await, Ok(Ok(())))
    }

    async fn withdraw(&self, blocks: Vec<BlockId>, timeout: Duration) -> Result<(), AskError> {
        self.ask(WithdrawBlocks(blocks), timeout).await
    }

    async fn set_coverage(&self, coverage: ArchiveCoverage, timeout: Duration) -> Result<(), AskError> {
        self.ask(SetArchiveCoverage(Arc::new(coverage)), timeout).await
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
    fn new_catalogue(&self, storage: &BlockStorage) -> Catalogue {
        let catalogue = Catalogue::new(storage.bucket.clone(), storage.clock.clone(), self.visibility)
            .with_refresh_flag(storage.catalogue.refresh_flag.clone());
        match self.cache_file.clone() {
            Some(file) => catalogue.with_cache_file(file).restoring(),
            None => catalogue,
        }
    }
}

/// Where a new list comes from. The bucket is listed whenever another source fails.
enum ListSource {
    Bucket,
    Peer(PeerListing, u64),
    /// The last listing. With `probes`, only if the bucket can be read.
    LastListing {
        probes: bool,
    },
}

/// The catalogue after a read, the result, and whether the bucket was listed for it.
type FinishedRead = (Catalogue, Result<Arc<CatalogueView>, StoreError>, bool);

/// Reads the bucket and publishes its list of blocks.
pub struct CatalogueActor {
    storage: Arc<BlockStorage>,
    setup: Arc<CatalogueSetup>,
    /// `None` while a refresh is running.
    catalogue: Option<Catalogue>,
    /// Held during a read. Outlives a restart, so that two reads never write the cache file at once.
    read_lock: Arc<Mutex<()>>,
    /// Blocks that are about to be deleted. They are removed from the list before their files.
    withdrawn: BTreeSet<BlockId>,
    /// When this actor last listed the bucket, monotonic nanoseconds; `None` before that, and after a failure.
    listed_ns: Option<u64>,
    round: u64,
    _exit_guard: ExitGuard,
}

impl CatalogueActor {
    /// A mailbox, without an actor yet.
    pub fn mailbox() -> Mailbox<Self> {
        Mailbox::new("catalogue", BOUND)
    }

    /// Starts the actor, which reads the bucket at once.
    pub fn start(
        runtime: &NodeRuntime,
        mailbox: &Mailbox<Self>,
        storage: Arc<BlockStorage>,
        setup: CatalogueSetup,
    ) {
        storage.view().status().own_blocks.get_or_init(|| storage.own_blocks().clone());
        let setup = Arc::new(setup);
        let read_lock = Arc::new(Mutex::new(()));
        runtime.start_actor(mailbox, "background", move |exit_guard| Self {
            storage: storage.clone(),
            setup: setup.clone(),
            catalogue: Some(setup.new_catalogue(&storage)),
            read_lock: read_lock.clone(),
            withdrawn: BTreeSet::new(),
            listed_ns: None,
            round: 0,
            _exit_guard: exit_guard,
        });
    }

    fn publish(&self, view: CatalogueView) {
        self.storage.catalogue.view.store(Arc::new(view));
    }

    /// Starts to make a new list; `None` if a read is running.
    fn start_read(&mut self, source: ListSource) -> Option<JoinHandle<FinishedRead>> {
        let mut catalogue = self.catalogue.take()?;
        let source = if self.listed_ns.is_some() { source } else { ListSource::Bucket };
        let (storage, read_lock) = (self.storage.clone(), self.read_lock.clone());
        Some(self.storage.net.spawn(async move {
            let _held = read_lock.lock().await;
            let view = match source {
                ListSource::Bucket => None,
                ListSource::Peer(listing, asked_ns) => catalogue.take_listing(listing, asked_ns).await,
                ListSource::LastListing { probes } => {
                    (!probes || is_bucket_there(&storage.bucket).await).then(|| catalogue.review())
                }
            };
            let is_listed = view.is_none();
            let result = match view {
                Some(view) => Ok(view),
                None if storage.catalogue.role.is_lister() => catalogue.refresh().await,
                None => catalogue.refresh_blocks().await,
            };
            if let Ok(view) = &result {
                storage.block_pool.sync_tombstones(view).await;
            }
            (catalogue, result, is_listed)
        }))
    }

    /// The source of the list in a regular round.
    fn regular_source(&self) -> ListSource {
        let is_lister = self.storage.catalogue.role.is_lister();
        let is_local = self.storage.bucket.local_root().is_some();
        let age_ns = self.storage.clock.mono_ns().saturating_sub(self.listed_ns.unwrap_or(0));
        if is_lister && (is_local || age_ns >= LIST_INTERVAL_NS) {
            return ListSource::Bucket;
        }
        ListSource::LastListing { probes: is_lister || is_local || self.round.is_multiple_of(PROBE_ROUNDS) }
    }

    /// Makes a new list before the next message is handled.
    fn read_now(
        &mut self,
        source: ListSource,
        permit: impl Sized + 'static,
    ) -> AtomicResponse<Self, Result<(), RefreshError>> {
        self.catalogue.iter_mut().for_each(Catalogue::expect_uploads);
        let read = OptionFuture::from(self.start_read(source));
        AtomicResponse::new(Box::pin(read.into_actor(self).map(move |joined, me, _| {
            drop(permit);
            // Without a read of its own, the regular refresh is still running and will publish its list.
            me.finish_read(joined.ok_or(RefreshError::Running)?).map_err(RefreshError::Failed)
        })))
    }

    /// The blocks of `view` that are withdrawn or not selected.
    fn hidden(&self, view: &CatalogueView) -> BTreeSet<BlockId> {
        let now_ms = self.storage.clock.now_ms();
        let selector = self.setup.selector.iter();
        let unselected = selector.flat_map(|s| view.blocks().values().filter(move |m| !s.selects(m, now_ms)));
        let unselected = unselected.map(|m| m.ulid);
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
            cause: format!("the bucket {} cannot be read: {why}", self.storage.bucket.location()),
            advice: advice.to_owned(),
        }
    }

    /// Publishes the blocks that the last process saw, until the bucket was read.
    fn publish_remembered(&self) {
        let last = self.storage.view();
        let remembered = self.catalogue.as_ref().and_then(Catalogue::remembered_view);
        // The location was read and is empty, but it may not become a bucket.
        let is_empty = self.storage.bucket.is_elsewhere() && self.storage.bucket.id().is_empty();
        let remembered =
            remembered.or_else(|| is_empty.then(|| CatalogueView::new(BTreeMap::new(), BTreeMap::new())));
        if let Some(view) = remembered.filter(|_| !last.was_read()) {
            let view = view.without_blocks(&self.hidden(&view), BTreeMap::new());
            let archives = if is_empty { Arc::default() } else { last.archives().clone() };
            let view = view.with_archives(archives).with_status(last.status().clone());
            self.publish(view.after_failed_read(self.storage.clock.now_ms()));
        }
    }

    fn finish_read(&mut self, joined: Result<FinishedRead, JoinError>) -> Result<(), StorageError> {
        let (catalogue, result, is_listed) = joined.map_err(|panic| {
            // The read that panicked has lost the catalogue.
            (self.catalogue, self.listed_ns) = (Some(self.setup.new_catalogue(&self.storage)), None);
            StorageError::context("internal error while refreshing the list of blocks", panic)
        })?;
        // Before the view, whose digest makes peers ask for the listing.
        self.storage.catalogue.listing.store(result.is_ok().then(|| catalogue.listing()));
        self.catalogue = Some(catalogue);
        if is_listed {
            self.listed_ns = result.is_ok().then(|| self.storage.clock.mono_ns());
        }
        let loads = &self.storage.block_pool.fetch_stats().loads;
        loads.listings.fetch_add(u64::from(is_listed), Ordering::Relaxed);
        loads.listings_failed.fetch_add(u64::from(result.is_err()), Ordering::Relaxed);
        let status = self.storage.view().status().clone();
        status.set(BucketIssue::Read, result.as_ref().err().map(|why| self.unreadable(why)));
        if result.is_err() {
            self.publish(self.storage.view().after_failed_read(self.storage.clock.now_ms()));
        }
        let read = result?;
        self.withdrawn.retain(|id| read.blocks().contains_key(id));
        let (hidden, mut damaged) = (self.hidden(&read), self.storage.block_pool.damaged());
        damaged.retain(|id, _| read.blocks().contains_key(id) && !hidden.contains(id));
        let view = read
            .without_blocks(&hidden, damaged)
            .with_archives(self.storage.view().archives().clone())
            .with_status(status);
        for (id, why) in view.damaged_blocks() {
            if !self.storage.view().damaged_blocks().contains_key(id) {
                tracing::error!(block = %id, err = why, "block is corrupted and is not read");
            }
        }
        self.publish(view);
        // Only now, so that a query that finds a block closed also sees that it is gone.
        self.storage.block_pool.retain(|id| read.blocks().contains_key(&id));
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
        self.round += 1;
        let Some(read) = self.start_read(self.regular_source()) else {
            ctx.notify_later(RefreshDue, REFRESH_INTERVAL);
            return;
        };
        ctx.spawn(read.into_actor(self).map(|joined, me, ctx| {
            koios_telemetry::log_state!(
                me.finish_read(joined).err(),
                "cannot read the bucket; using the last known list of blocks"
            );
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
        self.read_now(ListSource::Bucket, m.permit)
    }
}

/// Takes the listing of a peer.
#[derive(Message)]
#[rtype(result = "Result<(), RefreshError>")]
struct FollowPeer {
    listing: PeerListing,
    asked_ns: u64,
}

impl Handler<BoundedMessage<FollowPeer>> for CatalogueActor {
    type Result = AtomicResponse<Self, Result<(), RefreshError>>;

    fn handle(&mut self, m: BoundedMessage<FollowPeer>, _: &mut Context<Self>) -> Self::Result {
        self.read_now(ListSource::Peer(m.body.listing, m.body.asked_ns), m.permit)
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
