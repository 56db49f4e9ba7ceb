//! A block from an object store of which only the needed parts are here.
//!
//! Its files are in the cache directory with their full length, as sparse files. A file with the present ranges beside
//! them tells a restarted process what is there. If the disk does not take them, they are in memory (`block_memory`).
//! Opening a block fetches `meta.json`, the list of its files and, of the index, the symbols and the postings offset
//! table. Everything else is fetched by ranges when queries need it. Owns this fetching. Does not decide what is needed
//! (`prefetch`) or what is removed (`disk_cache`). Invariants: a range counts as present only after it was written.
//! Every reader still checks the data, so a damaged disk or a truncated response leads to an error, never to wrong
//! data. Bounds: requests of at most 4 MiB each, as many at a time as `range_fetcher` allows.

mod fetching;

use std::fs::{File, OpenOptions};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use bytes::Bytes;
use koios_block::{
    Block, BlockError, BlockMeta, FetchedFile, PresentRanges, Tombstones, index_parts, is_segment,
};
use koios_model::{BlockId, atomic_file};
use koios_objstore::{ObjstoreError, block_transfer};
use parking_lot::Mutex;
use rustix::fs::{FallocateFlags, fallocate};

use self::fetching::PendingRange;
use crate::block_memory::MemoryFiles;
use crate::block_visibility::{TOMBSTONES, has_tombstones};
use crate::cache_file::{self, put_bytes, take_bytes, take_u64};
use crate::error::StoreError;
use crate::fetch_stats::{BlockPart, FetchStats};
use crate::range_fetcher::RangeFetcher;

/// Bytes at the end of an index that are requested first: its table of contents, and all of a small index.
const TAIL_BYTES: u64 = 2048;
/// Bytes that are copied at a time from the disk into memory.
const COPY_BYTES: u64 = 4 << 20;
const INDEX: &str = "index";
const EXTENTS: &str = "extents";
const MAGIC: &[u8; 8] = b"KOEXTEN1";
/// Maximum size of the file with the present ranges, in bytes.
const EXTENTS_BYTES_MAX: u64 = 256 << 20;

/// One file of the block.
#[derive(Clone, Debug)]
struct SparseFile {
    /// Path relative to the block's directory.
    name: String,
    bytes: u64,
    present: Arc<PresentRanges>,
}

/// What the bucket has of a block, without index and segments.
pub(crate) struct BlockListing {
    id: BlockId,
    meta: Bytes,
    tombstones: Option<Bytes>,
    /// The index, then the segments in order.
    files: Vec<SparseFile>,
}

impl BlockListing {
    /// Fetches `meta.json`, the list of files and the tombstones.
    pub(crate) async fn fetch(fetcher: &RangeFetcher, id: BlockId) -> Result<Self, StoreError> {
        let (path, bucket) = (format!("{id}/{}", block_transfer::META), &fetcher.bucket);
        let folder = id.to_string();
        let (meta, listed) =
            tokio::join!(fetcher.run(0, bucket.get(&path)), fetcher.run(0, bucket.list(&folder)));
        let (meta, mut files, mut tombstones) = (meta?, vec![], None);
        for (path, bytes) in listed? {
            match path.strip_prefix(&format!("{id}/")) {
                Some(TOMBSTONES) if has_tombstones(bytes) => {
                    tombstones = Some(fetcher.run(0, bucket.get(&path)).await?);
                }
                Some(name) if name == INDEX || is_segment(name) => {
                    files.push(SparseFile { name: name.to_owned(), bytes, present: Arc::default() });
                }
                _ => {}
            }
        }
        files.sort_by(|a, b| (a.name != INDEX, &a.name).cmp(&(b.name != INDEX, &b.name)));
        if files.first().is_none_or(|file| file.name != INDEX) {
            return Err(ObjstoreError::NotFound(format!("{id}/{INDEX}")).into());
        }
        Ok(Self { id, meta, tombstones, files })
    }
}

/// The same files with nothing present.
fn emptied(files: &[SparseFile]) -> Vec<SparseFile> {
    files.iter().map(|file| SparseFile { present: Arc::default(), ..file.clone() }).collect()
}

