//! Starts compaction: of the node's own bucket, or of a shared one together with the other nodes.

use std::sync::Arc;
use std::time::Duration;

use koios_actors::compaction::{CompactionStop, LocalCompactor, SharedCompactor};
use koios_bucket_compaction::policy::{compaction_policy, local_policy, shared_config};
use koios_bucket_compaction::series_retention::SeriesRetention;
use koios_bucket_compaction::shared_bucket::scheduler::leader_rank;
use koios_bucket_compaction::{
    BucketCompaction, CompactionConfig, LeaseManager, LocalBucket, LocalBucketSetup, SharedCompactorSetup,
    WorkerContext,
};
use koios_cluster::{Gossip, NodeRole};
use koios_compact::bucket_plan::CompactionPolicy;
use koios_compact::merge_budget::MergeBudget;
use koios_compact::retention::{Retention, RetentionHold};
use koios_model::Reloadable;
use koios_node_storage::BlockStorage;

use super::{BlockComponents, NodeRuntime};
use crate::identity::Identity;
use crate::settings::Settings;

/// Blocks are kept this much longer than the longest query, for clock differences and responses in transit.
/// At most the duration of a block.
const KEEP_MARGIN: Duration = Duration::from_secs(30);

/// Starts to hide the samples that have expired by their series.
pub(super) fn series_retention(
    settings: &Settings,
    runtime: &NodeRuntime,
    storage: &Arc<BlockStorage>,
    hold: &Reloadable<RetentionHold>,
) -> Arc<SeriesRetention> {
    let (tenants, local_ms) = (settings.tenant_retention(), settings.retention.time_ms);
    let retention = SeriesRetention::open(storage.clone(), tenants, hold.clone(), &settings.config, local_ms);
    runtime.tasks.supervise("series-retention", retention.clone(), SeriesRetention::run);
    retention
}

/// Prepares the changes of the blocks in the bucket. Nothing runs yet.
pub(super) fn open(
    settings: &Settings,
    me: &Identity,
    runtime: &NodeRuntime,
    storage: &Arc<BlockStorage>,
    retention: &Reloadable<Retention>,
    hold: &Reloadable<RetentionHold>,
    series: &SeriesRetention,
) -> BucketCompaction {
    let Some(root) = storage.own_root() else {
        if settings.args.retention_time.is_some() || settings.config.storage.tsdb.retention_time_ms.is_some()
        {
            tracing::warn!(
                "storage.tsdb.retention.time has no effect on a shared bucket. Set koios.compact.retention_raw instead"
            );
        }
        return BucketCompaction::Shared(Arc::new(LeaseManager {
            disk_hangs: storage.disk_hangs.clone(),
            bucket: storage.bucket.clone(),
            owner: me.name.clone(),
            generation: me.generation.value,
            ttl_ms: settings.config.koios.compact.lease_ms.max(1) as u64,
            clock: runtime.clock.clone(),
            net: runtime.net.clone(),
            taken: Default::default(),
        }));
    };
    let block = Duration::from_millis(storage.block_range_ms.max(0) as u64);
    let setup = LocalBucketSetup {
        memory: runtime.memory.clone(),
        policy: CompactionPolicy {
            tenant_retention: settings.tenant_retention(),
            hold: hold.clone(),
            series: series.policy.clone(),
            ..local_policy(&settings.config, settings.retention.time_ms)
        },
        retention: retention.clone(),
        keep: Duration::from_millis(settings.query_timeout_ms) + KEEP_MARGIN.min(block),
    };
    BucketCompaction::Own(LocalBucket::new(storage.clone(), root.to_owned(), setup))
}

impl BlockComponents {
    /// Starts to compact the node's own bucket, or a shared one if this node has the role `compact`.
    pub fn start_compaction(&self, settings: &Settings, gossip: &Arc<Gossip>) -> CompactionStop {
        let leases = match &self.compaction {
            BucketCompaction::Shared(leases) => leases,
            BucketCompaction::Own(local) => {
                LocalCompactor::start(&self.runtime, &self.local_compactor, local);
                return CompactionStop::default();
            }
        };
        let compact = &settings.config.koios.compact;
        let has_role = gossip.view().local_member().is_none_or(|m| m.record.roles.has(NodeRole::Compact));
        if !compact.enabled || !has_role {
            return CompactionStop::default();
        }
        let policy = match compaction_policy(&settings.config) {
            Ok(policy) => CompactionPolicy {
                tenant_retention: settings.tenant_retention(),
                hold: self.hold.clone(),
                series: self.series_retention.policy.clone(),
                ..policy
            },
            Err(why) => {
                tracing::error!(err = %why, "compaction is off on this node");
                return CompactionStop::default();
            }
        };
        let (block_pool, takes_all) =
            (self.storage.block_pool.clone(), settings.args.overrides.compacts_all_blocks);
        let setup = SharedCompactorSetup {
            worker: WorkerContext {
                removed: Some(self.storage.removed.clone()),
                bucket: self.storage.bucket.clone(),
                clock: self.runtime.clock.clone(),
                pool: self.runtime.pool.clone(),
                budget: MergeBudget::new(compact.memory_limit, compact.concurrency as usize),
                memory: self.runtime.memory.clone(),
                disk: MergeBudget::new(compact.disk_limit, compact.concurrency as usize),
                make_room: Arc::new(move |bytes| block_pool.make_room_for(bytes)),
                scratch: settings.args.storage_path.join("compact"),
                segment_bytes: compact.segment_bytes,
                by: self.storage.node.clone(),
                stop: Arc::default(),
            },
            catalogue: self.storage.catalogue.clone(),
            own_blocks: (!takes_all).then(|| self.storage.own_blocks().clone()),
            leases: leases.clone(),
            config: CompactionConfig {
                selector: takes_all.then(|| settings.selector.clone()),
                ..shared_config(&settings.config, policy)
            },
            rank: leader_rank(gossip),
            stats: self.shared_compaction.clone(),
            block_range_ms: settings.config.koios.storage.block_range_ms,
            consistency_delay_ms: compact.consistency_delay_ms,
            is_only_node: takes_all || compact.only_node.as_deref() == Some(&self.storage.node),
        };
        SharedCompactor::start(self.runtime.clone(), setup)
    }
}
