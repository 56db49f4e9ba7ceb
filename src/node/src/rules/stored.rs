//! Keeps the rules that came through the API in `cluster/rules.json`, and sends changes to the peers.
//!
//! A change is acknowledged when a second node has it, if there is one. Nodes that miss it get it by `exchange`.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use koios_cluster::identity::replace_file;
use koios_query::coordinator::peer_client::CallError;
use koios_rules::RuleError;
use koios_rules::stored_rules::StoredRules;
use parking_lot::Mutex;
use serde::Deserialize;
use serde_json::{Value, json};

use super::NodeRules;
use super::sources::RuleSources;

/// The key of the action by which a node sends a change.
const ACTION: &str = "stored_rules";
const PATIENCE: Duration = Duration::from_secs(5);

/// The stored rules of this node.
pub struct RuleStore {
    /// Locked for a whole change.
    path: Mutex<PathBuf>,
    rules: ArcSwap<StoredRules>,
    sources: Arc<RuleSources>,
}

impl RuleStore {
    /// Reads the file. A damaged one is kept under another name, and the rules come back from the peers.
    pub fn open(storage: &Path, sources: Arc<RuleSources>) -> Arc<Self> {
        let (path, mut error) = (storage.join("cluster").join("rules.json"), None);
        let read = std::fs::read(&path).and_then(|text| Ok(serde_json::from_slice::<StoredRules>(&text)?));
        if let Some(why) = read.as_ref().err().filter(|e| e.kind() != std::io::ErrorKind::NotFound) {
            let _ = std::fs::copy(&path, path.with_extension("damaged"));
            let what = format!("{why}. If no other node has these rules, store them again");
            error = Some(Err(RuleError { file: path.display().to_string(), what }));
        }
        let rules = read.unwrap_or_default();
        sources.set_stored(rules.texts().into_iter().map(Ok).chain(error));
        Arc::new(Self { path: path.into(), rules: ArcSwap::from_pointee(rules), sources })
    }

    pub fn current(&self) -> Arc<StoredRules> {
        self.rules.load_full()
    }

    fn merge(&self, other: StoredRules, now_ms: i64) -> Result<(), String> {
        let path = self.path.lock();
        let mut merged = StoredRules::clone(&self.current());
        merged.merge(other, now_ms);
        if merged != *self.current() {
            replace_file(&path, &merged.to_json()).map_err(|e| e.to_string())?;
            self.rules.store(Arc::new(merged));
            self.sources.set_stored(self.current().texts().into_iter().map(Ok));
        }
        Ok(())
    }
}

impl NodeRules {
    pub(super) async fn merge_stored(&self, other: StoredRules) -> Result<(), String> {
        let (store, now_ms) = (self.stored.clone(), self.components.runtime.clock.now_ms());
        tokio::task::spawn_blocking(move || store.merge(other, now_ms)).await.map_err(|e| e.to_string())?
    }

    /// Stores a change here and on the peers.
    pub(super) async fn store(&self, change: StoredRules) -> Result<(), String> {
        let body = json!({ ACTION: change }).to_string();
        self.merge_stored(change).await?;
        let (view, clients) = (self.gossip.view(), &self.querier.coordinator().peers);
        let peers = view.members.values().filter(|m| m.name != view.me && m.can_answer());
        let sends = peers.map(|peer| clients.run_admin_action(peer, body.as_str(), PATIENCE));
        let results: Vec<Result<(), CallError>> = futures::future::join_all(Vec::from_iter(sends)).await;
        self.exchange().await;
        match results.first() {
            Some(Err(e)) if results.iter().all(Result::is_err) => Err(format!(
                "only {} has the change: {}. It is safe to repeat the request",
                view.me,
                e.message()
            )),
            _ => Ok(()),
        }
    }

    /// Takes a change from a peer. `None` if the action is another one.
    pub async fn act(&self, action: &Value) -> Option<Result<(), String>> {
        Some(match StoredRules::deserialize(action.get(ACTION)?) {
            _ if !self.admin => Err("other nodes need --web.enable-admin-api too".to_owned()),
            Ok(change) => self.merge_stored(change).await,
            Err(e) => Err(e.to_string()),
        })
    }
}
