//! Compaction of a bucket that several nodes share.
//!
//! All nodes with the role `compact` take part. `local_bucket` handles a node's own directory.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use koios_actors::actix_ext::Mailbox;
use koios_actors::compaction::shared_bucket::scheduler::round_interval_ms;
use koios_actors::compaction::shared_bucket::{
    BucketScanner, CompactionConfig, CompactionScheduler, CompactionStats, LeaderRank, LeaseManager,
    SharedCompactor, WorkerContext, compactor,
};
use koios_cluster::Gossip;
use koios_cluster::ownership::ranked;
use koios_compact::DedupMode;
use koios_compact::bucket_plan::{CompactionPolicy, scaled_ranges};
use koios_compact::merge_budget::MergeBudget;
use koios_config::Config;
use koios_model::Labels;
use koios_objstore::BucketAccess;
use koios_store::served_block::REPLICA_LABEL;
use koios_store::slot_naming::{SlotNaming, ThanosCompactor};
use koios_telemetry::MetricWriter;

use crate::components::{BlockComponents, NodeRuntime};
use crate::identity::Identity;
use crate::settings::Settings;

/// Stops the compaction of the shared bucket.
#[derive(Clone, Default)]
pub struct CompactionStop {
    stop: Arc<AtomicBool>,
}

impl CompactionStop {
    /// Stops running merges after the current series and releases the leases.
    pub fn stop(&self) {
        self.stop.store(true, Ordering::Relaxed);
    }
}

/// The compaction policy for Koios' own blocks.
///
/// # Errors
/// An error message for the log.
pub fn compaction_policy(config: &Config) -> Result<CompactionPolicy, String> {
    let (storage, c) = (&config.koios.storage, &config.koios.compact);
    let of = |(selector, keep): &(String, [i64; 3])| {
        let set = koios_promql::parse_selector(selector);
        set.map(|set| (set, *keep)).map_err(|e| format!("koios.compact.retention_overrides: {selector}: {e}"))
    };
    let policy = CompactionPolicy {
        // Samples of all replica slots have the same timestamps, so two replicas can be merged exactly.
        replica_labels: vec![REPLICA_LABEL.to_owned()],
        how: DedupMode::Exact,
        downsample: c.downsampling,
        spans_ms: c.downsample_min_block_ms,
        retention_ms: c.retention_ms,
        retention_of: c.retention_overrides.iter().map(of).collect::<Result<_, _>>()?,
        delete_delay_ms: c.delete_delay_ms,
        ranges_ms: scaled_ranges(storage.block_range_ms),
        ..CompactionPolicy::default()
    };
    policy.validate()?;
    Ok(policy)
}

/// The slot label of the blocks of this node. Only Koios reads the bucket of a single node.
pub fn slot_naming(settings: &Settings) -> SlotNaming {
    let koios = &settings.config.koios;
    let compactor = match (koios.compact.enabled, koios.compact.include_thanos_blocks) {
        _ if settings.own_bucket => return SlotNaming::default(),
        (false, _) => ThanosCompactor::Always,
        (true, false) => ThanosCompactor::IfSeen,
        (true, true) => ThanosCompactor::Never,
    };
    SlotNaming { label: koios.query.slot_label.clone(), compactor }
}

/// The compaction settings for a shared bucket.
fn compaction_config(settings: &Settings) -> Result<CompactionConfig, String> {
    let c = &settings.config.koios.compact;
    let own = CompactionPolicy {
        tenant_retention: settings.tenant_retention(),
        ..compaction_policy(&settings.config)?
    };
    let others = c.include_thanos_blocks.then(|| CompactionPolicy {
        replica_labels: c.replica_labels.clone(),
        how: if c.replica_labels.is_empty() { DedupMode::Exact } else { DedupMode::Penalty },
        ranges_ms: CompactionPolicy::default().ranges_ms,
        ..own.clone()
    });
    Ok(CompactionConfig {
        own,
        others,
        at_once: c.concurrency as usize,
        abandoned_ms: c.partial_upload_delete_delay_ms,
    })
}

/// Rank of this node among the nodes that may compact a group.
fn leader_rank(gossip: &Arc<Gossip>) -> LeaderRank {
    let gossip = gossip.clone();
    Arc::new(move |group| {
        let view = gossip.view();
        let Some(me) = view.local_member() else { return 0 };
        let mut able = view.ready_members("compact");
        able.retain(|m| m.record.bucket == me.record.bucket);
        let key = Labels::from_pairs([("group", group)]).hash64();
        ranked(&able, key).iter().position(|m| m.name == me.name).unwrap_or(able.len())
    })
}

impl BlockComponents {
    fn leases(&self, me: &Identity, ttl_ms: u64) -> LeaseManager {
        LeaseManager {
            bucket: self.bucket.clone(),
            owner: me.name.clone(),
            generation: me.generation.value,
            ttl_ms,
            clock: self.runtime.clock.clone(),
            net: self.runtime.net.clone(),
            taken: AtomicU64::default(),
        }
    }

