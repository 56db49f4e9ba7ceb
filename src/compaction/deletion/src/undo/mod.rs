//! Takes back a deletion, a rewrite or a changed retention, from the blocks that were kept (`RemovedBlocks`).
//!
//! An undo is an entry of the log, so a node that was away does its part when it returns. The nodes take turns in the order
//! of their names, so that each sample is counted once. `bring_back` does the work for one block. The same loop ends grace
//! periods, and tells `/cluster` of them.

mod bring_back;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use koios_cluster::Problem;
use koios_cluster::document::Document;
use koios_model::timestamp::rfc3339;
use koios_node_storage::removed_blocks::{KeptBlock, KeptBlocks, KeptForm, RETENTION_CHANGE};
use koios_peer_calls::{CallRefusal, PeerCalls};
use koios_placement::KnownDeletion;
use koios_placement::deletion_log::KnownRewrite;
use serde::{Deserialize, Serialize};

use crate::deletions::selectors;
use crate::{AdminError, Deletions};

const INTERVAL: Duration = Duration::from_secs(1);
/// Pause after the bucket or a block has failed, nanoseconds.
const FAILURE_PAUSE_NS: u64 = 10_000_000_000;
/// How often one node looks for what others have kept in a shared bucket, nanoseconds.
const LISTING_INTERVAL_NS: u64 = 600_000_000_000;
const TURN_TIMEOUT: Duration = Duration::from_secs(10);
const HOUR_MS: i64 = 3_600_000;
/// Number of undos whose result a node remembers, and the most series that it counts for one.
const RESULTS_MAX: usize = 4;
const SERIES_MAX: usize = 500_000;

koios_peer_calls::peer_call! {
    /// The changes of which a node has kept blocks, by their ids.
    pub KeptChanges = Read("kept_changes", ()) -> BTreeMap<String, KeptChange>;
    /// What a node has brought back for the undo with this id. Its queries then see the work of the others too.
    pub UndoResult = Read("undo_result", String) -> ReturnedSamples;
}

/// A change that can be undone.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct KeptChange {
    /// `deletion`, `rewrite` or `retention`.
    pub kind: String,
    /// The selectors of its series. None for the retention.
    pub selectors: Vec<String>,
    /// Number of kept blocks.
    pub blocks: usize,
    /// Number of further ones that are gone.
    pub lost_blocks: usize,
    /// When the first of them is erased, Unix milliseconds.
    pub until: i64,
    /// Number of those that are being brought back.
    pub returning_blocks: usize,
    /// Why that has failed the last time.
    pub error: Option<String>,
}

/// The samples that the cluster had lacked, and that an undo has put into a block that queries read.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ReturnedSamples {
    /// The hashes of their series, up to a limit.
    pub series: BTreeSet<u64>,
    /// Whether there were more series.
    pub has_more_series: bool,
    /// Their number.
    pub samples: u64,
    /// The selectors of the later deletions for which other samples stay deleted, by their ids.
    pub still_deleted: BTreeMap<String, Vec<String>>,
}

impl ReturnedSamples {
    /// Adds those of another block or node.
    pub fn add(&mut self, other: Self) {
        self.series.extend(other.series);
        self.has_more_series |= other.has_more_series || self.series.len() > SERIES_MAX;
        while self.series.len() > SERIES_MAX {
            self.series.pop_last();
        }
        self.samples += other.samples;
        self.still_deleted.extend(other.still_deleted);
    }
}

#[derive(Default)]
pub(crate) struct UndoState {
    /// Why the last attempt has failed.
    failure: Option<String>,
    /// By the id of the undo.
    results: BTreeMap<String, ReturnedSamples>,
}

/// The entry of the log that asks for a kept block. The retention may remove further blocks after an undo.
fn undo_of<'a>(log: &'a [KnownDeletion], kept: &KeptBlock) -> Option<&'a KnownDeletion> {
    let is_asked = |undo: &&KnownDeletion| {
        undo.undoes() == Some(&kept.change) && (kept.change != RETENTION_CHANGE || kept.kept_ms <= undo.at)
    };
    log.iter().rfind(is_asked)
}

impl Deletions {
    /// Records on all nodes that a change is taken back. Returns the id of the undo.
    ///
    /// # Errors
    /// As `request`.
    pub async fn request_undo(self: Arc<Self>, change: String) -> Result<String, AdminError> {
        let now_ms = self.storage.clock.now_ms();
        let entry = KnownRewrite { rules: "[]".to_owned(), undoes: Some(change), ..KnownRewrite::default() };
        self.undo.lock().failure = None;
        self.request_rewrite(entry, (now_ms, now_ms)).await
    }

