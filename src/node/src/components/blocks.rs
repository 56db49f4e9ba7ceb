//! The blocks of a node and their bucket: catalogue, open blocks, uploads and compaction.

use std::sync::atomic::AtomicU64;
use std::sync::{Arc, OnceLock};

use arc_swap::ArcSwap;
use koios_actors::actix_ext::Mailbox;
use koios_actors::cluster::membership::peers_have_catalogue_now;
use koios_actors::compaction::policy::slot_naming;
use koios_actors::compaction::shared_bucket::{CompactionStats, LeaseManager};
use koios_actors::compaction::{LocalBucket, LocalCompactor};
use koios_actors::store::node_bucket::KNOWN_BLOCKS;
use koios_actors::store::{
    BlockLoader, BlockLoaderSetup, CatalogueActor, CatalogueHandle, CatalogueSetup, WarmupState,
    block_loader, catalogue,
};
use koios_actors::upload::recently_cut::RecentlyCutBlocks;
use koios_actors::upload::{BlockUploader, BlockUploaderSetup, WalArchivingStats, block_uploader};
use koios_cluster::Gossip;
use koios_compact::disk_usage::file_system_bytes;
use koios_compact::retention::Retention;
use koios_model::{Labels, Reloadable};
use koios_objstore::Bucket;
use koios_peer::{PeerCalls, PeerClients};
use koios_placement::archived_wals::ArchiveCoverage;
use koios_store::{BlockPool, CatalogueView, OwnBlocks};

use super::runtime::NodeRuntime;
use super::{ClusterComponents, IngestComponents};
use crate::settings::Settings;

/// The bucket with its blocks, and the actors that work on them.
pub struct BlockComponents {
    pub runtime: Arc<NodeRuntime>,
    pub bucket: Bucket,
    pub catalogue: CatalogueHandle,
    pub block_pool: Arc<BlockPool>,
    /// Whether this node still loads the blocks assigned to it, and whether it may unload others.
    pub warmup_state: Arc<WarmupState>,
    /// External labels of the configuration.
    pub external: Reloadable<Labels>,
    /// Retention of the node's own bucket.
    pub retention: Reloadable<Retention>,
    /// Held while the head is written to blocks, and by operations that must not run at the same time.
    pub cutting: Arc<tokio::sync::Mutex<()>>,
    /// The compactor of the node's own bucket, once it runs.
    pub compactor: Arc<OnceLock<(Mailbox<LocalCompactor>, Arc<LocalBucket>)>>,
    /// Leases over groups of a shared bucket.
    pub leases: Arc<OnceLock<Arc<LeaseManager>>>,
    /// Statistics of compaction in the shared bucket.
    pub shared_compaction: Arc<CompactionStats>,
    /// Blocks that contain samples which were recently removed from the head.
    pub moved: Arc<RecentlyCutBlocks>,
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

impl BlockComponents {
    /// Creates the components. The bucket is not read yet.
    pub fn open(settings: &Settings, runtime: Arc<NodeRuntime>, bucket: Bucket) -> Self {
        let (storage, store) = (&settings.args.storage_path, &settings.config.koios.store);
        let external = Reloadable::from(settings.config.external_labels().clone());
        // All blocks of Koios in a node's own bucket are those of its cluster, also from before it joined.
        let ring = (!settings.own_bucket).then(|| settings.ring.clone());
        let cluster = move || ring.as_ref().and_then(|r| r.membership().cluster());
        let identity = Arc::new(move || cluster().map(|id| id.to_string()).unwrap_or_default());
        let block_pool = BlockPool::new(bucket.clone(), storage.join("cache"), external.get())
            .with_own_blocks(
                OwnBlocks::of_cluster(external.clone(), identity)
                    .with_slot_naming(slot_naming(&settings.config, settings.own_bucket)),
            )
            .with_cache_bytes(cache_bytes(settings))
            .with_memory_bytes(settings.args.index_cache_size.unwrap_or(store.index_cache_size));
        if bucket.local_root().is_none() {
            runtime.tasks.supervise("block-cache", block_pool.clone(), BlockPool::give_way);
        }
        let view: Arc<ArcSwap<CatalogueView>> = Arc::default();
        if !settings.own_bucket {
            view.load().status().set_shared();
            let unlisted =
                ArchiveCoverage { unlisted_until: Some(runtime.clock.now_ms()), ..Default::default() };
            view.store(Arc::new(view.load().with_archives(Arc::new(unlisted))));
        }
        let moved = RecentlyCutBlocks::open(storage.join("cluster").join("moved"), runtime.clock.clone());
        Self {
            bucket,
            catalogue: CatalogueHandle {
                view,
                mailbox: Mailbox::new("catalogue", catalogue::BOUND),
                refresh_flag: Arc::default(),
            },
            block_pool: Arc::new(block_pool),
            warmup_state: Arc::default(),
            external,
            retention: settings.retention.into(),
            cutting: Arc::default(),
            compactor: Arc::default(),
            leases: Arc::default(),
            shared_compaction: Arc::default(),
            moved: Arc::new(moved),
            cuts_failed: Arc::default(),
            wal_archiving: WalArchivingStats::default(),
            runtime,
        }
    }

