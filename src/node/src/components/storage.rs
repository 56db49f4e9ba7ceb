//! Opens the bucket, and starts what brings blocks from elsewhere into it.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use koios_actors::cluster::membership::peers_have_catalogue_now;
use koios_actors::ingest::HeadViews;
use koios_actors::store::bucket_memory::KnownBucket;
use koios_actors::store::{NodeBucket, NodeBucketSetup, StorageError, metrics};
use koios_actors::upload::former_buckets::start::{FormerReaders, copier_rank, note_empty};
use koios_actors::upload::prometheus_import::{self, PrometheusImport};
use koios_actors::upload::{BlockImporter, FormerBucketsSetup, backfill};
use koios_cluster::Gossip;
use koios_model::Clock;
use koios_telemetry::MetricWriter;
use tokio::runtime::Handle;

use super::{BlockComponents, IngestComponents, shard_options};
use crate::settings::Settings;

/// Opens the configured bucket, or leaves it closed if it is away.
pub async fn open_bucket(
    settings: &Settings,
    clock: &dyn Clock,
    net: &Handle,
) -> Result<NodeBucket, StorageError> {
    let setup = NodeBucketSetup {
        storage: settings.args.storage_path.clone(),
        config: settings.bucket.clone(),
        yaml: settings.bucket_yaml.clone(),
        cluster: (!settings.own_bucket).then(|| settings.ring.cluster().to_owned()),
    };
    NodeBucket::open(setup, clock, net).await
}

impl BlockComponents {
    /// Imports the storage directory if it is that of a Prometheus. The shards must not be open yet.
    pub async fn import_prometheus(
        &self,
        settings: &Settings,
        ingest: &IngestComponents,
    ) -> Result<(), StorageError> {
        let import = PrometheusImport {
            root: settings.args.storage_path.clone(),
            own_bucket: settings.own_bucket.then(|| self.bucket.clone()),
            external: self.external.get(),
            shards: (0..ingest.heads.shards()).map(|n| shard_options(settings, n)).collect(),
            router: ingest.router.clone(),
            block_range_ms: settings.config.koios.storage.block_range_ms,
        };
        prometheus_import::run(import, &self.runtime).await
    }

    /// Has queries read the former buckets and starts to copy their blocks into the current one.
    pub async fn open_former_buckets(
        &self,
        settings: &Settings,
        known: &[KnownBucket],
        node: &str,
        gossip: &Arc<Gossip>,
    ) {
        let storage = settings.args.storage_path.clone();
        let readers = FormerReaders {
            storage: storage.clone(),
            external: self.external.clone(),
            cache_bytes: settings.config.koios.store.disk_cache_size,
            visibility: settings.visibility,
        };
        let identity = self.block_pool.own_blocks().clone();
        let clock = &self.runtime.clock;
        let setup = FormerBucketsSetup {
            status: self.catalogue.view.load().status().clone(),
            bucket: self.bucket.clone(),
            catalogue: self.catalogue.clone(),
            moved: self.moved.clone(),
            peers_see: peers_have_catalogue_now(gossip, &self.catalogue.view),
            clock: clock.clone(),
            node: node.to_owned(),
            cluster: Arc::new(move || identity.cluster().unwrap_or_default()),
            own_blocks: self.block_pool.own_blocks().clone(),
            shared: !settings.own_bucket,
            keep: Duration::from_millis(settings.query_timeout_ms) + Duration::from_secs(30),
            rank: copier_rank(gossip.clone(), clock.clone(), settings.own_bucket, settings.retention.time_ms),
            on_empty: Arc::new(move |id| note_empty(&storage, id)),
        };
        readers.start(&self.runtime.tasks, known, setup).await;
    }

    /// The importer of the node `node`, with the directory `staging` in its storage.
    pub fn importer(&self, settings: &Settings, node: &str, staging: &str) -> BlockImporter {
        BlockImporter {
            bucket: self.bucket.clone(),
            own_bucket: settings.own_bucket,
            catalogue: self.catalogue.clone(),
            own_blocks: self.block_pool.own_blocks().clone(),
            external: self.external.clone(),
            pool: self.runtime.pool.clone(),
            node: node.to_owned(),
            staging: settings.args.storage_path.join(staging),
        }
    }

    /// Writes `prometheus_tsdb_*` for the blocks and for the files below `storage`.
    pub fn export(&self, e: &mut MetricWriter, heads: &HeadViews, storage: &Path) {
        let retention = self.compactor.get().map(|_| self.retention.get());
        metrics::export(e, &self.catalogue.view.load(), &self.block_pool, heads, storage, retention);
    }

    /// Starts to import the blocks that are put into the storage directory.
    pub async fn start_backfill(&self, settings: &Settings, node: &str) {
        let importer = self.importer(settings, node, "backfill");
        let sidecar_dir = settings.args.sidecar.prometheus_data_dir.as_deref();
        backfill::start(&self.runtime.tasks, importer, &settings.args.storage_path, sidecar_dir).await;
    }
}
