//! The blocks of a node and their bucket: catalogue, open blocks, uploads and compaction.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use koios_actors::actix_ext::Mailbox;
use koios_actors::compaction::LocalCompactor;
use koios_actors::store::{
    BlockLoader, BlockLoaderSetup, CatalogueActor, CatalogueSetup, ScrubSetup, block_loader, listing_rounds,
};
use koios_actors::upload::{BlockUploader, BlockUploaderSetup};
use koios_bucket_compaction::policy::slot_naming;
use koios_bucket_compaction::series_retention::SeriesRetention;
use koios_bucket_compaction::{BucketCompaction, CompactionStats};
use koios_cluster::Gossip;
use koios_compact::disk_usage::file_system_bytes;
use koios_compact::retention::{Retention, RetentionHold};
use koios_model::Reloadable;
use koios_node_bucket::bucket_files::KNOWN_BLOCKS;
use koios_node_storage::catalogue_handle::peers_have_catalogue_now;
use koios_node_storage::recently_cut::RecentlyCutBlocks;
use koios_node_storage::removed_blocks::RemovedBlocks;
use koios_node_storage::shared_listing::{self, SharedListing};
use koios_node_storage::{BlockStorage, CatalogueHandle, NodeStorage, WarmupState};
use koios_objstore::Bucket;
use koios_peer_calls::{PeerCalls, PeerClients};
use koios_store::{BlockPool, OwnBlocks};
use koios_wal_archive::{WalArchivingStats, coverage_file};

use super::runtime::NodeRuntime;
use super::{ClusterComponents, IngestComponents};
use crate::identity::Identity;
use crate::settings::Settings;

/// The bucket with its blocks, and the actors that work on them.
pub struct BlockComponents {
    pub runtime: Arc<NodeRuntime>,
    pub storage: Arc<NodeStorage>,
    catalogue: Mailbox<CatalogueActor>,
    pub local_compactor: Mailbox<LocalCompactor>,
    /// Whether this node still loads the blocks assigned to it, and whether it may unload others.
    pub warmup_state: Arc<WarmupState>,
    /// Retention of the node's own bucket.
    pub retention: Reloadable<Retention>,
    /// What no retention deletes, because the cluster does not agree on it.
    pub hold: Reloadable<RetentionHold>,
    pub is_bucket_confirmed: Reloadable<Option<bool>>,
    pub series_retention: Arc<SeriesRetention>,
    pub compaction: BucketCompaction,
    /// Statistics of compaction in the shared bucket.
    pub shared_compaction: Arc<CompactionStats>,
    /// Number of failures to write the head to a block and upload it.
    pub cuts_failed: Arc<AtomicU64>,
    /// Statistics of the WAL archive.
    pub wal_archiving: WalArchivingStats,
}

/// Limit for the bytes of fetched blocks on disk. A retention by size is for everything in the storage directory; a
/// quarter of it is left to the WAL.
fn cache_bytes(settings: &Settings) -> u64 {
    let configured = settings.config.koios.store.disk_cache_size;
    let disk = file_system_bytes(&settings.args.storage_path).unwrap_or(u64::MAX);
    match settings.retention.bytes_max(disk) {
        0 => configured,
        retained => configured.min(retained / 4 * 3),
    }
}

/// All blocks of Koios in a node's own bucket are those of its cluster, also from before it joined.
fn cluster_identity(settings: &Settings) -> koios_store::own_blocks::ClusterIdentity {
    let ring = (!settings.own_bucket).then(|| settings.ring.clone());
    Arc::new(move || {
        ring.as_ref().and_then(|r| r.membership().cluster()).map(|id| id.to_string()).unwrap_or_default()
    })
}

