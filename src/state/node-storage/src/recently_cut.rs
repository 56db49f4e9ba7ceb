//! The blocks that the head was written to recently.
//!
//! The head removes samples when they are in a block that is served. A coordinator that was paused or had no
//! connection to the bucket may not know that block yet. So every response of the head names the blocks of
//! the last hour with samples of the requested time, and a coordinator that does not know one of them reads
//! it by its id. The list is saved to disk before the head removes the samples, because the same coordinator
//! may send a request after a restart of this node. Bound: 64 blocks, or twice those of the last cut.

use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::Arc;

use koios_cluster::state_writer::StateWriter;
use koios_model::{BlockId, Clock};
use parking_lot::Mutex;

use crate::error::StorageError;

/// How long a block is named, milliseconds. Longer than a node can be paused and still be trusted as a
/// coordinator.
const NAMED_MS: i64 = 3_600_000;
const BLOCKS_MAX: usize = 64;

/// A block and what it has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct CutBlock {
    /// When its samples left the head, milliseconds.
    at: i64,
    id: BlockId,
    /// Time range of its samples, end exclusive.
    range: (i64, i64),
}

/// The list of recent blocks. One instance per process.
pub struct RecentlyCutBlocks {
    file: StateWriter,
    clock: Arc<dyn Clock>,
    list: Mutex<VecDeque<CutBlock>>,
}

impl RecentlyCutBlocks {
    /// Reads the list from `path`. If it cannot be read, the list is empty.
    pub fn open(path: PathBuf, clock: Arc<dyn Clock>) -> Self {
        let text = std::fs::read_to_string(&path).unwrap_or_default();
        let line = |line: &str| {
            let [at, id, from, until] = Vec::from_iter(line.split(' '))[..] else { return None };
            let range = (from.parse().ok()?, until.parse().ok()?);
            Some(CutBlock { at: at.parse().ok()?, id: id.parse().ok()?, range })
        };
        let list = text.lines().filter_map(line).collect();
        Self { file: StateWriter::new(path), clock, list: Mutex::new(list) }
    }

    /// Adds blocks with samples of `range` (end exclusive) before the head removes these.
    ///
    /// # Errors
    /// When the list cannot be saved. The head must keep its samples then.
    pub fn add(&self, ids: &[BlockId], range: (i64, i64)) -> Result<(), StorageError> {
        let mut list = self.list.lock();
        let now = self.clock.now_ms();
        list.retain(|b| now - b.at < NAMED_MS && !ids.contains(&b.id));
        list.extend(ids.iter().map(|id| CutBlock { at: now, id: *id, range }));
        while list.len() > BLOCKS_MAX.max(2 * ids.len()) {
            list.pop_front();
        }
        let line = |b: &CutBlock| format!("{} {} {} {}\n", b.at, b.id, b.range.0, b.range.1);
        let write = self.file.write(list.iter().map(line).collect());
        // Every query of the head reads the list.
        drop(list);
        write.wait().map_err(StorageError::other)
    }

    /// Blocks of the last hour with samples from `mint` to `maxt`, both inclusive.
    pub fn recent(&self, mint: i64, maxt: i64) -> Vec<BlockId> {
        let now = self.clock.now_ms();
        let is_named = |b: &&CutBlock| now - b.at < NAMED_MS && b.range.0 <= maxt && mint < b.range.1;
        self.list.lock().iter().filter(is_named).map(|b| b.id).collect()
    }
}

#[cfg(test)]
mod tests {
    use koios_model::ManualClock;

    use super::*;

    fn all(moved: &RecentlyCutBlocks) -> Vec<BlockId> {
        moved.recent(i64::MIN, i64::MAX)
    }

    #[test]
    fn named_for_an_hour_over_restarts() {
        let dir = tempfile::tempdir().unwrap();
        let (path, clock) = (dir.path().join("moved"), ManualClock::at(5_000_000));
        let id = |n| BlockId::from_parts(n, 0);
        let moved = RecentlyCutBlocks::open(path.clone(), clock.clone());
        moved.add(&[id(1), id(2)], (0, 10)).unwrap();
        clock.advance_ms(NAMED_MS as u64 - 1);
        moved.add(&[id(3)], (10, 20)).unwrap();
        let again = RecentlyCutBlocks::open(path.clone(), clock.clone());
        assert_eq!((all(&again), all(&moved)), (vec![id(1), id(2), id(3)], vec![id(1), id(2), id(3)]));
        assert_eq!(again.recent(9, 9), [id(1), id(2)]);
        assert_eq!(again.recent(10, 50), [id(3)], "only what has samples of the time");
        clock.advance_ms(1);
        assert_eq!(all(&again), [id(3)]);
        again.add(&(10..200).map(id).collect::<Vec<_>>(), (20, 30)).unwrap();
        assert_eq!(again.recent(20, 29).len(), 190, "a cut has a block for each tenant, and all are named");
        again.add(&[id(200)], (30, 40)).unwrap();
        assert_eq!(all(&again).len(), BLOCKS_MAX);
        std::fs::write(&path, "rubbish\n1 x\n").unwrap();
        assert!(all(&RecentlyCutBlocks::open(path.clone(), clock.clone())).is_empty());
        assert!(RecentlyCutBlocks::open(path.join("under/a/file"), clock).add(&[id(1)], (0, 1)).is_err());
    }
}
