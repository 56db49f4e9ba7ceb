//! Applies to a received block the deletions that it has missed on its way, before any query can read it.

use std::path::Path;

use koios_block::Block;
use koios_bucket_compaction::SeriesDeletion;
use koios_compact::delete_from_block;

use crate::error::CopyError;
use crate::protocol::{CopyEnd, file_sizes};
use crate::receiver::CopyReceiver;

impl CopyReceiver {
    /// Adds tombstones to the received files. Returns what `end` has to expect of them afterwards.
    ///
    /// # Errors
    /// When the files cannot be read or written. They are removed then, and the sender begins again.
    pub async fn apply_deletions(
        &self,
        end: CopyEnd,
        deletions: Vec<SeriesDeletion>,
    ) -> Result<CopyEnd, CopyError> {
        let dir = self.dir(end.block);
        // Without all files the block is here already, or `end` refuses it.
        if deletions.is_empty() || !file_sizes(&dir).is_ok_and(|files| files == end.files) {
            return Ok(end);
        }
        let work = move || {
            let applied = deletions.iter().try_for_each(|deletion| apply(&dir, deletion));
            applied.and_then(|()| file_sizes(&dir)).inspect_err(|_| drop(std::fs::remove_dir_all(&dir)))
        };
        Ok(CopyEnd { block: end.block, files: self.storage.pool.run(work).await?? })
    }
}

fn apply(dir: &Path, deletion: &SeriesDeletion) -> Result<(), CopyError> {
    let block = Block::open(dir)?;
    let sets = deletion.inside(block.meta()).map_err(CopyError::storage)?;
    let (mint, maxt) = deletion.range;
    delete_from_block(&block, &sets, mint, maxt).map(drop).map_err(CopyError::storage)
}
