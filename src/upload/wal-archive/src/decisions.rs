//! Reads and writes the chain of decisions about an archived WAL, and its commit record, in the bucket.
//!
//! `koios_placement::wal_recovery` defines what the decisions mean. Invariant: a decision is written with
//! create-if-absent. If it is unknown whether that succeeded, the object is read to find out.

use std::collections::BTreeMap;

use koios_node_storage::StorageError;
use koios_node_storage::objects::read_json;
use koios_objstore::Bucket;
use koios_placement::wal_recovery::{
    ArchivedWalState, CreateResult, DecisionOutcome, RecoveryCommit, RecoveryDecision, WalId, decide_outcome,
};
use serde::{Deserialize, Serialize};

use crate::archive_object::{self, ArchiveObjectIndex};

/// Folder of all archived WALs.
pub const WAL_FOLDER: &str = "_koios/wal";
/// Folder of the decisions about them.
pub const DECISION_FOLDER: &str = "_koios/decision/wal";
/// How often creating an object is attempted when the result is unknown.
const TRIES: usize = 3;
/// Without conditional writes, a node that has also found no decision overwrites this one. It does so within about this
/// time, and the last writer wins. Two winners of a recovery only double its blocks.
const OVERWRITE_WAIT: std::time::Duration = std::time::Duration::from_secs(2);

/// Content of the commit record of a WAL: all recovered blocks. The fields of the first one are at the top
/// level of the JSON object.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecoveredBlocks {
    /// The first block.
    #[serde(flatten)]
    pub first: RecoveryCommit,
    /// The other blocks, of other replica slots and time ranges.
    #[serde(default)]
    pub more: Vec<RecoveryCommit>,
    /// The blocks have all samples that the dead node acknowledged before this time, milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub settled: Option<i64>,
}

impl RecoveredBlocks {
    /// A record of these blocks, written by the node `by`. There are no blocks if the WAL had no samples.
    pub fn new(blocks: Vec<(String, String)>, by: &str, settled: Option<i64>) -> Self {
        let one = |(block, meta)| RecoveryCommit { block: Some(block), meta, by: by.to_owned() };
        let mut all = blocks.into_iter().map(one);
        let empty = || RecoveryCommit { block: None, meta: String::new(), by: by.to_owned() };
        Self { first: all.next().unwrap_or_else(empty), more: all.collect(), settled }
    }

    /// All blocks.
    pub fn all(&self) -> impl Iterator<Item = &RecoveryCommit> {
        std::iter::once(&self.first).chain(&self.more)
    }
}

/// Says that only a part of an archive could be read. The archive then gets no commit record, and stays.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct IncompleteRecovery {
    /// First and last time of the samples that may be missing, milliseconds.
    pub missing: (i64, i64),
    /// The first thing that could not be read.
    pub cause: String,
    /// `ArchivedObjects::attempt` of the last attempts. Another one is made when there is a new value.
    pub attempts: Vec<String>,
    /// When the last one was made, milliseconds.
    pub tried_ms: i64,
}

impl IncompleteRecovery {
    const NAME: &str = "incomplete";

    /// Path of the record in the bucket.
    pub fn key(log: &WalId) -> String {
        format!("{}/{}", log.decisions(), Self::NAME)
    }
}

/// Reads the commit record of a WAL.
///
/// # Errors
/// When the object store does not respond.
pub async fn read_recovered_blocks(
    bucket: &Bucket,
    log: &WalId,
) -> Result<Option<RecoveredBlocks>, StorageError> {
    read_json(bucket, &log.commit_key()).await
}

/// Reads the last decision about a WAL and its commit record. `last_segment` is not set.
///
/// # Errors
/// When the object store does not respond, or an object is invalid.
pub async fn read_wal_state(bucket: &Bucket, log: &WalId) -> Result<ArchivedWalState, StorageError> {
    let objects = bucket.list(&log.decisions()).await?;
    let last = objects.iter().filter_map(|(path, _)| path.rsplit('/').next()?.parse::<u64>().ok()).max();
    let mut seen = ArchivedWalState::default();
    if let Some(term) = last {
        seen.last = read_decision(bucket, log, term).await?.map(|d| (term, d));
    }
    if objects.iter().any(|(path, _)| *path == log.commit_key()) {
        seen.commit = read_recovered_blocks(bucket, log).await?.map(|c| c.first);
    }
    Ok(seen)
}

/// Writes a decision. Returns `false` when another node was first.
///
/// # Errors
/// When it remains unknown whether the decision was written.
pub async fn create_decision(
    bucket: &Bucket,
    log: &WalId,
    term: u64,
    mine: &RecoveryDecision,
) -> Result<bool, StorageError> {
    let key = log.decision_key(term);
    let body = serde_json::to_vec(mine).expect("BUG: a decision cannot be serialized as JSON");
    for _ in 0..TRIES {
        let written = bucket.create_if_absent(&key, body.clone()).await;
        if !bucket.is_conditional() {
            tokio::time::sleep(OVERWRITE_WAIT).await;
        }
        let created = match written {
            Ok(()) if bucket.is_conditional() => CreateResult::Won,
            _ => read_json(bucket, &key).await?.map_or(CreateResult::Absent, CreateResult::Holds),
        };
        match decide_outcome(mine, &created) {
            DecisionOutcome::Won => return Ok(true),
            DecisionOutcome::Lost => return Ok(false),
            DecisionOutcome::Retry => {}
        }
    }
    Err(format!("{key}: could not write the decision, and the object store has no other one").into())
}

