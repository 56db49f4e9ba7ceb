//! Deletes series from a shared bucket: each block gets a tombstone file, as in the data directory of
//! Prometheus. Queries respect it at once, and the next compaction applies it.
//!
//! A lease allows one deletion at a time. A merge that opened its source blocks before a deletion must not
//! make the deleted samples visible again. So each deletion is recorded first (`_koios/deletion/<ULID>`), for
//! every process that publishes an output later (`pending_deletions`). This module owns that record. Blocks
//! that cannot be read are skipped and named in the error. Bound: records are kept for 7 days, which is
//! longer than any merge.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use koios_block::{BlockMeta, Tombstones};
use koios_compact::coordination::lease::LeaseWatcher;
use koios_compact::{DeletionScope, add_deletions};
use koios_model::matcher::MatchType;
use koios_model::{BlockId, Labels, Matcher};
use koios_objstore::Bucket;
use koios_objstore::block_transfer::META;
use koios_store::block_visibility::TOMBSTONES;
use koios_store::served_block::{ExternalLabelMode, match_external_labels};
use koios_store::{BlockPool, OwnBlocks, PrefetchDepth, PrefetchRequest};
use koios_tsdb::HeadDeletion;
use serde::{Deserialize, Serialize};

use super::leases::{LeaseGuard, LeaseManager};
use crate::store::{StorageError, objects};

/// Folder of the records.
pub const FOLDER: &str = "_koios/deletion";
/// Lease that allows one deletion at a time.
const GROUP: &str = "deletions";
const PAUSE: Duration = Duration::from_millis(100);

/// A deletion of series.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SeriesDeletion {
    /// A series must match all matchers of at least one set. Each matcher is operator, name, value.
    sets: Vec<Vec<(String, String, String)>>,
    /// External labels of the cluster, which are not stored in the series.
    own: Vec<(String, String)>,
    /// Identity of the cluster, which says whose own data a block has (`OwnBlocks`). Missing in records of older
    /// versions and of tools.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    cluster: Option<String>,
    /// First and last deleted timestamp, milliseconds.
    pub(crate) range: (i64, i64),
    /// When it was requested, milliseconds. Without it, the time in the name of the record counts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub requested_ms: Option<i64>,
    /// The blocks to delete from; `None` for all.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scope: Option<DeletionScope>,
}

impl SeriesDeletion {
    /// A deletion of the series that match all matchers of at least one set, in `range` (both ends included).
    /// The matchers apply to series as queries see them in the cluster with the blocks `own`.
    pub fn new(sets: &[Vec<Matcher>], range: (i64, i64), own: &OwnBlocks) -> Self {
        let one = |m: &Matcher| (m.kind.as_str().to_owned(), m.name.clone(), m.value.clone());
        let sets = sets.iter().map(|set| set.iter().map(one).collect()).collect();
        let labels = own.labels().iter().map(|(n, v)| (n.to_owned(), v.to_owned())).collect();
        Self { sets, own: labels, cluster: own.cluster(), range, requested_ms: None, scope: None }
    }

    fn matchers(&self) -> Result<Vec<Vec<Matcher>>, StorageError> {
        const KINDS: [MatchType; 4] =
            [MatchType::Equal, MatchType::NotEqual, MatchType::Regex, MatchType::NotRegex];
        let one = |(kind, name, value): &(String, String, String)| {
            let kind =
                KINDS.into_iter().find(|k| k.as_str() == kind).ok_or(format!("{kind} compares nothing"))?;
            Matcher::new(kind, name.as_str(), value.as_str()).map_err(StorageError::other)
        };
        self.sets.iter().map(|set| set.iter().map(one).collect()).collect()
    }

