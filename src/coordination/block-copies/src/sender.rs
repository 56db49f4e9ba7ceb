//! Sends a copy of a block to one node, each file as a stream of parts. An interrupted attempt is resumed where it stopped.
//!
//! Bounds: a few parts of `PART_BYTES` in memory and in transit; `BYTES_PER_SECOND` per block.

use std::convert::Infallible;
use std::fs::File;
use std::io::{Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use koios_model::{BlockId, Clock};
use tokio::sync::mpsc;

use crate::error::CopyError;
use crate::protocol::{CopyEnd, CopyFile, CopyOffer, CopyPart, CopyTarget, PART_BYTES, file_sizes};

/// Rate limit per block, bytes per second.
pub const BYTES_PER_SECOND: u64 = 64 << 20;
/// Time that a node has to take one part.
pub(crate) const PART_TIMEOUT: Duration = Duration::from_secs(60);
/// Small files that may have changed since an earlier attempt. They are always sent from the beginning.
const CHANGING: [&str; 2] = ["tombstones", koios_block::meta::META_FILE];

/// Counters since the start of the process.
#[derive(Debug, Default)]
pub struct CopyStats {
    /// Bytes sent.
    pub bytes: AtomicU64,
    /// Copies that other nodes have after a request of this node, including those that they already had.
    pub copies: AtomicU64,
    /// Attempts that failed.
    pub failed: AtomicU64,
}

/// Makes sure that `target` has the block in the directory `dir`.
///
/// # Errors
/// Why the copy failed.
pub async fn send_block(
    dir: &Path,
    id: BlockId,
    target: &dyn CopyTarget,
    clock: &dyn Clock,
    stats: &CopyStats,
) -> Result<(), CopyError> {
    let files = file_sizes(dir)?;
    let max_time = Some(koios_block::BlockMeta::read(dir)?.max_time);
    let state = target.offer(&CopyOffer { block: id, bytes: files.values().sum(), max_time }).await?;
    if state.held {
        return Ok(());
    }
    if !state.refused.is_empty() {
        return Err(CopyError::Refused(state.refused));
    }
    // Files that may change are sent last.
    let mut order: Vec<(&String, &u64)> = files.iter().collect();
    order.sort_by_key(|(name, _)| CHANGING.contains(&name.as_str()));
    for (name, size) in order {
        let came = state.files.get(name).copied().filter(|n| n <= size && !CHANGING.contains(&name.as_str()));
        if came != Some(*size) {
            let start = CopyPart { block: id, file: name.clone(), offset: came.unwrap_or(0) };
            FileSender { path: dir.join(name), file: CopyFile { start, size: *size }, clock, stats }
                .send(target)
                .await?;
        }
    }
    target.end(&CopyEnd { block: id, files }).await
}

/// Sends the rest of one file.
struct FileSender<'a> {
    path: PathBuf,
    file: CopyFile,
    clock: &'a dyn Clock,
    stats: &'a CopyStats,
}

impl FileSender<'_> {
    async fn send(&self, target: &dyn CopyTarget) -> Result<(), CopyError> {
        let (sender, parts) = mpsc::channel(1);
        tokio::select! {
            biased;
            response = target.stream(&self.file, parts) => response,
            Err(error) = self.feed(sender) => Err(error),
        }
    }

    /// Puts the parts into the stream, within the rate limit. An empty file has one empty part. Returns only if the file
    /// cannot be read or the node stalls; in all other cases the response to the stream comes first.
    async fn feed(&self, sender: mpsc::Sender<Vec<u8>>) -> Result<Infallible, CopyError> {
        let stalled = || CopyError::Refused(format!("no response within {} ms", PART_TIMEOUT.as_millis()));
        let mut offset = self.file.start.offset;
        loop {
            let begun = self.clock.mono_ns();
            let data = read_part(&self.path, offset, self.file.size)?;
            let bytes = data.len() as u64;
            if sender.send_timeout(data, PART_TIMEOUT).await.is_err() {
                if sender.is_closed() {
                    tokio::time::sleep(PART_TIMEOUT).await;
                }
                return Err(stalled());
            }
            offset += bytes;
            self.stats.bytes.fetch_add(bytes, Ordering::Relaxed);
            let due_ns = bytes * 1_000_000_000 / BYTES_PER_SECOND;
            let spent_ns = self.clock.mono_ns().saturating_sub(begun);
            tokio::time::sleep(Duration::from_nanos(due_ns.saturating_sub(spent_ns))).await;
            if offset >= self.file.size {
                break;
            }
        }
        drop(sender);
        // The last parts are still in buffers.
        tokio::time::sleep(3 * PART_TIMEOUT).await;
        Err(stalled())
    }
}

/// Reads the next part of a file of `size` bytes.
fn read_part(path: &Path, offset: u64, size: u64) -> Result<Vec<u8>, CopyError> {
    let failed = |e: std::io::Error| CopyError::step(format!("read {}", path.display()), e);
    let wanted = (size - offset).min(PART_BYTES as u64);
    let mut file = File::open(path).map_err(failed)?;
    file.seek(SeekFrom::Start(offset)).map_err(failed)?;
    let mut data = Vec::with_capacity(wanted as usize);
    file.take(wanted).read_to_end(&mut data).map_err(failed)?;
    if data.len() as u64 == wanted {
        Ok(data)
    } else {
        Err(CopyError::Refused(format!("{} became shorter", path.display())))
    }
}
