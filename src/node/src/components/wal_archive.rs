//! Starts the WAL archive: the upload of this node's WAL, and the recovery of the WALs of dead nodes.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use koios_actors::actix_ext::Mailbox;
use koios_actors::upload::{WalArchiver, wal_recovery};
use koios_cluster::Gossip;
use koios_http::Readiness;
use koios_placement::wal_recovery::URGENT_SILENCE_NS;
use koios_wal_archive::recovery::silence_ns;
use koios_wal_archive::{WalArchiverSetup, WalRecovery};

use super::{BlockComponents, shard_options};
use crate::identity::Identity;
use crate::settings::Settings;

impl BlockComponents {
    /// Starts both. Returns `None` if the bucket belongs to this node alone: a copy on the same disk does not help.
    pub fn open_wal_archive(
        &self,
        settings: &Settings,
        me: &Identity,
        gossip: &Arc<Gossip>,
    ) -> Option<Mailbox<WalArchiver>> {
        if settings.own_bucket {
            return None;
        }
        let readiness = self.runtime.readiness.clone();
        let ring = settings.ring.clone();
        let interval_ms = settings.config.koios.storage.wal_archive_interval_ms;
        let archiver = WalArchiverSetup {
            storage: self.storage.clone(),
            generation: me.generation.value,
            born: me.generation.born,
            mode: settings.config.koios.storage.wal_archive,
            interval_ms,
            ready: Arc::new(move || readiness.load(Ordering::Acquire) == Readiness::Ready as u8),
            cluster: Arc::new(move || ring.membership().cluster()),
            stats: self.wal_archiving.archiver.clone(),
        };
        let gossip = gossip.clone();
        let interval_ns = interval_ms.unsigned_abs() * 1_000_000;
        let recovery = WalRecovery {
            storage: self.storage.blocks.clone(),
            generation: me.generation.value,
            shard: koios_tsdb::ShardOptions {
                replay_memory: self.runtime.memory.clone(),
                ..shard_options(settings, 0)
            },
            silence_ns: silence_ns(),
            urgent_silence_ns: URGENT_SILENCE_NS.max(interval_ns.saturating_mul(3)).min(silence_ns()),
            ready: archiver.ready.clone(),
            view: Arc::new(move || gossip.view()),
            cluster: archiver.cluster.clone(),
            archiver: archiver.stats.clone(),
            stats: self.wal_archiving.recovery.clone(),
        };
        wal_recovery::start(recovery, &self.runtime.tasks);
        Some(WalArchiver::start(&self.runtime, archiver))
    }
}
