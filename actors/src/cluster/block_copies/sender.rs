//! Sends a copy of a block to one node in parts. An interrupted attempt is resumed where it stopped.
//!
//! Bounds: one part of `PART_BYTES` in memory and in transit; `BYTES_PER_SECOND` per block.

use std::fs::File;
use std::io::{Read, Seek, SeekFrom};
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use koios_model::{BlockId, Clock};

use super::{CopyEnd, CopyOffer, CopyPart, CopyTarget, PART_BYTES, file_sizes};

/// Rate limit per block, bytes per second.
pub const BYTES_PER_SECOND: u64 = 64 << 20;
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
) -> Result<(), String> {
    let files = file_sizes(dir)?;
    let state = target.offer(&CopyOffer { block: id, bytes: files.values().sum() }).await?;
    if state.held {
        return Ok(());
    }
    if !state.refused.is_empty() {
        return Err(state.refused);
    }
    // Files that may change are sent last.
    let mut order: Vec<(&String, &u64)> = files.iter().collect();
    order.sort_by_key(|(name, _)| CHANGING.contains(&name.as_str()));
    for (name, size) in order {
        let came = state.files.get(name).copied().filter(|n| n <= size && !CHANGING.contains(&name.as_str()));
        let mut offset = came.unwrap_or(0);
        while offset < *size || came.is_none() && offset == 0 {
            let begun = clock.mono_ns();
            let data = read_part(&dir.join(name), offset, *size)?;
            target.part(&CopyPart { block: id, file: name.clone(), offset }, &data).await?;
            offset += data.len() as u64;
            stats.bytes.fetch_add(data.len() as u64, Ordering::Relaxed);
            if data.is_empty() {
                break;
            }
            let due_ns = data.len() as u64 * 1_000_000_000 / BYTES_PER_SECOND;
            let spent_ns = clock.mono_ns().saturating_sub(begun);
            tokio::time::sleep(Duration::from_nanos(due_ns.saturating_sub(spent_ns))).await;
        }
    }
    target.end(&CopyEnd { block: id, files }).await
}

/// Reads the next part of a file of `size` bytes.
fn read_part(path: &Path, offset: u64, size: u64) -> Result<Vec<u8>, String> {
    let failed = |e: std::io::Error| format!("read {}: {e}", path.display());
    let wanted = (size - offset).min(PART_BYTES as u64);
    let mut file = File::open(path).map_err(failed)?;
    file.seek(SeekFrom::Start(offset)).map_err(failed)?;
    let mut data = Vec::with_capacity(wanted as usize);
    file.take(wanted).read_to_end(&mut data).map_err(failed)?;
    match data.len() as u64 == wanted {
        true => Ok(data),
        false => Err(format!("{} became shorter", path.display())),
    }
}