    /// The matchers for the series in a block. Sets that cannot match because of its external labels are left
    /// out.
    pub(crate) fn inside(&self, meta: &BlockMeta) -> Result<Vec<Vec<Matcher>>, StorageError> {
        if self.scope.as_ref().is_some_and(|scope| !scope.contains(meta)) {
            return Ok(Vec::new());
        }
        let labels = Labels::from_pairs(self.own.iter().map(|(n, v)| (n.as_str(), v.as_str())));
        let own = match self.cluster.clone() {
            Some(cluster) => OwnBlocks::of_cluster(labels, Arc::new(move || cluster.clone())),
            None => OwnBlocks::none(labels),
        };
        let home = own.visible_labels(meta);
        Ok(self.matchers()?.iter().filter_map(|set| match_external_labels(&home, set)).collect())
    }
}

/// The recorded deletions, for samples that were not in the bucket when they happened.
///
/// # Errors
/// The error of the object store, or a record that cannot be read.
pub async fn recorded_deletions(bucket: &Bucket) -> Result<Vec<HeadDeletion>, StorageError> {
    let mut all = Vec::new();
    for (path, _) in bucket.list(FOLDER).await? {
        let name = path.rsplit('/').next().and_then(|name| name.parse::<BlockId>().ok());
        let at = name.map_or(i64::MAX, |id| i64::try_from(id.timestamp_ms()).unwrap_or(i64::MAX));
        let Some(deletion) = objects::read_json::<SeriesDeletion>(bucket, &path).await? else { continue };
        let ((mint, maxt), at) = (deletion.range, deletion.requested_ms.unwrap_or(at));
        // The limit on timestamps is for a WAL without arrival times.
        all.push(HeadDeletion { sets: deletion.matchers()?, mint, maxt: maxt.min(at), arrived_until_ms: at });
    }
    Ok(all)
}

/// Reads the tombstones of a block.
///
/// # Errors
/// When the object store does not respond, or the file is corrupted.
pub async fn read_tombstones(bucket: &Bucket, id: BlockId) -> Result<Tombstones, StorageError> {
    let Some(bytes) = objects::read(bucket, &format!("{id}/{TOMBSTONES}")).await? else {
        return Ok(Tombstones::default());
    };
    Tombstones::decode(&bytes).map_err(|e| StorageError::context(format!("block {id}"), e))
}

/// Writes the tombstones of a block, if there are any. The caller must hold the deletion lease.
///
/// # Errors
/// The error of the object store.
pub(super) async fn write_tombstones(
    bucket: &Bucket,
    id: BlockId,
    tombstones: &Tombstones,
) -> Result<(), StorageError> {
    if tombstones.is_empty() {
        return Ok(());
    }
    Ok(bucket.put(&format!("{id}/{TOMBSTONES}"), tombstones.encode()).await?)
}

/// Deletes series from the blocks of the bucket that are in its scope. Returns the number of affected series, counted per block: a
/// series in three blocks counts as three.
///
/// # Errors
/// The error of the object store, or the blocks that cannot be read. It is safe to repeat the deletion.
pub async fn delete_series(
    bucket: &Bucket,
    block_pool: &BlockPool,
    leases: &Arc<LeaseManager>,
    deletion: &SeriesDeletion,
) -> Result<u64, StorageError> {
    let guard = acquire_deletion_lease(leases).await?;
    let mut pass = DeletionPass::default();
    // The first record is for the recovery of WALs, should this process stop. A merge that sees it may still read
    // the old tombstones of its sources, so a second one follows when they are written.
    for _ in 0..2 {
        let name =
            BlockId::from_parts(leases.clock.now_ms().max(0) as u64, u128::from(leases.clock.mono_ns()));
        objects::write_json(bucket, &format!("{FOLDER}/{name}"), deletion).await?;
        pass.delete_in_new_blocks(bucket, block_pool, deletion).await?;
        if pass.touched == 0 {
            break;
        }
    }
    guard.release().await;
    if pass.refused.is_empty() { Ok(pass.touched) } else { Err(pass.refused.join("; ").into()) }
}

/// How far a deletion has come through the bucket.
#[derive(Default)]
struct DeletionPass {
    done: BTreeSet<BlockId>,
    touched: u64,
    refused: Vec<String>,
}

