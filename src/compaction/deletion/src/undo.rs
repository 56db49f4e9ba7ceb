//! Takes back a deletion, a rewrite or a changed retention, from the blocks that each node has kept (`RemovedBlocks`).
//!
//! An undo is an entry of the log, so a node that was away does its part when it returns. The samples come back as new
//! blocks, which are in the scope of no earlier deletion. The same loop ends grace periods, and tells `/cluster` of them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use koios_block::{Block, BlockMeta};
use koios_bucket_compaction::SeriesDeletion;
use koios_cluster::Problem;
use koios_compact::{Extraction, add_deletions};
use koios_model::timestamp::rfc3339;
use koios_node_storage::StorageError;
use koios_node_storage::removed_blocks::{KeptBlock, RETENTION_CHANGE};
use koios_peer_calls::PeerCalls;
use koios_placement::KnownDeletion;
use koios_placement::deletion_log::KnownRewrite;
use koios_store::block_import::{BlockSource, Check};
use serde::{Deserialize, Serialize};

use crate::{AdminError, Deletions};

const INTERVAL: Duration = Duration::from_secs(1);
/// Pause after a block could not be brought back, nanoseconds.
const FAILURE_PAUSE_NS: u64 = 10_000_000_000;
const HOUR_MS: i64 = 3_600_000;
/// The temporary directory below the storage path.
const SCRATCH: &str = "undoing";

koios_peer_calls::peer_call! {
    /// The changes of which a node has kept blocks, by their ids.
    pub KeptChanges = Read("kept_changes", ()) -> BTreeMap<String, KeptChange>;
}

/// A change that can be undone.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct KeptChange {
    /// `deletion`, `rewrite` or `retention`.
    pub kind: String,
    /// The selectors of its series. None for the retention.
    pub selectors: Vec<String>,
    /// Number of kept blocks.
    pub blocks: usize,
    /// When the first of them is erased, Unix milliseconds.
    pub until: i64,
    /// Number of those that are being brought back.
    pub returning_blocks: usize,
    /// Why that has failed the last time.
    pub error: Option<String>,
}

fn selectors(change: &KnownDeletion) -> &[String] {
    change.rewrite.as_ref().map_or(&change.selectors, |rewrite| &rewrite.selectors)
}

/// The entry of the log that asks for a kept block. The retention may remove further blocks after an undo.
fn undo_of<'a>(log: &'a [KnownDeletion], kept: &KeptBlock) -> Option<&'a KnownDeletion> {
    let is_asked = |undo: &&KnownDeletion| {
        undo.undoes() == Some(&kept.change) && (kept.change != RETENTION_CHANGE || kept.kept_ms <= undo.at)
    };
    log.iter().rfind(is_asked)
}

impl Deletions {
    /// Records on all nodes that a change is taken back.
    ///
    /// # Errors
    /// As `request`.
    pub async fn request_undo(self: Arc<Self>, change: String) -> Result<(), AdminError> {
        let now_ms = self.storage.clock.now_ms();
        let entry = KnownRewrite { rules: "[]".to_owned(), undoes: Some(change), ..KnownRewrite::default() };
        *self.undo_failure.lock() = None;
        self.request_rewrite(entry, (now_ms, now_ms)).await.map(drop)
    }

    /// Starts the loop, and answers the peers.
    pub(crate) fn start_undo(self: &Arc<Self>, calls: &PeerCalls) {
        let deletions = self.clone();
        calls.register_blocking::<KeptChanges>(move |()| Ok(deletions.kept_changes()));
        self.setup.tasks.supervise("undo", self.clone(), |deletions| async move {
            let mut next_ns = 0;
            loop {
                koios_runtime::next_tick(INTERVAL).await;
                deletions.end_grace_periods();
                if deletions.storage.clock.mono_ns() >= next_ns && !deletions.bring_back_all().await {
                    next_ns = deletions.storage.clock.mono_ns() + FAILURE_PAUSE_NS;
                }
                deletions.setup.problems.set("removed samples", deletions.removal_problems());
            }
        });
    }

