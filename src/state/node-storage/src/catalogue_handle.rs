//! The published list of blocks, the requests to the actor that owns it, and whether peers have the same list.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use arc_swap::{ArcSwap, ArcSwapOption};
use async_trait::async_trait;
use koios_cluster::{ClusterView, Gossip};
use koios_model::BlockId;
use koios_placement::archived_wals::ArchiveCoverage;
use koios_runtime::AskError;
use koios_store::{CatalogueView, Listing, PeerListing};

use crate::error::StorageError;
use crate::listing_role::ListingRole;

/// Requests to the actor that owns the list of blocks.
#[async_trait]
pub trait CatalogueRequests: Send + Sync {
    /// See `CatalogueHandle::refresh`.
    async fn refresh(&self) -> Result<(), StorageError>;
    /// Takes the listing of a peer, which was requested at `asked_ns` of the monotonic clock. Returns whether the list
    /// has all that the peer knew.
    async fn follow(&self, listing: PeerListing, asked_ns: u64) -> bool;
    /// Removes blocks from the list at once. Their files must stay until running queries have finished.
    async fn withdraw(&self, blocks: Vec<BlockId>, timeout: Duration) -> Result<(), AskError>;
    /// Says which archived WALs are in blocks. Refresh the list first, so that it contains these.
    async fn set_coverage(&self, coverage: ArchiveCoverage, timeout: Duration) -> Result<(), AskError>;
}

/// The published list of blocks, and the means to refresh it.
#[derive(Clone)]
pub struct CatalogueHandle {
    /// The list that queries read.
    pub view: Arc<ArcSwap<CatalogueView>>,
    /// The actor that owns the list.
    pub actor: Arc<dyn CatalogueRequests>,
    /// Set when there are new marks or deletions. The next refresh then looks for them.
    pub refresh_flag: Arc<AtomicBool>,
    /// What `view` was made of; `None` until the bucket is read, and while that fails.
    pub listing: Arc<ArcSwapOption<Listing>>,
    /// Whether a peer lists the bucket for this node.
    pub role: Arc<ListingRole>,
}

impl CatalogueHandle {
    /// An empty list.
    pub fn new(actor: impl CatalogueRequests + 'static) -> Self {
        let (view, refresh_flag, listing, role) = Default::default();
        Self { view, actor: Arc::new(actor), refresh_flag, listing, role }
    }

    /// Reads the bucket again and returns the new list. The read starts after this call.
    ///
    /// # Errors
    /// Why the bucket could not be read. The last list stays in use.
    pub async fn refresh(&self) -> Result<Arc<CatalogueView>, StorageError> {
        self.actor.refresh().await.map(|()| self.view.load_full())
    }
}

/// Whether all ready peers on this node's bucket see the same blocks, compared by `digest`.
pub fn peers_have_catalogue(view: &ClusterView, digest: u64) -> bool {
    let Some(me) = view.local_member() else { return true };
    let on_bucket =
        |m: &koios_cluster::Member| m.name != me.name && m.is_ready() && m.record.bucket == me.record.bucket;
    view.members.values().filter(|m| on_bucket(m)).all(|m| m.record.catalogue == digest)
}

/// Returns a function that calls `peers_have_catalogue` with the current state, for the block uploader.
pub fn peers_have_catalogue_now(
    gossip: &Arc<Gossip>,
    catalogue: &Arc<ArcSwap<CatalogueView>>,
) -> Arc<dyn Fn() -> bool + Send + Sync> {
    let (gossip, catalogue) = (gossip.clone(), catalogue.clone());
    Arc::new(move || peers_have_catalogue(&gossip.view(), catalogue.load().digest()))
}

/// Waits until the peers see the blocks that this node sees. False if they do not within `timeout`.
pub async fn wait_for_peers(peers_see: &(dyn Fn() -> bool + Send + Sync), timeout: Duration) -> bool {
    let seen = async {
        while !peers_see() {
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    };
    tokio::time::timeout(timeout, seen).await.is_ok()
}
