//! Keeps the rules that came through the API in `cluster/rules.json`, on the peers and in a shared bucket.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use async_trait::async_trait;
use koios_cluster::{Member, state_file};
use koios_model::Clock;
use koios_node_storage::bucket_mirror::{BucketMirror, MirroredContent, parse_or_default};
use koios_node_storage::{BlockStorage, StorageError};
use koios_peer_calls::{CallError, PeerStates, Report};
use koios_rules::RuleError;
use koios_rules::stored_rules::StoredRules;
use koios_runtime::Tasks;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::node_rules::NodeRules;
use crate::sources::RuleSources;

/// Name of the file, and of the object in the bucket.
pub const STORED_FILE: &str = "rules.json";
const FETCH_TIMEOUT: Duration = Duration::from_secs(2);

koios_peer_calls::peer_call! {
    /// Saves a change of the stored rules.
    pub StoreRules = Action("stored_rules", StoredRules) -> ();
    /// All stored rules of a node.
    pub(crate) FetchRules = Read("all_stored_rules", ()) -> StoredRules;
}

/// Equal on nodes that have the same stored rules.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StoredDigest(u64);

impl Report for StoredDigest {
    const NAME: &'static str = "stored_rules";
}

/// Why a change of the stored rules is not acknowledged.
#[derive(Debug, thiserror::Error)]
pub enum StoreRulesError {
    /// The file cannot be written.
    #[error(transparent)]
    Save(Box<dyn std::error::Error + Send + Sync>),
    /// Merging the change panicked.
    #[error(transparent)]
    Merge(#[from] koios_scheduler::ComputeError),
    /// No peer has taken the change.
    #[error("only {node} has the change: {cause}. It is safe to repeat the request")]
    NotReplicated {
        /// The name of this node.
        node: String,
        /// The error of the first peer.
        #[source]
        cause: CallError,
    },
}

/// The stored rules of this node.
pub struct RuleStore {
    /// Locked for a whole change.
    path: Mutex<PathBuf>,
    rules: ArcSwap<StoredRules>,
    digest: Mutex<StoredDigest>,
    taken: tokio::sync::Mutex<PeerStates<StoredDigest>>,
    sources: Arc<RuleSources>,
    clock: Arc<dyn Clock>,
}

impl RuleStore {
    /// Reads the file. A damaged one is kept under another name, and the rules come back from the peers.
    pub fn open(storage: &Path, sources: Arc<RuleSources>, clock: Arc<dyn Clock>) -> Arc<Self> {
        let path = storage.join("cluster").join(STORED_FILE);
        let has_file = path.exists();
        let rules = state_file::read(&path);
        let what = "it cannot be read. If no other node has these rules, store them again".to_owned();
        let error =
            (has_file && rules.is_none()).then(|| RuleError { file: path.display().to_string(), what });
        let store = Self {
            path: path.into(),
            rules: ArcSwap::default(),
            digest: StoredDigest(0).into(),
            taken: Default::default(),
            sources,
            clock,
        };
        store.set(rules.unwrap_or_default(), error);
        Arc::new(store)
    }

    fn set(&self, rules: StoredRules, error: Option<RuleError>) {
        let digest = StoredDigest(rules.digest());
        let texts = rules.texts();
        self.rules.store(Arc::new(rules));
        *self.digest.lock() = digest;
        self.sources.set_stored(texts.into_iter().map(Ok).chain(error.map(Err)));
    }

    pub(crate) fn digest(&self) -> StoredDigest {
        *self.digest.lock()
    }

    /// Keeps the rules in the shared bucket, and takes those that are there.
    pub(crate) fn start_mirror(self: &Arc<Self>, tasks: &Tasks, storage: &BlockStorage) -> Arc<BucketMirror> {
        let content = Arc::new(MirroredRules(self.clone()));
        let mirror = BucketMirror::new(
            storage.bucket.clone(),
            storage.catalogue.role.clone(),
            STORED_FILE,
            content,
            self.clock.clone(),
        );
        mirror.start(tasks, "rule-mirror");
        mirror
    }

    pub fn current(&self) -> Arc<StoredRules> {
        self.rules.load_full()
    }

    /// Takes what is newer in `other`. A change that this node is to acknowledge `must_save`; others are used also if
    /// the disk is full, and come again after a restart.
    pub(crate) async fn merge(
        self: &Arc<Self>,
        other: StoredRules,
        must_save: bool,
    ) -> Result<(), StoreRulesError> {
        let store = self.clone();
        let merge = move || {
            let path = store.path.lock();
            let mut merged = StoredRules::clone(&store.current());
            merged.merge(other, store.clock.now_ms());
            if merged != *store.current() {
                if let Err(why) = state_file::write(&path, &merged)
                    && must_save
                {
                    return Err(StoreRulesError::Save(why.into()));
                }
                store.set(merged, None);
            }
            Ok(())
        };
        koios_scheduler::compute(merge).await?
    }
}

impl NodeRules {
    /// Takes the changes that this node has missed. Peers without a report send theirs with their groups.
    pub(crate) async fn fetch_stored(&self) {
        let fetch = |peer: Arc<Member>, reported: Option<StoredDigest>| async move {
            if reported.is_some_and(|digest| digest != self.stored.digest()) {
                let rules = self.peers.call::<FetchRules>(&peer, &(), FETCH_TIMEOUT).await?;
                self.take_stored(&peer, rules).await;
            }
            Ok::<(), CallError>(())
        };
        let mut taken = self.stored.taken.lock().await;
        taken.fetch_changed(&self.gossip.view(), self.peers.reports(), usize::MAX, fetch).await;
    }

    pub(crate) async fn take_stored(&self, peer: &Member, rules: StoredRules) {
        let merged = self.stored.merge(rules, false).await;
        koios_telemetry::log_state!(merged.err(), "cannot take the stored rules of a peer", node = peer.name);
    }
}

/// The stored rules as an object of the bucket.
struct MirroredRules(Arc<RuleStore>);

#[async_trait]
impl MirroredContent for MirroredRules {
    fn revision(&self) -> u64 {
        self.0.sources.known().revision
    }

    async fn merge(&self, object: Option<&[u8]>) -> Result<bool, StorageError> {
        let mirrored: StoredRules = parse_or_default(object)?;
        self.0.merge(mirrored.clone(), false).await.map_err(StorageError::other)?;
        Ok(mirrored == *self.0.current())
    }

    fn encode(&self) -> Option<String> {
        let rules = self.0.current();
        (*rules != StoredRules::default()).then(|| rules.to_json())
    }
}