/// Where the fetched parts of a block are.
#[derive(Clone, Debug)]
enum FetchedData {
    /// In sparse files below this directory.
    Disk(PathBuf),
    /// In memory, with `meta.json` and the tombstones.
    Memory(Arc<MemoryFiles>, Bytes, Option<Bytes>),
}

/// The parts of a block that are here.
#[derive(Debug)]
pub(crate) struct SparseBlock {
    fetcher: RangeFetcher,
    id: BlockId,
    data: FetchedData,
    /// The index, then the segments in order.
    files: Vec<SparseFile>,
    pending: Mutex<Vec<PendingRange>>,
    /// Whether ranges were added since they were saved. Held while files are changed.
    is_unsaved: Arc<Mutex<bool>>,
    /// How often present bytes were found damaged. Prefetches from before may lack them.
    pub(crate) repairs: AtomicU64,
}

impl SparseBlock {
    /// Fetches what is needed to open the block into `cache/<id>` and replaces anything that was there.
    pub(crate) async fn create(
        fetcher: RangeFetcher,
        cache: &Path,
        listing: &BlockListing,
    ) -> Result<Self, StoreError> {
        let id = listing.id;
        let (tmp, dir) = (cache.join(format!("{id}.fetch.tmp")), cache.join(id.to_string()));
        let mut sparse = Self::new(fetcher, id, FetchedData::Disk(tmp.clone()), emptied(&listing.files));
        std::fs::create_dir_all(cache).map_err(|e| local("create", cache, e))?;
        sparse
            .fill_directory(&tmp, &dir, listing)
            .await
            .inspect_err(|_| _ = std::fs::remove_dir_all(&tmp))?;
        sparse.data = FetchedData::Disk(dir);
        Ok(sparse)
    }

    async fn fill_directory(&self, tmp: &Path, dir: &Path, listing: &BlockListing) -> Result<(), StoreError> {
        let small = listing.meta.len() + listing.tombstones.as_ref().map_or(0, Bytes::len);
        let create = || self.create_files(tmp, listing);
        self.fetcher.disk.write(small as u64, create).map_err(|e| local("create", tmp, e))?;
        self.fetch_header().await?;
        self.save_present_ranges().map_err(|e| local("write", tmp, e))?;
        let _ = std::fs::remove_dir_all(dir);
        std::fs::rename(tmp, dir).map_err(|e| local("rename", tmp, e))
    }

    /// Fetches what is needed to open the block into memory.
    pub(crate) async fn create_in_memory(
        fetcher: RangeFetcher,
        listing: &BlockListing,
    ) -> Result<Self, StoreError> {
        let files = emptied(&listing.files);
        let memory = memory_files(&fetcher, &files)?;
        let data = FetchedData::Memory(memory, listing.meta.clone(), listing.tombstones.clone());
        let sparse = Self::new(fetcher, listing.id, data, files);
        sparse.fetch_header().await.map(|()| sparse)
    }

    /// Copies a block from the disk into memory, with everything that was fetched of it. Reads files, so it can block.
    pub(crate) fn copy_to_memory(&self) -> Result<Self, StoreError> {
        let FetchedData::Disk(dir) = &self.data else {
            return Err(local("copy", Path::new("memory"), std::io::ErrorKind::OutOfMemory.into()));
        };
        let fail = |e| local("read", dir, e);
        let files = emptied(&self.files);
        let memory = memory_files(&self.fetcher, &files)?;
        for (number, (from, to)) in self.files.iter().zip(&files).enumerate() {
            let source = File::open(dir.join(&from.name)).map_err(fail)?;
            for range in from.present.extents().iter() {
                for start in range.clone().step_by(COPY_BYTES as usize) {
                    let mut bytes = vec![0; (range.end - start).min(COPY_BYTES) as usize];
                    source.read_exact_at(&mut bytes, start).map_err(fail)?;
                    memory.write(number, start, &bytes).map_err(in_memory)?;
                }
                to.present.add(range);
            }
        }
        let meta = std::fs::read(dir.join(block_transfer::META)).map_err(fail)?;
        let tombstones = match std::fs::read(dir.join(TOMBSTONES)) {
            Ok(bytes) => Some(bytes.into()),
            Err(e) if e.kind() == std::io::ErrorKind::NotFound => None,
            Err(e) => return Err(fail(e)),
        };
        let data = FetchedData::Memory(memory, meta.into(), tombstones);
        Ok(Self::new(self.fetcher.clone(), self.id, data, files))
    }

