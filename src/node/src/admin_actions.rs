//! Admin actions on the storage of this node: clean tombstones, create snapshots.
//!
//! All actions fail without `--web.enable-admin-api`, also when a peer requests them.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use koios_actors::compaction::{CleanTombstones, SnapshotBlocks};
use koios_actors::upload::block_uploader::block_id;
use koios_actors::upload::head_parts::HeadPart;
use koios_model::timestamp::rfc3339;
use serde_json::Value;

use crate::components::NodeComponents;
use crate::deletions::Deletions;

/// Timeout for one action of the head or the compactor.
const PATIENCE: Duration = Duration::from_secs(120);
/// The files in the directory `cluster` with what users stored through the API.
const STORED_FILES: [&str; 2] = [crate::rules::STORED_FILE, koios_placement::deletion_log::FILE];

/// Runs the admin actions on the storage of this node.
pub struct AdminActions {
    pub enabled: bool,
    pub node: String,
    pub storage: PathBuf,
    pub components: Arc<NodeComponents>,
    /// The deletions of this cluster.
    pub deletions: Arc<Deletions>,
}

impl AdminActions {
    /// Runs the action that a peer, or this node's own API, requests as JSON.
    ///
    /// # Errors
    /// An error message for the operator.
    pub async fn run(&self, body: &[u8]) -> Result<(), String> {
        if !self.enabled {
            return Err(format!(
                "admin APIs disabled on node {}: start it with --web.enable-admin-api",
                self.node
            ));
        }
        let ask: Value = serde_json::from_slice(body).map_err(|e| format!("invalid request: {e}"))?;
        match ask.get("clean_tombstones") {
            Some(_) => self.clean().await,
            None => Err(format!(
                "node {} runs another version that does not support this request: {ask}",
                self.node
            )),
        }
    }

    async fn clean(&self) -> Result<(), String> {
        let Some((compactor, _)) = self.components.blocks.compactor.get() else {
            // Blocks in a shared bucket are rewritten by the node that holds the lease of their group, in its
            // next rounds.
            self.components.blocks.leading.clean.store(true, Ordering::Release);
            return Ok(());
        };
        let replaced = compactor.ask(CleanTombstones, PATIENCE).await.map_err(|e| e.to_string())??;
        tracing::info!(blocks = replaced.len(), "deleted samples removed from blocks");
        Ok(())
    }

    /// Creates a snapshot in a new directory below `snapshots` and returns its name. It contains hard links
    /// to all blocks of the node's own bucket, and the stored rules and deletions. With `head`, it also contains the samples of the head as
    /// blocks.
    ///
    /// # Errors
    /// An error message for the operator. An incomplete snapshot is removed.
    pub async fn snapshot(&self, head: bool) -> Result<String, String> {
        let now = self.components.runtime.clock.now_ms();
        let unique = self.components.runtime.clock.mono_ns() ^ u64::from(std::process::id()).rotate_left(40);
        let name = format!("{}-{unique:016x}", compact_time(now));
        let dir = self.storage.join("snapshots").join(&name);
        std::fs::create_dir_all(&dir).map_err(|e| format!("{}: {e}", dir.display()))?;
        let done = self.write_snapshot(&dir, head).await;
        if done.is_err() {
            let _ = std::fs::remove_dir_all(&dir);
        }
        done.map(|()| name)
    }

    async fn write_snapshot(&self, dir: &Path, head: bool) -> Result<(), String> {
        let (f, _no_deletion) = (&self.components, self.deletions.pause().await?);
        for name in STORED_FILES {
            let (from, to) = (self.storage.join("cluster").join(name), dir.join("cluster"));
            if from.exists() {
                let copied = std::fs::create_dir_all(&to).and_then(|()| std::fs::copy(&from, to.join(name)));
                copied.map_err(|e| format!("cannot copy {}: {e}", from.display()))?;
            }
        }
        if head {
            let views = f.ingest.heads.all()?;
            let stats = f.ingest.heads.stats().ok_or("the head is not open yet")?;
            let (mint, maxt) = (stats.min_time, stats.max_time.saturating_add(1));
            for part in HeadPart::all(&views) {
                let id = block_id(&part.origin(&dir.display().to_string()), part.slot, (mint, maxt), 0);
                let (views, dir, extras) =
                    (views.clone(), dir.to_path_buf(), part.extras(&f.blocks.external.get()));
                let cut = f
                    .runtime
                    .pool
                    .run(move || koios_tsdb::cut_block(&views, part.series(), mint, maxt, &dir, id, extras))
                    .await;
                cut.map_err(|e| e.to_string())?.map_err(|e| e.to_string())?;
            }
        }
        let Some((compactor, _)) = f.blocks.compactor.get() else { return Ok(()) };
        compactor.ask(SnapshotBlocks(dir.to_path_buf()), PATIENCE).await.map_err(|e| e.to_string())??;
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
