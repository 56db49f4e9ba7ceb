//! Decides which blocks a node loads before queries need them. Pure logic without I/O.
//!
//! Loading a block means fetching the header of its index, and a query should not wait for that. Each node loads
//! the blocks that it owns ahead of queries, newest first. A joining node publishes that
//! it is warming until it has done so, and queries go to the nodes that had the blocks before. Blocks that the node
//! gets later are loaded ahead too, but the node does not publish that: a new block is loaded nowhere yet, and the
//! blocks of a node that left go to their second owner. A node that is alone loads only the blocks that are costly to
//! load, and is never warming, because no other node could answer meanwhile.
//!
//! Invariants: a node warms up once per process, for at most `WARMUP_TIMEOUT_NS`. A block is loaded ahead once each
//! time the node becomes its owner, so a block that was closed for lack of memory stays closed. A block that fails to
//! load delays nothing and is tried again every `RETRY_NS`. Bound: `BLOCKS_MAX` blocks.

use std::collections::{BTreeMap, BTreeSet};

use koios_model::BlockId;

/// Maximum time that a node publishes that it is warming, nanoseconds.
pub const WARMUP_TIMEOUT_NS: u64 = 10 * 60_000_000_000;
/// Time between two attempts to load a block, nanoseconds.
pub const RETRY_NS: u64 = 60_000_000_000;
/// Maximum number of blocks loaded ahead of queries. Older ones are loaded when a query needs them.
pub const BLOCKS_MAX: usize = 1024;

/// Input of `BlockWarmup::update`.
pub struct WarmupInput<'a> {
    /// Blocks that queries read, newest data first.
    pub blocks: &'a [BlockId],
    /// Whether this node owns a block.
    pub mine: &'a dyn Fn(BlockId) -> bool,
    /// Whether a block is so costly to load that a node that is alone loads it ahead too.
    pub is_costly: &'a dyn Fn(BlockId) -> bool,
    /// Whether other nodes serve the same bucket.
    pub others: bool,
}

/// State of the warmup of one node.
#[derive(Debug, Default)]
pub struct BlockWarmup {
    begun_ns: Option<u64>,
    /// Blocks owned at the last update. Each was loaded once or waits for it.
    owned: BTreeSet<BlockId>,
    /// Blocks still to load, the next one last.
    wanted: Vec<BlockId>,
    loading: BTreeSet<BlockId>,
    /// Blocks that failed to load, with the time of the next attempt.
    failed: BTreeMap<BlockId, u64>,
    is_warm: bool,
}

impl BlockWarmup {
    /// Takes the current blocks. Call it when this node is ready, and not before, because ownership counts only ready
    /// nodes. Then call it when nodes or blocks have changed, and at least once a minute.
    pub fn update(&mut self, now_ns: u64, sight: &WarmupInput<'_>) {
        let begun_ns = *self.begun_ns.get_or_insert(now_ns);
        let is_owned = |id: &BlockId| (sight.others || (sight.is_costly)(*id)) && (sight.mine)(*id);
        let owned: BTreeSet<BlockId> = sight.blocks.iter().copied().filter(is_owned).collect();
        let waits: BTreeSet<BlockId> = self.wanted.drain(..).collect();
        self.failed.retain(|id, _| owned.contains(id));
        let is_due = |id: &BlockId| match self.failed.get(id) {
            Some(again_ns) => now_ns >= *again_ns,
            None => !self.owned.contains(id),
        };
        let is_wanted = |id: &&BlockId| owned.contains(id) && (waits.contains(id) || is_due(id));
        self.wanted = sight.blocks.iter().filter(is_wanted).take(BLOCKS_MAX).copied().collect();
        self.wanted.reverse();
        self.owned = owned;
        self.is_warm |=
            !sight.others || self.is_done() || now_ns.saturating_sub(begun_ns) >= WARMUP_TIMEOUT_NS;
    }

    /// The next block to load. Report the end of loading with `record_result`.
    pub fn next_block(&mut self) -> Option<BlockId> {
        let id = self.wanted.pop()?;
        self.failed.remove(&id);
        self.loading.insert(id);
        Some(id)
    }

    /// Records whether a block was loaded.
    pub fn record_result(&mut self, now_ns: u64, id: BlockId, is_loaded: bool) {
        self.loading.remove(&id);
        if !is_loaded {
            self.failed.insert(id, now_ns + RETRY_NS);
        }
        self.is_warm |= self.is_done();
    }

    /// Number of blocks that are being loaded.
    pub fn loading(&self) -> usize {
        self.loading.len()
    }

    /// Whether queries should prefer other nodes.
    pub fn is_warming(&self) -> bool {
        !self.is_warm
    }

