//! The log of deletions of this node, as the content of its copy in a shared bucket.

use std::sync::Arc;

use async_trait::async_trait;
use koios_model::Clock;
use koios_node_storage::StorageError;
use koios_node_storage::bucket_mirror::{MirroredContent, parse_or_default};
use koios_placement::{DeletionLog, KnownDeletion};
use parking_lot::{Mutex, MutexGuard};
use serde_json::json;

/// The list of this node.
pub(crate) struct SharedLog {
    pub log: Mutex<DeletionLog>,
    pub clock: Arc<dyn Clock>,
}

impl SharedLog {
    pub fn lock(&self) -> MutexGuard<'_, DeletionLog> {
        // The log is written under its lock.
        self.log.try_lock().unwrap_or_else(|| koios_runtime::disk::blocking(|| self.log.lock()))
    }

    pub fn learn(&self, deletions: Vec<KnownDeletion>) {
        // Without the file they come again after a restart.
        let _ = self.lock().learn(deletions, self.clock.now_ms());
    }
}

#[async_trait]
impl MirroredContent for SharedLog {
    fn revision(&self) -> u64 {
        self.lock().revision()
    }

    async fn merge(&self, object: Option<&[u8]>) -> Result<bool, StorageError> {
        let listed: Vec<KnownDeletion> = parse_or_default(object)?;
        let is_complete = self.lock().all().all(|own| listed.iter().any(|d| d.id == own.id));
        self.learn(listed);
        Ok(is_complete)
    }

    fn encode(&self) -> Option<String> {
        let log = self.lock();
        let all = Vec::from_iter(log.all());
        (!all.is_empty()).then(|| json!(all).to_string())
    }
}
