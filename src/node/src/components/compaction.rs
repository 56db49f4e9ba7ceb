//! Starts compaction: of the node's own bucket, or of a shared one together with the other nodes.

use std::sync::Arc;
use std::time::Duration;

use koios_actors::actix_ext::Mailbox;
use koios_actors::compaction::policy::{compaction_policy, local_policy, shared_config};
use koios_actors::compaction::shared_bucket::{
    CompactionStop, LeaseManager, SharedCompactor, SharedCompactorSetup, WorkerContext, leader_rank,
};
use koios_actors::compaction::{LocalBucket, LocalBucketSetup, LocalCompactor, local_compactor};
use koios_cluster::Gossip;
use koios_compact::bucket_plan::CompactionPolicy;
use koios_compact::disk_usage::dir_bytes;
use koios_compact::merge_budget::MergeBudget;

use super::BlockComponents;
use crate::identity::Identity;
use crate::settings::Settings;

/// Blocks are kept this much longer than the longest query, for clock differences and responses in transit.
/// At most the duration of a block.
const KEEP_MARGIN: Duration = Duration::from_secs(30);

impl BlockComponents {
    /// Starts the compactor if the bucket belongs to this node alone.
    pub fn open_compactor(&self, settings: &Settings) {
        let Some(root) = self.bucket.local_root().filter(|_| settings.own_bucket) else { return };
        let logs = settings.args.storage_path.join("head");
        let block = Duration::from_millis(settings.config.koios.storage.block_range_ms.max(0) as u64);
        let local = LocalBucket::new(LocalBucketSetup {
            bucket: self.bucket.clone(),
            root: root.to_path_buf(),
            catalogue: self.catalogue.clone(),
            block_pool: self.block_pool.clone(),
            pool: self.runtime.pool.clone(),
            clock: self.runtime.clock.clone(),
            memory: self.runtime.memory.clone(),
            policy: CompactionPolicy {
                tenant_retention: settings.tenant_retention(),
                ..local_policy(&settings.config, settings.retention.time_ms)
            },
            retention: self.retention.clone(),
            other_bytes: Arc::new(move || dir_bytes(&logs)),
            keep: Duration::from_millis(settings.query_timeout_ms) + KEEP_MARGIN.min(block),
        });
        let mailbox: Mailbox<LocalCompactor> = Mailbox::new("compactor", local_compactor::BOUND);
        let (blocks, net) = (local.clone(), self.runtime.net.clone());
        self.runtime.start_actor(&mailbox, "background", move |exit_guard| {
            LocalCompactor::new(blocks.clone(), net.clone(), exit_guard)
        });
        // This runs only once, so the cell is always empty here.
        let _ = self.compactor.set((mailbox, local));
    }

    /// Starts to compact a shared bucket, if this node has the role `compact`.
    pub fn open_leader(&self, settings: &Settings, me: &Identity, gossip: &Arc<Gossip>) -> CompactionStop {
        if settings.own_bucket {
            return CompactionStop::default();
        }
        let compact = &settings.config.koios.compact;
        let leases = self.leases.get_or_init(|| {
            Arc::new(LeaseManager {
                bucket: self.bucket.clone(),
                owner: me.name.clone(),
                generation: me.generation.value,
                ttl_ms: compact.lease_ms.max(1) as u64,
                clock: self.runtime.clock.clone(),
                net: self.runtime.net.clone(),
                taken: Default::default(),
            })
        });
        let has_role = gossip.view().local_member().is_none_or(|m| m.record.roles.has("compact"));
        if !compact.enabled || !has_role {
            return CompactionStop::default();
        }
        let policy = match compaction_policy(&settings.config) {
            Ok(policy) => CompactionPolicy { tenant_retention: settings.tenant_retention(), ..policy },
            Err(why) => {
                tracing::error!(err = %why, "compaction is off on this node");
                return CompactionStop::default();
            }
        };
        let block_pool = self.block_pool.clone();
        let setup = SharedCompactorSetup {
            worker: WorkerContext {
                bucket: self.bucket.clone(),
                clock: self.runtime.clock.clone(),
                pool: self.runtime.pool.clone(),
                budget: MergeBudget::new(compact.memory_limit, compact.concurrency as usize),
                memory: self.runtime.memory.clone(),
                disk: MergeBudget::new(compact.disk_limit, compact.concurrency as usize),
                make_room: Arc::new(move |bytes| block_pool.make_room_for(bytes)),
                scratch: settings.args.storage_path.join("compact"),
                segment_bytes: compact.segment_bytes,
                by: me.name.clone(),
                stop: Arc::default(),
            },
            leases: leases.clone(),
            config: shared_config(&settings.config, policy),
            rank: leader_rank(gossip),
            stats: self.shared_compaction.clone(),
            block_range_ms: settings.config.koios.storage.block_range_ms,
            consistency_delay_ms: compact.consistency_delay_ms,
            is_only_node: compact.only_node.as_deref() == Some(me.name.as_str()),
        };
        SharedCompactor::start(self.runtime.clone(), setup)
    }
}
