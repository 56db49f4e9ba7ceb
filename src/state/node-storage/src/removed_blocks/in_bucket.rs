//! The kept blocks of a shared bucket, in `_koios/removed/`, where they outlast every node.
//!
//! Of a block of that bucket only the tombstones are kept, until the gate of removals is about to delete its other files.
//! Any other block waits on the disk of its node until it is uploaded. Its `meta.json` is written last, and deleted first.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use koios_block::{BlockMeta, Tombstones};
use koios_model::BlockId;
use koios_objstore::Bucket;
use koios_objstore::block_transfer::{META, block_files, fetch_block, fetch_file, upload_range};
use koios_runtime::disk::{blocking, remove_dir};
use koios_store::block_visibility::TOMBSTONES;

use super::{KeptBlock, KeptBlocks, KeptForm, LOST, RemovedBlocks};
use crate::StorageError;

const FOLDER: &str = "_koios/removed";
/// The temporary directory beside the kept blocks of the disk.
const SCRATCH: &str = "copying";

fn key(kept: &KeptBlock) -> String {
    format!("{FOLDER}/{}", kept.name())
}

/// A folder whose upload has not ended counts as lost.
async fn list(bucket: &Bucket) -> Result<KeptBlocks, StorageError> {
    let mut all = KeptBlocks::new();
    for (path, _) in bucket.list(FOLDER).await? {
        let Some((name, file)) = path[FOLDER.len()..].trim_start_matches('/').split_once('/') else {
            continue;
        };
        let Some(kept) = KeptBlock::of_name(name) else { continue };
        let form = all.entry(kept).or_insert(KeptForm::Lost);
        if file.ends_with(META) {
            *form = KeptForm::Block;
        } else if file == TOMBSTONES && *form == KeptForm::Lost {
            *form = KeptForm::Tombstones;
        }
    }
    if all.values().any(|form| *form == KeptForm::Tombstones) {
        // Another compactor does not know that they are needed.
        let blocks = BTreeSet::from_iter(bucket.list_blocks().await?);
        for (_, form) in all.iter_mut().filter(|(kept, _)| !blocks.contains(&kept.id)) {
            if *form == KeptForm::Tombstones {
                *form = KeptForm::Lost;
            }
        }
    }
    Ok(all)
}

/// Writes a kept block as it was to a new directory below `parent`.
pub(super) async fn fetch(bucket: &Bucket, kept: &KeptBlock, parent: &Path) -> Result<PathBuf, StorageError> {
    let own = format!("{}/{}", key(kept), kept.id);
    if bucket.find(&format!("{own}/{META}")).await?.is_none() {
        let tombstones = Tombstones::decode(&bucket.get(&format!("{}/{TOMBSTONES}", key(kept))).await?)?;
        let dir = fetch_block(bucket, parent, kept.id).await?;
        blocking(|| tombstones.write(&dir))?;
        return Ok(dir);
    }
    let dir = parent.join(kept.id.to_string());
    for (path, _) in bucket.list(&own).await? {
        fetch_file(bucket, &path, &dir.join(path[own.len()..].trim_start_matches('/'))).await?;
    }
    Ok(dir)
}

impl RemovedBlocks {
    /// Lists those of the shared bucket, which other nodes add to and erase.
    ///
    /// # Errors
    /// Those of the bucket.
    pub async fn refresh(&self) -> Result<(), StorageError> {
        if !self.is_own_bucket {
            let _lock = self.bucket_work.lock().await;
            *self.in_bucket.lock() = list(&self.bucket).await?;
        }
        Ok(())
    }

    /// Copies the files of a block of the shared bucket that an undo may need, so that the block can be deleted.
    ///
    /// # Errors
    /// Those of the bucket and of the disk.
    pub async fn copy_before_deletion(&self, id: BlockId) -> Result<(), StorageError> {
        self.refresh().await?;
        let needs = |(kept, form): &(KeptBlock, KeptForm)| kept.id == id && *form == KeptForm::Tombstones;
        if !self.all().into_iter().any(|entry| needs(&entry)) {
            return Ok(());
        }
        self.upload().await?;
        let _lock = self.bucket_work.lock().await;
        let scratch = self.dir.join(SCRATCH);
        for (kept, _) in self.all().into_iter().filter(needs) {
            let copied = async {
                fetch(&self.bucket, &kept, &scratch).await?;
                self.upload_folder(&scratch, &kept, KeptForm::Block).await
            };
            let copied = copied.await;
            remove_dir(&scratch);
            copied?;
            self.in_bucket.lock().insert(kept, KeptForm::Block);
        }
        Ok(())
    }

