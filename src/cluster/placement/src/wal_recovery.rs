//! Decides who continues the archived WAL of a node that is gone: the node itself or a peer. Pure logic without I/O.
//!
//! A node archives its WAL in numbered segments. Each WAL has a chain of numbered decisions in the bucket. Each
//! decision is written with create-if-absent, so each number has exactly one author:
//!   * `resumed`: the node runs (again) and continues this WAL. The node writes this at every start.
//!   * `adopted`: a peer recovers the segments, at least up to `through`, into blocks. Only another `adopted` can follow.
//!
//! A peer may decide to recover a WAL only after it has seen no sign of life (segments, decisions, gossip) for
//! `SILENCE_NS` of its own monotonic clock, or `URGENT_SILENCE_NS` if answers lack the samples. It decides under the number after the last one it saw, so a node that came
//! back in between has won. A node that finds its WAL recovered accepts this: it does not upload the range up to
//! `through` again, keeps that range readable locally until it sees the block, and writes newer samples to a new WAL.
//!
//! A recovery can be interrupted. Whoever repeats it recovers the same range. Of several blocks for one recovered range
//! exactly one is committed, by creating `commit_key`.

use std::collections::BTreeMap;

use koios_model::BlockId;
use serde::{Deserialize, Serialize};

use koios_cluster::join::cluster_id::ClusterId;

/// Time without a sign of life after which a peer recovers a WAL, nanoseconds: ten minutes.
pub const SILENCE_NS: u64 = 600_000_000_000;
/// The same for a WAL that is needed soon (`archived_wals`): three missed uploads.
pub const URGENT_SILENCE_NS: u64 = 45_000_000_000;
/// Additional wait per rank among the candidates, nanoseconds. It only avoids duplicate work.
pub const RANK_NS: u64 = 30_000_000_000;

/// Identifies one WAL of one node.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct WalId {
    /// Name of the node that writes the WAL.
    pub node: String,
    /// Number of the WAL; a node's next WAL has a higher one.
    pub log: u64,
}

impl WalId {
    /// Path prefix of the archived segments in the bucket.
    pub fn folder(&self) -> String {
        format!("_koios/wal/{}/{:020}", self.node, self.log)
    }

    /// Path of a segment in the bucket.
    pub fn segment_key(&self, number: u64) -> String {
        format!("{}/{number:08}", self.folder())
    }

    /// Path prefix of the decisions in the bucket.
    pub fn decisions(&self) -> String {
        format!("_koios/decision/wal/{}/{:020}", self.node, self.log)
    }

    /// Path of the decision with number `term`.
    pub fn decision_key(&self, term: u64) -> String {
        format!("{}/{term:08}", self.decisions())
    }

    /// Path of the commit. Whoever creates it has committed its block for the recovered range.
    pub fn commit_key(&self) -> String {
        format!("{}/block", self.decisions())
    }
}

/// Who continues a WAL.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum RecoveryVerdict {
    /// The node itself.
    Resumed,
    /// A peer, which recovers the segments up to this number, inclusive.
    #[serde(rename = "adopted")]
    Recovered {
        /// Last segment of the recovered range.
        through: u64,
    },
}

/// A decision as stored in the bucket.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecoveryDecision {
    /// Who continues the WAL.
    pub verdict: RecoveryVerdict,
    /// Name of the node that decided.
    pub by: String,
    /// Generation of that node.
    pub generation: u64,
    /// The cluster of the node that writes the WAL. Only in `resumed`, and even there it may be missing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster: Option<ClusterId>,
}

/// The block of a recovered range, as stored under `commit_key`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecoveryCommit {
    /// Id of the block; `None` when the range held no samples.
    pub block: Option<String>,
    /// The complete `meta.json` of the block. A node that sees a commit whose block has no `meta.json` yet writes this
    /// one.
    pub meta: String,
    /// Name of the node that made the block.
    pub by: String,
}

impl RecoveryCommit {
    /// Parsed id of the block; `None` for an empty range or an invalid id.
    pub fn block_id(&self) -> Option<BlockId> {
        self.block.as_ref().and_then(|b| b.parse().ok())
    }
}

/// What the bucket holds of a WAL.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ArchivedWalState {
    /// Highest segment number; `None` without segments.
    pub last_segment: Option<u64>,
    /// The last decision with its number.
    pub last: Option<(u64, RecoveryDecision)>,
    /// The committed block of the recovered range, if any.
    pub commit: Option<RecoveryCommit>,
}

impl ArchivedWalState {
    /// Number of the next decision.
    pub fn next_term(&self) -> u64 {
        self.last.as_ref().map_or(0, |(n, _)| n + 1)
    }
}

