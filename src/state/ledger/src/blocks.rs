//! Which blocks of this node's own bucket are known to have a second copy. Pure.
//!
//! The entries follow the catalogue. A block that they have not seen before is unreplicated, however it came there, until a
//! comparison has shown a second. There are two exceptions: a merged block is what its sources were, and a block whose
//! samples another node had a moment ago is expected to have a second copy. That is compared too.
//!
//! A block that is damaged or vanishes is listed as lost, because other nodes have counted on it.
//!
//! Bounds: one entry for each block; `LISTED_MAX` lost and announced blocks.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use koios_block::BlockMeta;
use koios_cluster::TimeRange;
use koios_compact::series_changes::lacks_samples;
use koios_model::BlockId;
use koios_store::CatalogueView;
use serde::{Deserialize, Serialize};

use crate::block_text;

const LISTED_MAX: usize = 1024;
/// How long a lost block is listed, milliseconds: as long as a node that is down is remembered.
const LOST_KEPT_MS: i64 = koios_cluster::join::peer_book::PEER_AGE_MS_MAX;

/// What is known of the copies of a block, from least to most.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum BlockCopies {
    /// Other nodes may lack some of it.
    #[serde(rename = "Single")]
    Unreplicated,
    /// Other nodes had its samples, and nothing says that they have lost them. It waits for a comparison.
    Expected,
    /// A comparison has found each sample on another node.
    Compared,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct Id(#[serde(with = "block_text")] BlockId);

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
struct Entry {
    times: TimeRange,
    /// The first of the sources of the block, and their number. They show which block replaces it.
    source: Id,
    sources: usize,
    copies: BlockCopies,
    resolution: i64,
    /// No retention by series has removed samples that coarser blocks keep.
    is_complete: bool,
}

impl Entry {
    fn new(meta: &BlockMeta, copies: BlockCopies) -> Self {
        Self {
            times: TimeRange { from: meta.min_time, until: meta.max_time },
            source: Id(sources_of(meta)[0]),
            sources: sources_of(meta).len(),
            copies,
            resolution: meta.resolution(),
            is_complete: !lacks_samples(meta),
        }
    }

    /// Whether a node with a copy of this block has its sources at that resolution, or can downsample them.
    fn provides(&self, resolution: i64) -> bool {
        self.resolution == resolution || self.resolution < resolution && self.is_complete
    }
}

/// A block that this node no longer holds, although it did not delete it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LostBlock {
    /// The time of its samples.
    pub times: TimeRange,
    /// When that was noticed, wall-clock milliseconds. It grows from one lost block to the next.
    pub noticed_ms: i64,
    /// Its id, if a comparison had found its samples on other nodes.
    compared: Option<Id>,
}

impl LostBlock {
    fn is_listed(&self, now_ms: i64) -> bool {
        now_ms - self.noticed_ms < LOST_KEPT_MS
    }
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Content {
    entries: BTreeMap<Id, Entry>,
    /// Sources of blocks that are about to appear with an expected copy.
    expected: BTreeSet<Id>,
    lost: Vec<LostBlock>,
}

/// The part of the ledger that has the blocks.
#[derive(Clone, Debug, Default)]
pub struct BlockEntries {
    content: Content,
    is_saved: bool,
    /// Blocks that are deleted on purpose.
    retired: BTreeSet<BlockId>,
    /// The catalogue of the last update, and its blocks that have an entry.
    followed: Option<Arc<CatalogueView>>,
    blocks: Vec<Arc<BlockMeta>>,
    /// Its damaged blocks whose samples no other one has, with their times.
    damaged: Vec<(BlockId, TimeRange)>,
    /// The times of the blocks in former buckets that are not copied from there, and that no other node can read.
    former: Vec<TimeRange>,
}

fn sources_of(meta: &BlockMeta) -> &[BlockId] {
    let sources = &meta.compaction.sources;
    if sources.is_empty() { std::slice::from_ref(&meta.ulid) } else { sources }
}

impl BlockEntries {
    /// Without the `content` of a file, no block has a second copy.
    pub(crate) fn new(content: Option<Content>) -> Self {
        Self { content: content.unwrap_or_default(), ..Self::default() }
    }