    fn is_done(&self) -> bool {
        self.wanted.is_empty() && self.loading.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const S: u64 = 1_000_000_000;

    fn ids(n: u64) -> Vec<BlockId> {
        (0..n).rev().map(|n| BlockId::from_parts(n, 0)).collect()
    }

    fn look(w: &mut BlockWarmup, now: u64, blocks: &[BlockId], others: bool, mine: fn(u64) -> bool) {
        w.update(
            now * S,
            &WarmupInput { blocks, mine: &|id| mine(id.timestamp_ms()), is_costly: &|_| false, others },
        );
    }

    /// Loads all wanted blocks, in order.
    fn load(w: &mut BlockWarmup) -> Vec<u64> {
        let next = |w: &mut BlockWarmup| w.next_block().inspect(|id| w.record_result(0, *id, true));
        std::iter::from_fn(|| next(w)).map(|id| id.timestamp_ms()).collect()
    }

    #[test]
    fn who_joins_loads_what_it_owns_newest_first_and_says_so() {
        let mut w = BlockWarmup::default();
        assert!(w.is_warming(), "nobody knows yet");
        look(&mut w, 0, &ids(6), true, |n| n % 2 == 0);
        let first = w.next_block().unwrap();
        assert_eq!((first.timestamp_ms(), w.loading()), (4, 1));
        look(&mut w, 5, &ids(6), true, |n| n % 2 == 0);
        assert_eq!(load(&mut w), [2, 0], "each once");
        assert!(w.is_warming(), "one is still on its way");
        w.record_result(6 * S, first, true);
        assert!(!w.is_warming());
        look(&mut w, 15, &ids(8), true, |n| n % 2 == 0);
        assert_eq!((load(&mut w), w.is_warming()), (vec![6], false), "new in the bucket");
        look(&mut w, 20, &ids(8), true, |n| n != 1);
        assert_eq!((load(&mut w), w.is_warming()), (vec![7, 5, 3], false), "another node went");
        look(&mut w, 25, &ids(8), true, |n| n != 1);
        assert!(load(&mut w).is_empty(), "what was closed for want of room stays closed");
    }

    #[test]
    fn alone_nothing_is_loaded_ahead_until_another_one_comes() {
        let mut w = BlockWarmup::default();
        look(&mut w, 0, &ids(3), false, |_| true);
        assert_eq!((load(&mut w), w.is_warming()), (vec![], false));
        look(&mut w, 5, &ids(3), true, |_| true);
        assert_eq!((load(&mut w), w.is_warming()), (vec![2, 1, 0], false));
    }

    #[test]
    fn alone_costly_blocks_are_loaded_ahead_without_warming() {
        let mut w = BlockWarmup::default();
        let is_costly = |id: BlockId| id.timestamp_ms() != 1;
        w.update(0, &WarmupInput { blocks: &ids(3), mine: &|_| true, is_costly: &is_costly, others: false });
        assert!(!w.is_warming());
        assert_eq!(load(&mut w), [2, 0]);
    }

    #[test]
    fn what_does_not_load_holds_nobody_up_and_is_tried_again() {
        let mut w = BlockWarmup::default();
        look(&mut w, 0, &ids(2), true, |_| true);
        let (a, b) = (w.next_block().unwrap(), w.next_block().unwrap());
        w.record_result(S, a, true);
        w.record_result(S, b, false);
        assert!(!w.is_warming());
        look(&mut w, 60, &ids(2), true, |_| true);
        assert_eq!(w.next_block(), None);
        look(&mut w, 61, &ids(2), true, |_| true);
        assert_eq!((w.next_block(), w.next_block()), (Some(b), None));
        w.record_result(62 * S, b, true);
        look(&mut w, 200, &ids(2), true, |_| true);
        assert_eq!(w.next_block(), None);
    }

    #[test]
    fn what_is_owned_no_longer_or_gone_is_not_loaded_and_bounds_hold() {
        let mut w = BlockWarmup::default();
        look(&mut w, 0, &ids(4), true, |_| true);
        look(&mut w, 5, &ids(3), true, |n| n != 1);
        assert_eq!(load(&mut w), [2, 0]);
        let mut w = BlockWarmup::default();
        look(&mut w, 0, &ids(5000), true, |_| true);
        let loaded = load(&mut w);
        assert_eq!((loaded.len(), loaded[0]), (BLOCKS_MAX, 4999));
        let mut w = BlockWarmup::default();
        look(&mut w, 0, &ids(4), true, |_| true);
        look(&mut w, WARMUP_TIMEOUT_NS / S - 1, &ids(4), true, |_| true);
        assert!(w.is_warming());
        look(&mut w, WARMUP_TIMEOUT_NS / S, &ids(4), true, |_| true);
        assert!(!w.is_warming(), "what takes for ever holds nobody up");
        assert_eq!(load(&mut w).len(), 4);
    }
}
