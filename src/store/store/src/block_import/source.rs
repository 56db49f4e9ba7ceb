//! Where an imported block comes from: checks it, and reads its files at a bounded rate.

use std::path::{Path, PathBuf};
use std::time::Duration;

use koios_block::{Block, BlockError, BlockMeta, is_segment};
use koios_model::{BlockId, Clock};
use koios_objstore::Bucket;
use koios_objstore::block_transfer::{META, block_files, fetch_file, upload_range};
use tokio::sync::Semaphore;

use super::{ImportError, on_thread};
use crate::block_visibility::TOMBSTONES;
use crate::disk_room::FileSystemRoom;
use crate::error::StoreError;

/// A check keeps a processor busy.
const CHECKS_AT_ONCE: usize = 2;
static CHECKS: Semaphore = Semaphore::const_new(CHECKS_AT_ONCE);

/// How much of a block is read before it is imported.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Check {
    /// Every sample. For a block that may have a sound copy elsewhere, or that a user can bring again.
    Samples,
    /// What opening it reads. For a block that was just written, and for the only copy that a Prometheus has, of which
    /// a damaged chunk should cost only itself.
    Index,
}

/// A block to import.
#[derive(Clone, Copy)]
pub enum BlockSource<'a> {
    /// The directory of a block.
    Directory(&'a Path, Check),
    /// A block of another bucket, without its marks. All its samples are checked if it lies in a directory or goes into
    /// one. Between object stores, where the disk may be smaller than the block, only the sizes of its files are.
    Bucket {
        /// The other bucket.
        bucket: &'a Bucket,
        /// The block.
        id: BlockId,
        /// Directory for files in transit.
        scratch: &'a Path,
        /// A clock, and the most bytes in a second.
        rate: Option<(&'a dyn Clock, u64)>,
    },
}

/// The files of a block that has passed its check.
pub(super) struct SourceFiles<'a> {
    source: BlockSource<'a>,
    /// Where they are, or pass one by one. Deleted with this value if it is below the scratch directory.
    pub dir: PathBuf,
    /// Their paths in the block and their sizes, without `meta.json`.
    pub sizes: Vec<(String, u64)>,
    is_in_transit: bool,
}

fn is_data(name: &str) -> bool {
    is_segment(name) || name == "index" || name == TOMBSTONES
}

impl<'a> BlockSource<'a> {
    pub(super) async fn read_meta(self) -> Result<BlockMeta, ImportError> {
        match self {
            Self::Directory(dir, _) => BlockMeta::read(dir).map_err(ImportError::Unreadable),
            Self::Bucket { bucket, id, .. } => {
                let path = format!("{id}/{META}");
                let bad = |e: koios_block::MetaError| BlockError::Meta {
                    path: (&path).into(),
                    detail: e.to_string(),
                };
                BlockMeta::parse(&bucket.get(&path).await?).map_err(|e| ImportError::Unreadable(bad(e)))
            }
        }
    }

    /// Checks the block. One in an object store is fetched first if it is `needed_on_disk`.
    pub(super) async fn open(
        self,
        meta: &BlockMeta,
        needed_on_disk: bool,
    ) -> Result<SourceFiles<'a>, ImportError> {
        let (dir, check, is_in_transit) = match self {
            Self::Directory(dir, check) => (dir.to_owned(), check, false),
            Self::Bucket { bucket, id, scratch, .. } => match bucket.local_block_dir(id) {
                Some(dir) => (dir, Check::Samples, false),
                None => (scratch.join(id.to_string()), Check::Samples, true),
            },
        };
        let mut files = SourceFiles { source: self, dir, sizes: Vec::new(), is_in_transit };
        if let (Self::Bucket { bucket, id, .. }, true) = (self, is_in_transit) {
            let listed = bucket.list(&id.to_string()).await?.into_iter();
            files.sizes = Vec::from_iter(
                listed.filter_map(|(path, bytes)| Some((path.split_once('/')?.1.to_owned(), bytes))),
            );
            files.sizes.retain(|(name, _)| is_data(name));
            files.sizes.sort();
            if !needed_on_disk {
                return Ok(files);
            }
            for (name, bytes) in &files.sizes {
                files.at_rate(*bytes, files.fetch(name, *bytes)).await?;
            }
            meta.write(&files.dir).map_err(StoreError::Block)?;
        }
        let (dir, permit) = (files.dir.clone(), CHECKS.acquire().await);
        let read = move || {
            let _permit = permit;
            let block = Block::open(&dir)?;
            match check {
                Check::Samples if block.is_regular()? => block.verify().map(drop),
                Check::Samples => block.compare_checksums(&mut |_| {}),
                _ => Ok(()),
            }
        };
        on_thread(meta.ulid, read).await?.map_err(ImportError::Unreadable)?;
        files.sizes.clear();
        for name in
            block_files(&files.dir)?.iter().filter_map(|name| name.to_str()).filter(|name| is_data(name))
        {
            let path = files.dir.join(name);
            files.sizes.push((name.to_owned(), path.metadata().map_err(file_error("stat", &path))?.len()));
        }
        Ok(files)
    }
}

fn file_error(what: &'static str, path: &Path) -> impl FnOnce(std::io::Error) -> StoreError {
    move |source| StoreError::Block(BlockError::Io { what, path: path.to_owned(), source })
}

impl SourceFiles<'_> {
    /// Uploads the files as those of block `id`.
    pub async fn upload(&self, bucket: &Bucket, id: BlockId) -> Result<(), StoreError> {
        for (name, bytes) in &self.sizes {
            let upload = async {
                self.fetch(name, *bytes).await?;
                let path = self.dir.join(name);
                let file = koios_runtime::disk::blocking(|| std::fs::File::open(&path))
                    .map_err(file_error("open", &path))?;
                if self.is_in_transit {
                    let _ = std::fs::remove_file(&path);
                }
                Ok(upload_range(bucket, file, 0..*bytes, &format!("{id}/{name}")).await.map(drop)?)
            };
            self.at_rate(*bytes, upload).await?;
        }
        Ok(())
    }

    /// Brings a file into `dir`, unless the block lies there.
    async fn fetch(&self, name: &str, bytes: u64) -> Result<(), StoreError> {
        let (BlockSource::Bucket { bucket, id, .. }, true) = (self.source, self.is_in_transit) else {
            return Ok(());
        };
        std::fs::create_dir_all(&self.dir).map_err(file_error("create", &self.dir))?;
        let room = FileSystemRoom::of(&self.dir).map_err(file_error("measure", &self.dir))?;
        room.check_copy(&self.dir, bytes).map_err(|e| StoreError::Upload { id, detail: e.to_string() })?;
        Ok(fetch_file(bucket, &format!("{id}/{name}"), &self.dir.join(name)).await?)
    }

    /// Runs a transfer of `bytes`, and then pauses as long as the rate demands.
    async fn at_rate(
        &self,
        bytes: u64,
        transfer: impl Future<Output = Result<(), StoreError>>,
    ) -> Result<(), StoreError> {
        let BlockSource::Bucket { rate: Some((clock, per_second)), .. } = self.source else {
            return transfer.await;
        };
        let due_ns = clock.mono_ns() + bytes.saturating_mul(1_000_000_000) / per_second;
        transfer.await?;
        tokio::time::sleep(Duration::from_nanos(due_ns.saturating_sub(clock.mono_ns()))).await;
        Ok(())
    }
}

impl Drop for SourceFiles<'_> {
    fn drop(&mut self) {
        if self.is_in_transit {
            let _ = std::fs::remove_dir_all(&self.dir);
        }
    }
}