    /// The kept blocks, and the log if there are any.
    fn kept_with_log(&self) -> (Vec<KeptBlock>, Vec<KnownDeletion>) {
        let kept = self.storage.removed.all();
        let log = if kept.is_empty() { Vec::new() } else { self.log.read().all().cloned().collect() };
        (kept, log)
    }

    fn kept_changes(&self) -> BTreeMap<String, KeptChange> {
        let (kept, log) = self.kept_with_log();
        let grace_ms = self.storage.removed.grace.get().length_ms;
        let mut changes = BTreeMap::new();
        for block in kept {
            let change = changes.entry(block.change.clone()).or_insert_with(|| {
                let known = log.iter().find(|known| known.id == block.change);
                let kind = known.map_or(RETENTION_CHANGE, |known| {
                    if known.rewrite.is_some() { "rewrite" } else { "deletion" }
                });
                KeptChange {
                    kind: kind.to_owned(),
                    selectors: known.map(selectors).unwrap_or_default().to_vec(),
                    blocks: 0,
                    until: known.map_or(block.kept_ms, |known| known.at).saturating_add(grace_ms),
                    returning_blocks: 0,
                    error: None,
                }
            });
            change.blocks += 1;
            if undo_of(&log, &block).is_some() {
                change.returning_blocks += 1;
                change.error.clone_from(&self.undo_failure.lock());
            }
        }
        changes
    }

    fn end_grace_periods(&self) {
        let removed = &self.storage.removed;
        let (kept, log) = self.kept_with_log();
        if kept.is_empty() {
            return;
        }
        let now_ms = self.setup.retention.hold.get().limit_time(self.storage.clock.now_ms());
        let ended_ms = now_ms.saturating_sub(removed.grace.get().length_ms);
        koios_runtime::disk::blocking(|| {
            removed.erase(|block| block.kept_ms <= ended_ms);
            if let lacking @ 1.. = removed.lacking_bytes()
                && kept.iter().all(|block| undo_of(&log, block).is_none())
            {
                removed.give_way(|bytes| bytes.saturating_sub(lacking));
            }
        });
    }

    /// All nodes word these alike, so that `/cluster` shows each once.
    fn removal_problems(&self) -> Vec<Problem> {
        let mut problems = self.setup.retention.problems();
        let node = &self.storage.node;
        for (id, change) in self.kept_changes().into_iter().rev() {
            let until = rfc3339(change.until - change.until % HOUR_MS);
            let what = if id == RETENTION_CHANGE {
                "the changed retention".to_owned()
            } else {
                format!("{} {id}", change.kind)
            };
            problems.push(match change.error {
                Some(why) => Problem::degraded(
                    &format!("{node} cannot undo {what}: {why}"),
                    "remove that cause. The node goes on trying",
                ),
                None if change.returning_blocks > 0 => {
                    Problem::note(&format!("{what} is being undone"), "wait".to_owned())
                }
                None => Problem::note(
                    &format!("the samples that {what} has removed are kept until {until}"),
                    format!("to bring them back, run `koios cluster undo {id}`"),
                ),
            });
        }
        let is_cut_short = self
            .setup
            .compaction
            .own()
            .is_some_and(|local| local.stats.expired_by_size.load(Ordering::Relaxed) > 0);
        if is_cut_short && !self.setup.retention.plan().rules.is_empty() {
            let cause =
                format!("the limit of size on {node} has deleted blocks that the retention by series keeps");
            problems
                .push(Problem::note(&cause, "raise storage.tsdb.retention.size, or keep less".to_owned()));
        }
        problems
    }

