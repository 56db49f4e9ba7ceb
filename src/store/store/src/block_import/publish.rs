//! Publishes a block in a bucket that other processes clean up too: first the files, then the commit record,
//! then `meta.json`.
//!
//! The commit record (`koios_compact::coordination::decision`) makes the block valid. A process that treats
//! an upload as abandoned creates the same object with the content "aborted" before it deletes a file, so
//! exactly one of the two wins. After the commit record exists, any process may write `meta.json`. Invariant:
//! no `meta.json` is written for a block with missing files.

use std::path::Path;

use koios_block::BlockMeta;
use koios_compact::coordination::block_objects::{self, BlockObjects};
use koios_compact::coordination::decision::{self, BlockDecision};
use koios_model::{BlockId, failpoint};
use koios_objstore::block_transfer::{self, META};
use koios_objstore::{Bucket, ObjstoreError};

use crate::error::StoreError;

/// Deletes the files of an upload that this process gives up. A block that was published meanwhile stays.
///
/// # Errors
/// Those of the object store.
pub async fn discard_upload(bucket: &Bucket, id: BlockId) -> Result<(), ObjstoreError> {
    if bucket.find(&format!("{id}/{META}")).await?.is_none() {
        block_transfer::delete_block(bucket, id).await?;
    }
    Ok(())
}

/// Which node wrote a block, and under which lease. For users.
#[derive(Clone, Debug, Default)]
pub struct BlockOrigin {
    /// The group it belongs to.
    pub group: String,
    /// Number of the lease; 0 without one.
    pub term: u64,
    /// Name of the node.
    pub by: String,
}

impl BlockOrigin {
    /// The origin of a block that no compaction step wrote.
    pub fn of_node(name: &str) -> Self {
        Self { by: name.to_owned(), ..Self::default() }
    }
}

/// Result of publishing a block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PublishOutcome {
    /// The block is valid.
    Published,
    /// The id already has a different commit record. The block needs a new id.
    IdTaken,
}

/// Uploads the files in `dir` and makes the block valid. Also returns the number of bytes uploaded.
///
/// # Errors
/// The error of the file system or the object store. It is safe to repeat the call.
pub async fn publish(
    bucket: &Bucket,
    dir: &Path,
    meta: &BlockMeta,
    origin: &BlockOrigin,
) -> Result<(PublishOutcome, u64), StoreError> {
    let bytes = block_transfer::upload_data(bucket, dir, meta.ulid).await?;
    failpoint::crash_point("compaction uploaded");
    let outcome = commit_block(bucket, meta, origin).await?;
    if outcome == PublishOutcome::Published {
        write_meta(bucket, meta.ulid, &meta.to_json()).await?;
        failpoint::crash_point("compaction described");
    }
    Ok((outcome, bytes))
}

/// Writes the commit record of a block whose files are uploaded.
///
/// # Errors
/// The error of the object store. It is then unknown whether the record was written.
pub async fn commit_block(
    bucket: &Bucket,
    meta: &BlockMeta,
    origin: &BlockOrigin,
) -> Result<PublishOutcome, StoreError> {
    let text = String::from_utf8_lossy(&meta.to_json()).into_owned();
    let BlockOrigin { group, term, by } = origin.clone();
    let mine = BlockDecision::Commit { meta: text.clone(), plan: String::new(), group, term, by };
    let is_published = bucket.try_create(&decision::key(meta.ulid), mine.to_json()).await?
        || matches!(read_decision(bucket, meta.ulid).await?, Some(BlockDecision::Commit { meta, .. }) if meta == text);
    failpoint::crash_point("compaction decided");
    Ok(if is_published { PublishOutcome::Published } else { PublishOutcome::IdTaken })
}

/// Reads the commit record of a block.
///
/// # Errors
/// When the object store does not respond, or the record is invalid.
pub async fn read_decision(bucket: &Bucket, id: BlockId) -> Result<Option<BlockDecision>, StoreError> {
    let Some(json) = bucket.find(&decision::key(id)).await? else { return Ok(None) };
    BlockDecision::parse(&json).map(Some).map_err(|e| StoreError::Upload { id, detail: e.to_string() })
}

