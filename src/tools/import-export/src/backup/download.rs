//! Takes a backup: copies the blocks that the destination lacks or has damaged, verifies each, and then writes the manifest.
//!
//! Compaction goes on meanwhile. If a listed block has gone, the blocks are listed again, and the backup is that list.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, OpenOptions};
use std::io::Write;
use std::path::{Path, PathBuf};

use futures::{StreamExt, TryStreamExt};
use koios_block::Tombstones;
use koios_model::format::counted;
use koios_model::timestamp::rfc3339;
use koios_model::{BlockId, SystemClock};
use koios_objstore::BucketConfig;
use koios_objstore::block_transfer::{META, block_files, upload_block};
use koios_store::block_import::backup_list::{BackupList, HeldBlock, PIECE_BYTES, is_block_file};
use koios_store::block_visibility::TOMBSTONES;

use super::cluster::Cluster;
use super::destination::{BlockCheck, Destination, Manifest, StoredFiles, is_stored};
use super::prune::Prune;
use super::read_back::{ReadBack, verify};
use crate::{Fault, Reporter, Result, TransferError};

/// Most lists of one backup. Each needs less time than the one before, so that fewer blocks go meanwhile.
const LISTS_MAX: usize = 6;
/// The node reads the next pieces of a file while one is written.
const PIECES_AT_ONCE: usize = 3;

/// What a backup is asked to do.
pub struct Backup {
    /// Where the backup goes.
    pub place: BucketConfig,
    /// Number of complete backups that stay there.
    pub keep: usize,
    /// Whether all blocks there are read back, and not only a share.
    pub verifies_all: bool,
    /// A directory with room for one block.
    pub scratch: PathBuf,
}

/// What a backup has done.
pub struct BackupSummary {
    /// What it has, and what it lacks.
    pub manifest: Manifest,
    /// Bytes that this run has copied.
    pub copied_bytes: u64,
    /// Bytes of earlier runs that it has read back.
    pub read_bytes: u64,
    /// Number of earlier backups that were deleted.
    pub pruned: usize,
    /// Sentences about earlier backups.
    pub notes: Vec<String>,
}

impl Backup {
    /// Takes the backup.
    ///
    /// # Errors
    /// See `TransferError`. The same call goes on where this one has stopped.
    pub async fn run(self, cluster: &impl Cluster, reporter: &dyn Reporter) -> Result<BackupSummary> {
        let (destination, scratch) = (&Destination::create(&self.place).await?, &*self.scratch);
        let earlier = destination.manifests().await?;
        let known = destination.read_back(&earlier, self.verifies_all, scratch, reporter).await?;
        let damaged = known.damaged.clone();
        let mut download = Download {
            cluster,
            destination,
            reporter,
            scratch,
            known,
            copied: BTreeMap::new(),
            copied_bytes: 0,
        };
        let manifest = download.all().await;
        cluster.end().await;
        let manifest = download.conclude(manifest?).await?;
        destination.publish(&manifest).await?;

        let Download { known, copied_bytes, .. } = download;
        let replaced = damaged.iter().filter(|(id, _)| !known.damaged.contains_key(*id));
        let mut notes = Vec::from_iter(
            replaced.map(|(id, why)| format!("block {id} was damaged, and is replaced: {why}")),
        );
        for mut old in earlier {
            let lacks = known.damaged.iter().filter(|(id, _)| old.blocks.contains_key(*id));
            let lacks =
                Vec::from_iter(lacks.map(|(id, why)| (id.clone(), format!("block {id} is damaged: {why}"))));
            if let Some((_, first)) = lacks.iter().find(|(_, text)| !old.missing.contains(text)) {
                notes.push(format!("backup {} is no longer complete, because {first}", rfc3339(old.time_ms)));
                old.missing.extend(lacks.into_iter().map(|(_, text)| text));
                destination.publish(&old).await?;
            }
        }
        let mut pruned = 0;
        if manifest.missing.is_empty() {
            reporter.begin("comparing old backups", None, 0);
            let (count, staying) = Prune { cluster, destination, scratch }.run(&manifest, self.keep).await?;
            pruned = count;
            notes.extend(staying);
        }
        Ok(BackupSummary { manifest, copied_bytes, read_bytes: known.bytes, pruned, notes })
    }
}

struct Download<'a, C> {
    cluster: &'a C,
    destination: &'a Destination,
    reporter: &'a dyn Reporter,
    scratch: &'a Path,
    known: ReadBack,
    /// The digest of the `meta.json` of each block that this run has copied.
    copied: BTreeMap<String, u64>,
    copied_bytes: u64,
}

