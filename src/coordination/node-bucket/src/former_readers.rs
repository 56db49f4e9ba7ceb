//! The buckets that this node used before: finds them, has queries read them, and starts to copy their
//! blocks.
//!
//! A former bucket is the directory `bucket` below the storage path, if an object store is configured now, or
//! one of `known_buckets`. Its notes are in `former-buckets/<identity>` below the storage path.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use koios_cluster::{Gossip, Member, NodeRole, NodeState, owners};
use koios_node_storage::BlockStorage;
use koios_objstore::{Bucket, BucketConfig};
use koios_peer_calls::{NodeReports, Report};
use koios_query::coordinator::fragment_plan::{BLOCK_OWNERS, block_key, nodes_on_bucket};
use koios_runtime::Tasks;
use koios_store::{
    BlockFilter, BlockPool, Catalogue, CatalogueView, FormerBucket, OwnBlocks, VisibilityDelays,
    recall_blocks,
};
use serde::{Deserialize, Serialize};

use crate::bucket_files::{KNOWN_BLOCKS, notes, own_directory, own_directory_id};
use crate::former_buckets::{CopierRank, FormerBuckets, FormerBucketsSetup, FormerSource, IsOnlyHere};
use crate::known_buckets::KnownBucket;

/// How long the start waits for the lists of blocks.
const FIRST_TIMEOUT: Duration = Duration::from_secs(3);
/// A former bucket may use this fraction (1/n) of the disk cache.
const CACHE_SHARE: u64 = 10;

/// Former buckets, with the node's own directory if it has blocks.
fn with_own_directory(storage: &Path, own_bucket: bool, known: &[KnownBucket]) -> Vec<KnownBucket> {
    let mut all: Vec<KnownBucket> = known.iter().filter(|k| !k.empty).cloned().collect();
    let has_blocks = || koios_block::list_blocks(&own_directory(storage)).is_ok_and(|b| !b.is_empty());
    if let Some(id) = own_directory_id(storage).filter(|_| !own_bucket)
        && !all.iter().any(|k| k.id == id)
        && has_blocks()
    {
        all.push(KnownBucket { id, private: true, ..KnownBucket::default() });
    }
    all
}

fn config(storage: &Path, known: &KnownBucket) -> BucketConfig {
    if known.private {
        return BucketConfig::directory(own_directory(storage));
    }
    BucketConfig::parse(&known.yaml, &known.base, &|name| std::env::var(name).ok()).unwrap_or_else(|e| {
        tracing::warn!(bucket = known.location, err = %e, "cannot open the former bucket with its configuration");
        BucketConfig::directory(&known.location)
    })
}

/// How queries read former buckets.
pub struct FormerReaders {
    /// Size of the node's disk cache, bytes.
    pub cache_bytes: u64,
    /// When new and marked blocks count.
    pub visibility: VisibilityDelays,
}

impl FormerReaders {
    /// Has queries read the `known` buckets and starts to copy their blocks into the current one.
    pub async fn start(
        &self,
        tasks: &Tasks,
        known: &[KnownBucket],
        storage: Arc<BlockStorage>,
        setup: FormerBucketsSetup,
    ) {
        let mut sources = Vec::new();
        for known in with_own_directory(&storage.dir, storage.own_bucket, known) {
            let mut source = self.source(&known, &storage);
            let clock = storage.clock.clone();
            let read = async move {
                let read = tokio::time::timeout(FIRST_TIMEOUT, source.refresh(&*clock)).await;
                (read.is_ok_and(|read| read.is_ok()), source)
            };
            let Ok((is_read, source)) = tasks.net().spawn(read).await else { continue };
            let blocks = source.former().left().blocks().len();
            tracing::info!(bucket = known.id, blocks, is_read, "this node has blocks in a former bucket");
            sources.push(source);
        }
        if sources.is_empty() {
            return;
        }
        storage.view().status().set_former(sources.iter().map(|source| source.former().clone()).collect());
        let buckets = Arc::new(tokio::sync::Mutex::new(FormerBuckets::new(storage, setup, sources)));
        tasks.supervise("former-buckets", buckets, |buckets| async move { buckets.lock().await.run().await });
    }

