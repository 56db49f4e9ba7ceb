//! `koios backup`: copies the blocks that the destination lacks, verifies each, and then writes the manifest.
//!
//! Compaction goes on meanwhile. If a listed block has gone, the blocks are listed again, and the backup is that list.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, OpenOptions};
use std::io::Write;
use std::path::Path;

use koios_block::{Block, Tombstones};
use koios_model::format::counted;
use koios_model::{BlockId, SystemClock};
use koios_objstore::BucketConfig;
use koios_objstore::block_transfer::upload_block;
use koios_store::block_import::backup_list::{
    BACKUP_PATH, BackupList, HeldBlock, PIECE_BYTES, is_block_file,
};
use koios_store::block_visibility::TOMBSTONES;
use reqwest::Method;

use super::destination::{Destination, Manifest, StoredFiles, is_stored};
use crate::server::{Server, retrying};
use crate::{Fault, Reporter, Result, ServerAddress, TransferError};

/// Most lists of one backup. Each needs less time than the one before, so that fewer blocks go meanwhile.
const LISTS_MAX: usize = 6;

/// What `koios backup` is asked to do.
pub struct Backup {
    /// Any node of the cluster.
    pub node: ServerAddress,
    /// Where the backup goes.
    pub place: BucketConfig,
    /// Number of backups that stay there.
    pub keep: usize,
}

/// What a backup has done.
pub struct BackupSummary {
    /// What it has, and what it lacks.
    pub manifest: Manifest,
    /// Bytes that this run has copied.
    pub copied_bytes: u64,
    /// Number of earlier backups that were deleted.
    pub pruned: usize,
}

impl Backup {
    /// Takes the backup.
    ///
    /// # Errors
    /// See `TransferError`. The same call goes on where this one has stopped.
    pub async fn run(self, reporter: &dyn Reporter) -> Result<BackupSummary> {
        let destination = Destination::create(&self.place).await?;
        let mut download =
            Download { server: Server::new(self.node), destination, reporter, copied_bytes: 0 };
        let manifest = download.all().await;
        let Download { server, destination, copied_bytes, .. } = download;
        if let Ok(request) = server.request(Method::DELETE, BACKUP_PATH, &[]).await {
            // The next backup also deletes what the nodes have written for this one.
            let _ = server.send(request).await;
        }
        let manifest = manifest?;
        destination.publish(&manifest).await?;
        let pruned = if manifest.missing.is_empty() { destination.prune(self.keep).await? } else { 0 };
        Ok(BackupSummary { manifest, copied_bytes, pruned })
    }
}

struct Download<'a> {
    server: Server,
    destination: Destination,
    reporter: &'a dyn Reporter,
    copied_bytes: u64,
}