/// Another node may have the block.
fn refused(block: &HeldBlock, why: impl std::fmt::Display) -> TransferError {
    TransferError::Server { url: format!("node {}", block.node), why: why.to_string(), fault: Fault::Refused }
}

/// Moves the synced files of a block into a directory that may have a damaged version of it.
fn move_block(from: &Path, to: &Path) -> Result {
    let mut files = block_files(from)?;
    files.sort_by_key(|file| file == Path::new(META));
    let sync = |dir: &Path| File::open(dir)?.sync_all();
    let rename = || {
        fs::create_dir_all(to.join("chunks"))?;
        for file in &files {
            if file == Path::new(META) {
                sync(&to.join("chunks"))?;
            }
            fs::rename(from.join(file), to.join(file))?;
        }
        to.ancestors().take(2).filter(|dir| dir.is_dir()).try_for_each(sync)
    };
    rename().map_err(TransferError::io(to.display()))
}

impl<C: Cluster> Download<'_, C> {
    async fn all(&mut self) -> Result<Manifest> {
        let mut lists = 0;
        let mut failed_before = BTreeSet::new();
        loop {
            let time_ms = SystemClock::shared().now_ms();
            self.reporter.begin("the nodes write their recent samples", None, 0);
            let BackupList { blocks, rules, external_labels, mut missing, cluster, changes } =
                self.cluster.list().await?;
            if cluster.is_none() {
                missing.push(
                    "the node does not say whether data is missing. Use the version of Koios that it has"
                        .to_owned(),
                );
            }
            let cluster = cluster.unwrap_or_default();
            let mut manifest = Manifest {
                time_ms,
                rules,
                external_labels,
                missing,
                cluster,
                changes,
                ..Manifest::default()
            };
            let failed = self.blocks(&blocks, &mut manifest).await?;
            lists += 1;
            if lists == LISTS_MAX || failed.keys().all(|id| failed_before.contains(id)) {
                manifest
                    .missing
                    .extend(failed.iter().map(|(id, why)| format!("block {id} was not copied: {why}")));
                return Ok(manifest);
            }
            self.reporter
                .note(&format!("{} could not be copied. Listing again", counted(failed.len(), "block")));
            failed_before.extend(failed.into_keys());
        }
    }

    /// Looks whether all blocks are there, which a backup beside this one may have removed, and records the checks.
    async fn conclude(&self, mut manifest: Manifest) -> Result<Manifest> {
        let stored = self.destination.files().await?;
        let is_gone = |id: &&String| stored.get(*id).is_none_or(|block| !block.sizes.contains_key(META));
        let gone = manifest.blocks.keys().filter(is_gone);
        manifest.missing.extend(gone.map(|id| format!("block {id} was removed from this place meanwhile")));
        manifest.checks.clone_from(&self.known.checks);
        for (id, meta_digest) in &self.copied {
            let changed_ms = stored.get(id).map_or(0, |block| block.changed_ms);
            let check = BlockCheck { time_ms: manifest.time_ms, changed_ms, meta_digest: *meta_digest };
            manifest.checks.insert(id.clone(), check);
        }
        // So the next run reads them again.
        for (_, check) in manifest.checks.iter_mut().filter(|(id, _)| self.known.damaged.contains_key(*id)) {
            check.changed_ms = 0;
        }
        Ok(manifest)
    }

    fn has(&self, block: &HeldBlock, stored: &StoredFiles) -> bool {
        is_stored(stored.get(&block.id), &block.files) && !self.known.damaged.contains_key(&block.id)
    }

    /// Adds the blocks to the manifest. Returns why some could not be copied.
    async fn blocks(
        &mut self,
        listed: &[HeldBlock],
        manifest: &mut Manifest,
    ) -> Result<BTreeMap<String, String>> {
        let stored = self.destination.files().await?;
        let new = listed.iter().filter(|block| !self.has(block, &stored));
        let sizes = BTreeMap::from_iter(new.map(|block| (&block.id, block.files.values().sum::<u64>())));
        self.reporter.begin(
            "copying",
            Some(self.copied_bytes + sizes.values().sum::<u64>()),
            self.copied_bytes,
        );
        let mut failed = BTreeMap::new();
        for block in listed {
            if manifest.blocks.contains_key(&block.id) {
                continue;
            }
            match self.block(block, &stored).await {
                Ok(tombstones) => {
                    manifest.blocks.insert(block.id.clone(), tombstones);
                    manifest.bytes += block.files.values().sum::<u64>();
                    failed.remove(&block.id);
                }
                // Another node may have it too.
                Err(why) if why.fault() == Fault::Refused => {
                    _ = failed.insert(block.id.clone(), why.to_string())
                }
                Err(why) => return Err(why),
            }
        }
        Ok(failed)
    }

    /// Returns the name of its tombstones.
    async fn block(&mut self, block: &HeldBlock, stored: &StoredFiles) -> Result<Option<String>> {
        if !self.has(block, stored) {
            self.copy(block).await?;
        }
        let size = block.files.get(TOMBSTONES).copied().unwrap_or(0);
        let mut bytes = Vec::new();
        if size <= Tombstones::default().encode().len() as u64 {
            return Ok(None);
        }
        while (bytes.len() as u64) < size {
            bytes.extend(piece(self.cluster, block, TOMBSTONES, bytes.len() as u64, size).await?);
        }
        let tombstones = Tombstones::decode(&bytes).map_err(|why| refused(block, why))?;
        self.destination.put_tombstones(&block.id, &tombstones).await.map(Some)
    }

    async fn copy(&mut self, block: &HeldBlock) -> Result {
        let id: BlockId = block.id.parse().map_err(|why| refused(block, why))?;
        let bucket = &self.destination.bucket;
        // In a directory, an interrupted block is continued. The bucket does not list this folder as a block.
        let temporary =
            tempfile::tempdir_in(self.scratch).map_err(TransferError::io(self.scratch.display()))?;
        let parent =
            bucket.local_root().map_or(temporary.path().to_owned(), |root| root.join("_koios/partial"));
        let dir = parent.join(&block.id);
        let others =
            fs::read_dir(&parent).into_iter().flatten().flatten().filter(|entry| entry.path() != dir);
        others.for_each(|entry| _ = fs::remove_dir_all(entry.path()));
        fs::create_dir_all(dir.join("chunks")).map_err(TransferError::io(dir.display()))?;
        let mut files = Vec::new();
        for (file, size) in block.files.iter().filter(|(file, _)| is_block_file(file) && *file != TOMBSTONES)
        {
            files.push(self.file(block, file, *size, &dir.join(file)).await?);
        }
        let store = async {
            let digest =
                verify(&dir).map_err(|why| refused(block, format!("it has sent a damaged block: {why}")))?;
            match bucket.local_block_dir(id) {
                None => _ = upload_block(bucket, &dir, id).await?,
                Some(target) => {
                    files.iter().try_for_each(File::sync_all).map_err(TransferError::io(dir.display()))?;
                    move_block(&dir, &target)?;
                }
            }
            Ok::<_, TransferError>(digest)
        };
        let digest = store.await;
        let _ = fs::remove_dir_all(&dir);
        self.copied.insert(block.id.clone(), digest?);
        self.known.damaged.remove(&block.id);
        Ok(())
    }

    async fn file(&mut self, block: &HeldBlock, file: &str, size: u64, path: &Path) -> Result<File> {
        let failed = || TransferError::io(path.display());
        let mut output = OpenOptions::new().create(true).append(true).open(path).map_err(failed())?;
        let offsets = (output.metadata().map_err(failed())?.len()..size).step_by(PIECE_BYTES as usize);
        let pieces = Vec::from_iter(offsets.map(|offset| piece(self.cluster, block, file, offset, size)));
        let mut pieces = futures::stream::iter(pieces).buffered(PIECES_AT_ONCE);
        while let Some(bytes) = pieces.try_next().await? {
            output.write_all(&bytes).map_err(failed())?;
            self.copied_bytes += bytes.len() as u64;
            self.reporter
                .advance(self.copied_bytes, format!("{} MiB, from {}", self.copied_bytes >> 20, block.node));
        }
        Ok(output)
    }
}

/// The next bytes of a file of this `size`.
async fn piece(
    cluster: &impl Cluster,
    block: &HeldBlock,
    file: &str,
    offset: u64,
    size: u64,
) -> Result<Vec<u8>> {
    let length = PIECE_BYTES.min(size - offset);
    let bytes = cluster.piece(block, file, offset, length).await?;
    if bytes.len() as u64 == length { Ok(bytes) } else { Err(refused(block, format!("{file} has changed"))) }
}