/// Writes the `meta.json` of a committed block, unless it exists.
///
/// # Errors
/// When files of the block are missing, when it is marked for deletion, or when the object store does not
/// respond.
pub async fn write_meta(bucket: &Bucket, id: BlockId, json: &[u8]) -> Result<(), StoreError> {
    let meta = BlockMeta::parse(json).map_err(|e| StoreError::Upload { id, detail: e.to_string() })?;
    let files = list_block_objects(bucket, id).await?.check_files(Some(&meta));
    if files.meta {
        return Ok(());
    }
    if !files.can_write_meta() {
        let detail = "it is incomplete after its upload, and will be deleted as a partial upload".to_owned();
        return Err(StoreError::Upload { id, detail });
    }
    bucket.try_create(&format!("{id}/{META}"), json.to_vec()).await?;
    Ok(())
}

/// Lists the current objects of one block.
///
/// # Errors
/// The error of the object store.
pub async fn list_block_objects(bucket: &Bucket, id: BlockId) -> Result<BlockObjects, StoreError> {
    let objects = bucket.objects(&id.to_string()).await?;
    Ok(block_objects::group_by_block(objects).remove(&id).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;
    use koios_objstore::BucketConfig;

    fn written(dir: &Path, n: u64) -> BlockMeta {
        let id = BlockId::from_parts(n, 0);
        std::fs::create_dir_all(dir.join("chunks")).unwrap();
        std::fs::write(dir.join("chunks/000001"), b"chunks").unwrap();
        std::fs::write(dir.join("index"), b"index").unwrap();
        let text = format!(
            r#"{{"ulid":"{id}","minTime":0,"maxTime":1,"version":1,"thanos":{{"labels":{{"a":"b"}},"files":[
                {{"rel_path":"chunks/000001","size_bytes":6}},{{"rel_path":"index","size_bytes":5}}]}}}}"#
        );
        BlockMeta::parse(text.as_bytes()).unwrap()
    }

    #[tokio::test]
    async fn a_block_counts_unless_somebody_took_its_upload_for_abandoned() {
        let dir = tempfile::tempdir().unwrap();
        let config = BucketConfig::directory(dir.path().join("bucket"));
        let bucket = Bucket::open(&config, BlockId::from_parts(9, 9)).await.unwrap();
        let from = dir.path().join("block");
        let (one, two) = (written(&from, 1), written(&from, 2));
        for _ in 0..2 {
            let done = publish(&bucket, &from, &one, &BlockOrigin::default()).await.unwrap();
            assert_eq!(done, (PublishOutcome::Published, 11), "again is the same");
        }
        let abort = BlockDecision::Abort { by: "m".into() }.to_json();
        bucket.create_if_absent(&decision::key(two.ulid), abort).await.unwrap();
        assert_eq!(
            publish(&bucket, &from, &two, &BlockOrigin::default()).await.unwrap().0,
            PublishOutcome::IdTaken
        );
        assert!(!list_block_objects(&bucket, two.ulid).await.unwrap().has(META));
        let mut other = one.clone();
        other.max_time = 7;
        assert_eq!(
            commit_block(&bucket, &other, &BlockOrigin::default()).await.unwrap(),
            PublishOutcome::IdTaken
        );
    }

    #[tokio::test]
    async fn what_is_short_of_files_gets_no_description() {
        let dir = tempfile::tempdir().unwrap();
        let config = BucketConfig::directory(dir.path().join("bucket"));
        let bucket = Bucket::open(&config, BlockId::from_parts(9, 9)).await.unwrap();
        let from = dir.path().join("block");
        let meta = written(&from, 1);
        std::fs::write(from.join("index"), b"ind").unwrap();
        let why = publish(&bucket, &from, &meta, &BlockOrigin::default()).await.unwrap_err().to_string();
        assert!(why.contains("is incomplete"), "{why}");
        assert!(!list_block_objects(&bucket, meta.ulid).await.unwrap().has(META));
    }
}
