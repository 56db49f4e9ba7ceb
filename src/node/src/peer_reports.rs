//! Reports of this node for peers and its own API, as JSON.
//!
//! The kind of a report is a word, optionally followed by a space and its arguments as JSON: `jobs`, `loaded {…}`.
//! An invalid request gets no report.

use std::sync::Arc;

use async_trait::async_trait;
use koios_actors::store::block_loader;
use koios_peer::NodeReports;
use koios_store::BlockPool;

use crate::shared_bucket::SharedCompactionStats;

/// Reports of this node.
pub struct LocalReports {
    pub block_pool: Arc<BlockPool>,
    /// Statistics of compaction in the shared bucket.
    pub leading: SharedCompactionStats,
}

#[async_trait]
impl NodeReports for LocalReports {
    fn report(&self, kind: &str) -> Option<String> {
        if kind == "jobs" {
            return serde_json::to_string(&*self.leading.jobs.load_full()).ok();
        }
        let (_, arguments) = kind.split_once(' ').filter(|(word, _)| *word == block_loader::LOADED_REPORT)?;
        Some(block_loader::report(&self.block_pool, &serde_json::from_str(arguments).ok()?)?.to_string())
    }

    async fn run_admin_action(&self, _body: &[u8]) -> Result<(), String> {
        Err("this version does not support the request".to_owned())
    }
}
