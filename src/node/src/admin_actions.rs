//! Admin actions on the storage of this node: delete series, clean tombstones, create snapshots.
//!
//! No block is cut during a deletion. Otherwise a block could contain samples that were read before the
//! deletion, and the deleted series would appear again. All actions fail without `--web.enable-admin-api`,
//! also when a peer requests them. In a shared bucket the nodes delete one after the other. A node that is
//! away deletes when it returns (`missed_deletions`).

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use koios_actors::blocks::block_uploader::block_id;
use koios_actors::blocks::head_parts::HeadPart;
use koios_actors::blocks::shared_bucket::delete_series::{self, SeriesDeletion};
use koios_actors::blocks::{CleanTombstones, DeleteSeries, SnapshotBlocks};
use koios_cluster::KnownDeletion;
use koios_model::timestamp::rfc3339;
use koios_model::{BlockId, Matcher};
use serde_json::{Value, json};

use crate::components::NodeComponents;
use crate::missed_deletions::MissedDeletions;

/// Timeout for one action of the head or the compactor.
const PATIENCE: Duration = Duration::from_secs(120);
/// The action that follows a deletion. A node that deleted early has not seen the tombstones that the others wrote for
/// the blocks that they were cutting.
pub const RELOAD_TOMBSTONES: &str = r#"{"reload_tombstones":{}}"#;

/// Runs the admin actions on the storage of this node.
pub struct AdminActions {
    pub enabled: bool,
    pub node: String,
    pub storage: PathBuf,
    pub components: Arc<NodeComponents>,
    /// The deletions of this cluster.
    pub missed: Arc<MissedDeletions>,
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
        if let Some(delete) = ask.get("delete") {
            return self.delete(delete).await;
        }
        if body == RELOAD_TOMBSTONES.as_bytes() {
            return self.reload_tombstones().await;
        }
        match ask.get("clean_tombstones") {
            Some(_) => self.clean().await,
            None => Err(format!(
                "node {} runs another version that does not support this request: {ask}",
                self.node
            )),
        }
    }

    /// Gives a deletion that an operator requests an id and a time, by which all nodes know it. Returns
    /// `None` for other actions.
    pub fn name_deletion(&self, body: &str) -> Option<String> {
        let mut ask: Value = serde_json::from_str(body).ok()?;
        let clock = &self.components.runtime.clock;
        let (now, unique) =
            (clock.now_ms(), u128::from(clock.mono_ns()) << 16 | u128::from(std::process::id()));
        let delete = ask.get_mut("delete")?.as_object_mut()?;
        delete.insert("id".to_owned(), json!(BlockId::from_parts(now.max(0) as u64, unique).to_string()));
        delete.insert("at".to_owned(), json!(now));
        Some(ask.to_string())
    }

    async fn delete(&self, ask: &Value) -> Result<(), String> {
        let sets: Vec<Vec<Matcher>> = crate::peer_reports::matcher_sets(ask)?;
        let time = |key: &str| ask[key].as_i64().ok_or_else(|| format!("{key} is missing"));
        let (mint, maxt) = (time("mint")?, time("maxt")?);
        let _turn = self.missed.turn.lock().await;
        // Nodes of earlier versions send none that can be remembered.
        let known: Option<KnownDeletion> = serde_json::from_value(ask.clone()).ok();
        if let Some(deletion) = &known {
            self.missed.begin(deletion)?;
        }
        self.delete_samples(sets, mint, maxt, true).await?;
        known.iter().for_each(|deletion| self.missed.finish(&deletion.id));
        Ok(())
    }

    /// Applies a deletion that this node has missed. Newer samples than the deletion stay.
    ///
    /// # Errors
    /// An error message for the log.
    pub async fn delete_missed(&self, deletion: &KnownDeletion) -> Result<(), String> {
        let sets = crate::peer_reports::matcher_sets(&json!(deletion))?;
        let _turn = self.missed.turn.lock().await;
        // It was just being applied, on request.
        if self.missed.is_open(&deletion.id) {
            self.delete_samples(sets, deletion.mint, deletion.maxt.min(deletion.at), false).await?;
            self.missed.finish(&deletion.id);
        }
        Ok(())
    }

    /// Deletes samples from the head and from the blocks of the node's own bucket. `in_shared_bucket`: also
    /// from those of a shared one.
    async fn delete_samples(
        &self,
        sets: Vec<Vec<Matcher>>,
        mint: i64,
        maxt: i64,
        in_shared_bucket: bool,
    ) -> Result<(), String> {
        let f = &self.components;
        self.check_former_buckets((mint, maxt))?;
        let _nothing_is_cut = f.blocks.cutting.lock().await;
        let series =
            f.ingest.distributor.delete(sets.clone().into(), mint, maxt).await.map_err(|e| e.to_string())?;
        let in_blocks = match (f.blocks.compactor.get(), f.blocks.leases.get()) {
            (Some((compactor, _)), _) => {
                let blocks = DeleteSeries { sets, mint, maxt };
                compactor.ask(blocks, PATIENCE).await.map_err(|e| e.to_string())??
            }
            (None, Some(_)) if !in_shared_bucket => 0,
            // Each node deletes from the bucket after it has deleted from its own head. By then, the blocks
            // that it has cut since another node went through the bucket are in the bucket.
            (None, Some(leases)) => {
                let deletion = SeriesDeletion::new(&sets, (mint, maxt), f.blocks.block_pool.own_blocks());
                let touched =
                    delete_series::delete_series(&f.blocks.bucket, &f.blocks.block_pool, leases, &deletion)
                        .await?;
                self.reload_tombstones().await?;
                touched
            }
            (None, None) => return Err("this node is still starting. Try again later".to_owned()),
        };
        tracing::info!(series, in_blocks, from = rfc3339(mint), until = rfc3339(maxt), "series deleted");
        Ok(())
    }

    /// Reads the tombstones of a shared bucket now, and not at the next regular time.
    async fn reload_tombstones(&self) -> Result<(), String> {
        let blocks = &self.components.blocks;
        if blocks.compactor.get().is_none() {
            blocks.catalogue.refresh_flag.store(true, Ordering::Release);
            blocks.catalogue.refresh().await?;
        }
        Ok(())
    }

    /// Series cannot be deleted from blocks in a former bucket, so they would come back with them.
    fn check_former_buckets(&self, (mint, maxt): (i64, i64)) -> Result<(), String> {
        let status = self.components.blocks.catalogue.view.load().status().clone();
        match status.former_ranges(mint, maxt, 0).is_empty() {
            true => Ok(()),
            false => Err(format!(
                "blocks of node {} are still being copied from its former bucket. Delete the series when /cluster \
                 no longer says so",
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
    /// to all blocks of the node's own bucket. With `head`, it also contains the samples of the head as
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

    /// Writes the head first: samples that it removes meanwhile are in a block that is linked afterwards.
    async fn write_snapshot(&self, dir: &Path, head: bool) -> Result<(), String> {
        let f = &self.components;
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