    /// Announces a block whose samples another node had a moment ago: one that is cut from the compared head, or
    /// received. Call it before the block is in the bucket.
    pub(crate) fn expect(&mut self, meta: &BlockMeta) {
        let expected = &mut self.content.expected;
        if expected.len() > LISTED_MAX {
            expected.clear();
        }
        expected.extend(sources_of(meta).iter().copied().map(Id));
        self.is_saved = false;
    }

    /// Announces that blocks are deleted on purpose, so that no other node sends them again.
    pub(crate) fn note_retired(&mut self, ids: &[BlockId]) {
        self.retired.extend(ids.iter().filter(|id| self.content.entries.contains_key(&Id(**id))));
    }

    /// Takes the current list of blocks.
    pub(crate) fn update(&mut self, catalogue: &Arc<CatalogueView>, now_ms: i64) {
        let status = catalogue.status();
        self.former.clear();
        for former in status.former().iter() {
            let damaged = damaged_times(&former.left()).into_iter().map(|(_, times)| times);
            self.former.extend(damaged.chain(former.unreplicated.get()));
        }
        // Until the former own bucket is moved to the shared one, its blocks are what they were.
        let is_moving = status.is_shared() && !status.former().is_empty();
        let is_same = self.followed.as_ref().is_some_and(|last| Arc::ptr_eq(last, catalogue));
        if !catalogue.was_read() || is_moving || is_same {
            return;
        }
        let last = self.followed.replace(catalogue.clone());
        self.damaged = if status.is_shared() { Vec::new() } else { damaged_times(catalogue) };
        let is_settled =
            self.content.expected.is_empty() && self.content.lost.iter().all(|b| b.is_listed(now_ms));
        let content = if status.is_shared() {
            Content::default()
        } else if is_settled && last.is_some_and(|last| last.has_blocks_of(catalogue)) {
            // The catalogue makes a view every few seconds, and the blocks may have millions of sources.
            return;
        } else {
            self.blocks = held_blocks(catalogue);
            self.next_content(catalogue, now_ms)
        };
        self.is_saved &= content == self.content;
        self.retired.retain(|id| content.entries.contains_key(&Id(*id)));
        self.content = content;
    }

    fn next_content(&self, catalogue: &CatalogueView, now_ms: i64) -> Content {
        let Content { entries, expected, lost } = &self.content;
        let mut by_source: BTreeMap<Id, Vec<&Entry>> = BTreeMap::new();
        entries.values().for_each(|e| by_source.entry(e.source).or_default().push(e));
        let inherited = |meta: &BlockMeta| {
            let of_source = |id: &BlockId| {
                let before = by_source.get(&Id(*id)).into_iter().flatten();
                let before = before.filter(|e| e.provides(meta.resolution())).map(|e| (e.sources, e.copies));
                let announced = expected.contains(&Id(*id)).then_some((1, BlockCopies::Expected));
                before.chain(announced).reduce(|a, b| (a.0.max(b.0), a.1.min(b.1)))
            };
            let known =
                sources_of(meta).iter().filter_map(of_source).reduce(|a, b| (a.0 + b.0, a.1.min(b.1)));
            known
                .filter(|(count, _)| *count >= sources_of(meta).len())
                .map_or(BlockCopies::Unreplicated, |(_, copies)| copies)
        };
        let mut next = Content::default();
        let mut held: BTreeMap<Id, Vec<Entry>> = BTreeMap::new();
        for m in &self.blocks {
            let entry = Entry::new(m, entries.get(&Id(m.ulid)).map_or_else(|| inherited(m), |e| e.copies));
            next.entries.insert(Id(m.ulid), entry);
            sources_of(m).iter().for_each(|id| held.entry(Id(*id)).or_default().push(entry));
        }

        next.expected = expected.iter().filter(|id| !held.contains_key(id)).copied().collect();
        next.lost = lost.iter().filter(|b| b.is_listed(now_ms)).copied().collect();
        for (id, entry) in entries.iter().filter(|(id, _)| !next.entries.contains_key(id)) {
            let mut others = held.get(&entry.source).into_iter().flatten();
            let has_vanished = !others.any(|e| e.provides(entry.resolution)) && !self.retired.contains(&id.0);
            if has_vanished || catalogue.damaged_blocks().contains_key(&id.0) {
                let noticed_ms = next.lost.last().map_or(now_ms, |last| now_ms.max(last.noticed_ms + 1));
                let compared = (entry.copies == BlockCopies::Compared).then_some(*id);
                next.lost.push(LostBlock { times: entry.times, noticed_ms, compared });
            }
        }
        while next.lost.len() > LISTED_MAX {
            let (first, second) = (next.lost.remove(0).times, &mut next.lost[0].times);
            *second = TimeRange { from: first.from.min(second.from), until: first.until.max(second.until) };
        }
        next
    }

