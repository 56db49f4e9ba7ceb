//! The ledger: what is unreplicated, what is expected to have a second copy, and what is lost. Pure.
//!
//! It may list too much, never too little. A comparison ends an entry only at the revision at which it began.

use std::sync::Arc;

use koios_block::BlockMeta;
use koios_cluster::TimeRange;
use koios_cluster::gossip::gossip_keys::HeadSummary;
use koios_model::BlockId;
use koios_store::CatalogueView;
use serde::{Deserialize, Serialize};

use crate::blocks::{BlockCopies, BlockEntries};
use crate::ranges::RangeSet;

/// How long it may take to detect that a peer is lost, milliseconds.
pub const FAILURE_DETECTION_MS: i64 = 20_000;
/// A peer that has become ready stores scrapes after this time, milliseconds. `OpenScrapes` finds later ones that it lacks.
pub const FIRST_COPY_MS: i64 = 2_000;

/// Where all copies of some data may be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// On this node.
    Node,
    /// In its zone.
    Zone,
}

/// Time ranges for each `Scope`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UnreplicatedRanges {
    /// Those of the node.
    pub node: Vec<TimeRange>,
    /// Those of the zone.
    pub zone: Vec<TimeRange>,
}

/// What changes the ledger. Times are wall-clock milliseconds.
#[derive(Clone, Copy, Debug)]
#[expect(missing_docs, reason = "each variant explains its fields")]
pub enum Event<'a> {
    /// Samples of this time are stored without a copy outside the scope.
    Declared(Scope, TimeRange),
    /// From now on, new samples get no copy outside the scope.
    PeersAbsent { scope: Scope, now_ms: i64 },
    /// They get one, once a peer has had `linger_ms` to take over.
    PeersPresent { scope: Scope, now_ms: i64, linger_ms: i64 },
    /// A round of `OpenScrapes` has ended. `due` is to be copied, `recent` is only published so far, and all
    /// scrapes before `until` are in one of these or on another node.
    ScrapesCompared { due: &'a UnreplicatedRanges, recent: &'a UnreplicatedRanges, until: i64 },
    /// The node holds nothing before this time.
    OldestSample(i64),
    /// The current list of blocks.
    Listed { catalogue: &'a Arc<CatalogueView>, now_ms: i64 },
    /// A block is about to appear whose samples another node had a moment ago: it is cut from the compared head, or received.
    BlockExpected(&'a BlockMeta),
    /// Blocks are deleted on purpose, so no other node needs to send them again.
    BlocksRetired(&'a [BlockId]),
    /// Other nodes may lack some of a block.
    BlockDiffers(BlockId),
    /// A comparison that began at `revision` has found each sample of a block on another node.
    BlockCompared { meta: &'a BlockMeta, revision: u64, is_zone_safe: bool },
    /// A comparison that began at `revision` has found all samples of a time on other nodes.
    RangeCompared { range: TimeRange, revision: u64, is_zone_safe: bool },
    /// A peer has lost a block of this time.
    PeerLostBlock(TimeRange),
    /// A node or a disk is gone for good that may have had the other copies of this time.
    HolderLost(Scope, TimeRange),
    /// The node stops, and all that it holds has a copy outside the scope.
    HandedOver(Scope),
    /// The node has lost data of the times `all`, with a disk or a part of its WAL. That of `unreplicated` had no other copy.
    Lost { all: &'a [TimeRange], unreplicated: &'a [TimeRange] },
    /// Losses that end before `replaced_before` have new copies by now, unless they had none. Of these, no query looks for what
    /// is before `wanted_from`, because it is past the retention or was recovered.
    LossesAged { replaced_before: i64, wanted_from: i64 },
    /// A person has accepted the loss of what had no other copy.
    LossesAcknowledged,
}

/// The ranges that are kept on disk.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Ranges {
    pub node: RangeSet,
    pub zone: RangeSet,
    /// The node answers for these times, but counts as absent.
    pub lost: RangeSet,
    /// The part of `lost` that had no other copy. It is apart from `node`, where a range can begin before the present disk.
    pub lost_unreplicated: RangeSet,
}

/// See the module.
#[derive(Clone, Debug, Default)]
pub struct Ledger {
    pub(crate) ranges: Ranges,
    pub(crate) blocks: BlockEntries,
    pub(crate) scrapes_compared: Option<i64>,
    recent_scrapes: UnreplicatedRanges,
    revision: u64,
}

impl Ledger {
    /// The only way to change the ledger.
    pub fn apply(&mut self, event: Event<'_>) {
        match event {
            Event::Declared(scope, range) => self.of_mut(scope).add(range),
            Event::PeersAbsent { scope, now_ms } => {
                self.of_mut(scope).open(now_ms - FAILURE_DETECTION_MS, now_ms)
            }
            Event::PeersPresent { scope, now_ms, linger_ms } if self.of(scope).is_open() => {
                self.apply(Event::PeersAbsent { scope, now_ms });
                self.of_mut(scope).close(now_ms + linger_ms);
            }
            Event::ScrapesCompared { due, recent, until } => {
                due.node.iter().for_each(|range| self.ranges.node.add(*range));
                due.zone.iter().for_each(|range| self.ranges.zone.add(*range));
                self.recent_scrapes.clone_from(recent);
                self.scrapes_compared = Some(until);
            }
            Event::OldestSample(t) => {
                self.ranges.node.prune(t);
                self.ranges.zone.prune(t);
            }
            Event::Listed { catalogue, now_ms } => self.blocks.update(catalogue, now_ms),
            Event::BlockExpected(meta) => self.blocks.expect(meta),
            Event::BlocksRetired(ids) => self.blocks.note_retired(ids),
            Event::BlockDiffers(id) => self.blocks.set(id, BlockCopies::Unreplicated),
            Event::BlockCompared { meta, revision, is_zone_safe } if revision == self.revision => {
                if !is_zone_safe {
                    self.ranges.zone.add(TimeRange { from: meta.min_time, until: meta.max_time });
                }
                self.blocks.set(meta.ulid, BlockCopies::Compared);
            }
            Event::RangeCompared { range, revision, is_zone_safe } if revision == self.revision => {
                self.ranges.node.remove(range);
                if is_zone_safe { self.ranges.zone.remove(range) } else { self.ranges.zone.add(range) }
            }
            Event::PeerLostBlock(range) => self.blocks.compare_again(range),
            Event::HolderLost(scope, range) => {
                self.revision += 1;
                self.of_mut(scope).add(range);
                if scope == Scope::Node {
                    self.blocks.forget_copies(range);
                }
            }
            Event::HandedOver(scope) => {
                self.recent_scrapes = UnreplicatedRanges::default();
                self.ranges.node = RangeSet::default();
                *self.of_mut(scope) = RangeSet::default();
            }
            Event::Lost { all, unreplicated } => self.ranges.add_losses(all, unreplicated),
            Event::LossesAged { replaced_before, wanted_from } => {
                self.ranges.age_losses(replaced_before, wanted_from)
            }
            Event::LossesAcknowledged => self.ranges.lost_unreplicated = RangeSet::default(),
            Event::PeersPresent { .. } | Event::BlockCompared { .. } | Event::RangeCompared { .. } => {}
        }
    }

    fn of(&self, scope: Scope) -> &RangeSet {
        if scope == Scope::Node { &self.ranges.node } else { &self.ranges.zone }
    }

    fn of_mut(&mut self, scope: Scope) -> &mut RangeSet {
        if scope == Scope::Node { &mut self.ranges.node } else { &mut self.ranges.zone }
    }

    /// Grows whenever earlier comparisons may have counted on a node that is gone.
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// Whether all of a range waits for a comparison.
    pub fn is_declared(&self, scope: Scope, range: TimeRange) -> bool {
        self.of(scope).covers(range)
    }

    /// The ranges that wait for a comparison.
    pub fn declared(&self) -> UnreplicatedRanges {
        UnreplicatedRanges { node: self.ranges.node.to_vec(), zone: self.ranges.zone.to_vec() }
    }

    /// These, and the times of recent scrapes and of blocks that other nodes may lack.
    pub fn unreplicated(&self) -> UnreplicatedRanges {
        let blocks = Vec::from_iter(self.blocks.unreplicated_ranges());
        UnreplicatedRanges {
            node: TimeRange::merged([&*self.ranges.node, &self.recent_scrapes.node, &blocks].concat()),
            zone: TimeRange::merged([&*self.ranges.zone, &self.recent_scrapes.zone].concat()),
        }
    }

    /// The blocks that are unreplicated or in a declared range of the node.
    pub fn unreplicated_blocks(&self) -> Vec<BlockId> {
        let is_declared = |meta: &BlockMeta| self.ranges.node.iter().any(|r| meta.overlaps(r.from, r.until));
        let waiting = self
            .blocks
            .held()
            .filter(|(meta, copies)| *copies == BlockCopies::Unreplicated || is_declared(meta));
        waiting.map(|(meta, _)| meta.ulid).collect()
    }

    /// What is known of the blocks of the own bucket.
    pub fn blocks(&self) -> &BlockEntries {
        &self.blocks
    }

    /// The time from which scrapes are still to be compared, if that has ever begun.
    pub fn scrapes_compared(&self) -> Option<i64> {
        self.scrapes_compared
    }

    /// Whether an `Event::Lost` would add nothing.
    pub fn knows_loss(&self, all: &[TimeRange], unreplicated: &[TimeRange]) -> bool {
        let mut next = self.ranges.clone();
        next.add_losses(all, unreplicated);
        next == self.ranges
    }

    /// Writes what peers must know into the summary that this node publishes.
    pub fn describe(&self, head: &mut HeadSummary) {
        let UnreplicatedRanges { node, zone } = self.unreplicated();
        head.unreplicated = node;
        head.zone_unreplicated = zone;
        head.lost = self.ranges.lost.to_vec();
        head.lost_unreplicated = self.ranges.lost_unreplicated.to_vec();
    }

    /// What the next process would find on disk.
    #[must_use]
    pub fn restarted(self) -> Self {
        Self { recent_scrapes: UnreplicatedRanges::default(), revision: 0, ..self }
    }
}

impl Ranges {
    fn add_losses(&mut self, all: &[TimeRange], unreplicated: &[TimeRange]) {
        all.iter().for_each(|range| self.lost.add(*range));
        self.lost.within(unreplicated).iter().for_each(|range| self.lost_unreplicated.add(*range));
    }

    fn age_losses(&mut self, replaced_before: i64, wanted_from: i64) {
        self.lost.prune(replaced_before);
        let wanted = [&*self.lost, &[TimeRange { from: wanted_from, until: i64::MAX }]].concat();
        self.lost_unreplicated = self.lost_unreplicated.within(&wanted);
        self.lost_unreplicated.iter().for_each(|range| self.lost.add(*range));
    }
}

#[cfg(test)]
mod tests;
