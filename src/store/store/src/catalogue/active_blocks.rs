//! The blocks that no other one supersedes, indexed by time, and what else is derived from all blocks. Pure.
//!
//! Years of many producers are tens of thousands of blocks with millions of sources. So this is derived only when the blocks
//! change, and a query of the present looks at no old block.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use hashbrown::HashMap;
use koios_block::BlockMeta;
use koios_model::BlockId;

use crate::installations::newest_of_clusters;

#[derive(Debug, Default)]
pub(super) struct ActiveBlocks {
    /// Blocks whose samples are all in other, undamaged blocks.
    pub superseded: BTreeSet<BlockId>,
    /// The others, ascending by id.
    pub by_id: Vec<Arc<BlockMeta>>,
    /// The same, each after its end and its start, ascending.
    by_end: Vec<(i64, i64, Arc<BlockMeta>)>,
    pub min_time: Option<i64>,
    pub digest: u64,
    pub newest_of_clusters: Vec<BlockId>,
}

impl ActiveBlocks {
    pub fn new(blocks: &BTreeMap<BlockId, Arc<BlockMeta>>, damaged: &BTreeMap<BlockId, String>) -> Self {
        let superseded = superseded(blocks, damaged);
        let by_id = Vec::from_iter(blocks.values().filter(|m| !superseded.contains(&m.ulid)).cloned());
        let mut by_end = Vec::from_iter(by_id.iter().map(|m| (m.max_time, m.min_time, m.clone())));
        by_end.sort_by_key(|(end, ..)| *end);
        let digest = blocks.keys().fold(0, |d, id| {
            let bits = id.to_u128();
            d ^ ((bits as u64) ^ ((bits >> 64) as u64)).wrapping_mul(0x9e37_79b9_7f4a_7c15)
        });
        let min_time = blocks.values().map(|m| m.min_time).min();
        let newest = newest_of_clusters(blocks.values().map(|m| &**m));
        let newest_of_clusters = newest.values().map(|m| m.ulid).collect();
        Self { superseded, by_id, by_end, min_time, digest, newest_of_clusters }
    }

    pub fn overlapping(&self, mint: i64, maxt: i64) -> impl Iterator<Item = &Arc<BlockMeta>> {
        let later = &self.by_end[self.by_end.partition_point(|(end, ..)| *end <= mint)..];
        later.iter().filter(move |(_, start, _)| *start <= maxt).map(|(.., meta)| meta)
    }
}

/// Blocks whose samples are all in undamaged blocks: a better block contains them, or, for a damaged block, others
/// contain all its sources.
fn superseded(
    blocks: &BTreeMap<BlockId, Arc<BlockMeta>>,
    damaged: &BTreeMap<BlockId, String>,
) -> BTreeSet<BlockId> {
    // A block that contains all sources of another one also contains its first source.
    let mut holders: HashMap<(i64, BlockId), Vec<&BlockMeta>> = HashMap::new();
    for m in blocks.values() {
        let wanted = if damaged.contains_key(&m.ulid) { usize::MAX } else { 1 };
        holders.extend(m.compaction.sources.iter().take(wanted).map(|s| ((m.resolution(), *s), Vec::new())));
    }
    for m in blocks.values().filter(|m| !damaged.contains_key(&m.ulid)) {
        for s in &m.compaction.sources {
            if let Some(holders) = holders.get_mut(&(m.resolution(), *s)) {
                holders.push(m);
            }
        }
    }
    let held = |m: &BlockMeta, s: &BlockId| holders.get(&(m.resolution(), *s)).map_or(&[][..], Vec::as_slice);
    let stood_for = |m: &BlockMeta| {
        let Some(first) = m.compaction.sources.first() else { return false };
        let elsewhere = |s: &BlockId| held(m, s).iter().any(|o| o.ulid != m.ulid);
        held(m, first).iter().any(|o| o.supersedes(m))
            || (damaged.contains_key(&m.ulid) && m.compaction.sources.iter().all(elsewhere))
    };
    blocks.values().filter(|m| stood_for(m)).map(|m| m.ulid).collect()
}