    /// The blocks that this node holds, each with what is known of its copies.
    pub fn held(&self) -> impl Iterator<Item = (&Arc<BlockMeta>, BlockCopies)> {
        self.blocks.iter().filter_map(|m| Some((m, self.content.entries.get(&Id(m.ulid))?.copies)))
    }

    /// Records the result of a comparison.
    pub(crate) fn set(&mut self, id: BlockId, copies: BlockCopies) {
        if let Some(entry) = self.content.entries.get_mut(&Id(id)).filter(|e| e.copies != copies) {
            (entry.copies, self.is_saved) = (copies, false);
        }
    }

    /// Has the blocks of a time compared again, because another node has lost something of it.
    pub(crate) fn compare_again(&mut self, times: TimeRange) {
        let overlaps = |e: &&mut Entry| e.times.from <= times.until && times.from < e.times.until;
        for entry in self.content.entries.values_mut().filter(overlaps) {
            self.is_saved &= entry.copies != BlockCopies::Compared;
            entry.copies = entry.copies.min(BlockCopies::Expected);
        }
    }

    /// Voids the comparisons of a time, because a node that held it is gone. A damaged block may then be all that is left.
    pub(crate) fn forget_copies(&mut self, times: TimeRange) {
        self.compare_again(times);
        let overlaps = |b: &&mut LostBlock| b.times.from <= times.until && times.from < b.times.until;
        for block in self.content.lost.iter_mut().filter(overlaps) {
            self.is_saved &= block.compared.take().is_none();
        }
    }

    /// The times of the unreplicated blocks. That may be a damaged one, which is still missed while this node is down.
    pub fn unreplicated_ranges(&self) -> impl Iterator<Item = TimeRange> + '_ {
        let sound = self.content.entries.values().filter(|e| e.copies == BlockCopies::Unreplicated);
        let damaged = self.damaged.iter().filter(|(id, _)| self.times_of_copy(*id).is_none());
        sound.map(|e| e.times).chain(damaged.map(|(_, times)| *times)).chain(self.former.iter().copied())
    }

    /// The blocks that this node has lost.
    pub fn lost(&self) -> &[LostBlock] {
        &self.content.lost
    }

    /// The times of a lost block, if it had a second copy.
    pub fn times_of_copy(&self, id: BlockId) -> Option<TimeRange> {
        self.content.lost.iter().find(|block| block.compared == Some(Id(id))).map(|block| block.times)
    }

    /// What the file should have, if it is outdated.
    pub(crate) fn take_unsaved(&mut self) -> Option<&Content> {
        (!std::mem::replace(&mut self.is_saved, true)).then_some(&self.content)
    }
}

fn damaged_times(catalogue: &CatalogueView) -> Vec<(BlockId, TimeRange)> {
    catalogue.irreplaceable_damage().map(|(id, (from, until), _)| (id, TimeRange { from, until })).collect()
}