    fn new(fetcher: RangeFetcher, id: BlockId, data: FetchedData, files: Vec<SparseFile>) -> Self {
        Self {
            fetcher,
            id,
            data,
            files,
            pending: Mutex::default(),
            is_unsaved: Arc::default(),
            repairs: AtomicU64::new(0),
        }
    }

    /// Opens what an earlier process left in `dir`; `None` when its present ranges cannot be read.
    pub(crate) fn open_existing(fetcher: RangeFetcher, dir: &Path, id: BlockId) -> Option<Self> {
        let files = decode(&cache_file::read(&dir.join(EXTENTS), MAGIC, EXTENTS_BYTES_MAX)?)?;
        let complete =
            |f: &SparseFile| std::fs::metadata(dir.join(&f.name)).is_ok_and(|m| m.len() == f.bytes);
        if files.first().is_none_or(|f| f.name != INDEX) || !files.iter().all(complete) {
            return None;
        }
        Some(Self::new(fetcher, id, FetchedData::Disk(dir.to_path_buf()), files))
    }

    /// Opens the block. Reads files, so it can block.
    pub(crate) fn open(&self) -> Result<Block, BlockError> {
        let (memory, meta, tombstones) = match &self.data {
            FetchedData::Disk(dir) => {
                let segments = self.files[1..].iter().map(|file| file.present.clone()).collect();
                return Block::open_sparse(dir, self.files[0].present.clone(), segments);
            }
            FetchedData::Memory(memory, meta, tombstones) => (memory, meta, tombstones),
        };
        let bad = |detail| BlockError::Meta { path: self.id.to_string().into(), detail };
        let meta = BlockMeta::parse(meta).map_err(|e| bad(e.to_string()))?;
        let tombstones = tombstones.as_ref().map_or(Ok(Tombstones::default()), |t| Tombstones::decode(t))?;
        let files = memory.regions().zip(&self.files);
        let files = files.map(|(region, file)| FetchedFile {
            name: &file.name,
            region,
            present: file.present.clone(),
        });
        Block::open_fetched(meta, tombstones, &Vec::from_iter(files))
    }

    /// Whether the disk has the fetched parts.
    pub(crate) fn is_on_disk(&self) -> bool {
        matches!(self.data, FetchedData::Disk(_))
    }

    fn create_files(&self, dir: &Path, listing: &BlockListing) -> std::io::Result<()> {
        let _ = std::fs::remove_dir_all(dir);
        std::fs::create_dir_all(dir.join("chunks"))?;
        std::fs::write(dir.join(block_transfer::META), &listing.meta)?;
        if let Some(bytes) = &listing.tombstones {
            std::fs::write(dir.join(TOMBSTONES), bytes)?;
        }
        self.files.iter().try_for_each(|f| File::create(dir.join(&f.name))?.set_len(f.bytes))
    }

    async fn fetch_header(&self) -> Result<(), StoreError> {
        let index = &self.files[0];
        let from = index.bytes.saturating_sub(TAIL_BYTES);
        let path = format!("{}/{INDEX}", self.id);
        let tail = self.fetcher.range(&path, from..index.bytes, BlockPart::Header);
        let tail = self.fetcher.run(TAIL_BYTES, tail).await?;
        let parts = index_parts(&tail, index.bytes)?;
        self.write(0, from, tail).await?;
        let needed = parts.iter().map(|p| p.end - p.start).sum();
        self.fetch_ranges(None, parts.to_vec(), BlockPart::Header).await?;
        self.fetcher.counts.touched(BlockPart::Header, parts.len() as u64, needed);
        Ok(())
    }

    fn file(&self, segment: Option<usize>) -> Option<&SparseFile> {
        self.files.get(segment.map_or(0, |s| s + 1))
    }

