//! A copy on the node's disk of the tombstones of each block that has any.
//!
//! A block without that file is valid, so its loss would show deleted series again. The file is put back from here
//! before the block is opened, and when a listing lacks it. Bound: one file for each block in the bucket.

use std::collections::BTreeSet;
use std::path::PathBuf;

use koios_block::Tombstones;
use koios_model::{BlockId, atomic_file};
use koios_objstore::block_transfer::META;
use koios_objstore::{Bucket, ObjstoreError};
use koios_runtime::disk::blocking;
use parking_lot::Mutex;

use crate::block_visibility::TOMBSTONES;
use crate::error::StoreError;

pub(super) struct TombstoneCopies {
    dir: PathBuf,
    blocks: Mutex<BTreeSet<BlockId>>,
}

impl TombstoneCopies {
    pub(super) fn open(dir: PathBuf) -> Self {
        let files = std::fs::read_dir(&dir).into_iter().flatten().flatten();
        let blocks = files.filter_map(|file| file.file_name().to_str()?.parse().ok()).collect();
        Self { dir, blocks: Mutex::new(blocks) }
    }

    pub(super) fn blocks(&self) -> Vec<BlockId> {
        self.blocks.lock().iter().copied().collect()
    }

    /// Takes the present file of a block. A damaged one does not replace the copy.
    pub(super) fn save(&self, id: BlockId, bytes: &[u8]) {
        let path = self.dir.join(id.to_string());
        match Tombstones::decode(bytes) {
            Ok(tombstones) if tombstones.is_empty() => self.retain(|block| block != id),
            Ok(_)
                if self.blocks.lock().contains(&id) && std::fs::read(&path).is_ok_and(|old| old == bytes) => {
            }
            Ok(_) => {
                let saved = blocking(|| {
                    std::fs::create_dir_all(&self.dir)?;
                    atomic_file::write(&path, bytes).map_err(|e| e.source)
                });
                self.blocks.lock().extend(saved.is_ok().then_some(id));
                koios_telemetry::log_state!(
                    saved.err(),
                    "could not keep a copy of the tombstones of a block"
                );
            }
            Err(_) => {}
        }
    }

    /// Puts the file of a block back if that has lost it.
    ///
    /// # Errors
    /// When the bucket fails, or the file stays lost. The block must not be read then.
    pub(super) async fn restore(&self, bucket: &Bucket, id: BlockId) -> Result<(), StoreError> {
        let key = format!("{id}/{TOMBSTONES}");
        if !self.blocks.lock().contains(&id) || bucket.find(&key).await?.is_some() {
            return Ok(());
        }
        // The block is being deleted.
        if bucket.find(&format!("{id}/{META}")).await?.is_none() {
            return Ok(());
        }
        let path = self.dir.join(id.to_string());
        let lost = |why: String| ObjstoreError::Store {
            op: "restore",
            path: key.clone(),
            detail: format!("the file is missing, and cannot be written again: {why}"),
            is_denied: false,
        };
        let bytes =
            blocking(|| std::fs::read(&path)).map_err(|e| lost(format!("{}: {e}", path.display())))?;
        bucket.try_create(&key, bytes).await.map_err(|e| lost(e.to_string()))?;
        tracing::warn!(block = %id, "the block had lost its tombstones, which were written again");
        Ok(())
    }

    pub(super) fn retain(&self, keep: impl Fn(BlockId) -> bool) {
        for id in Vec::from_iter(self.blocks.lock().extract_if(.., |id| !keep(*id))) {
            let _ = std::fs::remove_file(self.dir.join(id.to_string()));
        }
    }
}