    fn source(&self, known: &KnownBucket, storage: &BlockStorage) -> FormerSource {
        let dir = notes(&storage.dir, &known.id);
        let bucket = Bucket::closed(config(&storage.dir, known), &known.id);
        recall_blocks(&dir.join(KNOWN_BLOCKS), &bucket);
        let own = if known.private {
            OwnBlocks::of_cluster(storage.external.clone(), Arc::new(String::new))
        } else {
            storage.own_blocks().clone()
        };
        let block_pool = BlockPool::new(bucket.clone(), dir.join("cache"), storage.external.get())
            .with_own_blocks(own)
            .with_cache_bytes(self.cache_bytes / CACHE_SHARE);
        let catalogue = Catalogue::new(bucket.clone(), storage.clock.clone(), self.visibility)
            .with_cache_file(dir.join(KNOWN_BLOCKS));
        let former = FormerBucket::new(bucket, Arc::new(block_pool), CatalogueView::default());
        FormerSource::new(Arc::new(former), catalogue, dir, known.private)
    }
}

/// The identities of the buckets that a node has used before, and so can read.
#[derive(Serialize, Deserialize)]
struct FormerBucketsReport(Vec<String>);

impl Report for FormerBucketsReport {
    const NAME: &'static str = "former_buckets";
}

/// Which of several nodes copies a block first. Nobody does while a node still uses the former bucket. Into
/// directories of single nodes, `BLOCK_OWNERS` of the nodes that know the bucket copy it, if its samples are within
/// the retention. Tells the peers that this node has the `known` ones.
pub fn copier_rank(
    gossip: Arc<Gossip>,
    reports: NodeReports,
    known: &[KnownBucket],
    own_bucket: bool,
    has_expired: BlockFilter,
) -> CopierRank {
    reports.publish(Some(&FormerBucketsReport(known.iter().map(|bucket| bucket.id.clone()).collect())));
    Arc::new(move |former, meta| {
        let view = gossip.view();
        let uses = |m: &Arc<Member>| m.name != view.me && m.is_alive() && m.record.bucket == former;
        let is_used = view.members.values().any(uses);
        if is_used || (own_bucket && has_expired(meta)) {
            return None;
        }
        let stores = if own_bucket {
            // A peer whose report has not come may know it.
            let knows = |m: &Arc<Member>| {
                reports
                    .get::<FormerBucketsReport>(m)
                    .is_none_or(|known| known.0.iter().any(|id| id == former))
            };
            // A node that stops keeps its share, so that its hand-over fails while any of that is left.
            let is_stopping =
                |me: &&Arc<Member>| matches!(me.record.state, NodeState::Draining | NodeState::Leaving);
            let stopping = view.local_member().filter(is_stopping).cloned();
            view.ready_members(NodeRole::Store).into_iter().filter(knows).chain(stopping).collect()
        } else {
            nodes_on_bucket(&view, &view.local_member()?.record.bucket)
        };
        let order = owners(&stores, block_key(meta.ulid), stores.len());
        let rank = order.iter().position(|m| m.name == view.me)?;
        (!own_bucket || rank < BLOCK_OWNERS).then_some(rank)
    })
}

/// Which blocks only this node can read, after the object store was removed: those past the retention, if it has peers and
/// none that stays has had that store.
pub fn is_only_here(
    gossip: Arc<Gossip>,
    reports: NodeReports,
    own_bucket: bool,
    has_expired: BlockFilter,
) -> IsOnlyHere {
    Arc::new(move |former, meta| {
        let view = gossip.view();
        let has_had = |m: &Member| {
            reports.get::<FormerBucketsReport>(m).is_some_and(|known| known.0.iter().any(|id| id == former))
        };
        let ready = || view.peers().filter(|m| m.is_ready());
        own_bucket
            && has_expired(meta)
            && ready().next().is_some()
            && !ready().any(|m| m.record.bucket == former || has_had(m))
    })
}