/// Writes the commit record, unless another node has. Returns the record in the bucket.
///
/// # Errors
/// When it remains unknown which record is in the bucket.
pub async fn commit_recovered_blocks(
    bucket: &Bucket,
    log: &WalId,
    mine: &RecoveredBlocks,
) -> Result<RecoveredBlocks, StorageError> {
    let body = serde_json::to_vec(mine).expect("BUG: a commit record cannot be serialized as JSON");
    for _ in 0..TRIES {
        if bucket.create_if_absent(&log.commit_key(), body.clone()).await.is_ok() {
            return Ok(mine.clone());
        }
        if let Some(there) = read_recovered_blocks(bucket, log).await? {
            return Ok(there);
        }
    }
    Err(format!(
        "{}: could not write the commit record, and the object store has no other one",
        log.commit_key()
    )
    .into())
}

/// WAL and object name from the path of an object below `root`.
fn parse_path(path: &str, root: &str) -> Option<(WalId, String)> {
    let mut parts = path.strip_prefix(root)?.trim_start_matches('/').split('/');
    let (node, log, name) = (parts.next()?, parts.next()?.parse().ok()?, parts.next()?);
    Some((WalId { node: node.to_owned(), log }, name.to_owned()))
}

/// The objects of one archived WAL.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ArchivedObjects {
    /// Their numbers, ascending.
    pub numbers: Vec<u64>,
    /// When the newest was written, milliseconds by the clock of the store.
    pub written_ms: i64,
    /// Their total size.
    pub bytes: u64,
}

impl ArchivedObjects {
    /// Changes when an object is replaced, added or deleted, and with the version of Koios.
    pub fn attempt(&self) -> String {
        format!("{}/{}/{}/{}", env!("CARGO_PKG_VERSION"), self.numbers.len(), self.bytes, self.written_ms)
    }
}

async fn list_objects(
    bucket: &Bucket,
    folder: &str,
) -> Result<BTreeMap<WalId, ArchivedObjects>, StorageError> {
    let mut logs: BTreeMap<WalId, ArchivedObjects> = BTreeMap::new();
    for (path, bytes, written_ms) in bucket.objects(folder).await? {
        if let Some((log, name)) = parse_path(&path, WAL_FOLDER)
            && let Ok(number) = name.parse()
        {
            let objects = logs.entry(log).or_default();
            objects.numbers.push(number);
            objects.bytes += bytes;
            objects.written_ms = objects.written_ms.max(written_ms);
        }
    }
    logs.values_mut().for_each(|objects| objects.numbers.sort_unstable());
    Ok(logs)
}

/// All archived objects, by WAL.
///
/// # Errors
/// When the object store does not respond.
pub async fn list_archived_objects(
    bucket: &Bucket,
) -> Result<BTreeMap<WalId, ArchivedObjects>, StorageError> {
    list_objects(bucket, WAL_FOLDER).await
}

/// The objects of one WAL.
///
/// # Errors
/// When the object store does not respond.
pub async fn list_wal_objects(bucket: &Bucket, log: &WalId) -> Result<ArchivedObjects, StorageError> {
    Ok(list_objects(bucket, &log.folder()).await?.remove(log).unwrap_or_default())
}

/// The index of an archived object.
///
/// # Errors
/// When the object store does not respond, or the object is invalid.
pub async fn read_index(
    bucket: &Bucket,
    log: &WalId,
    number: u64,
) -> Result<ArchiveObjectIndex, StorageError> {
    Ok(archive_object::decode(&bucket.get(&log.segment_key(number)).await?)?.0)
}

/// Decisions about a WAL, as far as a listing of the bucket shows them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WalDecisions {
    /// Number of the last decision.
    pub last: Option<u64>,
    /// Whether there is a commit record.
    pub committed: bool,
    /// Whether there is an `IncompleteRecovery`.
    pub is_incomplete: bool,
}

/// All WALs with decisions.
///
/// # Errors
/// When the object store does not respond.
pub async fn list_decisions(bucket: &Bucket) -> Result<BTreeMap<WalId, WalDecisions>, StorageError> {
    let mut logs: BTreeMap<WalId, WalDecisions> = BTreeMap::new();
    for (path, _) in bucket.list(DECISION_FOLDER).await? {
        let Some((log, name)) = parse_path(&path, DECISION_FOLDER) else { continue };
        let decided = logs.entry(log).or_default();
        decided.last = decided.last.max(name.parse().ok());
        decided.committed |= name == "block";
        decided.is_incomplete |= name == IncompleteRecovery::NAME;
    }
    Ok(logs)
}

/// Reads one decision.
///
/// # Errors
/// When the object store does not respond.
pub async fn read_decision(
    bucket: &Bucket,
    log: &WalId,
    term: u64,
) -> Result<Option<RecoveryDecision>, StorageError> {
    read_json(bucket, &log.decision_key(term)).await
}

/// Deletes all decisions about a WAL that is no longer needed, the commit record last.
///
/// # Errors
/// When the object store does not respond. It is safe to call it again.
pub async fn remove_decisions(bucket: &Bucket, log: &WalId) -> Result<(), StorageError> {
    let objects = bucket.list(&log.decisions()).await?;
    let terms = objects.into_iter().map(|(path, _)| path).filter(|path| *path != log.commit_key());
    for path in terms.chain([log.commit_key()]) {
        bucket.delete(&path).await?;
    }
    Ok(())
}
