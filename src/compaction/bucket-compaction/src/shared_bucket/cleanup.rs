//! Deletes what interrupted processes left in the bucket: uploads without a `meta.json`, incomplete
//! deletions, and old coordination records.
//!
//! An upload counts as abandoned when nothing was written to it for `age_ms`, by the clock of the object
//! store. First its commit record is created as "aborted", then its files are deleted. A process that returns
//! to the upload then finds that the block can never become valid (`koios_compact::coordination::cleanup`).
//! Retention of the records: commit records 30 days, `released_deletions` 7 days, leases 7 days after their last
//! heartbeat.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use futures::{StreamExt, stream};
use koios_compact::coordination::block_objects::{self, BlockObjects};
use koios_compact::coordination::cleanup::{self, PartialBlockAction};
use koios_compact::coordination::decision::{self, BlockDecision};
use koios_compact::coordination::lease;
use koios_model::BlockId;
use koios_node_storage::StorageError;
use koios_objstore::block_transfer::{META, delete_block, remove_remains};
use koios_store::block_import::publish::{list_block_objects, read_decision};
use koios_store::installations::{BlockOwner, BlockOwners};

use super::leases::LeaseManager;
use super::publish::complete_publish;
use super::released_deletions;
use crate::REQUESTS_AT_ONCE;

const DAY_MS: i64 = 86_400_000;
/// How long an upload may make no progress, milliseconds: 48 hours, as in Thanos.
pub const PARTIAL_UPLOAD_AGE_MS: i64 = 2 * DAY_MS;
const KEYS_MS: i64 = 30 * DAY_MS;
const CHAINS_MS: i64 = 7 * DAY_MS;
/// Versions up to 0.2.0 keep claims and checkpoints of merges here. They are of no use once the upload is abandoned.
const MERGE_STATE_FOLDERS: [&str; 2] = ["_koios/plan/", "_koios/resume/"];

/// Runs the cleanup. `leases` names this node in its records, and `dir` is a temporary directory. `owners` says
/// which blocks are those of other installations. Returns the number of blocks whose remains were deleted.
///
/// # Errors
/// The error of the object store. Finished deletions are kept.
pub async fn remove_partial_uploads(
    leases: &Arc<LeaseManager>,
    dir: &Path,
    age_ms: i64,
    owners: Option<&BlockOwners>,
) -> Result<usize, StorageError> {
    let bucket = &leases.bucket;
    // Lists the commit records before the files. A block that already has a commit record and still lacks
    // files is incomplete for good.
    let keys = bucket.list(decision::FOLDER).await?;
    let keys: BTreeSet<BlockId> = keys.iter().filter_map(|(path, _)| decision::block_of(path)).collect();
    let objects = bucket.objects("").await?;
    let now_ms = objects.iter().map(|o| o.2).max().unwrap_or(0);
    let own: Vec<(String, i64)> = objects
        .iter()
        .filter(|o| o.0.starts_with(koios_objstore::bucket::KOIOS_FOLDER))
        .map(|o| (o.0.clone(), o.2))
        .collect();
    let blocks = block_objects::group_by_block(objects);
    let (mut removed, mut outcome) = (0, Ok(()));
    // An upload does not say whose it is, so the settings of one installation must not cut off that of another.
    let is_shared = owners.is_some_and(BlockOwners::has_others);
    let age_ms = if is_shared { age_ms.max(PARTIAL_UPLOAD_AGE_MS) } else { age_ms };
    for (id, lying) in &blocks {
        let described = lying.has(META) && lying.check_files(None).data;
        if !described && now_ms.saturating_sub(lying.newest_ms) > age_ms {
            match remove_partial_block(leases, dir, *id, lying, keys.contains(id), owners).await {
                Err(why) if why.is_of_one_object() => outcome = outcome.and(Err(why)),
                is_removed => removed += usize::from(is_removed?),
            }
        }
    }
    if bucket.local_root().is_some() {
        // A process stopped while it wrote the first file, or after it had deleted the last one.
        for id in bucket.list_blocks().await?.into_iter().filter(|id| !blocks.contains_key(id)) {
            remove_remains(bucket, id, now_ms.saturating_sub(age_ms));
        }
    }
    let mut deletions = stream::iter(expired_keys(&own, &blocks, now_ms))
        .map(|path| async move { bucket.delete(&path).await })
        .buffer_unordered(REQUESTS_AT_ONCE);
    while let Some(deleted) = deletions.next().await {
        match deleted {
            Err(why) if why.is_denied() => outcome = outcome.and(Err(why.into())),
            deleted => deleted?,
        }
    }
    outcome.map(|()| removed)
}