/// The sound blocks in use. A downsampled one is left out while all its raw samples are there, from which each holder
/// makes its own.
fn held_blocks(catalogue: &CatalogueView) -> Vec<Arc<BlockMeta>> {
    let sound = || catalogue.active_blocks().filter(|m| !catalogue.damaged_blocks().contains_key(&m.ulid));
    let raw: BTreeSet<&BlockId> =
        sound().filter(|m| m.resolution() == 0 && !lacks_samples(m)).flat_map(|m| sources_of(m)).collect();
    sound()
        .filter(|m| m.resolution() == 0 || !sources_of(m).iter().all(|id| raw.contains(id)))
        .cloned()
        .collect()
}

#[cfg(test)]
mod tests {
    use koios_block::BlockMetaExtras;

    use super::BlockCopies::{Compared, Expected, Unreplicated};
    use super::*;

    fn id(n: u64) -> BlockId {
        BlockId::from_parts(n, 7)
    }

    fn block(n: u64, sources: &[u64]) -> BlockMeta {
        let extras =
            BlockMetaExtras { sources: sources.iter().map(|n| id(*n)).collect(), ..Default::default() };
        BlockMeta::new(id(n), n as i64 * 10, n as i64 * 10 + 10, extras)
    }

    fn states(ledger: &mut BlockEntries, blocks: &[&BlockMeta], damaged: &[u64]) -> Vec<BlockCopies> {
        let blocks = blocks.iter().map(|m| (m.ulid, Arc::new((*m).clone()))).collect();
        let damaged = damaged.iter().map(|n| (id(*n), "damaged".to_owned())).collect();
        ledger.update(&Arc::new(CatalogueView::new(blocks, damaged)), 0);
        ledger.held().map(|(_, copies)| copies).collect()
    }

    #[test]
    fn a_block_has_one_copy_unless_it_or_its_sources_are_known() {
        let mut ledger = BlockEntries::default();
        let [cut, imported, unseen] = [1, 2, 3].map(|n| block(n, &[]));
        ledger.expect(&cut);
        assert_eq!(states(&mut ledger, &[&cut, &imported], &[]), [Expected, Unreplicated]);
        assert_eq!(Vec::from_iter(ledger.unreplicated_ranges()), [TimeRange { from: 20, until: 30 }]);
        ledger.set(imported.ulid, Compared);
        let file = serde_json::to_string(ledger.take_unsaved().unwrap()).unwrap();
        let open = || BlockEntries::new(serde_json::from_str(&file).ok());
        let (mut ledger, merged) = (open(), block(4, &[1, 2]));
        assert_eq!(states(&mut ledger, &[&merged, &unseen], &[]), [Unreplicated, Expected]);
        assert_eq!(
            states(&mut open(), &[&block(5, &[1, 2, 3])], &[]),
            [Unreplicated],
            "one source was never seen"
        );
        assert_eq!(ledger.lost(), []);
    }

    #[test]
    fn a_loss_ages_although_the_blocks_stay_the_same() {
        let mut ledger = BlockEntries::default();
        let empty = CatalogueView::new([].into(), [].into());
        states(&mut ledger, &[&block(1, &[])], &[]);
        for (now_ms, lost) in [(0, 1), (LOST_KEPT_MS - 1, 1), (LOST_KEPT_MS, 0)] {
            ledger.update(&Arc::new(empty.clone()), now_ms);
            assert_eq!(ledger.lost().len(), lost);
        }
    }

    /// A block that was made of block 1.
    fn derived(n: u64, resolution: i64, coarser_until: Option<i64>) -> BlockMeta {
        let mut meta = block(n, &[1]);
        let thanos = meta.thanos.get_or_insert_default();
        thanos.downsample.resolution = resolution;
        thanos.other.insert("koios_applied".into(), serde_json::json!({ "coarser_until": coarser_until }));
        meta
    }

