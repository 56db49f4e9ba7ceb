//! Deletions of series. Each happens once or not at all.
//!
//! `request` asks all nodes whether they can delete, and only then records the deletion (`koios_placement::deletion_log`).
//! From there on it is finished, whatever fails. `storage` deletes on this node, in steps that may be repeated because
//! they spare what was written after the deletion. `exchange` finds the deletions that this node has missed. Without
//! `--web.enable-admin-api` a node deletes nothing, also nothing that it missed.

mod exchange;
mod request;
mod storage;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;

use koios_actors::store::bucket_mirror::BucketMirror;
use koios_cluster::Gossip;
use koios_model::BlockId;
use koios_peer::PeerClients;
use koios_placement::deletion_log::{BYTES_MAX, DELETIONS_MAX, DeletionLog};
use tokio::sync::{Notify, watch};

use crate::components::NodeComponents;
use crate::settings::Settings;
use exchange::SharedLog;

/// The reports that `Deletions::report` answers.
pub const REPORTS: [&str; 2] = [exchange::REPORT, request::CHECK_REPORT];

/// Why a node does not begin a deletion.
#[derive(Debug, thiserror::Error)]
enum DeletionRefusal {
    #[error("it does not have the admin API. Start it with --web.enable-admin-api")]
    Disabled,
    #[error("it is still starting. Try again later")]
    Starting,
    #[error(
        "blocks are still being copied from its former bucket. Delete the series when /cluster no longer says so"
    )]
    FormerBucket,
    #[error("its bucket cannot be used ({0}). Try again when it is back")]
    Bucket(String),
    #[error("block {0} is corrupted. Restore or delete it, or choose a time range without it")]
    DamagedBlock(BlockId),
    #[error("its disk is full, so it cannot record a deletion. Free some space, or lower the retention")]
    DiskFull,
    #[error("{0}")]
    NotSaved(#[from] koios_cluster::ClusterError),
    #[error(
        "it remembers at most {DELETIONS_MAX} deletions or {} MiB of selectors that a node has not applied yet. \
         Start the nodes that are away, or remove them with `koios cluster forget`",
        BYTES_MAX >> 20
    )]
    NoRoom,
    #[error(
        "the deletions of this tenant that a node has not applied yet would leave too little room for other tenants. Send \
         shorter selectors, or try again when all nodes are back"
    )]
    NoShare,
}

/// See the module documentation.
pub struct Deletions {
    enabled: bool,
    storage: PathBuf,
    own_bucket: bool,
    components: Arc<NodeComponents>,
    gossip: Arc<Gossip>,
    peers: Arc<PeerClients>,
    log: Arc<SharedLog>,
    /// The list in a shared bucket, for a node that returns when its peers are gone.
    mirror: Option<Arc<BucketMirror>>,
    caught_up: watch::Sender<bool>,
    /// Notified when the node has found that it has no peers.
    pub is_alone: Notify,
    /// Locked from the check of a request until it is recorded, so that two do not take the same room.
    admission: tokio::sync::Mutex<()>,
}

impl Deletions {
    /// `born_ms`: when the storage of the node was first used, milliseconds.
    pub fn open(
        settings: &Settings,
        components: &Arc<NodeComponents>,
        gossip: &Arc<Gossip>,
        peers: &Arc<PeerClients>,
        born_ms: i64,
    ) -> Arc<Self> {
        let (storage, enabled) = (settings.args.storage_path.clone(), settings.args.web_enable_admin_api);
        let (bucket, clock) = (components.blocks.bucket.clone(), components.runtime.clock.clone());
        let log = DeletionLog::open(&storage.join("cluster"), born_ms).into();
        let log = Arc::new(SharedLog { log, clock: clock.clone() });
        Arc::new(Self {
            enabled,
            storage,
            own_bucket: settings.own_bucket,
            components: components.clone(),
            gossip: gossip.clone(),
            peers: peers.clone(),
            mirror: (!settings.own_bucket)
                .then(|| BucketMirror::new(bucket, "deletions.json", log.clone(), clock)),
            log,
            caught_up: watch::Sender::new(!enabled),
            is_alone: Notify::new(),
            admission: tokio::sync::Mutex::default(),
        })
    }

    /// True as soon as peers may read this node's data.
    pub fn caught_up(&self) -> watch::Receiver<bool> {
        self.caught_up.subscribe()
    }

    /// Ids of the deletions that this node has applied.
    pub fn applied(&self) -> BTreeSet<String> {
        self.log.lock().applied().ids
    }

    /// Answers one of `REPORTS`.
    pub fn report(&self, word: &str, ask: &serde_json::Value) -> Option<serde_json::Value> {
        if word == exchange::REPORT { Some(self.list_report(ask)) } else { self.check_report(ask) }
    }
}
