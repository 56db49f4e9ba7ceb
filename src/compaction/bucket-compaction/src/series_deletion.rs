//! Deletes series from a bucket, the node's own or a shared one: each block gets a tombstone file, as in the data
//! directory of Prometheus. Queries respect it at once, and the next compaction applies it.
//!
//! One deletion runs at a time, under a lease in a shared bucket. A merge that has read its sources before must not make
//! the samples visible again. So a merge looks at their tombstones after it has committed its output, and drops that if
//! they have changed (`shared_backend`). A deletion looks for committed outputs after it has written its tombstones. One
//! of the two sees the other. Blocks that cannot be read are skipped and named in the error.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt, stream};
use koios_block::{Block, BlockMeta, Tombstones};
use koios_compact::coordination::decision::BlockDecision;
use koios_compact::coordination::lease::LeaseWatcher;
use koios_compact::{DeletionScope, add_deletions};
use koios_model::matcher::MatchType;
use koios_model::{BlockId, Labels, Matcher};
use koios_node_storage::removed_blocks::RemovedBlocks;
use koios_node_storage::{DataError, StorageError};
use koios_objstore::Bucket;
use koios_objstore::block_transfer::{META, fetch_file};
use koios_store::block_import::publish::{list_block_objects, read_decision};
use koios_store::block_visibility::TOMBSTONES;
use koios_store::installations::BlockOwner;
use koios_store::served_block::{ExternalLabelMode, match_external_labels};
use koios_store::write_marks::is_given_up;
use koios_store::{BlockPool, CatalogueView, OwnBlocks, PrefetchDepth, PrefetchRequest};
use koios_tsdb::HeadDeletion;
use serde::{Deserialize, Serialize};

use crate::REQUESTS_AT_ONCE;
use crate::shared_bucket::leases::LeaseManager;

/// Lease that allows one deletion at a time.
const GROUP: &str = "deletions";
const PAUSE: Duration = Duration::from_millis(100);
/// Blocks that get their tombstones at a time. Each waits for several syncs or requests, and holds its matching series.
const BLOCKS_AT_ONCE: usize = 8;

/// A deletion of series.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SeriesDeletion {
    /// A series must match all matchers of at least one set. Each matcher is operator, name, value.
    sets: Vec<Vec<(String, String, String)>>,
    /// External labels of the cluster, which are not stored in the series.
    own: Vec<(String, String)>,
    /// Identity of the cluster, which says whose own data a block has (`OwnBlocks`). Stored records and those
    /// of tools may lack it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    cluster: Option<String>,
    /// First and last deleted timestamp, milliseconds.
    pub range: (i64, i64),
    /// When it was requested, milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub requested_ms: Option<i64>,
    /// The blocks to delete from; `None` for all.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scope: Option<DeletionScope>,
    /// Set if it can be undone.
    #[serde(skip)]
    pub undo: Option<DeletionUndo>,
}

/// How the blocks of a deletion are kept.
#[derive(Clone, Debug)]
pub struct DeletionUndo {
    /// The id of the deletion.
    pub change: String,
    /// Gets each block before its tombstones.
    pub removed: Arc<RemovedBlocks>,
    /// The blocks in use. Those that others replace are not kept.
    pub view: Arc<CatalogueView>,
}