    /// Lets peers ask for the open blocks and the compactions of this node.
    pub fn register_calls(&self, calls: &PeerCalls) {
        block_loader::register_calls(calls, self.block_pool.clone());
        self.shared_compaction.clone().register_calls(calls);
    }

    /// Starts the catalogue, which immediately reads the bucket.
    pub fn open_catalogue(&self, settings: &Settings) {
        let setup = CatalogueSetup {
            bucket: self.bucket.clone(),
            handle: self.catalogue.clone(),
            block_pool: self.block_pool.clone(),
            clock: self.runtime.clock.clone(),
            visibility: settings.visibility,
            selector: Some(settings.selector.clone()),
            cache_file: Some(settings.args.storage_path.join(KNOWN_BLOCKS)),
            net: self.runtime.net.clone(),
        };
        self.runtime.start_actor(&self.catalogue.mailbox, "background", CatalogueActor::factory(setup));
    }

    /// Starts the actor that loads this node's blocks before queries need them.
    pub fn open_store(&self, cluster: &ClusterComponents, peers: &Arc<PeerClients>) {
        let setup = BlockLoaderSetup {
            ownership_view: cluster.ownership_view.subscribe(),
            catalogue: self.catalogue.view.clone(),
            block_pool: self.block_pool.clone(),
            warmup_state: self.warmup_state.clone(),
            peers: peers.clone(),
            net: self.runtime.net.clone(),
            clock: self.runtime.clock.clone(),
        };
        BlockLoader::start(&self.runtime, setup);
    }

    /// Starts the uploader. `node` identifies the source of the uploaded blocks: node name and WAL
    /// identifier.
    pub fn open_uploader(
        &self,
        settings: &Settings,
        node: String,
        ingest: &IngestComponents,
        gossip: &Arc<Gossip>,
    ) -> Mailbox<BlockUploader> {
        let setup = Arc::new(BlockUploaderSetup {
            heads: ingest.heads.clone(),
            router: ingest.router.clone(),
            bucket: self.bucket.clone(),
            catalogue: self.catalogue.clone(),
            block_pool: self.block_pool.clone(),
            pool: self.runtime.pool.clone(),
            net: self.runtime.net.clone(),
            clock: self.runtime.clock.clone(),
            node,
            moved: self.moved.clone(),
            external: self.external.clone(),
            block_range_ms: settings.config.koios.storage.block_range_ms,
            out_dir: settings.args.storage_path.join("cut"),
            peers_see: peers_have_catalogue_now(gossip, &self.catalogue.view),
            change_lock: self.cutting.clone(),
            failures: self.cuts_failed.clone(),
            shared: !settings.own_bucket,
        });
        let mailbox = Mailbox::new("uploader", block_uploader::BOUND);
        self.runtime.start_actor(&mailbox, "background", move |exit_guard| {
            BlockUploader::new(setup.clone(), exit_guard)
        });
        mailbox
    }
}