/// Deletes the remains of a block, or finishes its upload. Returns whether they were deleted.
async fn remove_partial_block(
    leases: &Arc<LeaseManager>,
    dir: &Path,
    id: BlockId,
    lying: &BlockObjects,
    has_key: bool,
    owners: Option<&BlockOwners>,
) -> Result<bool, StorageError> {
    let bucket = &leases.bucket;
    let mut decision = if has_key { read_decision(bucket, id).await? } else { None };
    let mut lying = lying.clone();
    loop {
        let meta = decision.as_ref().and_then(BlockDecision::meta);
        if owners.zip(meta.as_ref()).is_some_and(|(owners, meta)| owners.of(meta) == BlockOwner::Other) {
            return Ok(false);
        }
        match cleanup::partial_block_action(
            lying.check_files(meta.as_ref()),
            decision.as_ref().map(BlockDecision::verdict),
        ) {
            PartialBlockAction::Keep => return Ok(false),
            PartialBlockAction::Abort => {
                let abort = BlockDecision::Abort { by: leases.owner.clone() };
                bucket.try_create(&decision::key(id), abort.to_json()).await?;
                // Another process may have been first. The record in the bucket and its current files count.
                decision = read_decision(bucket, id).await?;
                lying = list_block_objects(bucket, id).await?;
            }
            PartialBlockAction::Finish => {
                if let Some(meta) = meta
                    && complete_publish(leases, &dir.join(id.to_string()), &meta).await?
                {
                    tracing::info!(block = %id, "finished an interrupted upload by writing its meta.json");
                }
                return Ok(false);
            }
            PartialBlockAction::Remove => {
                tracing::info!(block = %id, "deleted the rest of an aborted upload or deletion");
                delete_block(bucket, id).await?;
                return Ok(true);
            }
        }
    }
}

