//! The cluster of this node as the source of a backup, without HTTP.

use std::sync::Arc;

use koios_block_copies::CopyExchange;
use koios_block_copies::backup::FilePiece;
use koios_import_export::backup::Cluster;
use koios_import_export::{Fault, Reporter, Result, TransferError};
use koios_peer_calls::PeerCalls;
use koios_store::block_import::backup_list::{BackupList, CompareRequest, CompareResponse, HeldBlock};

/// What speaks for the cluster.
pub struct OwnCluster {
    /// Lists and reads the blocks of all nodes.
    pub copies: Arc<CopyExchange>,
    /// The handlers of this node.
    pub calls: PeerCalls,
    /// Returns the rule groups that were stored through the API.
    pub stored_rules: Box<dyn Fn() -> serde_json::Value + Send + Sync>,
}

impl Cluster for OwnCluster {
    async fn list(&self) -> Result<BackupList> {
        Ok(BackupList { rules: (self.stored_rules)(), ..self.copies.list_for_backup(&self.calls).await })
    }

    async fn piece(&self, block: &HeldBlock, file: &str, offset: u64, length: u64) -> Result<Vec<u8>> {
        let refused =
            |why| TransferError::Server { url: format!("node {}", block.node), why, fault: Fault::Refused };
        let id = block.id.parse().map_err(|_| refused(format!("{} is no id of a block", block.id)))?;
        let piece = FilePiece { block: id, file: file.to_owned(), offset, length };
        self.copies.fetch_piece(&block.node, &piece).await.map_err(|why| refused(why.to_string()))
    }

    async fn compare(&self, request: &CompareRequest) -> Result<CompareResponse> {
        Ok(self.copies.deletions.compare(&self.calls, request).await)
    }

    async fn end(&self) {
        self.copies.end_backup(&self.calls).await;
    }
}

/// Nobody watches the progress.
pub(crate) struct Unwatched;

impl Reporter for Unwatched {
    fn begin(&self, _: &str, _: Option<u64>, _: u64) {}

    fn advance(&self, _: u64, _: String) {}

    fn note(&self, text: &str) {
        tracing::debug!(text, "backup goes on");
    }
}