    pub(super) async fn keep_tombstones(&self, kept: KeptBlock) -> Result<(), StorageError> {
        let present = self.bucket.find(&format!("{}/{TOMBSTONES}", kept.id)).await?;
        let tombstones = present.unwrap_or_else(|| Tombstones::default().encode().into());
        self.bucket.put(&format!("{}/{TOMBSTONES}", key(&kept)), tombstones).await?;
        self.in_bucket.lock().insert(kept, KeptForm::Tombstones);
        Ok(())
    }

    /// Moves the kept blocks from the disk to a shared bucket.
    ///
    /// # Errors
    /// Those of the bucket and of the disk.
    pub async fn upload(&self) -> Result<(), StorageError> {
        if self.is_own_bucket {
            return Ok(());
        }
        let _lock = self.bucket_work.lock().await;
        let mut outcome = Ok(());
        for (kept, form) in self.on_disk() {
            outcome = self.upload_folder(&self.folder(&kept), &kept, form).await;
            if outcome.is_err() {
                break;
            }
            self.in_bucket.lock().insert(kept.clone(), form);
            self.erase_on_disk(|other| *other == kept);
        }
        self.copy_failure.set(outcome.as_ref().err().map(ToString::to_string));
        outcome
    }

    async fn upload_folder(&self, dir: &Path, kept: &KeptBlock, form: KeptForm) -> Result<(), StorageError> {
        let inner = PathBuf::from(kept.id.to_string());
        let mut files = match form {
            KeptForm::Lost => return Ok(self.bucket.put(&format!("{}/{LOST}", key(kept)), "").await?),
            KeptForm::Tombstones => vec![PathBuf::from(TOMBSTONES)],
            KeptForm::Block => Vec::from_iter(
                blocking(|| block_files(&dir.join(&inner)))?.iter().map(|file| inner.join(file)),
            ),
        };
        files.sort_by_key(|file| file.ends_with(META));
        for file in files {
            let path = dir.join(&file);
            let source = std::fs::File::open(&path).map_err(StorageError::file(&path))?;
            let size = source.metadata().map_err(StorageError::file(&path))?.len();
            upload_range(&self.bucket, source, 0..size, &format!("{}/{}", key(kept), file.display())).await?;
        }
        Ok(())
    }

    pub(super) async fn erase_in_bucket(
        &self,
        is_erased: &impl Fn(&KeptBlock) -> bool,
    ) -> Result<(), StorageError> {
        let erased = Vec::from_iter(self.in_bucket.lock().keys().filter(|kept| is_erased(kept)).cloned());
        for kept in erased {
            let mut objects = self.bucket.list(&key(&kept)).await?;
            objects.sort_by_key(|(path, _)| !path.ends_with(META));
            for (path, _) in objects {
                self.bucket.delete(&path).await?;
            }
            // A directory keeps its empty folders.
            self.bucket.local_root().iter().for_each(|root| remove_dir(root.join(key(&kept))));
            self.in_bucket.lock().remove(&kept);
        }
        Ok(())
    }

    /// Takes the kept blocks of a bucket that the node has used before, one at a time, if they are `is_own`.
    ///
    /// # Errors
    /// Those of both buckets and of the disk. It is safe to repeat the call.
    pub async fn take_from(
        &self,
        former: &Bucket,
        scratch: &Path,
        is_own: impl Fn(&BlockMeta) -> bool,
    ) -> Result<(), StorageError> {
        for (kept, form) in list(former).await? {
            self.refresh().await?;
            if self.has(&kept) {
                continue;
            }
            if form == KeptForm::Lost {
                self.note_lost(kept);
                continue;
            }
            remove_dir(scratch);
            let dir = fetch(former, &kept, scratch).await?;
            if is_own(&BlockMeta::read(&dir)?) {
                let name = kept.id.to_string();
                let take = |folder: &Path| {
                    std::fs::rename(&dir, folder.join(name)).map(|()| true).map_err(StorageError::file(&dir))
                };
                blocking(|| self.keep_as(kept, take))?;
                self.upload().await?;
            }
        }
        remove_dir(scratch);
        Ok(())
    }
}
