//! Makes blocks of the archived WALs in a copy of a bucket, for `koios restore`. The copy does not change.

use std::path::{Path, PathBuf};

use koios_deletion::deletions::missed_by_wal;
use koios_model::{Labels, SystemClock};
use koios_node_storage::StorageError;
use koios_node_storage::wal_blocks::WalBlocks;
use koios_objstore::Bucket;
use koios_store::OwnBlocks;
use koios_tsdb::ShardOptions;

use crate::decisions::list_archived_objects;
use crate::make_blocks::restore_files;

/// Writes the blocks below `scratch`. Returns their directories, and a sentence for each part that could not be read.
///
/// # Errors
/// When the copy cannot be read, or the blocks cannot be written.
pub async fn write_blocks(
    bucket: &Bucket,
    scratch: &Path,
) -> Result<(Vec<PathBuf>, Vec<String>), StorageError> {
    let (mut dirs, mut missing) = (Vec::new(), Vec::new());
    for (number, (log, objects)) in list_archived_objects(bucket).await?.into_iter().enumerate() {
        let files = scratch.join("wal");
        let (wal, bad_object) = restore_files(bucket, &log, &objects.numbers, files.clone()).await?;
        let external = Labels::from_pairs(&wal.external);
        let blocks = WalBlocks {
            storage: None,
            clock: SystemClock::shared(),
            shards: wal.shards,
            options: ShardOptions::new(files, 0),
            scratch: scratch.join(number.to_string()),
            deletions: missed_by_wal(bucket, &OwnBlocks::none(external.clone())).await?,
            attempt: log.folder(),
            external,
        };
        let (written, bad_file) = tokio::task::spawn_blocking(move || blocks.write()).await??;
        dirs.extend(written.into_iter().map(|(dir, _)| dir));
        let unread = bad_object.or(wal.has_gap.then(|| "objects are missing".to_owned())).or(bad_file);
        missing.extend(
            unread.map(|why| format!("a part of the WAL archive of {} cannot be read: {why}", log.node)),
        );
    }
    Ok((dirs, missing))
}
