//! Starts the WAL archive: the upload of this node's WAL, and the recovery of the WALs of dead nodes.
//!
//! It is off if the bucket is a local directory of this node, because a copy on the same disk does not help.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use koios_actors::actix_ext::Mailbox;
use koios_actors::upload::{
    WalArchiveStats, WalArchiver, WalArchiverSetup, WalRecovery, WalRecoverySetup, WalRecoveryStats,
    wal_archiver, wal_recovery,
};
use koios_cluster::{ClusterId, Gossip};
use koios_http::Readiness;
use koios_objstore::BucketAccess;
use koios_placement::wal_recovery::{SILENCE_NS, URGENT_SILENCE_NS};
use koios_telemetry::MetricWriter;

use crate::components::{BlockComponents, IngestComponents, shard_options};
use crate::identity::Identity;
use crate::settings::Settings;

/// Statistics of both.
#[derive(Clone, Default)]
pub struct WalArchivingStats {
    pub shipper: Arc<WalArchiveStats>,
    pub adopter: Arc<WalRecoveryStats>,
}

/// Starts both actors. Returns `None` if the bucket belongs to this node alone.
pub fn open(
    ingest: &IngestComponents,
    blocks: &BlockComponents,
    settings: &Settings,
    me: &Identity,
    gossip: &Arc<Gossip>,
) -> Option<Mailbox<WalArchiver>> {
    if settings.own_bucket {
        return None;
    }
    let readiness = blocks.runtime.readiness.clone();
    let ready: Arc<dyn Fn() -> bool + Send + Sync> =
        Arc::new(move || readiness.load(Ordering::Acquire) == Readiness::Ready as u8);
    open_recovery(blocks, settings, me, gossip, &ready);
    let k = &settings.config.koios.storage;
    let setup = Arc::new(WalArchiverSetup {
        distributor: ingest.distributor.clone(),
        heads: ingest.heads.clone(),
        bucket: blocks.bucket.clone(),
        pool: blocks.runtime.pool.clone(),
        net: blocks.runtime.net.clone(),
        clock: blocks.runtime.clock.clone(),
        node: me.name.clone(),
        generation: me.generation.value,
        born: me.generation.born,
        external: blocks.external.clone(),
        dir: settings.args.storage_path.join("head"),
        mode: k.wal_archive,
        interval_ms: k.wal_archive_interval_ms,
        ready,
        cluster: cluster_identity(settings),
        stats: blocks.shipping.shipper.clone(),
    });
    let mailbox = Mailbox::new("shipper", wal_archiver::BOUND);
    blocks
        .runtime
        .start_actor(&mailbox, "background", move |exit_guard| WalArchiver::new(setup.clone(), exit_guard));
    Some(mailbox)
}

fn open_recovery(
    blocks: &BlockComponents,
    settings: &Settings,
    me: &Identity,
    gossip: &Arc<Gossip>,
    ready: &Arc<dyn Fn() -> bool + Send + Sync>,
) {
    let gossip = gossip.clone();
    let interval_ns = settings.config.koios.storage.wal_archive_interval_ms.unsigned_abs() * 1_000_000;
    let setup = Arc::new(WalRecoverySetup {
        bucket: blocks.bucket.clone(),
        catalogue: Some(blocks.catalogue.clone()),
        own_blocks: blocks.block_pool.own_blocks().clone(),
        pool: blocks.runtime.pool.clone(),
        net: blocks.runtime.net.clone(),
        clock: blocks.runtime.clock.clone(),
        node: me.name.clone(),
        generation: me.generation.value,
        scratch: settings.args.storage_path.join("adopting"),
        shard: shard_options(settings, 0),
        silence_ns: silence_ns(),
        ready: ready.clone(),
        urgent_silence_ns: URGENT_SILENCE_NS.max(interval_ns.saturating_mul(3)).min(silence_ns()),
        view: Arc::new(move || gossip.view()),
        cluster: cluster_identity(settings),
        shipper: blocks.shipping.shipper.clone(),
        stats: blocks.shipping.adopter.clone(),
    });
    let (bucket, runtime) = (blocks.bucket.clone(), blocks.runtime.clone());
    actix::spawn(async move {
        bucket.wait_for_access(BucketAccess::Readable).await;
        let mailbox: Mailbox<WalRecovery> = Mailbox::new("adopter", wal_recovery::BOUND);
        runtime.start_actor(&mailbox, "background", move |exit_guard| {
            WalRecovery::new(setup.clone(), exit_guard)
        });
    });
}

fn cluster_identity(settings: &Settings) -> Arc<dyn Fn() -> Option<ClusterId> + Send + Sync> {
    let ring = settings.ring.clone();
    Arc::new(move || ring.membership().cluster())
}

/// The WAL of a node is recovered after this time without uploads. The variable exists for tests, which
/// cannot wait ten minutes.
fn silence_ns() -> u64 {
    #[cfg(debug_assertions)]
    if let Some(ms) = std::env::var("KOIOS_ADOPT_AFTER_MS").ok().and_then(|ms| ms.parse::<u64>().ok()) {
        return ms * 1_000_000;
    }
    SILENCE_NS
}

/// Exports the metrics of both.
pub fn export(e: &mut MetricWriter, stats: &WalArchivingStats, now_ns: u64) {
    let (s, a) = (&stats.shipper, &stats.adopter);
    for (name, help, counter) in [
        ("koios_wal_archived_bytes_total", "Total bytes of WAL uploaded to the bucket.", &s.bytes),
        (
            "koios_wal_archived_objects_total",
            "Total number of WAL objects uploaded to the bucket.",
            &s.objects,
        ),
        (
            "koios_wal_archived_objects_deleted_total",
            "Total number of archived WAL objects that were deleted.",
            &s.removed,
        ),
        ("koios_wal_archive_failures_total", "Total number of failed WAL archives.", &s.failures),
        (
            "koios_wal_recoveries_total",
            "Total number of WALs of dead nodes that were recovered into blocks.",
            &a.logs,
        ),
        (
            "koios_wal_recovered_blocks_total",
            "Total number of blocks created from WALs of dead nodes.",
            &a.blocks,
        ),
        (
            "koios_wal_recovery_failures_total",
            "Total number of failures to check or recover archived WALs.",
            &a.failures,
        ),
    ] {
        e.counter(name, help, &[], counter.load(Ordering::Relaxed) as f64);
    }
    let lag = s.lag(now_ns).as_secs_f64();
    e.gauge("koios_wal_archive_lag_seconds", "Time since the whole WAL was uploaded.", &[], lag);
}
