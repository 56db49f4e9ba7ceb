//! Notices at the start that the storage directory is an earlier copy of itself: an archive of this node has bytes that
//! its WAL lacks.
//!
//! Such an archive is left behind and recovered into blocks, and the node begins a new one. Objects that the state file does not
//! list prove nothing by themselves, because a crash leaves those too.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::ErrorKind;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use koios_block::crc32c;
use koios_node_storage::StorageError;
use koios_placement::archived_wals::writer;
use koios_placement::wal_recovery::WalId;

use crate::archive_object::ArchivePart;
use crate::archive_state::ArchiveState;
use crate::decisions::{self, ArchivedObjects};
use crate::file_key::WalFileKey;
use crate::recovery::WalRecovery;

impl WalRecovery {
    /// Returns the numbers of the WALs that are left behind, now or by an earlier process. `archives` is a listing of the bucket.
    pub(crate) async fn compare_with_disk(
        &self,
        archives: &BTreeMap<WalId, ArchivedObjects>,
    ) -> Result<Vec<u64>, StorageError> {
        let (dir, view) = (self.storage.head_dir(), (self.view)());
        let saved = ArchiveState::load(&dir).unwrap_or_default();
        let own = || {
            archives.iter().filter(|(log, _)| log.node == self.storage.node && writer(&view, log).is_some())
        };
        let mut next = ArchiveState::new(self.generation);
        for (log, objects) in own().filter(|(log, _)| log.log >= saved.log) {
            let first_unlisted = if log.log == saved.log { saved.next } else { 0 };
            let unlisted = &objects.numbers[objects.numbers.partition_point(|n| *n < first_unlisted)..];
            if !self.has_objects(log, unlisted).await? {
                next.left_behind.push(log.log);
            }
        }
        if next.left_behind.is_empty() {
            return Ok(saved.left_behind);
        }
        tracing::warn!("the WAL archive has samples that the storage directory lacks; recovering them");
        next.left_behind.extend(own().map(|(log, _)| log.log).filter(|log| saved.left_behind.contains(log)));
        next.save(&dir)?;
        Ok(next.left_behind)
    }

    /// Whether the WAL has what these objects have. The newest one with parts stands for all.
    async fn has_objects(&self, log: &WalId, numbers: &[u64]) -> Result<bool, StorageError> {
        for number in numbers.iter().rev() {
            let parts = match decisions::read_index(&self.storage.bucket, log, *number).await {
                Err(why) if why.is_of_one_object() => return Ok(false),
                index => index?.parts,
            };
            if !parts.is_empty() {
                let dir = self.storage.head_dir();
                return tokio::task::spawn_blocking(move || {
                    parts.iter().try_fold(true, |all, part| Ok(all && has_part(&dir, part)?))
                })
                .await?;
            }
        }
        Ok(true)
    }
}

fn has_part(head_dir: &Path, part: &ArchivePart) -> Result<bool, StorageError> {
    let path = part.file.kind().in_shard(&WalFileKey::shard_dir(head_dir, part.file.shard), part.file.number);
    let mut bytes = vec![0; part.bytes as usize];
    match File::open(&path).and_then(|file| file.read_exact_at(&mut bytes, part.offset)) {
        Ok(()) => Ok(crc32c(&bytes) == part.crc),
        Err(e) if matches!(e.kind(), ErrorKind::NotFound | ErrorKind::UnexpectedEof) => Ok(false),
        Err(source) => Err(StorageError::File { path, source }),
    }
}
