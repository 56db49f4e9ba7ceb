//! Reads blocks of the bucket once, from start to end, for compaction.
//!
//! The symbols, the postings offset table and the list of all series are fetched first. Index entries and chunks follow
//! in windows, a few ahead of the reader, and the space behind the reader is freed. So a compaction needs disk space
//! for windows, not for its source blocks. Owns which parts of such a block are on disk. Bounds: `READ_WINDOWS_BYTES`
//! for all blocks together, in addition to the parts fetched first. If a reader jumps back `JUMPS_MAX` times in a
//! block, which no known writer causes, nothing of that block is freed any more.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use koios_block::{Block, BlockError, ByteSource};
use koios_model::{BlockId, cooperative};
use koios_objstore::Bucket;
use koios_objstore::coalesce_ranges::REQUEST_BYTES_MAX;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::task::JoinHandle;

use crate::disk_room::DiskRoom;
use crate::error::StoreError;
use crate::fetch_stats::{BlockPart, FetchStats};
use crate::range_fetcher::RangeFetcher;
use crate::sparse_block::{BlockListing, SparseBlock};

/// Size of the windows of all blocks together, in bytes.
pub const READ_WINDOWS_BYTES: u64 = 256 << 20;
/// Number of windows that are fetched ahead in each file.
const AHEAD: u64 = 3;
/// Number of windows on disk per block: for the index and for one segment, the current window, the one behind it and
/// those ahead.
const HELD: u64 = 2 * (AHEAD + 2);
const WINDOW_BYTES_MIN: u64 = 64 << 10;
/// Number of jumps back after which nothing is freed any more.
const JUMPS_MAX: u32 = 64;

/// Opens blocks of a bucket for reading them once.
#[derive(Debug)]
pub struct StreamingBlockReader {
    fetcher: RangeFetcher,
    net: Handle,
    window: u64,
}

impl StreamingBlockReader {
    /// For this many blocks at the same time. Requests run on `net`, never on the reading thread.
    pub fn new(bucket: Bucket, net: Handle, blocks: usize) -> Self {
        let window = READ_WINDOWS_BYTES / HELD / blocks.max(1) as u64;
        let window = window.clamp(WINDOW_BYTES_MIN, REQUEST_BYTES_MAX);
        // The caller has reserved the room for the windows.
        Self { fetcher: RangeFetcher::new(bucket, DiskRoom::unlimited()), net, window }
    }

    /// Opens a block. Its files appear in `dir/<id>` while a `SequentialReader` reads them. The caller must remove
    /// them.
    ///
    /// # Errors
    /// `Block` for a damaged index, else errors of the bucket or the disk.
    pub async fn open(&self, dir: &Path, id: BlockId) -> Result<Block, StoreError> {
        let listing = BlockListing::fetch(&self.fetcher, id).await?;
        let sparse = Arc::new(SparseBlock::create(self.fetcher.clone(), dir, &listing).await?);
        let block = sparse.open()?;
        // Fetch twice: the table may not contain the end of a list, but the first bytes of the list do.
        for list in block.needed_postings(&[])? {
            sparse.fetch_ranges(None, vec![list.range().clone()], BlockPart::Postings).await?;
            sparse.fetch_ranges(None, vec![block.exact_range(&list)?], BlockPart::Postings).await?;
            block.verify_part(&list)?;
        }
        let ends = block.index().series_section().end;
        let stream =
            BlockStream { sparse, net: self.net.clone(), window: self.window, ends, files: Mutex::default() };
        Ok(block.with_byte_source(Arc::new(stream)))
    }

    /// Bytes received from the bucket.
    pub fn fetched_bytes(&self) -> u64 {
        self.fetcher.counts.bytes().0
    }

    /// Counters of requests to the bucket.
    pub fn counts(&self) -> &FetchStats {
        &self.fetcher.counts
    }
}

/// The files of one block while it is read.
#[derive(Debug)]
struct BlockStream {
    sparse: Arc<SparseBlock>,
    net: Handle,
    window: u64,
    /// Offset at which the index entries of the series end.
    ends: u64,
    files: Mutex<StreamFiles>,
}

