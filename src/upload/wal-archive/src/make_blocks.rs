//! Makes blocks of an archived WAL.
//!
//! The files are restored in a temporary directory and replayed. Its blocks (`wal_blocks`) are each
//! uploaded with a new id. If two nodes do this, the commit record decides whose blocks are valid. Then their
//! `meta.json` is written and the archived objects are deleted.
//!
//! Invariant: only an archive that was read completely gets a commit record and is deleted. A failure of this machine or
//! of the store ends the attempt. Of an archive with bad data the readable part is published, and an
//! `IncompleteRecovery` says which time is missing.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::atomic::Ordering::Relaxed;

use futures::future::join_all;
use futures::{StreamExt, stream};
use koios_block::BlockMeta;
use koios_deletion::deletions::missed_by_wal;
use koios_model::{BlockId, Labels};
use koios_node_storage::wal_blocks::WalBlocks;
use koios_node_storage::{StorageError, objects};
use koios_objstore::{Bucket, block_transfer};
use koios_placement::wal_recovery::{RecoveryCommit, WalId};
use koios_store::block_import::publish::{
    BlockOrigin, PublishOutcome, commit_block, discard_upload, write_meta,
};
use koios_store::disk_room::FileSystemRoom;
use koios_tsdb::HeadDeletion;
use tokio::task::spawn_blocking;

use crate::decisions::{self, ArchivedObjects, IncompleteRecovery, RecoveredBlocks};
use crate::recovery::WalRecovery;
use crate::restore::{ArchiveRestorer, RestoredWal};

/// An object counts as bad after so many reads: the first may have been damaged on its way.
const READS: usize = 2;
/// Each tenant has a block, and an archive has many objects of a few megabytes at most.
const REQUESTS_AT_ONCE: usize = 8;
/// Attempts that an `IncompleteRecovery` remembers. More than one, because nodes may differ in their version.
const ATTEMPTS_MAX: usize = 8;
/// Object stores round the time of a write down to this, milliseconds.
const STORE_TIME_STEP_MS: i64 = 1000;

/// A block on disk: its directory, its id, its `meta.json`.
type CutBlock = (PathBuf, BlockId, String);

/// What came of an archived WAL.
pub enum RecoveryOutcome {
    /// Visible blocks have all its samples, so its objects can be deleted.
    Whole {
        /// See `RecoveredBlocks::settled`.
        settled: Option<i64>,
        /// Whether samples may have been pushed after the last object.
        may_lack_pushes: bool,
        /// Numbers of the objects.
        numbers: Vec<u64>,
        /// How many blocks were written.
        blocks: usize,
    },
    /// A part of it cannot be read.
    Incomplete(IncompleteRecovery),
    /// The blocks of another node count.
    ByAnother,
}

/// Runs requests whose order does not matter. After a failure those that have begun are finished, and no others begin.
async fn side_by_side<T, E>(requests: Vec<impl Future<Output = Result<T, E>>>) -> Result<(), E> {
    let mut requests = requests.into_iter();
    while requests.len() > 0 {
        let batch = join_all(requests.by_ref().take(REQUESTS_AT_ONCE));
        batch.await.into_iter().try_for_each(|result| result.map(drop))?;
    }
    Ok(())
}

/// Restores the files in `dir`. The second value names the first object that cannot be used.
pub(crate) async fn restore_files(
    bucket: &Bucket,
    log: &WalId,
    numbers: &[u64],
    dir: PathBuf,
) -> Result<(RestoredWal, Option<String>), StorageError> {
    let mut bad_object = None;
    let mut restorer = spawn_blocking(move || ArchiveRestorer::new(&dir)).await??;
    let keys = Vec::from_iter(numbers.iter().map(|number| log.segment_key(*number)));
    let mut ahead =
        stream::iter(Vec::from_iter(keys.iter().map(|key| bucket.get(key)))).buffered(REQUESTS_AT_ONCE);
    for key in &keys {
        let mut first = ahead.next().await;
        for read in 1..=READS {
            // An object that is listed and not found is an error too: the next attempt has a new listing.
            let object = if let Some(object) = first.take() { object? } else { bucket.get(key).await? };
            let restored;
            (restored, restorer) =
                spawn_blocking(move || (restorer.restore_object(&object), restorer)).await?;
            match restored {
                Ok(()) => break,
                Err(StorageError::Data(_)) if read < READS => {}
                Err(StorageError::Data(why)) => drop(bad_object.get_or_insert(format!("{key}: {why}"))),
                Err(failure) => return Err(failure),
            }
        }
    }
    Ok((spawn_blocking(move || restorer.finish()).await??, bad_object))
}