impl Download<'_> {
    async fn all(&mut self) -> Result<Manifest> {
        let mut lists = 0;
        let mut failed_before = BTreeSet::new();
        loop {
            let time_ms = SystemClock::shared().now_ms();
            let BackupList { blocks, rules, external_labels, missing } = self.list().await?;
            let mut manifest = Manifest { time_ms, rules, external_labels, missing, ..Manifest::default() };
            self.check_cluster(&manifest).await?;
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

    async fn list(&self) -> Result<BackupList> {
        self.reporter.begin("the nodes write their recent samples", None, 0);
        let server = &self.server;
        let ask = async || {
            server.json(server.send(server.request(Method::POST, BACKUP_PATH, &[]).await?).await?).await
        };
        let mut reply = retrying(self.reporter, ask).await.map_err(super::needs_this_version)?;
        serde_json::from_value(reply["data"].take()).map_err(|why| server.error(Fault::Permanent, why))
    }

    /// The backups of two clusters in one place would push each other out.
    async fn check_cluster(&self, new: &Manifest) -> Result {
        let Some(last_ms) = self.destination.times().await?.pop_last() else { return Ok(()) };
        if self.destination.manifest(last_ms).await?.external_labels != new.external_labels {
            self.reporter.note("warning: the last backup in this place has other external labels. Give each cluster its own place");
        }
        Ok(())
    }

    /// Adds the blocks to the manifest. Returns why some could not be copied.
    async fn blocks(
        &mut self,
        listed: &[HeldBlock],
        manifest: &mut Manifest,
    ) -> Result<BTreeMap<String, String>> {
        let stored = self.destination.files().await?;
        let new = listed.iter().filter(|block| !is_stored(stored.get(&block.id), &block.files));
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
        if !is_stored(stored.get(&block.id), &block.files) {
            self.copy(block).await?;
        }
        let size = block.files.get(TOMBSTONES).copied().unwrap_or(0);
        let mut bytes = Vec::new();
        if size <= Tombstones::default().encode().len() as u64 {
            return Ok(None);
        }
        while (bytes.len() as u64) < size {
            bytes.extend(self.piece(block, TOMBSTONES, bytes.len() as u64, size).await?);
        }
        let tombstones = Tombstones::decode(&bytes).map_err(|why| self.server.error(Fault::Refused, why))?;
        self.destination.put_tombstones(&block.id, &tombstones).await.map(Some)
    }

    async fn copy(&mut self, block: &HeldBlock) -> Result {
        let id: BlockId = block.id.parse().map_err(|why| self.server.error(Fault::Permanent, why))?;
        let bucket = self.destination.bucket.clone();
        // In a directory, an interrupted block is continued. The bucket does not list this folder as a block.
        let temporary = tempfile::tempdir().map_err(TransferError::io("the temporary directory"))?;
        let parent =
            bucket.local_root().map_or(temporary.path().to_owned(), |root| root.join("_koios/partial"));
        let dir = parent.join(&block.id);
        let others =
            fs::read_dir(&parent).into_iter().flatten().flatten().filter(|entry| entry.path() != dir);
        others.for_each(|entry| _ = fs::remove_dir_all(entry.path()));
        fs::create_dir_all(dir.join("chunks")).map_err(TransferError::io(dir.display()))?;
        for (file, size) in block.files.iter().filter(|(file, _)| is_block_file(file) && *file != TOMBSTONES)
        {
            self.file(block, file, *size, &dir.join(file)).await?;
        }
        let copied = match Block::open(&dir).and_then(|block| block.compare_checksums(&mut |_| {})) {
            Ok(()) => upload_block(&bucket, &dir, id).await.map(drop).map_err(Into::into),
            Err(why) => Err(self
                .server
                .error(Fault::Refused, format!("node {} has sent a damaged block: {why}", block.node))),
        };
        let _ = fs::remove_dir_all(&dir);
        copied
    }

    async fn file(&mut self, block: &HeldBlock, file: &str, size: u64, path: &Path) -> Result {
        let failed = || TransferError::io(path.display());
        let mut output = OpenOptions::new().create(true).append(true).open(path).map_err(failed())?;
        let mut offset = output.metadata().map_err(failed())?.len();
        while offset < size {
            let bytes = self.piece(block, file, offset, size).await?;
            output.write_all(&bytes).map_err(failed())?;
            offset += bytes.len() as u64;
            self.copied_bytes += bytes.len() as u64;
            self.reporter
                .advance(self.copied_bytes, format!("{} MiB, from {}", self.copied_bytes >> 20, block.node));
        }
        Ok(())
    }

    /// The next bytes of a file of this `size`.
    async fn piece(&self, block: &HeldBlock, file: &str, offset: u64, size: u64) -> Result<Vec<u8>> {
        let server = &self.server;
        let length = PIECE_BYTES.min(size - offset);
        let params = [
            ("node", block.node.clone()),
            ("block", block.id.clone()),
            ("file", file.to_owned()),
            ("offset", offset.to_string()),
            ("length", length.to_string()),
        ];
        let bytes =
            retrying(self.reporter, async || server.body(server.get(BACKUP_PATH, &params).await?).await)
                .await?;
        if bytes.len() as u64 == length {
            Ok(bytes)
        } else {
            Err(server.error(Fault::Refused, format!("{file} has changed")))
        }
    }
}