impl DeletionPass {
    /// Repeats until no new block appears. A process that publishes a block later finds the record.
    async fn delete_in_new_blocks(
        &mut self,
        bucket: &Bucket,
        block_pool: &BlockPool,
        deletion: &SeriesDeletion,
    ) -> Result<(), StorageError> {
        loop {
            let listed = bucket.list_blocks().await?;
            let fresh: Vec<BlockId> = listed.into_iter().filter(|id| self.done.insert(*id)).collect();
            if fresh.is_empty() {
                return Ok(());
            }
            for id in fresh {
                match delete_in(bucket, block_pool, id, deletion).await {
                    Ok(series) => self.touched += series,
                    Err(why) => self.refused.push(format!("block {id}: {why}")),
                }
            }
        }
    }
}

/// Waits until no other deletion is running and takes the deletion lease.
pub(super) async fn acquire_deletion_lease(leases: &Arc<LeaseManager>) -> Result<LeaseGuard, StorageError> {
    let mut watch = LeaseWatcher::default();
    loop {
        let terms = leases.list_terms().await?.remove(GROUP).unwrap_or_default();
        let seen = leases.read_state(GROUP, &terms).await?;
        if let Some(term) = watch.update(leases.clock.mono_ns(), seen, 0)
            && let Some(guard) = leases.try_acquire(GROUP, term, "series deletion").await?
        {
            return Ok(guard);
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// Number of series that a deletion would affect, counted per block.
///
/// # Errors
/// The error of the object store, or of the first block that cannot be read.
pub async fn count_matching_series(
    bucket: &Bucket,
    block_pool: &BlockPool,
    deletion: &SeriesDeletion,
) -> Result<u64, StorageError> {
    let mut touched = 0;
    for id in bucket.list_blocks().await? {
        touched += match_block(bucket, block_pool, id, deletion)
            .await
            .map_err(|e| StorageError::context(format!("block {id}"), e))?
            .0;
    }
    Ok(touched)
}

async fn delete_in(
    bucket: &Bucket,
    block_pool: &BlockPool,
    id: BlockId,
    deletion: &SeriesDeletion,
) -> Result<u64, StorageError> {
    let (touched, tombstones) = match_block(bucket, block_pool, id, deletion).await?;
    if touched > 0 {
        write_tombstones(bucket, id, &tombstones).await?;
        block_pool.reload_tombstones(id).await?;
    }
    Ok(touched)
}

/// Number of series that a deletion affects in a block, and the resulting tombstones.
async fn match_block(
    bucket: &Bucket,
    block_pool: &BlockPool,
    id: BlockId,
    deletion: &SeriesDeletion,
) -> Result<(u64, Tombstones), StorageError> {
    let nothing = (0, Tombstones::default());
    // Without a `meta.json`, the block is being uploaded or deleted.
    let Some(json) = objects::read(bucket, &format!("{id}/{META}")).await? else { return Ok(nothing) };
    let meta = BlockMeta::parse(&json).map_err(StorageError::other)?;
    let inside = deletion.inside(&meta)?;
    if inside.is_empty() || !meta.overlaps(deletion.range.0, deletion.range.1) {
        return Ok(nothing);
    }
    let mut block = block_pool.get(id).await?;
    for set in deletion.matchers()? {
        let request = PrefetchRequest {
            matchers: set.into(),
            label_mode: ExternalLabelMode::WithoutClusterLabels,
            depth: PrefetchDepth::Series,
            keep: None,
            picked_max: u64::MAX,
            series_max: u64::MAX,
            bytes_max: u64::MAX,
        };
        let fetched = block_pool.prefetch(&block, &request, deletion.range).await;
        (block, _) = fetched?;
    }
    let (mut tombstones, range) = (read_tombstones(bucket, id).await?, deletion.range);
    let work = move || {
        let touched = add_deletions(block.block(), &mut tombstones, &inside, range)?;
        Ok::<_, StorageError>((touched, tombstones))
    };
    tokio::task::spawn_blocking(work).await?
}