impl WalRecovery {
    /// Temporary directory for restored files. Its content may be deleted at any time.
    fn scratch(&self) -> PathBuf {
        self.storage.dir.join("adopting")
    }

    /// Refuses a recovery that would fill the disk on which this node's own WAL is, or would hang on it.
    pub(crate) fn check_room(&self, objects: &ArchivedObjects) -> Result<(), StorageError> {
        let dir = &self.storage.dir;
        if self.storage.disk_hangs.load(std::sync::atomic::Ordering::Relaxed) {
            return Err(format!("the disk of {} hangs", dir.display()).into());
        }
        // The restored files, and the blocks, which are compressed.
        let needed = objects.bytes.saturating_add(objects.bytes / 2);
        let spare = FileSystemRoom::of(dir).map_err(StorageError::file(dir))?.spare_bytes();
        if needed <= spare {
            return Ok(());
        }
        Err(format!("it needs {needed} bytes, and the disk of {} has room for {spare}", dir.display()).into())
    }

    /// Turns the archived objects into blocks, unless another node has done so.
    pub async fn recover(&self, log: &WalId) -> Result<RecoveryOutcome, StorageError> {
        let result = self.make_blocks(log).await;
        let _ = tokio::fs::remove_dir_all(self.scratch()).await;
        result
    }

    async fn make_blocks(&self, log: &WalId) -> Result<RecoveryOutcome, StorageError> {
        let bucket = &self.storage.bucket;
        // Also those that a node behind a partition has written since the decision, because all are deleted.
        let objects = decisions::list_wal_objects(bucket, log).await?;
        let (wal, bad_object) = restore_files(bucket, log, &objects.numbers, self.scratch()).await?;
        // The dead node did not hear of the last ones.
        let deletions = missed_by_wal(bucket, self.storage.own_blocks()).await?;
        let times = |all: &[HeadDeletion]| BTreeSet::from_iter(all.iter().map(|d| d.arrived_until_ms));
        let applied = times(&deletions);
        let (made, bad_file) = self.cut_blocks(log, &wal, deletions).await?;
        let unread = bad_object.or(wal.has_gap.then(|| "objects are missing".to_owned())).or(bad_file);
        if decisions::read_recovered_blocks(bucket, log).await?.is_some() {
            // Another node was faster, and may have deleted objects meanwhile.
            return Ok(RecoveryOutcome::ByAnother);
        }
        // An object that the first listing lacked would be deleted unread.
        if decisions::list_wal_objects(bucket, log).await?.numbers != objects.numbers {
            return Err("its objects have changed meanwhile".into());
        }
        side_by_side(made.iter().map(|(dir, id, _)| block_transfer::upload_data(bucket, dir, *id)).collect())
            .await?;
        // A deletion on this node has either been written to the bucket, or it waits and finds the blocks.
        let _no_deletion = self.storage.cutting.lock().await;
        if !times(&missed_by_wal(bucket, self.storage.own_blocks()).await?).is_subset(&applied) {
            return Err("series were deleted meanwhile".into());
        }
        side_by_side(made.iter().map(|block| self.commit(block)).collect()).await?;
        let blocks = made.iter().map(|(_, id, meta)| (id.to_string(), meta.clone())).collect();
        let mine = RecoveredBlocks::new(blocks, &self.storage.node, wal.settled);
        if let Some(cause) = unread {
            self.publish(&mine).await?;
            self.stats.blocks.fetch_add(made.len() as u64, Relaxed);
            let missing =
                (wal.oldest.unwrap_or(i64::MIN), objects.written_ms.saturating_add(STORE_TIME_STEP_MS));
            return self
                .record_incomplete(log, &objects, missing, cause)
                .await
                .map(RecoveryOutcome::Incomplete);
        }
        if decisions::commit_recovered_blocks(bucket, log, &mine).await? != mine {
            // Blocks without a `meta.json` are never visible.
            side_by_side(made.iter().map(|(_, id, _)| discard_upload(bucket, *id)).collect()).await?;
            return Ok(RecoveryOutcome::ByAnother);
        }
        self.publish(&mine).await?;
        Ok(RecoveryOutcome::Whole {
            settled: wal.settled,
            may_lack_pushes: !wal.is_idle,
            numbers: objects.numbers,
            blocks: made.len(),
        })
    }