/// Result of a create-if-absent for a decision. Unless the create succeeded, the key was read afterwards.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CreateResult {
    /// This call created the object.
    Won,
    /// The object exists with this content.
    Holds(RecoveryDecision),
    /// The object is absent: the create was refused temporarily, or the request was lost.
    Absent,
}

/// Whether a node's decision was accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DecisionOutcome {
    /// The decision is this node's.
    Won,
    /// Another node decided; read the chain again.
    Lost,
    /// Nobody has decided yet; create again.
    Retry,
}

/// Evaluates the result of creating `mine`. If only the reply was lost, the key holds this node's own decision, which
/// counts as won.
pub fn decide_outcome(mine: &RecoveryDecision, created: &CreateResult) -> DecisionOutcome {
    match created {
        CreateResult::Won => DecisionOutcome::Won,
        CreateResult::Holds(d) if d == mine => DecisionOutcome::Won,
        CreateResult::Holds(_) => DecisionOutcome::Lost,
        CreateResult::Absent => DecisionOutcome::Retry,
    }
}

/// What a node does with its own WAL at its start, and whenever it reads the chain later.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ResumeAction {
    /// Create `resumed` under this number before taking part in the cluster.
    Resume {
        /// Number of the decision.
        term: u64,
    },
    /// The chain ends with `resumed` by this process: continue the WAL.
    Continue,
    /// A peer recovers the range: accept that.
    AcceptRecovery {
        /// Last segment of the recovered range.
        through: u64,
        /// The committed block with the range. While this is `None`, the node may repeat the recovery itself.
        block: Option<RecoveryCommit>,
    },
}

/// What the node does with its own WAL `log`, as the process with `generation`.
pub fn resume_action(log: &WalId, generation: u64, seen: &ArchivedWalState) -> ResumeAction {
    match &seen.last {
        Some((_, RecoveryDecision { verdict: RecoveryVerdict::Recovered { through }, .. })) => {
            ResumeAction::AcceptRecovery { through: *through, block: seen.commit.clone() }
        }
        Some((_, d)) if d.by == log.node && d.generation == generation => ResumeAction::Continue,
        _ => ResumeAction::Resume { term: seen.next_term() },
    }
}

/// What a node does with the WAL of a peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RecoveryAction {
    /// Create `adopted` under this number. The recovery starts when that has succeeded.
    Recover {
        /// Number of the decision.
        term: u64,
        /// Last segment of the range to recover.
        through: u64,
    },
    /// The recovery was decided but not finished, and the node that decided shows no sign of life: finish it.
    FinishRecovery {
        /// Last segment of the range to recover.
        through: u64,
    },
}

#[derive(Debug)]
struct WatchedWal {
    seen: ArchivedWalState,
    since_ns: u64,
}

/// Watches the archived WALs of other nodes.
#[derive(Debug, Default)]
pub struct RecoveryWatcher {
    logs: BTreeMap<WalId, WatchedWal>,
}

impl RecoveryWatcher {
    /// Takes the state of a WAL in the bucket at monotonic time `now_ns`. `alive` says whether gossip still hears the
    /// process that writes the WAL (or, once decided, the one that recovers it). It is recovered after `wait_ns` without a
    /// sign of life.
    pub fn update_with_wait(
        &mut self,
        now_ns: u64,
        log: &WalId,
        seen: ArchivedWalState,
        alive: bool,
        wait_ns: u64,
    ) -> Option<RecoveryAction> {
        let fresh = WatchedWal { seen: seen.clone(), since_ns: now_ns };
        let w = self.logs.entry(log.clone()).or_insert(fresh);
        if w.seen != seen || alive {
            *w = WatchedWal { seen, since_ns: now_ns };
            return None;
        }
        if now_ns.saturating_sub(w.since_ns) < wait_ns {
            return None;
        }
        match (&w.seen.last, &w.seen.commit, w.seen.last_segment) {
            (
                Some((_, RecoveryDecision { verdict: RecoveryVerdict::Recovered { through }, .. })),
                None,
                _,
            ) => Some(RecoveryAction::FinishRecovery { through: *through }),
            (
                Some((_, RecoveryDecision { verdict: RecoveryVerdict::Resumed, .. })) | None,
                _,
                Some(through),
            ) => Some(RecoveryAction::Recover { term: w.seen.next_term(), through }),
            _ => None,
        }
    }

    /// Forgets the WALs that are no longer in the bucket.
    pub fn retain(&mut self, keep: impl Fn(&WalId) -> bool) {
        self.logs.retain(|log, _| keep(log));
    }
}

#[cfg(test)]
mod tests;