    #[test]
    fn a_raw_block_without_its_expired_series_is_no_copy_of_the_downsampled_one() {
        let (raw, rest, coarse) = (block(1, &[]), derived(2, 0, Some(20)), derived(3, 300_000, None));
        for before in [Unreplicated, Compared] {
            let mut ledger = BlockEntries::default();
            assert_eq!(states(&mut ledger, &[&raw, &coarse], &[]), [Unreplicated]);
            ledger.set(raw.ulid, before);
            assert_eq!(states(&mut ledger, &[&rest, &coarse], &[]), [before, before]);
            ledger.set(rest.ulid, Compared);
            assert_eq!(states(&mut ledger, &[&rest, &coarse], &[]), [Compared, before]);
            assert_eq!(ledger.lost(), []);
            states(&mut ledger, &[&rest], &[]);
            assert_eq!(ledger.lost().len(), 1);
            assert_eq!(states(&mut ledger, &[&rest, &coarse], &[]), [Compared, Unreplicated]);
        }
    }

    #[test]
    fn an_entry_that_is_not_complete_shows_no_copy_of_a_downsampled_block() {
        let (rest, coarse) = (derived(2, 0, Some(20)), derived(3, 300_000, None));
        let mut ledger = BlockEntries::default();
        ledger.content.entries.insert(Id(rest.ulid), Entry::new(&rest, Compared));
        assert_eq!(states(&mut ledger, &[&rest, &coarse], &[]), [Compared, Unreplicated]);
    }

    #[test]
    fn a_downsampled_block_is_no_copy_of_the_raw_one() {
        let (raw, coarse) = (block(1, &[]), derived(3, 300_000, None));
        let mut ledger = BlockEntries::default();
        states(&mut ledger, &[&raw, &coarse], &[]);
        ledger.set(raw.ulid, Compared);
        assert_eq!(states(&mut ledger, &[&coarse], &[]), [Compared]);
        assert_eq!(ledger.lost().len(), 1, "the raw block has vanished");
        assert_eq!(states(&mut ledger, &[&raw, &coarse], &[]), [Unreplicated]);
        ledger.note_retired(&[raw.ulid]);
        states(&mut ledger, &[&coarse], &[]);
        assert_eq!(ledger.lost().len(), 1, "neither its return nor its retention is a loss");
    }

    #[test]
    fn a_damaged_block_has_one_copy_unless_a_comparison_still_holds() {
        let mut ledger = BlockEntries::default();
        let [a, b] = [1, 2].map(|n| block(n, &[]));
        let starts =
            |ledger: &BlockEntries| Vec::from_iter(ledger.unreplicated_ranges().map(|times| times.from));
        states(&mut ledger, &[&a, &b], &[]);
        ledger.set(b.ulid, Compared);
        states(&mut ledger, &[&a, &b], &[1, 2]);
        assert_eq!(starts(&ledger), [10]);
        ledger.forget_copies(TimeRange { from: 0, until: 100 });
        assert_eq!(starts(&ledger), [10, 20]);
        states(&mut ledger, &[&b], &[2]);
        assert_eq!(starts(&ledger), [20]);
    }

    #[test]
    fn what_is_damaged_or_vanishes_is_lost_and_what_is_retired_is_not() {
        let mut ledger = BlockEntries::default();
        let [a, b, c, d] = [1, 2, 3, 4].map(|n| block(n, &[]));
        states(&mut ledger, &[&a, &b, &c, &d], &[]);
        ledger.note_retired(&[a.ulid]);
        ledger.set(d.ulid, Compared);
        assert_eq!(states(&mut ledger, &[&c, &d], &[3]), [Compared]);
        assert_eq!(
            Vec::from_iter(ledger.lost().iter().map(|b| (b.times.from, b.noticed_ms))),
            [(20, 0), (30, 1)]
        );
        ledger.compare_again(TimeRange { from: 45, until: 45 });
        assert_eq!(states(&mut ledger, &[&d], &[]), [Expected]);
    }
}