    /// Returns false if a block could not be brought back.
    async fn bring_back_all(&self) -> bool {
        let (kept, log) = self.kept_with_log();
        let scratch = self.storage.dir.join(SCRATCH);
        let mut failure = None;
        for (block, undo) in kept.iter().filter_map(|block| Some((block, undo_of(&log, block)?))) {
            koios_runtime::disk::remove_dir(&scratch);
            match self.bring_back(block, undo, &log, &scratch).await {
                Ok(()) => {
                    koios_runtime::disk::blocking(|| self.storage.removed.erase(|other| other == block))
                }
                Err(why) => failure = failure.or(Some(format!("block {}: {why}", block.id))),
            }
            koios_runtime::disk::remove_dir(&scratch);
        }
        koios_telemetry::log_state!(failure.as_ref(), "could not undo a change, will retry");
        let has_succeeded = failure.is_none();
        *self.undo_failure.lock() = failure;
        has_succeeded
    }

    async fn bring_back(
        &self,
        kept: &KeptBlock,
        undo: &KnownDeletion,
        log: &[KnownDeletion],
        scratch: &std::path::Path,
    ) -> Result<(), AdminError> {
        let storage = &self.storage;
        koios_runtime::disk::create_dir(scratch).map_err(StorageError::file(scratch))?;
        let mut block = storage.removed.open_block(kept, scratch).await?;
        let change = log.iter().find(|known| known.id == kept.change);
        if change.is_none() && self.setup.retention.has_ended_for(block.meta()) {
            return Err(AdminError::StillExpired);
        }
        let (selectors, range) = match change {
            Some(change) => self.in_block(change, block.meta())?,
            None => (vec![Vec::new()], (i64::MIN, i64::MAX)),
        };
        let rewrites = change.filter(|change| change.rewrite.is_some()).map(|change| change.id.clone());
        let extraction =
            Extraction { origin: undo.id.clone(), selectors, range, rewrites: BTreeSet::from_iter(rewrites) };
        // These have not seen the kept block. After a deletion, the same one may have been sent again.
        let is_later = |other: &&KnownDeletion| {
            change.is_none_or(|change| change.rewrite.is_some())
                && other.rewrite.is_none()
                && other.at >= kept.kept_ms
                && log.iter().all(|entry| entry.undoes() != Some(&other.id))
        };
        let later = log.iter().filter(is_later).map(|other| self.in_block(other, block.meta()));
        let later = later.collect::<Result<Vec<_>, _>>()?;
        let dir = scratch.to_owned();
        let write = move || {
            delete_again(&mut block, &later)?;
            extraction.write(block, &dir)
        };
        let made = storage.pool.run(write).await.map_err(StorageError::from)?.map_err(StorageError::from)?;
        if let Some(meta) = made {
            let dir = scratch.join(meta.ulid.to_string());
            storage
                .import(BlockSource::Directory(&dir, Check::Index), None)
                .await
                .map_err(StorageError::from)?;
            storage.catalogue.refresh().await?;
            tracing::info!(block = %meta.ulid, change = kept.change, samples = meta.stats.num_samples, "removed samples brought back");
        }
        Ok(())
    }

    /// The selectors and the times of a change, for the series of a block.
    fn in_block(&self, change: &KnownDeletion, meta: &BlockMeta) -> Result<BlockSelection, AdminError> {
        let sets = koios_promql::parse_selectors(selectors(change).iter().map(String::as_str))?;
        let range = (change.mint, change.maxt);
        Ok((SeriesDeletion::new(&sets, range, self.storage.own_blocks()).inside(meta)?, range))
    }
}

type BlockSelection = (Vec<Vec<koios_model::Matcher>>, (i64, i64));

fn delete_again(block: &mut Block, deletions: &[BlockSelection]) -> Result<(), koios_compact::CompactError> {
    let mut tombstones = block.tombstones().clone();
    for (sets, range) in deletions {
        add_deletions(block, &mut tombstones, sets, *range)?;
    }
    block.set_tombstones(tombstones);
    Ok(())
}
