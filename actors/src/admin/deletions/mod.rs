//! Deletions of series. Each happens once or not at all.
//!
//! `request` asks all nodes whether they can delete, and only then records the deletion (`koios_placement::deletion_log`).
//! That log is the only record; a shared bucket has a copy of it. From there on it is finished, whatever fails. `storage` deletes on this node, in steps that may be repeated because
//! they spare what was written after the deletion. `exchange` finds the deletions that this node has missed. Without
//! `--web.enable-admin-api` a node deletes nothing, also nothing that it missed.

mod exchange;
mod request;
mod storage;

use std::collections::BTreeSet;
use std::sync::Arc;

use koios_placement::{DeletionLog, KnownDeletion};
use koios_tsdb::HeadDeletion;
use tokio::sync::{Notify, watch};

use super::AdminSetup;
use crate::compaction::shared_bucket::delete_series::SeriesDeletion;
use crate::compaction::shared_bucket::released_deletions;
use crate::store::bucket_mirror::BucketMirror;
use crate::store::{NodeStorage, StorageError, objects};
use exchange::SharedLog;

/// Name of the copy of the log in a shared bucket.
const MIRROR: &str = "deletions.json";

/// The deletions that the archived WAL of a dead node may have missed, from the bucket.
///
/// # Errors
/// The error of the object store, or a record that cannot be read.
pub(crate) async fn missed_by_wal(storage: &NodeStorage) -> Result<Vec<HeadDeletion>, StorageError> {
    let logged: Option<Vec<KnownDeletion>> =
        objects::read_json(&storage.bucket, &BucketMirror::key(MIRROR)).await?;
    let mut all = released_deletions::read(&storage.bucket, &BTreeSet::new()).await?;
    for known in logged.unwrap_or_default() {
        let sets = storage::matcher_sets(&known).map_err(StorageError::other)?;
        let mut deletion = SeriesDeletion::new(&sets, (known.mint, known.maxt), storage.own_blocks());
        deletion.requested_ms = Some(known.at);
        all.push(deletion);
    }
    all.iter().map(SeriesDeletion::in_head).collect()
}

/// The deletions of this cluster, as far as this node knows them.
pub struct Deletions {
    storage: Arc<NodeStorage>,
    setup: Arc<AdminSetup>,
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
    pub(super) fn open(storage: Arc<NodeStorage>, setup: Arc<AdminSetup>) -> Self {
        let clock = &storage.clock;
        let log = DeletionLog::open(&storage.dir.join("cluster"), setup.born_ms).into();
        let log = Arc::new(SharedLog { log, clock: clock.clone() });
        Self {
            mirror: (!storage.own_bucket).then(|| {
                let role = storage.catalogue.role.clone();
                BucketMirror::new(storage.bucket.clone(), role, MIRROR, log.clone(), clock.clone())
            }),
            log,
            caught_up: watch::Sender::new(!setup.enabled),
            is_alone: Notify::new(),
            admission: tokio::sync::Mutex::default(),
            storage,
            setup,
        }
    }

    /// True as soon as peers may read this node's data.
    pub fn caught_up(&self) -> watch::Receiver<bool> {
        self.caught_up.subscribe()
    }

    /// Whether this node deletes series at all.
    pub(crate) fn is_enabled(&self) -> bool {
        self.setup.enabled
    }

    /// Ids of the deletions that this node has applied.
    pub(crate) fn applied(&self) -> BTreeSet<String> {
        self.log.lock().applied().ids
    }
}
