//! What a list of blocks may lack while the bucket cannot be read. Pure.

use koios_block::BlockMeta;

use super::CatalogueView;
use crate::installations::BlockOwner;
use crate::meta_cache::SMALL;

const HOUR_MS: i64 = 3_600_000;
/// Prometheus and Thanos cut a block of this length, an hour after its end.
const BLOCK_MS: i64 = 2 * HOUR_MS;
/// A producer whose last block was older than this when the bucket was read has stopped.
const STOPPED_MS: i64 = 3 * BLOCK_MS;

impl CatalogueView {
    /// The same view after a read of the bucket has failed at `now_ms`.
    #[must_use]
    pub fn after_failed_read(&self, now_ms: i64) -> Self {
        let is_of_others =
            |m: &BlockMeta| self.status.own_blocks.get().is_none_or(|own| own.owner(m) != BlockOwner::Own);
        let recent = self.blocks_in(self.read_ms.saturating_sub(STOPPED_MS), i64::MAX);
        let listed_until = recent.filter(|m| is_of_others(m)).map(|m| m.max_time).max();
        let due_until = (now_ms - HOUR_MS).div_euclid(BLOCK_MS) * BLOCK_MS;
        let overdue = listed_until.filter(|end| *end < due_until).map(|end| (end, due_until - 1));
        Self { overdue, ..self.clone() }
    }

    /// The first and last time of the blocks that producers outside this cluster may have uploaded since the bucket was read.
    pub fn overdue_times(&self) -> Option<(i64, i64)> {
        self.overdue
    }

    /// Whether this is the list of an earlier process, and has all that this process knew to be in the bucket.
    pub fn is_remembered_completely(&self) -> bool {
        // A large list is not saved after each change.
        self.remembered
            && (!self.status.is_shared() || self.archives.was_complete && self.blocks.len() <= SMALL)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{id, meta};

    #[test]
    fn blocks_are_overdue_only_from_a_producer_that_was_running() {
        let blocks = [(id(1), meta(1, (0, BLOCK_MS), "sidecar", &[]).into())];
        let overdue = |read_hours: i64, now_hours: i64| {
            let view = CatalogueView::new(blocks.clone().into(), [].into());
            let view = CatalogueView { read_ms: read_hours * HOUR_MS, ..view };
            view.after_failed_read(now_hours * HOUR_MS).overdue_times()
        };
        assert_eq!(overdue(3, 4), None);
        assert_eq!(overdue(3, 8), Some((BLOCK_MS, 3 * BLOCK_MS - 1)));
        assert_eq!(overdue(9, 10), None);
    }
}
