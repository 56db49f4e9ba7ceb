//! Ids of the blocks that a node writes. They are derived, so that a repeated step writes no duplicate.

use koios_model::{BlockId, Labels, ReplicaSlot};

/// Id of a block. The same origin, slot, range and attempt always give the same id.
pub fn block_id(origin: &str, slot: ReplicaSlot, (mint, maxt): (i64, i64), attempt: u32) -> BlockId {
    let mut text = format!("{origin}\n{slot}\n{mint}\n{maxt}");
    if attempt > 0 {
        text = format!("{text}\n{attempt}");
    }
    derived_block_id(maxt, "cut", &text)
}

/// An id made of a time and a hash of `what`: the same input gives the same id.
pub fn derived_block_id(ms: i64, what: &str, text: &str) -> BlockId {
    let hash = |name| u128::from(Labels::from_pairs([(name, text)]).hash64());
    BlockId::from_parts(ms.max(0) as u64, hash(what) << 64 | hash("again"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_depend_on_all_that_makes_a_cut() {
        let id = block_id("a", ReplicaSlot(0), (0, 7_200_000), 0);
        assert_eq!(id, block_id("a", ReplicaSlot(0), (0, 7_200_000), 0));
        assert_eq!(id.timestamp_ms(), 7_200_000);
        for other in [
            block_id("b", ReplicaSlot(0), (0, 7_200_000), 0),
            block_id("a", ReplicaSlot(1), (0, 7_200_000), 0),
            block_id("a", ReplicaSlot(0), (1, 7_200_000), 0),
            block_id("a", ReplicaSlot(0), (0, 7_200_001), 0),
            block_id("a", ReplicaSlot(0), (0, 7_200_000), 1),
        ] {
            assert_ne!(id, other);
        }
    }
}