impl SeriesDeletion {
    /// A deletion of the series that match all matchers of at least one set, in `range` (both ends included).
    /// The matchers apply to series as queries see them in the cluster with the blocks `own`.
    pub fn new(sets: &[Vec<Matcher>], range: (i64, i64), own: &OwnBlocks) -> Self {
        let one = |m: &Matcher| (m.kind.as_str().to_owned(), m.name.clone(), m.value.clone());
        let sets = sets.iter().map(|set| set.iter().map(one).collect()).collect();
        let labels = own.labels().iter().map(|(n, v)| (n.to_owned(), v.to_owned())).collect();
        Self { sets, own: labels, cluster: own.cluster(), range, requested_ms: None, scope: None, undo: None }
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

    /// The same deletion for a WAL that has missed it.
    pub fn in_head(&self) -> Result<HeadDeletion, StorageError> {
        let ((mint, maxt), at) = (self.range, self.requested_ms.unwrap_or(i64::MAX));
        // The limit on timestamps is for a WAL without arrival times.
        Ok(HeadDeletion { sets: self.matchers()?, mint, maxt: maxt.min(at), arrived_until_ms: at })
    }

    /// The matchers for the series in a block. Sets that cannot match because of its external labels are left
    /// out.
    pub fn inside(&self, meta: &BlockMeta) -> Result<Vec<Vec<Matcher>>, StorageError> {
        let is_in_scope = self.scope.as_ref().is_none_or(|scope| scope.contains(meta));
        if !is_in_scope || !meta.overlaps(self.range.0, self.range.1) {
            return Ok(Vec::new());
        }
        let labels = Labels::from_pairs(self.own.iter().map(|(n, v)| (n.as_str(), v.as_str())));
        let own = match self.cluster.clone() {
            Some(cluster) => OwnBlocks::of_cluster(labels, Arc::new(move || cluster.clone())),
            None => OwnBlocks::none(labels),
        };
        let home = own.visible_labels(meta);
        Ok(self
            .matchers()?
            .iter()
            .filter_map(|set| match_external_labels(&home, set))
            .map(Vec::from)
            .collect())
    }
}

/// Reads the tombstones of a block.
///
/// # Errors
/// When the object store does not respond, or the file is corrupted.
pub async fn read_tombstones(bucket: &Bucket, id: BlockId) -> Result<Tombstones, StorageError> {
    let Some(bytes) = bucket.find(&format!("{id}/{TOMBSTONES}")).await? else {
        return Ok(Tombstones::default());
    };
    Tombstones::decode(&bytes).map_err(|e| StorageError::context(format!("block {id}"), e))
}

/// Deletes series from the blocks that are in the scope of a deletion. No other deletion may run in the bucket. `dir` is
/// a temporary directory. Returns the number of affected series, counted per block.
///
/// # Errors
/// The error of the object store, or the blocks that cannot be read. It is safe to repeat the deletion.
pub(crate) async fn delete_in_blocks(
    bucket: &Bucket,
    block_pool: &BlockPool,
    dir: &Path,
    deletion: &SeriesDeletion,
) -> Result<u64, StorageError> {
    let (mut done, mut refused, mut touched) = (BTreeSet::new(), Vec::new(), 0);
    // One listing is not trusted: that of a directory leaves out an entry that the disk fails to describe.
    let mut is_repeated = false;
    loop {
        let before = touched;
        let delete = |id| async move { (id, delete_in(bucket, block_pool, dir, id, deletion).await) };
        let affected = list_affected(bucket, block_pool, deletion, &mut done).await?;
        let mut results = stream::iter(affected).map(delete).buffer_unordered(BLOCKS_AT_ONCE);
        while let Some((id, result)) = results.next().await {
            match result {
                Ok(None) => continue,
                Ok(Some(series)) => touched += series,
                Err(why) => refused.push(format!("block {id}: {why}")),
            }
            done.insert(id);
        }
        // Only a listing after the last tombstone has all outputs that were made without it.
        if touched == before && is_repeated {
            return if refused.is_empty() { Ok(touched) } else { Err(refused.join("; ").into()) };
        }
        is_repeated = true;
    }
}

/// Waits until no other deletion is running, and does `work` under the deletion lease.
pub(crate) async fn with_deletion_lease<T>(
    leases: &Arc<LeaseManager>,
    work: impl Future<Output = Result<T, StorageError>>,
) -> Result<T, StorageError> {
    let mut watch = LeaseWatcher::default();
    loop {
        let terms = leases.list_terms().await?.remove(GROUP).unwrap_or_default();
        let seen = leases.read_state(GROUP, &terms).await?;
        if let Some(term) = watch.update(leases.clock.mono_ns(), seen, 0)
            && let Some(guard) = leases.try_acquire(GROUP, term, "series deletion").await?
        {
            let result = work.await;
            guard.release().await;
            return result;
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
    for id in list_affected(bucket, block_pool, deletion, &mut BTreeSet::new()).await? {
        let count = async {
            let Some(meta) = read_meta(bucket, id).await? else { return Ok(0) };
            Ok::<_, StorageError>(match_block(bucket, block_pool, &meta, deletion).await?.0)
        };
        touched += count.await.map_err(|e| StorageError::context(format!("block {id}"), e))?;
    }
    Ok(touched)
}

/// Lists the blocks that are not `done`. Those whose `meta.json` shows that the deletion leaves them alone become `done` instead.
async fn list_affected(
    bucket: &Bucket,
    block_pool: &BlockPool,
    deletion: &SeriesDeletion,
    done: &mut BTreeSet<BlockId>,
) -> Result<Vec<BlockId>, StorageError> {
    let mut ids = bucket.list_blocks().await?;
    ids.retain(|id| !done.contains(id));
    let mut metas = stream::iter(ids.clone()).map(|id| read_meta(bucket, id)).buffered(REQUESTS_AT_ONCE);
    for id in &ids {
        if let Some(Ok(Some(meta))) = metas.next().await
            && deletion.inside(&meta).is_ok_and(|inside| {
                inside.is_empty() || block_pool.own_blocks().owner(&meta) == BlockOwner::Other
            })
        {
            done.insert(*id);
        }
    }
    ids.retain(|id| !done.contains(id));
    Ok(ids)
}

async fn read_meta(bucket: &Bucket, id: BlockId) -> Result<Option<BlockMeta>, StorageError> {
    let json = bucket.find(&format!("{id}/{META}")).await?;
    let meta = json.map(|json| BlockMeta::parse(&json)).transpose();
    Ok(meta.map_err(|e| DataError::Corrupted(format!("{META}: {e}")))?)
}

/// Returns the number of affected series; `None` for a block that is being uploaded or deleted.
async fn delete_in(
    bucket: &Bucket,
    block_pool: &BlockPool,
    dir: &Path,
    id: BlockId,
    deletion: &SeriesDeletion,
) -> Result<Option<u64>, StorageError> {
    let is_named = deletion.scope.as_ref().is_none_or(|scope| scope.0.contains(&id.to_string()));
    let meta = match read_meta(bucket, id).await {
        Ok(Some(meta)) => meta,
        Ok(None) => return delete_in_output(bucket, block_pool, dir, id, deletion).await,
        Err(why) if why.is_bad_data() && !is_named => return Ok(Some(0)),
        Err(why) if why.is_of_one_object() && is_given_up(bucket, id).await => return Ok(Some(0)),
        Err(why) => return Err(why),
    };
    let (touched, tombstones) = match_block(bucket, block_pool, &meta, deletion).await?;
    if touched > 0 {
        if let Some(undo) = deletion.undo.as_ref().filter(|undo| !undo.view.is_superseded(id)) {
            undo.removed.keep(&undo.change, id).await?;
        }
        bucket.put(&format!("{id}/{TOMBSTONES}"), tombstones.encode()).await?;
        block_pool.reload_tombstones(id).await?;
    }
    Ok(Some(touched))
}

/// As `delete_in`, for the output of a compaction that is committed and has no `meta.json` yet.
async fn delete_in_output(
    bucket: &Bucket,
    block_pool: &BlockPool,
    dir: &Path,
    id: BlockId,
    deletion: &SeriesDeletion,
) -> Result<Option<u64>, StorageError> {
    let is_output = |d: &BlockDecision| matches!(d, BlockDecision::Commit { group, .. } if !group.is_empty());
    let Some(meta) = read_decision(bucket, id).await?.filter(is_output).and_then(|d| d.meta()) else {
        return Ok(None);
    };
    if deletion.inside(&meta)?.is_empty()
        || block_pool.own_blocks().owner(&meta) == BlockOwner::Other
        || !list_block_objects(bucket, id).await?.check_files(Some(&meta)).complete
    {
        return Ok(Some(0));
    }
    match delete_by_index(bucket, &dir.join(id.to_string()), &meta, vec![deletion.clone()]).await {
        // No query can read it either.
        Err(why) if why.is_bad_data() => Ok(Some(0)),
        touched => touched.map(Some),
    }
}

/// Deletes from a block that the block pool may not know, with a copy of its index in the temporary directory `dir`.
pub(crate) async fn delete_by_index(
    bucket: &Bucket,
    dir: &Path,
    meta: &BlockMeta,
    deletions: Vec<SeriesDeletion>,
) -> Result<u64, StorageError> {
    let (id, copy, meta) = (meta.ulid, dir.to_owned(), meta.clone());
    let matched = async {
        let mut tombstones = read_tombstones(bucket, id).await?;
        fetch_file(bucket, &format!("{id}/index"), &dir.join("index")).await?;
        let work = move || {
            std::fs::create_dir_all(copy.join("chunks")).map_err(StorageError::file(&copy))?;
            meta.write(&copy)?;
            let (block, mut touched) = (Block::open(&copy)?, 0);
            for deletion in deletions {
                touched += add_deletions(&block, &mut tombstones, &deletion.inside(&meta)?, deletion.range)?;
            }
            Ok::<_, StorageError>((touched, tombstones))
        };
        tokio::task::spawn_blocking(work).await?
    };
    let matched = matched.await;
    let _ = tokio::fs::remove_dir_all(dir).await;
    let (touched, tombstones) = matched?;
    if touched > 0 {
        bucket.put(&format!("{id}/{TOMBSTONES}"), tombstones.encode()).await?;
    }
    Ok(touched)
}

/// Number of series that a deletion affects in a block, and the resulting tombstones.
async fn match_block(
    bucket: &Bucket,
    block_pool: &BlockPool,
    meta: &BlockMeta,
    deletion: &SeriesDeletion,
) -> Result<(u64, Tombstones), StorageError> {
    let (id, inside) = (meta.ulid, deletion.inside(meta)?);
    if inside.is_empty() || block_pool.own_blocks().owner(meta) == BlockOwner::Other {
        return Ok((0, Tombstones::default()));
    }
    let mut block = block_pool.get(id).await?;
    for set in &inside {
        let request = PrefetchRequest {
            matchers: set[..].into(),
            label_mode: ExternalLabelMode::WithoutClusterLabels,
            depth: PrefetchDepth::Series,
            only: None,
            series_limit: usize::MAX,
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
