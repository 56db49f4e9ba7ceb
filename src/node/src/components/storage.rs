//! Opens the bucket, and starts what brings blocks from elsewhere into it.

use std::sync::Arc;
use std::time::Duration;

use koios_actors::upload::backfill;
use koios_block_upload::{BlockImporter, HistoryImport, SeriesImporter, prometheus_import};
use koios_cluster::Gossip;
use koios_model::Clock;
use koios_node_bucket::former_buckets::FormerBucketsSetup;
use koios_node_bucket::former_readers::{FormerReaders, copier_rank, is_only_here};
use koios_node_bucket::known_buckets::KnownBucket;
use koios_node_bucket::{Installation, InstallationSetup, NodeBucket, NodeBucketSetup};
use koios_node_storage::catalogue_handle::peers_have_catalogue_now;
use koios_node_storage::{StorageError, metrics};
use koios_peer_calls::NodeReports;
use koios_telemetry::MetricWriter;
use tokio::runtime::Handle;

use super::{BlockComponents, NodeComponents, shard_options};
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
        is_private: settings.own_bucket,
        cluster: (!settings.own_bucket && settings.stores_samples())
            .then(|| settings.ring.cluster().to_owned()),
    };
    NodeBucket::open(setup, clock, net).await
}

impl BlockComponents {
    /// Imports the storage directory if it is that of a Prometheus. The shards must not be open yet.
    pub async fn import_prometheus(&self, settings: &Settings) -> Result<(), StorageError> {
        let shards = (0..self.storage.heads.shards()).map(|n| shard_options(settings, n)).collect();
        prometheus_import::run(&self.storage, shards).await
    }

    /// Has queries read the former buckets and starts to copy their blocks into the current one.
    pub async fn open_former_buckets(
        &self,
        settings: &Settings,
        known: &[KnownBucket],
        gossip: &Arc<Gossip>,
        reports: &NodeReports,
    ) {
        let readers = FormerReaders {
            cache_bytes: settings.config.koios.store.disk_cache_size,
            visibility: settings.visibility,
        };
        let retention = self.series_retention.clone();
        let has_expired: koios_store::BlockFilter = Arc::new(move |meta| retention.has_ended_for(meta));
        let setup = FormerBucketsSetup {
            is_only_here: is_only_here(
                gossip.clone(),
                reports.clone(),
                settings.own_bucket,
                has_expired.clone(),
            ),
            peers_see: peers_have_catalogue_now(gossip, &self.storage.catalogue.view),
            keep: Duration::from_millis(settings.query_timeout_ms) + Duration::from_secs(30),
            rank: copier_rank(gossip.clone(), reports.clone(), known, settings.own_bucket, has_expired),
        };
        readers.start(&self.runtime.tasks, known, self.storage.blocks.clone(), setup).await;
    }

    /// An importer that uses the directory `staging` below the storage path.
    pub fn importer(&self, staging: &str) -> BlockImporter {
        BlockImporter { storage: self.storage.blocks.clone(), staging: self.storage.dir.join(staging) }
    }

    /// Writes `prometheus_tsdb_*` for the blocks and the files of this node.
    pub fn export(&self, e: &mut MetricWriter) {
        metrics::export(e, &self.storage, self.compaction.own().map(|_| self.retention.get()));
    }

    /// Starts to import the blocks that are put into the storage directory.
    pub async fn start_backfill(&self, settings: &Settings) {
        let sidecar_dir = settings.args.sidecar.prometheus_data_dir.as_deref();
        backfill::start(&self.runtime.tasks, self.importer("backfill"), sidecar_dir).await;
    }
}

impl NodeComponents {
    /// The installation of this node in its bucket, which is not known yet.
    pub fn installation(
        &self,
        settings: &Settings,
        born: u64,
        gossip: &Arc<Gossip>,
        bucket: &NodeBucket,
    ) -> Arc<Installation> {
        Installation::new(InstallationSetup {
            storage: self.blocks.storage.blocks.clone(),
            gossip: gossip.clone(),
            ring: settings.ring.clone(),
            required: self.cluster.security.required.clone(),
            takes_over: settings.args.objstore_take_over,
            is_confirmed: self.blocks.is_bucket_confirmed.clone(),
            born,
            is_guest: !settings.stores_samples(),
            replaces_thanos: settings.args.replaces_thanos,
            compacts_all_blocks: settings.args.overrides.compacts_all_blocks,
            was_here_before: bucket.was_used_without_installations(),
        })
    }

    /// An importer that uses the directory `staging` below the storage path.
    pub fn series_importer(&self, staging: &str, gossip: &Arc<Gossip>) -> SeriesImporter {
        SeriesImporter::new(self.blocks.importer(staging), gossip.clone())
    }

    /// What takes the parts of `koios import`.
    pub fn history_import(&self, settings: &Settings, gossip: &Arc<Gossip>) -> HistoryImport {
        let (importer, retention) = (self.series_importer("history-import", gossip), &self.blocks.retention);
        let account = self.runtime.accounts.open("import", "");
        HistoryImport::new(
            importer,
            &settings.config,
            retention.clone(),
            self.blocks.series_retention.clone(),
            account,
        )
    }
}
