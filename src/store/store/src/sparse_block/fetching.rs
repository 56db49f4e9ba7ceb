//! Fetches ranges of the files of a block, for many queries at the same time.
//!
//! A query requests what is neither present nor requested by another one, and waits only for the requests whose bytes
//! it needs. If one of those fails or is given up, it requests the bytes itself. Invariant: present bytes are never
//! written again, because queries may be reading them.

use std::fs::OpenOptions;
use std::ops::Range;
use std::os::unix::fs::FileExt;

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use koios_block::ByteRanges;
use koios_objstore::coalesce_ranges::{CHEAP_GAP_BYTES, coalesce};
use tokio::sync::watch;

use super::{FetchedData, SparseBlock, in_memory, local};
use crate::error::{StoreError, blocking};
use crate::fetch_stats::BlockPart;
use crate::range_fetcher::REQUESTS_MAX;

/// A range that a query has requested or is about to.
#[derive(Clone, Debug)]
pub(super) struct PendingRange {
    /// Number of the file.
    file: usize,
    range: Range<u64>,
    /// Closed when the request has ended, in whatever way.
    ended: watch::Receiver<()>,
}

/// A range that the caller has to request. Others wait until it is dropped.
type Claim = (Range<u64>, watch::Sender<()>);

impl SparseBlock {
    /// Fetches the missing parts of some ranges of the index (`None`) or of a segment.
    ///
    /// # Errors
    /// Errors of the bucket or the disk. Parts that were fetched before stay.
    pub(crate) async fn fetch_ranges(
        &self,
        segment: Option<usize>,
        wanted: Vec<Range<u64>>,
        data: BlockPart,
    ) -> Result<(), StoreError> {
        self.fetch_while(segment, wanted, data, &|| true).await
    }

    /// Like `fetch_ranges`, but sends no further request when `is_needed` is false.
    ///
    /// # Errors
    /// `Abandoned` then, after the running requests.
    pub(crate) async fn fetch_while(
        &self,
        segment: Option<usize>,
        wanted: Vec<Range<u64>>,
        data: BlockPart,
        is_needed: &(dyn Fn() -> bool + Sync),
    ) -> Result<(), StoreError> {
        let number = segment.map_or(0, |s| s + 1);
        let Some(file) = self.files.get(number) else { return Ok(()) };
        let path = &format!("{}/{}", self.id, file.name);
        // Memory is too scarce for unwanted bytes. The two parts of a header have all series between them.
        let gap_bytes = if self.is_on_disk() && data != BlockPart::Header { CHEAP_GAP_BYTES } else { 0 };
        let one = |(range, running): Claim| {
            self.fetcher.run(range.end - range.start, async move {
                let _running = running;
                if !is_needed() {
                    return Ok(());
                }
                self.write(number, range.start, self.fetcher.range(path, range, data).await?).await
            })
        };
        loop {
            let (own, others) = self.claim(number, &wanted, gap_bytes);
            stream::iter(own).map(one).buffer_unordered(REQUESTS_MAX / 2).try_collect::<()>().await?;
            if !is_needed() {
                return Err(StoreError::Abandoned);
            }
            if others.is_empty() {
                return Ok(());
            }
            for mut other in others {
                let _ = other.ended.changed().await;
            }
        }
    }

    /// Divides the missing parts of some ranges into requests of the caller and those of others.
    fn claim(&self, number: usize, wanted: &[Range<u64>], gap_bytes: u64) -> (Vec<Claim>, Vec<PendingRange>) {
        let (file, mut pending) = (&self.files[number], self.pending.lock());
        // Before the present ranges are read: a request adds to them before it ends.
        pending.retain(|other| other.ended.has_changed().is_ok());
        let mut missing = ByteRanges::default();
        let inside = wanted.iter().map(|r| r.start..r.end.min(file.bytes)).filter(|r| !r.is_empty());
        file.present.missing(inside).into_iter().for_each(|range| missing.add(range));
        let is_useful = |other: &&PendingRange| other.file == number && missing.overlaps(&other.range);
        let others: Vec<_> = pending.iter().filter(is_useful).cloned().collect();
        others.iter().for_each(|other| missing.remove(other.range.clone()));
        let own = coalesce(missing.iter().collect(), gap_bytes).into_iter().map(|range| {
            let (running, ended) = watch::channel(());
            pending.push(PendingRange { file: number, range: range.clone(), ended });
            (range, running)
        });
        (own.collect(), others)
    }

    /// Writes fetched bytes into the file with this number, where they are missing.
    pub(super) async fn write(&self, number: usize, at: u64, bytes: Bytes) -> Result<(), StoreError> {
        let (file, data) = (self.files[number].clone(), self.data.clone());
        let (disk, is_unsaved) = (self.fetcher.disk.clone(), self.is_unsaved.clone());
        let work = move || {
            let mut is_unsaved = is_unsaved.lock();
            for new in file.present.missing(std::iter::once(at..at + bytes.len() as u64)) {
                let part = &bytes[(new.start - at) as usize..(new.end - at) as usize];
                match &data {
                    FetchedData::Memory(memory, ..) => {
                        memory.write(number, new.start, part).map_err(in_memory)?
                    }
                    FetchedData::Disk(dir) => {
                        let path = dir.join(&file.name);
                        let write =
                            || OpenOptions::new().write(true).open(&path)?.write_all_at(part, new.start);
                        disk.write(part.len() as u64, write).map_err(|e| local("write", &path, e))?;
                    }
                }
                file.present.add(new);
                *is_unsaved = true;
            }
            Ok::<_, StoreError>(())
        };
        blocking(self.id, work).await
    }
}