    /// Id of the block.
    pub(crate) fn id(&self) -> BlockId {
        self.id
    }

    /// Size of the index (`None`) or of a segment, in bytes; 0 when it does not exist.
    pub(crate) fn bytes(&self, segment: Option<usize>) -> u64 {
        self.file(segment).map_or(0, |f| f.bytes)
    }

    /// The ranges of the index (`None`) or of a segment that are on disk.
    pub(crate) fn present_ranges(&self, segment: Option<usize>) -> Option<&PresentRanges> {
        self.file(segment).map(|f| &*f.present)
    }

    /// Counters of requests to the bucket.
    pub(crate) fn fetch_stats(&self) -> &FetchStats {
        &self.fetcher.counts
    }

    /// Frees a range of the index (`None`) or of a segment. If the file system cannot free parts of a file, the space
    /// stays in use until the file is deleted.
    pub(crate) fn drop_range(&self, segment: Option<usize>, range: Range<u64>) {
        let Some(file) = self.file(segment).filter(|_| !range.is_empty()) else { return };
        let FetchedData::Disk(dir) = &self.data else { return };
        let _guard = self.is_unsaved.lock();
        file.present.remove(range.clone());
        let hole = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
        if let Ok(open) = OpenOptions::new().write(true).open(dir.join(&file.name)) {
            let _ = fallocate(open, hole, range.start, range.end - range.start);
        }
    }

    /// Saves the list of present ranges. Call it after the data was written: a crash in between only means that some
    /// parts are fetched again.
    pub(crate) fn save_present_ranges(&self) -> std::io::Result<()> {
        let FetchedData::Disk(dir) = &self.data else { return Ok(()) };
        let mut is_unsaved = self.is_unsaved.lock();
        if !*is_unsaved {
            return Ok(());
        }
        let mut out = MAGIC.to_vec();
        for file in &self.files {
            let extents: Vec<Range<u64>> = file.present.extents().iter().collect();
            put_bytes(&mut out, file.name.as_bytes());
            out.extend(file.bytes.to_le_bytes());
            out.extend((extents.len() as u64).to_le_bytes());
            for r in extents {
                out.extend(r.start.to_le_bytes());
                out.extend(r.end.to_le_bytes());
            }
        }
        cache_file::write(&dir.join(EXTENTS), out)?;
        *is_unsaved = false;
        Ok(())
    }
}

/// Replaces the tombstones of the block in `dir`.
pub(crate) fn put_tombstones(dir: &Path, bytes: &[u8]) -> Result<(), StoreError> {
    atomic_file::write_unsynced(&dir.join(TOMBSTONES), bytes).map_err(|e| local("write", &e.path, e.source))
}

/// Files in memory for the files of a block.
fn memory_files(fetcher: &RangeFetcher, files: &[SparseFile]) -> Result<Arc<MemoryFiles>, StoreError> {
    let files = MemoryFiles::create(files.iter().map(|f| f.bytes), &fetcher.memory);
    files.map(Arc::new).map_err(in_memory)
}

/// The error for a block that neither the disk nor the memory for this purpose takes.
fn in_memory(e: std::io::Error) -> StoreError {
    let detail = format!("{e}. Make room on the disk of --storage.path");
    ObjstoreError::Local { op: "keep fetched data in", path: "memory".to_owned(), detail }.into()
}

fn local(op: &'static str, path: &Path, e: std::io::Error) -> StoreError {
    ObjstoreError::Local { op, path: path.display().to_string(), detail: e.to_string() }.into()
}

fn decode(mut rest: &[u8]) -> Option<Vec<SparseFile>> {
    let mut files = Vec::new();
    while !rest.is_empty() {
        let name = String::from_utf8(take_bytes(&mut rest)?.to_vec()).ok()?;
        let (bytes, present) = (take_u64(&mut rest)?, PresentRanges::default());
        for _ in 0..take_u64(&mut rest)? {
            present.add(take_u64(&mut rest)?..take_u64(&mut rest)?);
        }
        files.push(SparseFile { name, bytes, present: Arc::new(present) });
    }
    Some(files)
}