    /// Starts the loop, and answers the peers.
    pub(crate) fn start_undo(self: &Arc<Self>, calls: &PeerCalls) {
        let deletions = self.clone();
        calls.register::<KeptChanges, _>(move |()| {
            let deletions = deletions.clone();
            async move {
                deletions.storage.removed.refresh().await.map_err(CallRefusal::failed)?;
                Ok(deletions.kept_changes())
            }
        });
        let deletions = self.clone();
        calls.register::<UndoResult, _>(move |id| {
            let deletions = deletions.clone();
            async move {
                deletions.reload_tombstones().await.map_err(CallRefusal::failed)?;
                Ok(deletions.undo.lock().results.get(&id).cloned().unwrap_or_default())
            }
        });
        self.setup.tasks.supervise("undo", (self.clone(), calls.clone()), |(deletions, calls)| async move {
            deletions.follow_kept(&calls).await;
        });
    }

    async fn follow_kept(&self, calls: &PeerCalls) {
        let (clock, mut next_ns, mut listed) = (&self.storage.clock, 0, None);
        let _ = self.caught_up().wait_for(|done| *done).await;
        loop {
            koios_runtime::next_tick(INTERVAL).await;
            let is_lister = self.storage.catalogue.role.is_lister();
            let due =
                Some((self.log.read().summary(), is_lister.then(|| clock.mono_ns() / LISTING_INTERVAL_NS)));
            if clock.mono_ns() >= next_ns {
                let is_listed = listed == due || self.storage.removed.refresh().await.is_ok();
                let is_uploaded = self.storage.removed.upload().await.is_ok();
                let is_ended = self.end_grace_periods().await.is_ok();
                if self.bring_back_all(calls).await && is_listed && is_uploaded && is_ended {
                    listed = due;
                } else {
                    next_ns = clock.mono_ns() + FAILURE_PAUSE_NS;
                }
            }
            self.setup.problems.set("removed samples", self.removal_problems());
        }
    }

    /// The kept blocks, and the log if there are any.
    fn kept_with_log(&self) -> (KeptBlocks, Vec<KnownDeletion>) {
        let kept = self.storage.removed.all();
        let log = if kept.is_empty() { Vec::new() } else { self.log.read().shared() };
        (kept, log)
    }

    fn kept_changes(&self) -> BTreeMap<String, KeptChange> {
        let (kept, log) = self.kept_with_log();
        let grace_ms = self.storage.removed.grace.get().length_ms;
        let mut changes = BTreeMap::new();
        for (block, form) in kept {
            let change = changes.entry(block.change.clone()).or_insert_with(|| {
                let known = log.iter().find(|known| known.id == block.change);
                let kind = known.map_or(RETENTION_CHANGE, |known| {
                    if known.rewrite.is_some() { "rewrite" } else { "deletion" }
                });
                KeptChange {
                    kind: kind.to_owned(),
                    selectors: known.map(selectors).unwrap_or_default().to_vec(),
                    until: known.map_or(block.kept_ms, |known| known.at).saturating_add(grace_ms),
                    ..KeptChange::default()
                }
            });
            if form == KeptForm::Lost {
                change.lost_blocks += 1;
                continue;
            }
            change.blocks += 1;
            if undo_of(&log, &block).is_some() {
                change.returning_blocks += 1;
                change.error.clone_from(&self.undo.lock().failure);
            }
        }
        changes
    }

    async fn end_grace_periods(&self) -> Result<(), AdminError> {
        let removed = &self.storage.removed;
        let (kept, log) = self.kept_with_log();
        if kept.is_empty() {
            return Ok(());
        }
        let now_ms = self.setup.retention.hold.get().limit_time(self.storage.clock.now_ms());
        let ended_ms = now_ms.saturating_sub(removed.grace.get().length_ms);
        // The blocks of a deletion go together, because a part of them would pass for all.
        let is_deletion = |known: &&KnownDeletion| known.rewrite.is_none() && known.at <= ended_ms;
        let ended = BTreeSet::from_iter(log.iter().filter(is_deletion).map(|known| &known.id));
        let is_returning = |block: &KeptBlock| undo_of(&log, block).is_some();
        let erased = removed
            .erase(|block| {
                block.kept_ms <= ended_ms || (ended.contains(&block.change) && !is_returning(block))
            })
            .await;
        if let lacking @ 1.. = removed.lacking_bytes()
            && !kept.iter().any(|(block, form)| *form != KeptForm::Lost && is_returning(block))
        {
            koios_runtime::disk::blocking(|| removed.give_way(|bytes| bytes.saturating_sub(lacking)));
        }
        Ok(erased?)
    }

