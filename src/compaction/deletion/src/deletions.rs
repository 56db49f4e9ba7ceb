//! The deletions that a node knows, and what it needs to carry them out.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use koios_bucket_compaction::shared_bucket::released_deletions;
use koios_bucket_compaction::{BucketCompaction, SeriesDeletion};
use koios_cluster::document::DocumentCell;
use koios_cluster::{Gossip, NodeProblems};
use koios_documents::{Documents, Driver, Pace, Sources};
use koios_heads::PendingCopies;
use koios_model::Matcher;
use koios_node_storage::{NodeStorage, StorageError, bucket_mirror, objects};
use koios_objstore::Bucket;
use koios_peer_calls::PeerClients;
use koios_placement::{DeletionLog, KnownDeletion};
use koios_runtime::Tasks;
use koios_store::OwnBlocks;
use koios_store::block_import::backup_list::IntendedChange;
use koios_tsdb::HeadDeletion;
use tokio::sync::watch;

use crate::error::AdminError;
use crate::undo::UndoState;

/// Dependencies of the deletions.
pub struct DeletionSetup {
    /// When the storage of the node was first used, milliseconds.
    pub born_ms: i64,
    /// Whether tenants share the list of deletions.
    pub has_tenants: bool,
    /// The gossip service.
    pub gossip: Arc<Gossip>,
    /// Connections to the peers.
    pub peers: Arc<PeerClients>,
    /// What `/cluster` shows about this node.
    pub problems: Arc<NodeProblems>,
    /// Copies of pushed samples that are on their way.
    pub pending_copies: Arc<PendingCopies>,
    /// Supervises the loops.
    pub tasks: Tasks,
    /// Changes the blocks.
    pub compaction: BucketCompaction,
    /// Its policy gets the rewrites.
    pub retention: Arc<koios_bucket_compaction::series_retention::SeriesRetention>,
}

/// Name of the copy of the log in a shared bucket.
const MIRROR: &str = "deletions.json";

/// The deletions that the archived WAL of a dead node may have missed, from the bucket.
///
/// # Errors
/// The error of the object store, or a record that cannot be read.
pub async fn missed_by_wal(bucket: &Bucket, own: &OwnBlocks) -> Result<Vec<HeadDeletion>, StorageError> {
    let logged: Option<Vec<KnownDeletion>> = objects::read_json(bucket, &bucket_mirror::key(MIRROR)).await?;
    let mut all = released_deletions::read(bucket, &BTreeSet::new()).await?;
    for known in logged.unwrap_or_default().into_iter().filter(|known| !known.selectors.is_empty()) {
        let sets = matcher_sets(&known).map_err(StorageError::other)?;
        let mut deletion = SeriesDeletion::new(&sets, (known.mint, known.maxt), own);
        deletion.requested_ms = Some(known.at);
        all.push(deletion);
    }
    all.iter().map(SeriesDeletion::in_head).collect()
}

/// The deletions of this cluster, as far as this node knows them.
pub struct Deletions {
    pub(crate) storage: Arc<NodeStorage>,
    /// Its dependencies.
    pub setup: DeletionSetup,
    pub(crate) log: Arc<Driver<DeletionLog>>,
    pub(crate) caught_up: watch::Sender<bool>,
    /// Locked from the check of a request until it is recorded, so that two do not take the same room.
    pub(crate) admission: tokio::sync::Mutex<()>,
    /// The ids of the entries of which the rewrites for compaction were made.
    pub(crate) published: parking_lot::Mutex<Vec<String>>,
    pub(crate) undo: parking_lot::Mutex<UndoState>,
}

impl Deletions {
    /// Reads the recorded deletions.
    pub fn open(storage: Arc<NodeStorage>, setup: DeletionSetup, documents: &Documents) -> Self {
        let log = documents.read::<DeletionLog>().unwrap_or_default().born_at(setup.born_ms);
        let sources = Sources { peers: Pace::Prompt, mirror: storage.mirror(MIRROR) };
        let deletions = Self {
            log: documents.follow(DocumentCell::new(log).into(), sources),
            caught_up: watch::Sender::new(false),
            admission: tokio::sync::Mutex::default(),
            published: parking_lot::Mutex::default(),
            undo: parking_lot::Mutex::default(),
            storage,
            setup,
        };
        deletions.publish_rewrites();
        deletions
    }

    /// True as soon as peers may read this node's data.
    pub fn caught_up(&self) -> watch::Receiver<bool> {
        self.caught_up.subscribe()
    }

    /// The deletions and rewrites that were not taken back.
    pub fn intended_changes(&self) -> BTreeMap<String, IntendedChange> {
        let log = self.log.read();
        let undone = BTreeSet::from_iter(log.all().filter_map(KnownDeletion::undoes));
        let change = |known: &KnownDeletion| {
            let (range, is_rewrite) = ((known.mint, known.maxt), known.rewrite.is_some());
            (known.id.clone(), IntendedChange { selectors: selectors(known).to_vec(), range, is_rewrite })
        };
        log.all()
            .filter(|known| known.undoes().is_none() && !undone.contains(&*known.id))
            .map(change)
            .collect()
    }

    /// Ids of the deletions that this node has applied.
    pub fn applied(&self) -> BTreeSet<String> {
        self.log.read().applied().ids
    }
}

pub(crate) fn matcher_sets(deletion: &KnownDeletion) -> Result<Vec<Vec<Matcher>>, AdminError> {
    deletion.selectors.iter().map(|text| Ok(koios_promql::parse_selector(text)?)).collect()
}

/// Of a deletion or a rewrite.
pub(crate) fn selectors(change: &KnownDeletion) -> &[String] {
    change.rewrite.as_ref().map_or(&change.selectors, |rewrite| &rewrite.selectors)
}
