//! The rules that came through the API: a shared document, whose groups are one of the sources of the node.

use std::sync::Arc;

use koios_cluster::document::{Document, DocumentCell};
use koios_documents::{Documents, Driver, Sources};
use koios_peer_calls::CallError;
use koios_rules::RuleError;
use koios_rules::stored_rules::StoredRules;
use parking_lot::Mutex;

use crate::sources::RuleSources;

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
    pub(crate) document: Arc<Driver<StoredRules>>,
    /// The revision that `sources` has. Locked while it gets another.
    loaded: Mutex<u64>,
    sources: Arc<RuleSources>,
}

impl RuleStore {
    /// Reads the file. A damaged one is reported until the rules come back from the other copies.
    pub fn open(documents: &Documents, copies: Sources, sources: Arc<RuleSources>) -> Arc<Self> {
        let path = documents.path::<StoredRules>();
        let has_file = path.exists();
        let saved = documents.read::<StoredRules>();
        let what = "it cannot be read. If no other node has these rules, store them again".to_owned();
        let error =
            (has_file && saved.is_none()).then(|| RuleError { file: path.display().to_string(), what });
        let rules = saved.unwrap_or_default();
        sources.set_stored(rules.texts().into_iter().map(Ok).chain(error.map(Err)));
        let document = documents.follow(DocumentCell::new(rules).into(), copies);
        Arc::new(Self { document, loaded: Mutex::new(0), sources })
    }

    /// Makes the groups known that have changed in the document.
    pub(crate) async fn load(self: &Arc<Self>) -> Result<(), StoreRulesError> {
        if self.loaded.try_lock().is_some_and(|loaded| *loaded == self.document.revision()) {
            return Ok(());
        }
        let store = self.clone();
        let load = move || {
            let (mut loaded, revision) = (store.loaded.lock(), store.document.revision());
            if std::mem::replace(&mut *loaded, revision) != revision {
                let rules = store.document.read().clone();
                store.sources.set_stored(rules.texts().into_iter().map(Ok));
            }
        };
        Ok(koios_scheduler::compute(load).await?)
    }

    /// Saves a change that this node is to acknowledge.
    pub(crate) async fn commit(
        self: &Arc<Self>,
        change: StoredRules,
        now_ms: i64,
    ) -> Result<(), StoreRulesError> {
        let document = self.document.clone();
        let commit = move || document.commit(|rules| rules.take(change.clone(), now_ms));
        koios_scheduler::compute(commit).await?.map_err(|why| StoreRulesError::Save(why.into()))?;
        self.load().await
    }
}