/// Commit records and leases that are no longer needed. `own` are the objects of Koios with the times
/// of their last changes.
fn expired_keys(own: &[(String, i64)], blocks: &BTreeMap<BlockId, BlockObjects>, now_ms: i64) -> Vec<String> {
    let mut chains: BTreeMap<&str, (i64, Vec<&str>)> = BTreeMap::new();
    let mut gone = Vec::new();
    for (path, modified_ms) in own {
        let age_ms = now_ms.saturating_sub(*modified_ms);
        if let Some(id) = decision::block_of(path) {
            if age_ms > KEYS_MS && !blocks.contains_key(&id) {
                gone.push(path.clone());
            }
        } else if MERGE_STATE_FOLDERS.iter().any(|f| path.starts_with(f)) && age_ms > PARTIAL_UPLOAD_AGE_MS
            || [released_deletions::FOLDER, released_deletions::DUE_FOLDER]
                .iter()
                .any(|f| path.starts_with(f))
                && age_ms > CHAINS_MS
        {
            gone.push(path.clone());
        } else if let Some(rest) = path.strip_prefix(lease::FOLDER).and_then(|p| p.strip_prefix('/')) {
            let chain =
                chains.entry(rest.split('/').next().unwrap_or(rest)).or_insert((i64::MIN, Vec::new()));
            chain.0 = chain.0.max(*modified_ms);
            chain.1.push(path);
        }
    }
    let dead = chains.values().filter(|(last_ms, _)| now_ms.saturating_sub(*last_ms) > CHAINS_MS);
    gone.extend(dead.flat_map(|(_, paths)| paths.iter().map(|p| (*p).to_owned())));
    gone
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::series_deletion::{SeriesDeletion, read_tombstones};
    use koios_block::BlockMetaExtras;
    use koios_block::meta::ThanosMeta;
    use koios_model::{Labels, Matcher};
    use koios_store::OwnBlocks;

    fn id(n: u64) -> BlockId {
        BlockId::from_parts(n, 7)
    }

    #[tokio::test]
    async fn what_nobody_finished_goes_and_what_was_decided_is_finished() {
        let dir = tempfile::tempdir().unwrap();
        let leases = LeaseManager::on_directory(dir.path(), "me", 9000).await;
        let (bucket, side) = (&leases.bucket, tempfile::tempdir().unwrap());
        let put = async |n: u64, file: &str| {
            bucket.put(&format!("{}/{file}", id(n)), file.as_bytes().to_vec()).await.unwrap();
        };
        let meta = |n: u64| {
            format!(
                r#"{{"ulid":"{}","minTime":0,"maxTime":1,"version":1,"thanos":{{"labels":{{"a":"b"}},
                    "files":[{{"rel_path":"index","size_bytes":5}}]}}}}"#,
                id(n)
            )
        };
        for n in [1, 2, 3, 4] {
            put(n, "index").await;
        }
        put(3, META).await;
        // An incomplete deletion: the mark is deleted last.
        put(4, "deletion-mark.json").await;
        let commit = BlockDecision::Commit {
            meta: meta(2),
            plan: String::new(),
            group: String::new(),
            term: 1,
            by: "n".into(),
        };
        bucket.create_if_absent(&decision::key(id(2)), commit.to_json()).await.unwrap();
        std::fs::create_dir_all(dir.path().join(id(5).to_string()).join("chunks")).unwrap();
        let interrupted = [1, 6].map(|n| dir.path().join(id(n).to_string()));
        for block in &interrupted {
            std::fs::create_dir_all(block.join("chunks")).unwrap();
            std::fs::write(block.join("chunks/000001#1"), "half").unwrap();
        }
        assert_eq!(
            remove_partial_uploads(&leases, side.path(), 60_000, None).await.unwrap(),
            0,
            "all too young"
        );
        assert!(!dir.path().join(id(5).to_string()).exists(), "an empty directory");
        assert!(interrupted.iter().all(|block| block.join("chunks/000001#1").exists()), "they may go on");
        // Everything was written within this second, so with a negative age all of it is old enough.
        assert_eq!(remove_partial_uploads(&leases, side.path(), -60_000, None).await.unwrap(), 2);
        assert!(!interrupted.iter().any(|block| block.exists()));
        let mut left: Vec<String> = bucket.list("").await.unwrap().into_iter().map(|o| o.0).collect();
        left.sort();
        let blocks: Vec<&String> = left.iter().filter(|p| !p.starts_with("_koios")).collect();
        let want = [(2, "index"), (2, META), (3, "index"), (3, META)].map(|(n, f)| format!("{}/{f}", id(n)));
        assert_eq!(blocks, want.iter().collect::<Vec<_>>());
        assert_eq!(
            read_decision(bucket, id(1)).await.unwrap(),
            Some(BlockDecision::Abort { by: "me".into() })
        );
    }

    /// One of two outputs that version 0.2.0 has committed without a `meta.json` has an unreadable index. It stays hidden and does
    /// not stop the cleanup.
    #[tokio::test]
    async fn what_is_finished_late_lacks_what_was_deleted_since() {
        let (dir, side) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let leases = LeaseManager::on_directory(dir.path(), "me", 9000).await;
        let bucket = &leases.bucket;
        for n in [1, 2] {
            let extras = BlockMetaExtras { thanos: Some(ThanosMeta::default()), ..Default::default() };
            let mut writer = koios_block::BlockWriter::create(side.path(), id(n)).unwrap();
            let mut samples = koios_model::SampleColumns::default();
            (0..900).step_by(100).for_each(|t| samples.push(t, t as f64));
            for name in ["goes", "stays"] {
                let labels = Labels::from_pairs([("__name__", name)]);
                writer.add_series(&labels, &koios_chunk::encode_xor(&samples, 120)).unwrap();
            }
            let meta = writer.finish(0, 900, extras).unwrap();
            let id = meta.ulid;
            let from = side.path().join(id.to_string());
            if n == 1 {
                let bytes = std::fs::metadata(from.join("index")).unwrap().len();
                std::fs::write(from.join("index"), vec![0; bytes as usize]).unwrap();
            }
            koios_objstore::block_transfer::upload_data(bucket, &from, id).await.unwrap();
            bucket.put(&format!("_koios/due/{id}"), "[]").await.unwrap();
            koios_store::block_import::publish::commit_block(bucket, &meta, &Default::default())
                .await
                .unwrap();
        }
        let deletion = SeriesDeletion::new(
            &[vec![Matcher::equal("__name__", "goes")]],
            (0, 400),
            &OwnBlocks::none(Labels::default()),
        );
        koios_node_storage::objects::write_json(bucket, &format!("_koios/deletion/{}", id(3)), &deletion)
            .await
            .unwrap();
        assert_eq!(remove_partial_uploads(&leases, side.path(), -60_000, None).await.unwrap(), 0);
        let gone = async |n| read_tombstones(bucket, id(n)).await.unwrap().len();
        let described = async |n| list_block_objects(bucket, id(n)).await.unwrap().has(META);
        assert_eq!((gone(1).await, described(1).await), (0, false));
        assert_eq!((gone(2).await, described(2).await), (1, true));
        assert_eq!(released_deletions::list_due(bucket).await.unwrap(), [id(1)]);
    }

    #[test]
    fn what_compactors_said_is_kept_for_a_while() {
        let (a, b) = (BlockId::from_parts(1, 0), BlockId::from_parts(2, 0));
        let own = [
            (decision::key(a), 0),
            (decision::key(b), 0),
            ("_koios/plan/old".to_owned(), 38 * DAY_MS),
            ("_koios/plan/new".to_owned(), 39 * DAY_MS),
            (format!("_koios/resume/{a}/standing"), 32 * DAY_MS),
            (format!("_koios/resume/{b}/standing"), 39 * DAY_MS),
            (lease::key("g", 1), 0),
            (lease::key("g", 2), 39 * DAY_MS),
            (lease::key("h", 1), 0),
            (lease::heartbeat_key("h", 1), 32 * DAY_MS),
            ("_koios/bucket-id".to_owned(), 0),
        ];
        let gone = expired_keys(&own, &[(a, BlockObjects::default())].into(), 40 * DAY_MS + 1);
        let dead = [lease::key("h", 1), lease::heartbeat_key("h", 1)];
        assert_eq!(
            gone[..3],
            [decision::key(b), "_koios/plan/old".to_owned(), format!("_koios/resume/{a}/standing")]
        );
        assert_eq!(gone[3..], dead);
    }
}
