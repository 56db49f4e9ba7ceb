//! The blocks of a Prometheus that can be imported, and the times that they cover.

use std::path::Path;

use koios_block::{Block, BlockEntry, BlockError, BlockMeta, list_blocks};
use koios_model::{ErrorCode, HasErrorCode};

use crate::error::TsdbError;

/// A block that cannot be opened, and the error.
pub type DamagedBlock = (BlockEntry, BlockError);

/// Compaction hint of blocks with out-of-order samples. They do not say how far the ordinary ones reach.
const OUT_OF_ORDER_HINT: &str = "from-out-of-order";

/// The times for which the blocks of a data directory count and not the WAL, as for Prometheus when it starts
/// (`DB.inOrderBlocksMaxTime`). The WAL still has samples of some hours that are in blocks. Of these, deleted
/// ones, rewritten blocks and removed blocks must not come back.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BlockTimes {
    /// End of the newest block, exclusive, milliseconds; `None` without blocks.
    until: Option<i64>,
    /// Ranges of blocks that cannot be read, end exclusive: of these the WAL may have samples.
    lost: Vec<(i64, i64)>,
}

impl BlockTimes {
    /// From the result of `importable_blocks`.
    pub fn new(sound: &[BlockEntry], damaged: &[DamagedBlock]) -> Self {
        let metas = |entries: Vec<&BlockEntry>| -> Vec<BlockMeta> {
            entries.into_iter().filter_map(|e| BlockMeta::read(&e.path).ok()).collect()
        };
        let is_in_order = |m: &&BlockMeta| !m.compaction.hints.iter().any(|h| h == OUT_OF_ORDER_HINT);
        let lost = metas(damaged.iter().map(|(entry, _)| entry).collect());
        let all = metas(sound.iter().collect());
        Self {
            until: all.iter().chain(&lost).filter(is_in_order).map(|m| m.max_time).max(),
            lost: lost.iter().map(|m| (m.min_time, m.max_time)).collect(),
        }
    }

    /// First and last time of what cannot be imported: the blocks that cannot be read and, if the WAL `is_damaged`, all
    /// after the blocks up to `newest`.
    pub fn missing(&self, is_damaged: bool, newest: i64) -> Vec<(i64, i64)> {
        let of_wal = is_damaged.then(|| (self.until.unwrap_or(0).min(newest), newest));
        self.lost.iter().map(|(from, to)| (*from, to - 1)).chain(of_wal).collect()
    }

    /// Whether an ordinary sample of this time is left to the blocks.
    pub(super) fn include(&self, t: i64) -> bool {
        self.until.is_some_and(|until| t < until)
            && !self.lost.iter().any(|(from, to)| (*from..*to).contains(&t))
    }
}

/// Lists the blocks of a data directory: those that can be opened, and those that cannot.
///
/// # Errors
/// `TsdbError::Block` when the directory cannot be listed, or this machine fails to read a block.
pub fn importable_blocks(dir: &Path) -> Result<(Vec<BlockEntry>, Vec<DamagedBlock>), TsdbError> {
    let (mut sound, mut damaged) = (Vec::new(), Vec::new());
    for entry in list_blocks(dir)? {
        match Block::open(&entry.path) {
            Ok(_) => sound.push(entry),
            Err(e) if e.is_bad_data() || e.code() == ErrorCode::NotFound => damaged.push((entry, e)),
            Err(e) => return Err(e.into()),
        }
    }
    Ok((sound, damaged))
}

#[cfg(test)]
mod tests {
    use koios_block::{BlockMetaExtras, BlockWriter};
    use koios_chunk::encode;
    use koios_model::{BlockId, Labels, SampleColumns};

    use super::*;

    #[test]
    fn blocks_cover_the_time_up_to_the_end_of_the_newest_one_in_order() {
        let dir = tempfile::tempdir().unwrap();
        let write = |n: u64, range: (i64, i64), hint: &str| {
            let mut writer = BlockWriter::create(dir.path(), BlockId::from_parts(n, 0)).unwrap();
            let mut columns = SampleColumns::default();
            columns.push(range.0, 1.0);
            writer.add_series(&Labels::from_pairs([("a", "b")]), &encode(&columns, 120)).unwrap();
            let hints = if hint.is_empty() { Vec::new() } else { vec![hint.to_owned()] };
            writer.finish(range.0, range.1, BlockMetaExtras { hints, ..Default::default() }).unwrap();
        };
        let times = || {
            let (sound, damaged) = importable_blocks(dir.path()).unwrap();
            BlockTimes::new(&sound, &damaged)
        };
        assert!(!times().include(0));
        write(1, (0, 10), "");
        write(2, (20, 30), "");
        write(3, (30, 40), OUT_OF_ORDER_HINT);
        let found = times();
        // Between the blocks one was removed.
        let included: Vec<i64> = (0..45).step_by(5).filter(|t| found.include(*t)).collect();
        assert_eq!(included, [0, 5, 10, 15, 20, 25]);
        std::fs::write(dir.path().join(BlockId::from_parts(2, 0).to_string()).join("index"), "x").unwrap();
        let found = times();
        let included: Vec<i64> = (0..45).step_by(5).filter(|t| found.include(*t)).collect();
        assert_eq!(included, [0, 5, 10, 15], "the log may have what the damaged block had");
        assert_eq!(
            (found.missing(false, 99), found.missing(true, 99)),
            (vec![(20, 29)], vec![(20, 29), (30, 99)])
        );
    }
}
