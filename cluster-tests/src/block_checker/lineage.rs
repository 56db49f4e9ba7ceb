//! Finds the source blocks of a compacted block, and blocks that are missing. Uses only `meta.json` files. Pure.

use std::collections::BTreeMap;

use koios_block::BlockMeta;
use koios_block::meta::KOIOS_SOURCE;
use koios_compact::coordination::cleanup::find_replacement;
use koios_compact::downsample::source_resolution;
use koios_model::{BlockId, ReplicaSlot};

use super::block_links::SeenBlock;

/// Producers whose blocks are checked: Koios, which uses the name "compactor" for blocks of other producers.
const MAKERS: [&str; 2] = [KOIOS_SOURCE, "compactor"];

/// The source blocks of a compacted block.
#[derive(Debug, PartialEq, Eq)]
pub enum SourceBlocks {
    /// These blocks were merged, oldest first. A single one was rewritten without its deleted samples.
    Merged(Vec<BlockId>),
    /// This finer block was downsampled.
    Coarse(BlockId),
    /// Not all source blocks were seen, for this reason.
    Unseen(String),
}

/// A number that orders the replica slots of blocks. One of merged slots lies between the first two.
pub fn slot_of(meta: &BlockMeta) -> u8 {
    if meta.slot() == ReplicaSlot::MERGED {
        return 1;
    }
    meta.thanos.as_ref().and_then(|thanos| thanos.slot()).map_or(0, |slot| 2 * slot.0)
}

/// Whether Koios made this block from others during the test.
pub fn is_made(seen: &SeenBlock) -> bool {
    let meta = &seen.meta;
    let by_us = meta.thanos.as_ref().is_none_or(|t| MAKERS.contains(&t.source.as_str()));
    let of_others = meta.resolution() > 0 || meta.compaction.level > 1 || !meta.compaction.parents.is_empty();
    !seen.given && by_us && of_others
}

/// The source blocks of a compacted block. `deleted` means that series were deleted in the bucket; then the tombstones
/// of blocks that were not seen are unknown.
pub fn origin(made: &BlockMeta, seen: &BTreeMap<BlockId, SeenBlock>, deleted: bool) -> SourceBlocks {
    if made.part().is_some() {
        return SourceBlocks::Unseen("it is a part of a larger one".to_owned());
    }
    let resolution_of = |id: BlockId| seen.get(&id).map(|s| s.meta.resolution());
    let parents: Vec<BlockId> = made.compaction.parents.iter().map(|p| p.ulid).collect();
    if made.resolution() > 0 && !parents.iter().any(|p| resolution_of(*p) == Some(made.resolution())) {
        let of = |m: &&BlockMeta| {
            m.resolution() == source_resolution(made.resolution())
                && m.compaction == made.compaction
                && m.external_labels() == made.external_labels()
        };
        return match seen.values().map(|s| &s.meta).find(of) {
            Some(finer) => SourceBlocks::Coarse(finer.ulid),
            None => SourceBlocks::Unseen("the finer block was not seen".to_owned()),
        };
    }
    let known = |ids: &[BlockId]| !ids.is_empty() && ids.iter().all(|id| seen.contains_key(id));
    let sources = &made.compaction.sources;
    // The result of exact merges within one slot does not depend on the steps.
    let is_one_slot = || sources.iter().all(|id| slot_of(&seen[id].meta) == slot_of(&seen[&sources[0]].meta));
    let complete =
        !deleted && !made.is_foreign() && made.resolution() == 0 && known(sources) && is_one_slot();
    match (known(&parents), complete) {
        (true, _) => SourceBlocks::Merged(oldest_first(parents, seen)),
        (false, true) => SourceBlocks::Merged(oldest_first(sources.clone(), seen)),
        _ => {
            let missing = parents.iter().filter(|id| !seen.contains_key(id)).count();
            SourceBlocks::Unseen(format!("{missing} of {} sources were not seen", parents.len()))
        }
    }
}

fn oldest_first(mut ids: Vec<BlockId>, seen: &BTreeMap<BlockId, SeenBlock>) -> Vec<BlockId> {
    ids.sort_by_key(|id| (seen.get(id).map(|s| s.meta.min_time), *id));
    ids
}

/// Deleted blocks whose samples are in no existing block, although they ended less than `kept_ms` before the newest
/// one. Some of them may have been empty.
pub fn missing(seen: &BTreeMap<BlockId, SeenBlock>, kept_ms: i64) -> Vec<BlockId> {
    let newest = seen.values().map(|s| s.meta.max_time).max().unwrap_or_default();
    let there: Vec<&BlockMeta> = seen.values().filter(|s| s.there).map(|s| &s.meta).collect();
    let gone = seen.values().filter(|s| !s.there).map(|s| &s.meta);
    gone.filter(|m| newest.saturating_sub(m.max_time) < kept_ms)
        .filter(|m| find_replacement(m, there.iter().copied()).is_none())
        .map(|m| m.ulid)
        .collect()
}