impl BlockComponents {
    /// Creates the components. The bucket is not read yet.
    pub fn open(
        settings: &Settings,
        me: &Identity,
        runtime: Arc<NodeRuntime>,
        ingest: &IngestComponents,
        cluster: &super::ClusterComponents,
        bucket: Bucket,
    ) -> Self {
        let (dir, store) = (&settings.args.storage_path, &settings.config.koios.store);
        let ledger = cluster.ledger.clone();
        let external = Reloadable::from(settings.config.external_labels().clone());
        let block_pool = BlockPool::new(bucket.clone(), dir.join("cache"), external.get())
            .with_own_blocks(
                OwnBlocks::of_cluster(external.clone(), cluster_identity(settings))
                    .with_slot_naming(slot_naming(&settings.config, settings.own_bucket)),
            )
            .with_cache_bytes(cache_bytes(settings))
            .with_tombstone_copies(dir.join("known-tombstones"))
            .with_memory_bytes(settings.args.index_cache_size.unwrap_or(store.index_cache_size));
        if bucket.local_root().is_none() {
            runtime.tasks.supervise("block-cache", block_pool.clone(), BlockPool::give_way);
        }
        let mailbox = CatalogueActor::mailbox();
        let catalogue = CatalogueHandle::new(mailbox.clone());
        let view = &catalogue.view;
        if !settings.own_bucket {
            view.load().status().set_shared();
            let unlisted = coverage_file::at_start(dir, runtime.clock.now_ms());
            view.store(Arc::new(view.load().with_archives(Arc::new(unlisted))));
        }
        let blocks = Arc::new(BlockStorage {
            node: me.name.clone(),
            dir: dir.clone(),
            block_range_ms: settings.config.koios.storage.block_range_ms,
            disk_hangs: Arc::default(),
            cutting: Arc::default(),
            recently_cut: RecentlyCutBlocks::open(dir.join("cluster").join("moved"), runtime.clock.clone()),
            ledger,
            removed: RemovedBlocks::open(dir, bucket.clone(), settings.own_bucket, runtime.clock.clone()),
            bucket,
            own_bucket: settings.own_bucket,
            catalogue,
            block_pool: Arc::new(block_pool),
            external,
            pool: runtime.pool.clone(),
            net: runtime.net.clone(),
            clock: runtime.clock.clone(),
        });
        let shards = Box::new(ingest.router.clone());
        let (retention, hold) = (Reloadable::from(settings.retention), Reloadable::from(RetentionHold::ALL));
        let series = super::compaction::series_retention(settings, &runtime, &blocks, &hold);
        Self {
            compaction: super::compaction::open(settings, me, &runtime, &blocks, &retention, &hold, &series),
            series_retention: series,
            storage: Arc::new(NodeStorage { blocks, heads: ingest.heads.clone(), shards }),
            catalogue: mailbox,
            local_compactor: LocalCompactor::mailbox(),
            retention,
            hold,
            is_bucket_confirmed: Reloadable::default(),
            warmup_state: Arc::default(),
            shared_compaction: Arc::default(),
            cuts_failed: Arc::default(),
            wal_archiving: WalArchivingStats::default(),
            runtime,
        }
    }

    /// Lets peers ask for the listing, the open blocks and the compactions of this node.
    pub fn register_calls(&self, calls: &PeerCalls) {
        shared_listing::register_calls(calls, self.storage.blocks.clone());
        block_loader::register_calls(calls, self.storage.block_pool.clone());
        self.shared_compaction.clone().register_calls(calls);
    }

    /// Starts the catalogue, which immediately reads the bucket.
    pub fn open_catalogue(&self, settings: &Settings) {
        let setup = CatalogueSetup {
            visibility: settings.visibility,
            selector: Some(settings.selector.clone()),
            cache_file: Some(settings.args.storage_path.join(KNOWN_BLOCKS)),
        };
        CatalogueActor::start(&self.runtime, &self.catalogue, self.storage.blocks.clone(), setup);
    }

    /// Starts to load this node's blocks before queries need them, to scrub them, and to share the listing with peers.
    pub fn open_store(&self, cluster: &ClusterComponents, gossip: &Arc<Gossip>, peers: &Arc<PeerClients>) {
        let listing = SharedListing {
            storage: self.storage.blocks.clone(),
            gossip: gossip.clone(),
            peers: peers.clone(),
        };
        listing_rounds::start(listing, &self.runtime.tasks);
        let setup = BlockLoaderSetup {
            ownership_view: cluster.ownership_view.subscribe(),
            storage: self.storage.blocks.clone(),
            warmup_state: self.warmup_state.clone(),
            peers: peers.clone(),
        };
        BlockLoader::start(&self.runtime, setup);
        let scrub = ScrubSetup {
            storage: self.storage.blocks.clone(),
            local: self.compaction.own().cloned(),
            gossip: gossip.clone(),
            reports: peers.reports().clone(),
        };
        scrub.start(&self.runtime.tasks);
    }

    /// Starts the uploader. `wal_id` identifies the WAL that its blocks come from.
    pub fn open_uploader(
        &self,
        wal_id: &str,
        gossip: &Arc<Gossip>,
        ingest: &super::IngestComponents,
    ) -> Mailbox<BlockUploader> {
        let setup = BlockUploaderSetup {
            storage: self.storage.clone(),
            router: ingest.router.clone(),
            writer: format!("{}/{wal_id}", self.storage.node),
            peers_see: peers_have_catalogue_now(gossip, &self.storage.catalogue.view),
            failures: self.cuts_failed.clone(),
            backlog_pause: Default::default(),
            early_cuts: koios_block_upload::early_cut::EarlyCuts::new(ingest.series_limit.clone()),
        };
        BlockUploader::start(&self.runtime, setup)
    }
}
