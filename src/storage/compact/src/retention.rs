//! Chooses the blocks that exceed the retention. Pure.
//!
//! The rules are those of Prometheus. By time, a block expires when it ends at least the retention before the end of
//! the newest block. By size, the oldest blocks expire until the rest fits together with the WALs. A percentage of the
//! file system replaces the size. Only whole blocks expire; 0 means no limit.

use koios_model::BlockId;

/// How much is kept.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Retention {
    /// Milliseconds before the newest block's end; 0 keeps everything.
    pub time_ms: i64,
    /// Bytes of blocks and logs together; 0 for no limit.
    pub bytes: u64,
    /// Share of the file system in percent, instead of `bytes` when above 0.
    pub percentage: f64,
}

impl Retention {
    /// The limit in bytes on a file system of this size; 0 for none.
    pub fn bytes_max(&self, file_system: u64) -> u64 {
        if self.percentage > 0.0 {
            // A tiny share is a limit all the same.
            ((file_system as f64 * self.percentage / 100.0) as u64).max(1)
        } else {
            self.bytes
        }
    }
}

/// What a node keeps beyond its own retention, because the cluster does not agree on deleting it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RetentionHold {
    /// The retention by time is at least this long, milliseconds.
    pub time_ms: i64,
    /// Whether the retention by size deletes nothing.
    pub ignores_size: bool,
    /// Whether the retention by resolution and that of tenants delete nothing.
    pub keeps_resolutions: bool,
    /// Whether another node is known to have another retention by time.
    pub is_disputed: bool,
    /// Whether another node has a higher limit of size, or none.
    pub others_keep_more: bool,
    /// Ages are counted from no later time, whatever the wall clock or a block says. Unix milliseconds.
    pub latest_ms: Option<i64>,
}

impl RetentionHold {
    /// Nothing is deleted.
    pub const ALL: Self = Self {
        time_ms: i64::MAX,
        ignores_size: true,
        keeps_resolutions: true,
        is_disputed: false,
        others_keep_more: false,
        latest_ms: Some(i64::MIN),
    };

    /// The time from which ages are counted, if a clock or the newest block says `now_ms`.
    pub fn limit_time(&self, now_ms: i64) -> i64 {
        self.latest_ms.map_or(now_ms, |latest_ms| now_ms.min(latest_ms))
    }

    /// The duration to count back from `now_ms`, so that `kept_ms` before `limit_time` are kept.
    pub fn extend(&self, kept_ms: i64, now_ms: i64) -> i64 {
        kept_ms.saturating_add(now_ms.saturating_sub(self.limit_time(now_ms)))
    }

    /// What may be applied of a retention.
    pub fn limit(&self, own: Retention) -> Retention {
        let time_ms = if own.time_ms == 0 { 0 } else { own.time_ms.max(self.time_ms) };
        if self.ignores_size {
            Retention { time_ms, ..Retention::default() }
        } else {
            Retention { time_ms, ..own }
        }
    }
}

/// A block as retention sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BlockSize {
    /// Returned by `expired_blocks` if the block has expired.
    pub id: BlockId,
    /// Its end, exclusive, milliseconds.
    pub max_time: i64,
    /// Bytes on disk.
    pub bytes: u64,
}

/// Why a block has expired.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExpiryReason {
    /// It is too old.
    Time,
    /// The size limit is exceeded.
    Size,
}

/// The blocks to delete, oldest first. `bytes_max` is 0 for no limit by size; `other_bytes` count but stay.
pub fn expired_blocks(
    blocks: &[BlockSize],
    time_ms: i64,
    bytes_max: u64,
    other_bytes: u64,
) -> Vec<(BlockId, ExpiryReason)> {
    let Some(newest) = blocks.iter().map(|b| b.max_time).max() else { return Vec::new() };
    let mut ordered: Vec<&BlockSize> = blocks.iter().collect();
    ordered.sort_by_key(|b| (b.max_time, b.id));
    let too_old = |b: &BlockSize| time_ms > 0 && newest.saturating_sub(b.max_time) >= time_ms;
    let kept = ordered.iter().filter(|b| !too_old(b)).map(|b| b.bytes);
    let mut total = kept.fold(other_bytes, u64::saturating_add);
    let mut gone = Vec::new();
    for block in ordered {
        if too_old(block) {
            gone.push((block.id, ExpiryReason::Time));
        } else if bytes_max > 0 && total > bytes_max {
            total -= block.bytes;
            gone.push((block.id, ExpiryReason::Size));
        }
    }
    gone
}

#[cfg(test)]
mod tests {
    use super::*;

    fn extent(n: u64, max_time: i64, bytes: u64) -> BlockSize {
        BlockSize { id: BlockId::from_parts(n, 0), max_time, bytes }
    }

    fn gone(blocks: &[BlockSize], time_ms: i64, bytes_max: u64, other: u64) -> Vec<(u64, ExpiryReason)> {
        expired_blocks(blocks, time_ms, bytes_max, other)
            .into_iter()
            .map(|(id, e)| (id.timestamp_ms(), e))
            .collect()
    }

    #[test]
    fn oldest_go_first_by_time_then_by_size() {
        use ExpiryReason::{Size, Time};
        let blocks = [extent(3, 300, 30), extent(1, 100, 10), extent(2, 200, 20), extent(4, 400, 40)];
        assert_eq!(gone(&blocks, 0, 0, 1 << 40), []);
        assert_eq!(gone(&blocks, 301, 0, 0), []);
        assert_eq!(gone(&blocks, 300, 0, 0), [(1, Time)], "exactly the retention is too old");
        assert_eq!(gone(&blocks, 200, 0, 0), [(1, Time), (2, Time)]);
        assert_eq!(gone(&blocks, 0, 100, 0), []);
        assert_eq!(gone(&blocks, 0, 99, 0), [(1, Size)]);
        assert_eq!(gone(&blocks, 0, 100, 31), [(1, Size), (2, Size), (3, Size)], "logs count and stay");
        assert_eq!(gone(&blocks, 0, 1, 0).len(), 4);
        assert_eq!(
            gone(&blocks, 300, 69, 0),
            [(1, Time), (2, Size), (3, Size)],
            "what is too old no longer counts"
        );
        assert_eq!(gone(&blocks, i64::MAX, 0, 0), []);
        assert_eq!(gone(&[], 1, 1, 1), []);
    }

    #[test]
    fn a_block_of_the_future_ends_no_other() {
        let blocks = [extent(1, 100, 0), extent(2, 200, 0), extent(3, 9_000, 0)];
        let hold = RetentionHold { latest_ms: Some(300), ..RetentionHold::default() };
        assert_eq!(gone(&blocks, hold.extend(150, 9_000), 0, 0), [(1, ExpiryReason::Time)]);
        assert_eq!(gone(&blocks, RetentionHold::ALL.extend(150, 9_000), 0, 0), []);
    }

    #[test]
    fn a_share_of_the_disk_counts_instead_of_a_size() {
        let r = Retention { bytes: 5, percentage: 80.0, ..Retention::default() };
        assert_eq!(r.bytes_max(1000), 800);
        assert_eq!(Retention { percentage: 0.0, ..r }.bytes_max(1000), 5);
        assert_eq!(Retention { percentage: 1e-9, ..r }.bytes_max(1000), 1, "not unlimited by rounding");
    }
}
