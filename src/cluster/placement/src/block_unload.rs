//! Decides when a node may unload a block that other nodes should serve now. Pure logic without I/O.
//!
//! Two conditions: the view is settled (`OwnershipFreeze::is_settled`), and every new owner reported recently that it
//! has loaded the block. After `OWNERS_TIMEOUT_NS` one of them is enough, so that an owner that cannot load it does not
//! block this for ever. A block that this node owns again stays. Nothing is unloaded because *this* node looks dead to
//! itself or others. Bound: at most a twentieth of the loaded blocks (at least one) per `BATCH_INTERVAL_NS`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use koios_model::BlockId;

use koios_cluster::view::cluster_view::Member;

/// How long a report of a new owner counts, nanoseconds.
pub const REPORT_NS: u64 = 30_000_000_000;
/// After this time one new owner is enough, nanoseconds.
pub const OWNERS_TIMEOUT_NS: u64 = 30 * 60_000_000_000;
/// Time between two batches of unloaded blocks, nanoseconds.
pub const BATCH_INTERVAL_NS: u64 = 60_000_000_000;

/// What the caller must do.
#[derive(Clone, Debug)]
pub enum UnloadAction {
    /// Ask a new owner which of these blocks it has loaded. Its answer goes to `BlockUnload::record_loaded`.
    AskOwner {
        /// The new owner.
        node: Arc<Member>,
        /// Ids of the blocks.
        blocks: Vec<BlockId>,
    },
    /// Stop serving this block.
    Unload(BlockId),
}

#[derive(Debug, Default)]
struct LeavingBlock {
    since_ns: u64,
    loaded_by: BTreeMap<(String, u64), u64>,
}

/// Loaded blocks that this node no longer owns.
#[derive(Debug, Default)]
pub struct BlockUnload {
    leaving: BTreeMap<BlockId, LeavingBlock>,
    /// Start of the current batch, and how many more blocks it may unload.
    portion: Option<(u64, usize)>,
}

impl BlockUnload {
    /// Takes all blocks loaded here. `owners` gives the owners of a block in the view that decides ownership; `settled`
    /// comes from `OwnershipFreeze`. Call it every few seconds.
    pub fn update(
        &mut self,
        now_ns: u64,
        me: &str,
        loaded: &BTreeSet<BlockId>,
        settled: bool,
        owners: &dyn Fn(BlockId) -> Vec<Arc<Member>>,
    ) -> Vec<UnloadAction> {
        let mut asks: BTreeMap<String, (Arc<Member>, Vec<BlockId>)> = BTreeMap::new();
        let mut steps = Vec::new();
        self.leaving.retain(|id, _| loaded.contains(id));
        let fresh = (now_ns, (loaded.len() / 20).max(1));
        let (begun_ns, mut left) =
            self.portion.filter(|(t, _)| now_ns.saturating_sub(*t) < BATCH_INTERVAL_NS).unwrap_or(fresh);
        for id in loaded {
            let owners = owners(*id);
            if owners.is_empty() || owners.iter().any(|m| m.name == me) {
                self.leaving.remove(id);
                continue;
            }
            let new = || LeavingBlock { since_ns: now_ns, ..LeavingBlock::default() };
            let leaving = self.leaving.entry(*id).or_insert_with(new);
            if settled && left > 0 && leaving.is_loaded_elsewhere(now_ns, &owners) {
                left -= 1;
                steps.push(UnloadAction::Unload(*id));
                continue;
            }
            for m in &owners {
                asks.entry(m.name.clone()).or_insert_with(|| (m.clone(), Vec::new())).1.push(*id);
            }
        }
        self.portion = Some((begun_ns, left));
        if settled {
            steps.extend(asks.into_values().map(|(node, blocks)| UnloadAction::AskOwner { node, blocks }));
        }
        steps
    }

    /// Records that the process `generation` of a new owner reported at `now_ns` that it has loaded these blocks and
    /// serves them.
    pub fn record_loaded(&mut self, now_ns: u64, node: &str, generation: u64, blocks: &[BlockId]) {
        for id in blocks {
            if let Some(l) = self.leaving.get_mut(id) {
                l.loaded_by.insert((node.to_owned(), generation), now_ns);
            }
        }
    }
}

impl LeavingBlock {
    fn is_loaded_elsewhere(&self, now_ns: u64, owners: &[Arc<Member>]) -> bool {
        let fresh = |m: &Arc<Member>| {
            let reported = self.loaded_by.get(&(m.name.clone(), m.generation));
            reported.is_some_and(|t| now_ns.saturating_sub(*t) <= REPORT_NS)
        };
        if now_ns.saturating_sub(self.since_ns) >= OWNERS_TIMEOUT_NS {
            owners.iter().any(fresh)
        } else {
            owners.iter().all(fresh)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use koios_test_members::member;

    const S: u64 = 1_000_000_000;

    fn id(n: u64) -> BlockId {
        BlockId::from_parts(n, 0)
    }

    fn owners(names: &[&str]) -> Vec<Arc<Member>> {
        names.iter().map(|n| Arc::new(member(n, "z", 1))).collect()
    }

    fn drops(steps: &[UnloadAction]) -> Vec<BlockId> {
        steps.iter().filter_map(|s| if let UnloadAction::Unload(id) = s { Some(*id) } else { None }).collect()
    }

    #[test]
    fn a_block_goes_when_the_view_is_settled_and_all_new_owners_have_it() {
        let mut u = BlockUnload::default();
        let loaded: BTreeSet<_> = [id(1), id(2)].into();
        let mut look = |now: u64, settled: bool, reported: &[(&str, u64)]| {
            reported.iter().for_each(|(n, generation)| u.record_loaded(now * S, n, *generation, &[id(1)]));
            u.update(now * S, "me", &loaded, settled, &|b| {
                owners(if b == id(1) { &["a", "b"] } else { &["me"] })
            })
        };
        assert!(look(100, false, &[]).is_empty(), "nothing is asked before the view is settled");
        let asked = look(101, true, &[]);
        assert_eq!((asked.len(), drops(&asked).len()), (2, 0));
        assert_eq!(drops(&look(102, true, &[("a", 1), ("stranger", 1)])), []);
        assert_eq!(drops(&look(103, true, &[("b", 7)])), [], "another generation of b");
        assert_eq!(drops(&look(133, true, &[("b", 1)])), [], "a's report is too old");
        assert_eq!(drops(&look(134, false, &[("a", 1)])), []);
        assert_eq!(drops(&look(135, true, &[])), [id(1)]);
    }

    #[test]
    fn one_owner_is_enough_after_a_while_and_the_pace_is_bounded() {
        let mut u = BlockUnload::default();
        let loaded: BTreeSet<_> = (0..40).map(id).collect();
        let look =
            |u: &mut BlockUnload, now: u64| u.update(now, "me", &loaded, true, &|_| owners(&["a", "b"]));
        look(&mut u, 0);
        let all: Vec<BlockId> = loaded.iter().copied().collect();
        u.record_loaded(OWNERS_TIMEOUT_NS - 1, "a", 1, &all);
        assert_eq!(drops(&look(&mut u, OWNERS_TIMEOUT_NS - 1)), []);
        assert_eq!(drops(&look(&mut u, OWNERS_TIMEOUT_NS)).len(), 2, "a twentieth");
        assert_eq!(drops(&look(&mut u, OWNERS_TIMEOUT_NS + S)).len(), 0);
    }

    #[test]
    fn nobody_owns_it_means_it_stays() {
        let mut u = BlockUnload::default();
        assert!(u.update(0, "me", &[id(1)].into(), true, &|_| Vec::new()).is_empty());
    }
}