    /// Starts to compact the bucket together with the other nodes. Does nothing if the bucket belongs to this
    /// node alone.
    pub fn open_leader(&self, settings: &Settings, me: &Identity, gossip: &Arc<Gossip>) -> CompactionStop {
        let (ending, config) = (CompactionStop::default(), &settings.config);
        let c = &config.koios.compact;
        if !settings.own_bucket {
            let leases = Arc::new(self.leases(me, c.lease_ms.max(1) as u64));
            // This runs only once.
            let _ = self.leases.set(leases);
        }
        let able = gossip.view().local_member().is_none_or(|m| m.record.roles.has("compact"));
        if settings.own_bucket || !c.enabled || !able {
            return ending;
        }
        let wanted = match compaction_config(settings) {
            Ok(wanted) => wanted,
            Err(why) => {
                tracing::error!(err = why, "compaction is off on this node");
                return ending;
            }
        };
        let block_pool = self.block_pool.clone();
        let site = WorkerContext {
            bucket: self.bucket.clone(),
            clock: self.runtime.clock.clone(),
            pool: self.runtime.pool.clone(),
            budget: MergeBudget::new(c.memory_limit, c.concurrency as usize),
            memory: self.runtime.memory.clone(),
            disk: MergeBudget::new(c.disk_limit, c.concurrency as usize),
            make_room: Arc::new(move |bytes| block_pool.make_room_for(bytes)),
            scratch: settings.args.storage_path.join("compact"),
            segment_bytes: c.segment_bytes,
            by: me.name.clone(),
            stop: ending.stop.clone(),
        };
        let _ = std::fs::remove_dir_all(&site.scratch);
        let Some(leases) = self.leases.get().cloned() else { return ending };
        let (rank, stats) = (leader_rank(gossip), self.leading.clone());
        let every =
            Duration::from_millis(round_interval_ms(config.koios.storage.block_range_ms, leases.ttl_ms));
        let delay_ms = c.consistency_delay_ms;
        let make = Arc::new(move || {
            let looker = BucketScanner::new(site.bucket.clone(), site.clock.clone(), delay_ms);
            CompactionScheduler::new(
                site.clone(),
                leases.clone(),
                (wanted.clone(), looker),
                rank.clone(),
                stats.clone(),
            )
        });
        let (bucket, runtime) = (self.bucket.clone(), self.runtime.clone());
        let (stop, may_alone) = (ending.stop.clone(), c.only_node.as_deref() == Some(me.name.as_str()));
        // Only an open bucket shows whether the store supports conditional writes.
        actix::spawn(async move {
            bucket.wait_for_access(BucketAccess::Writable).await;
            if !bucket.is_conditional() && !may_alone {
                let why = "the object store does not support conditional writes. Set koios.compact.only_node to \
                     the one node that should compact";
                tracing::warn!(err = why, "compaction is off on this node");
            } else if !stop.load(Ordering::Relaxed) {
                start_compactor(&runtime, make, every);
            }
        });
        ending
    }
}

fn start_compactor(
    runtime: &NodeRuntime,
    make: Arc<dyn Fn() -> CompactionScheduler + Send + Sync>,
    every: Duration,
) {
    let mailbox: Mailbox<SharedCompactor> = Mailbox::new("leader", compactor::BOUND);
    let net = runtime.net.clone();
    runtime.start_actor(&mailbox, "background", move |exit_guard| {
        SharedCompactor::new(make.clone(), every, net.clone(), exit_guard)
    });
}

/// Statistics of compaction in the shared bucket.
pub type SharedCompactionStats = Arc<CompactionStats>;

/// Exports metrics, with the names of Thanos' compactor where the meaning is the same.
pub fn export(e: &mut MetricWriter, stats: &CompactionStats) {
    let did = stats.did.lock().clone();
    let failures = stats.failures.load(Ordering::Relaxed);
    let cleaned = stats.cleaned.load(Ordering::Relaxed);
    let help = "Total number of blocks that this node downsampled.";
    for (resolution, blocks) in [("300000", did.coarse[0]), ("3600000", did.coarse[1])] {
        e.counter("thanos_compact_downsample_total", help, &[("resolution", resolution)], blocks as f64);
    }
    for (name, help, n) in [
        (
            "thanos_compact_group_compactions_total",
            "Total number of compactions by this node in the shared bucket.",
            did.merges as u64,
        ),
        (
            "thanos_compact_group_compactions_failures_total",
            "Total number of failed group compactions.",
            failures,
        ),
        ("thanos_compact_blocks_cleaned_total", "Blocks deleted from the shared bucket.", did.deleted as u64),
        (
            "thanos_compact_aborted_partial_uploads_deletion_attempts_total",
            "Total number of partial uploads that were deleted.",
            cleaned,
        ),
        ("thanos_compact_blocks_marked_total", "Blocks marked for deletion.", did.marked as u64),
        (
            "koios_compact_samples_total",
            "Total number of samples written by compactions in the shared bucket.",
            did.samples,
        ),
        (
            "koios_compact_read_bytes_total",
            "Total bytes read by compaction and downsampling.",
            did.bytes_read,
        ),
        ("koios_compact_written_bytes_total", "Bytes uploaded by compaction.", did.bytes_written),
    ] {
        e.counter(name, help, &[], n as f64);
    }
    let jobs = stats.jobs.load();
    let help = "Number of compaction groups with pending work.";
    e.gauge("koios_compact_groups_todo", help, &[], jobs.len() as f64);
    // Koios never halts compaction. The metric exists for alerts that use it.
    e.gauge("thanos_compact_halted", "Always 0: a corrupted block does not stop compaction.", &[], 0.0);
}
