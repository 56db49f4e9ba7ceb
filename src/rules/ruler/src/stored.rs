//! Keeps the rules that came through the API in `cluster/rules.json` and in a shared bucket.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use arc_swap::ArcSwap;
use async_trait::async_trait;
use koios_cluster::join::identity::replace_file;
use koios_model::Clock;
use koios_node_storage::bucket_mirror::{BucketMirror, MirroredContent, parse_or_default};
use koios_node_storage::{BlockStorage, StorageError};
use koios_peer_calls::CallError;
use koios_rules::RuleError;
use koios_rules::stored_rules::StoredRules;
use koios_runtime::Tasks;
use parking_lot::Mutex;

use crate::sources::RuleSources;

/// Name of the file, and of the object in the bucket.
pub const STORED_FILE: &str = "rules.json";

koios_peer_calls::peer_call! {
    /// Saves a change of the stored rules.
    pub StoreRules = Action("stored_rules", StoredRules) -> ();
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
    sources: Arc<RuleSources>,
    clock: Arc<dyn Clock>,
}

impl RuleStore {
    /// Reads the file. A damaged one is kept under another name, and the rules come back from the peers.
    pub fn open(storage: &Path, sources: Arc<RuleSources>, clock: Arc<dyn Clock>) -> Arc<Self> {
        let path = storage.join("cluster").join(STORED_FILE);
        let mut error = None;
        let read = std::fs::read(&path).and_then(|text| Ok(serde_json::from_slice::<StoredRules>(&text)?));
        if let Some(why) = read.as_ref().err().filter(|e| e.kind() != std::io::ErrorKind::NotFound) {
            // A file that cannot be opened can still be renamed.
            let kept = path.with_extension("damaged");
            let _ = std::fs::copy(&path, &kept).map(drop).or_else(|_| std::fs::rename(&path, &kept));
            let what = format!("{why}. If no other node has these rules, store them again");
            error = Some(Err(RuleError { file: path.display().to_string(), what }));
        }
        let rules = read.unwrap_or_default();
        sources.set_stored(rules.texts().into_iter().map(Ok).chain(error));
        Arc::new(Self { path: path.into(), rules: ArcSwap::from_pointee(rules), sources, clock })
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
                match replace_file(&path, &merged.to_json()) {
                    Err(e) if must_save => return Err(StoreRulesError::Save(e.into())),
                    Err(e) => tracing::warn!(err = %e, "cannot save the stored rules; they are evaluated"),
                    Ok(()) => {}
                }
                store.rules.store(Arc::new(merged));
                store.sources.set_stored(store.current().texts().into_iter().map(Ok));
            }
            Ok(())
        };
        koios_scheduler::compute(merge).await?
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