    /// Writes the blocks. The second value names the first part of a file whose samples could not be read.
    async fn cut_blocks(
        &self,
        log: &WalId,
        wal: &RestoredWal,
        deletions: Vec<HeadDeletion>,
    ) -> Result<(Vec<CutBlock>, Option<String>), StorageError> {
        let external = Labels::from_pairs(wal.external.iter().map(|(n, v)| (n.as_str(), v.as_str())));
        let (storage, now_ns) = (self.storage.clone(), self.storage.clock.mono_ns());
        let wal = WalBlocks {
            attempt: format!("{}\n{}\n{}\n{now_ns}", log.folder(), storage.node, self.generation),
            clock: storage.clock.clone(),
            storage: Some(storage),
            shards: wal.shards.clone(),
            options: self.shard.clone(),
            scratch: self.scratch().join("cut"),
            external,
            deletions,
        };
        let (blocks, bad_file) = self.storage.pool.run(move || wal.write()).await??;
        let with_json = |(dir, meta): (PathBuf, BlockMeta)| {
            (dir, meta.ulid, String::from_utf8_lossy(&meta.to_json()).into_owned())
        };
        Ok((blocks.into_iter().map(with_json).collect(), bad_file))
    }

    /// From here on no node treats the upload as abandoned, however long the rest takes.
    async fn commit(&self, (_, id, meta): &CutBlock) -> Result<(), StorageError> {
        let described = BlockMeta::parse(meta.as_bytes()).map_err(StorageError::other)?;
        let origin = BlockOrigin::of_node(&self.storage.node);
        if commit_block(&self.storage.bucket, &described, &origin).await? != PublishOutcome::Published {
            return Err(format!("another node aborted the upload of block {id}; will upload it again").into());
        }
        Ok(())
    }

    async fn record_incomplete(
        &self,
        log: &WalId,
        listed: &ArchivedObjects,
        missing: (i64, i64),
        cause: String,
    ) -> Result<IncompleteRecovery, StorageError> {
        let (bucket, key) = (&self.storage.bucket, IncompleteRecovery::key(log));
        let earlier = objects::read_json::<IncompleteRecovery>(bucket, &key).await?;
        // An object that is put back gets a new time, but has no newer samples.
        let missing = (missing.0, earlier.as_ref().map_or(missing.1, |record| record.missing.1));
        let mut attempts = earlier.unwrap_or_default().attempts;
        attempts.insert(0, listed.attempt());
        attempts.truncate(ATTEMPTS_MAX);
        let record = IncompleteRecovery { missing, cause, attempts, tried_ms: self.storage.clock.now_ms() };
        objects::write_json(bucket, &key, &record).await?;
        self.stats.failures.fetch_add(1, Relaxed);
        tracing::error!(
            wal = log.folder(),
            err = record.cause,
            "a part of an archived WAL cannot be read. The rest is recovered, and the archive is kept"
        );
        Ok(record)
    }

    /// Writes the missing `meta.json` files of blocks whose files are all there, and waits until this node sees them.
    pub(crate) async fn publish(&self, committed: &RecoveredBlocks) -> Result<(), StorageError> {
        let blocks = committed.all().filter_map(|c: &RecoveryCommit| Some((c.block_id()?, &c.meta)));
        let writes = blocks.map(|(id, meta)| self.publish_block(id, meta)).collect();
        side_by_side(writes).await?;
        self.storage.catalogue.refresh().await.map(drop)
    }

    async fn publish_block(&self, id: BlockId, meta: &str) -> Result<(), StorageError> {
        if !self.storage.view().contains_samples_of(id) {
            write_meta(&self.storage.bucket, id, meta.as_bytes()).await?;
        }
        Ok(())
    }

    pub(crate) async fn remove_archive(&self, log: &WalId, numbers: &[u64]) -> Result<(), StorageError> {
        let keys = Vec::from_iter(numbers.iter().map(|number| log.segment_key(*number)));
        side_by_side(keys.iter().map(|key| self.storage.bucket.delete(key)).collect()).await?;
        Ok(())
    }
}