    /// All nodes word these alike, so that `/cluster` shows each once.
    fn removal_problems(&self) -> Vec<Problem> {
        let mut problems = self.setup.retention.problems();
        let node = &self.storage.node;
        for (id, change) in self.kept_changes().into_iter().rev().filter(|(_, change)| change.blocks > 0) {
            let until = rfc3339(change.until - change.until % HOUR_MS);
            let what = if id == RETENTION_CHANGE {
                "the changed retention".to_owned()
            } else {
                format!("{} {id}", change.kind)
            };
            let which = if change.lost_blocks > 0 { "some" } else { "the" };
            problems.push(match change.error {
                Some(why) => Problem::degraded(
                    &format!("{node} cannot undo {what}: {why}"),
                    "remove that cause. The node goes on trying",
                ),
                None if change.returning_blocks > 0 => {
                    Problem::note(&format!("{what} is being undone"), "wait".to_owned())
                }
                None => Problem::note(
                    &format!("{which} samples that {what} has removed are kept until {until}"),
                    format!("to bring them back, run `koios cluster undo {id}`"),
                ),
            });
        }
        problems.extend(
            self.unreplicated_kept().map(|cause| Problem::note(&cause, "remove that cause".to_owned())),
        );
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

    /// Says why what an undo needs would leave with this node.
    pub fn unreplicated_kept(&self) -> Option<String> {
        let why = self.storage.removed.copy_failure.get()?;
        Some(format!(
            "only {} has samples that an undo needs, and it cannot copy them: {why}",
            self.storage.node
        ))
    }

    /// Whether a node with a smaller name is at work on this change, or about to be.
    async fn is_turn_of_peer(&self, change: &str) -> bool {
        let view = self.setup.gossip.view();
        for peer in view.peers().filter(|peer| peer.name < view.me && peer.can_answer()) {
            let kept =
                self.setup.peers.call::<KeptChanges>(peer, &(), TURN_TIMEOUT).await.unwrap_or_default();
            let waiting = |kept: &KeptChange| {
                if change == RETENTION_CHANGE { kept.returning_blocks } else { kept.blocks }
            };
            if kept.get(change).is_some_and(|kept| waiting(kept) > 0 && kept.error.is_none()) {
                return true;
            }
        }
        false
    }

    /// Returns false if a block could not be brought back.
    async fn bring_back_all(&self, calls: &PeerCalls) -> bool {
        let returning = || {
            let (mut kept, log) = self.kept_with_log();
            kept.retain(|_, form| *form != KeptForm::Lost);
            Vec::from_iter(
                kept.into_keys().filter_map(|block| Some((undo_of(&log, &block)?.id.clone(), block))),
            )
        };
        let mut failure = None;
        for change in BTreeSet::from_iter(returning().into_iter().map(|(_, block)| block.change)) {
            if self.is_turn_of_peer(&change).await {
                continue;
            }
            if let Err(why) = self.storage.removed.refresh().await {
                failure = Some(why.to_string());
                break;
            }
            for (undo, block) in returning().into_iter().filter(|(_, block)| block.change == change) {
                let done = async {
                    let returned = self.bring_back(calls, &block, &undo).await?;
                    self.record_result(undo, returned);
                    Ok::<_, AdminError>(self.storage.removed.erase(|other| *other == block).await?)
                };
                failure = failure.or(done.await.err().map(|why| format!("block {}: {why}", block.id)));
            }
        }
        koios_telemetry::log_state!(failure.as_ref(), "could not undo a change, will retry");
        let has_succeeded = failure.is_none();
        self.undo.lock().failure = failure;
        has_succeeded
    }

    fn record_result(&self, undo: String, returned: ReturnedSamples) {
        let results = &mut self.undo.lock().results;
        results.entry(undo).or_default().add(returned);
        if results.len() > RESULTS_MAX {
            results.pop_first();
        }
    }
}