#[derive(Debug, Default)]
struct StreamFiles {
    /// Read windows by segment; `None` is the index.
    open: BTreeMap<Option<usize>, ReadWindow>,
    jumps: u32,
}

/// The part of a file on disk around the reader's position, and the windows being fetched after it.
#[derive(Debug, Default)]
struct ReadWindow {
    here: Range<u64>,
    coming: VecDeque<(u64, JoinHandle<Result<(), StoreError>>)>,
}

impl ReadWindow {
    /// End offset of the last requested window.
    fn requested_until(&self) -> u64 {
        self.coming.back().map_or(self.here.end, |(end, _)| *end)
    }
}

impl BlockStream {
    fn bytes(&self, segment: Option<usize>) -> u64 {
        match segment {
            None => self.ends,
            some => self.sparse.bytes(some),
        }
    }

    /// Requests the next windows, up to `until` and until enough are being fetched.
    fn prefetch_until(&self, segment: Option<usize>, front: &mut ReadWindow, until: u64) {
        let bytes = self.bytes(segment);
        while front.requested_until() < bytes
            && (front.requested_until() < until || (front.coming.len() as u64) < AHEAD)
        {
            let range = front.requested_until()..(front.requested_until() + self.window).min(bytes);
            let (sparse, end) = (self.sparse.clone(), range.end);
            let data = if segment.is_none() { BlockPart::Series } else { BlockPart::Chunks };
            let fill = async move { sparse.fetch_ranges(segment, vec![range], data).await };
            front.coming.push_back((end, self.net.spawn(fill)));
        }
    }

    fn discard_behind(&self, segment: Option<usize>, front: ReadWindow) {
        let requested = front.here.start..front.requested_until();
        front.coming.into_iter().for_each(|(_, task)| task.abort());
        self.sparse.drop_range(segment, requested);
    }

    fn wait(&self, task: JoinHandle<Result<(), StoreError>>) -> Result<(), BlockError> {
        let done = cooperative::blocking(|| self.net.block_on(task)).map_err(std::io::Error::other);
        done.and_then(|got| got.map_err(std::io::Error::other)).map_err(|source| BlockError::Io {
            what: "fetch",
            path: self.sparse.id().to_string().into(),
            source,
        })
    }
}

impl ByteSource for BlockStream {
    fn fetch(&self, segment: Option<usize>, wanted: Range<u64>, done: u64) -> Result<Range<u64>, BlockError> {
        let wanted = wanted.start..wanted.end.min(self.bytes(segment));
        let mut files = self.files.lock();
        let keeps = files.jumps >= JUMPS_MAX;
        let done = match segment {
            None => done,
            Some(segment) => {
                let (of, offset) = ((done >> 32) as usize, done & 0xffff_ffff);
                for (segment, front) in files.open.extract_if(Some(0)..Some(of), |_, _| !keeps) {
                    self.discard_behind(segment, front);
                }
                files.jumps += u32::from(segment < of);
                if of == segment { offset } else { 0 }
            }
        };
        let at = wanted.start;
        let new = || ReadWindow { here: at..at, coming: VecDeque::new() };
        let mut front = files.open.remove(&segment).unwrap_or_else(new);
        if at < front.here.start || at > front.requested_until() {
            files.jumps += u32::from(at < front.here.start);
            if keeps {
                front.coming.into_iter().for_each(|(_, task)| task.abort())
            } else {
                self.discard_behind(segment, front)
            }
            front = new();
        }
        let passed = done.min(at).clamp(front.here.start, front.here.end);
        if !keeps && passed >= front.here.start + self.window {
            self.sparse.drop_range(segment, front.here.start..passed);
            front.here.start = passed;
        }
        self.prefetch_until(segment, &mut front, wanted.end);
        while front.here.end < wanted.end
            && let Some((end, task)) = front.coming.pop_front()
        {
            self.wait(task)?;
            front.here.end = end;
        }
        self.prefetch_until(segment, &mut front, wanted.end);
        let here = front.here.clone();
        files.open.insert(segment, front);
        Ok(here)
    }
}

impl Drop for BlockStream {
    fn drop(&mut self) {
        let files = std::mem::take(&mut *self.files.lock());
        files.open.into_values().flat_map(|f| f.coming).for_each(|(_, task)| task.abort());
    }
}
