//! Admin actions on the storage: deletions of series, cleaning of tombstones, and snapshots.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use koios_bucket_compaction::CompactionStats;
use koios_cluster::document::Document;
use koios_deletion::{AdminError, Deletions};
use koios_model::timestamp::rfc3339;
use koios_node_storage::NodeStorage;
use koios_peer_calls::{CallRefusal, PeerCalls, api_calls};

use super::local_compactor::{CleanTombstones, LocalCompactor, SnapshotBlocks};
use crate::actix_ext::Mailbox;

/// Timeout for one action of the compactor.
const COMPACTOR_TIMEOUT: Duration = Duration::from_secs(120);
/// The files with what users stored through the API.
const STORED_FILES: [&str; 2] =
    [koios_rules::stored_rules::StoredRules::FILE, koios_placement::DeletionLog::FILE];

/// Runs the admin actions.
pub struct AdminActions {
    /// The head and the blocks of this node.
    pub storage: Arc<NodeStorage>,
    /// Changes the node's own bucket; `None` if the bucket is shared.
    pub compactor: Option<Mailbox<LocalCompactor>>,
    /// Takes the request to clean the tombstones of a shared bucket.
    pub shared_compaction: Arc<CompactionStats>,
    /// The deletions of this cluster.
    pub deletions: Arc<Deletions>,
}

impl AdminActions {
    /// Answers the calls of peers.
    pub fn register(self: &Arc<Self>, calls: &PeerCalls) {
        self.deletions.register_requests(calls);
        let admin = self.clone();
        calls.register::<api_calls::CleanTombstones, _>(move |()| {
            let admin = admin.clone();
            async move { admin.clean_tombstones().await.map_err(CallRefusal::failed) }
        });
    }

    /// Rewrites the blocks of this node that have tombstones, and erases what was kept for an undo.
    async fn clean_tombstones(&self) -> Result<(), AdminError> {
        // Blocks that were kept for another change may have the deleted series too.
        self.storage.removed.refresh().await?;
        self.storage.removed.erase(|_| true).await?;
        let Some(compactor) = &self.compactor else {
            // Blocks in a shared bucket are rewritten by the node that holds the lease of their group, in its
            // next rounds.
            self.shared_compaction.clean.store(true, Ordering::Release);
            return Ok(());
        };
        let replaced = compactor.ask(CleanTombstones, COMPACTOR_TIMEOUT).await??;
        tracing::info!(blocks = replaced.len(), "deleted samples removed from blocks");
        Ok(())
    }

    /// Creates a snapshot in a new directory below `snapshots` and returns its name. It contains hard links
    /// to all blocks of the node's own bucket, and the stored rules and deletions. With `head`, it also contains the samples of the head as
    /// blocks.
    ///
    /// # Errors
    /// An error message for the operator. An incomplete snapshot is removed.
    pub async fn snapshot(&self, head: bool) -> Result<String, AdminError> {
        let now = self.storage.clock.now_ms();
        let unique = self.storage.clock.mono_ns() ^ u64::from(std::process::id()).rotate_left(40);
        let name = format!("{}-{unique:016x}", compact_time(now));
        let dir = self.storage.dir.join("snapshots").join(&name);
        koios_runtime::disk::create_dir(&dir)
            .map_err(|source| AdminError::File { what: dir.display().to_string(), source })?;
        // The blocks are synced already. The names of their directories must be too.
        let sync = || dir.ancestors().take(3).try_for_each(|dir| std::fs::File::open(dir)?.sync_all());
        let unsynced = |source| AdminError::File { what: format!("cannot sync {}", dir.display()), source };
        let done = self
            .write_snapshot(&dir, head)
            .await
            .and_then(|()| koios_runtime::disk::blocking(sync).map_err(unsynced));
        if done.is_err() {
            koios_runtime::disk::remove_dir(&dir);
        }
        done.map(|()| name)
    }

    async fn write_snapshot(&self, dir: &Path, head: bool) -> Result<(), AdminError> {
        let _no_deletion = self.deletions.pause().await?;
        for name in STORED_FILES {
            let (from, to) = (self.storage.dir.join(name), dir.join(name));
            if from.exists() {
                let copy = || {
                    std::fs::create_dir_all(dir.join("cluster"))?;
                    std::fs::copy(&from, &to)?;
                    [&to.join(name), &to]
                        .into_iter()
                        .try_for_each(|path| std::fs::File::open(path)?.sync_all())
                };
                let copied = koios_runtime::disk::blocking(copy);
                copied.map_err(|source| AdminError::File {
                    what: format!("cannot copy {}", from.display()),
                    source,
                })?;
            }
        }
        if head {
            self.storage.copy_head(dir).await?;
        }
        let Some(compactor) = &self.compactor else { return Ok(()) };
        compactor.ask(SnapshotBlocks(dir.to_path_buf()), COMPACTOR_TIMEOUT).await??;
        Ok(())
    }
}

/// The format of Prometheus' snapshot names: `20261123T053000Z`.
fn compact_time(ms: i64) -> String {
    let text = rfc3339(ms);
    let digits: String = text.chars().filter(char::is_ascii_digit).take(14).collect();
    let (day, time) = digits.split_at(digits.len().min(8));
    format!("{day}T{time}Z")
}

#[cfg(test)]
mod tests {
    #[test]
    fn snapshots_are_named_after_their_moment() {
        assert_eq!(super::compact_time(1_795_406_048_239), "20261123T035408Z");
    }
}
