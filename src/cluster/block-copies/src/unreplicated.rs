//! The time ranges that have too few copies, as the parts of a node share them.
//!
//! This is the one source of what a node publishes as unreplicated, and so of warnings, health and `safe-to-stop`. It
//! has the blocks and the scrapes for which no comparison has shown a second copy, and the ranges that wait for one.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use koios_cluster::state_writer::PendingWrite;
use koios_cluster::{ClusterError, Gossip, TimeRange, UnreplicatedTracker};
use koios_model::BlockId;
use koios_node_storage::block_ledger::{BlockCopies, BlockLedger};
use koios_store::CatalogueView;
use parking_lot::Mutex;

use crate::scrape_ledger::SingleRanges;

/// Clones share the ranges.
#[derive(Clone)]
pub struct UnreplicatedRanges {
    /// Those of which only this node may have a copy, until `SecondCopies` has compared them.
    pub node: Arc<Mutex<UnreplicatedTracker>>,
    /// The same for this node's zone.
    pub zone: Arc<Mutex<UnreplicatedTracker>>,
    /// What is known of the blocks of the own bucket.
    pub blocks: Arc<Mutex<BlockLedger>>,
    /// Recent scrapes that other nodes lack.
    scrapes: Arc<Mutex<SingleRanges>>,
    lost_holders: Arc<AtomicU64>,
}

impl UnreplicatedRanges {
    /// Reads the ranges in `dir`. `has_data`: whether an earlier process has stored samples.
    pub fn open(dir: &Path, has_data: bool, now_ms: i64) -> Self {
        Self {
            node: Arc::new(UnreplicatedTracker::open(dir).into()),
            zone: Arc::new(UnreplicatedTracker::open_for_zone(dir, has_data, now_ms).into()),
            blocks: Arc::new(BlockLedger::open(dir.join("block-copies.json"), has_data).into()),
            scrapes: Arc::default(),
            lost_holders: Arc::default(),
        }
    }

    /// Everything that may have one copy.
    pub fn all(&self) -> SingleRanges {
        // In the order in which a time moves between the lists. It is in the next one before it leaves one.
        let (scrapes, declared) = (self.scrapes.lock().clone(), self.declared());
        let blocks = Vec::from_iter(self.blocks.lock().single_ranges());
        SingleRanges {
            node: TimeRange::merged([scrapes.node, declared.node, blocks].concat()),
            zone: TimeRange::merged([scrapes.zone, declared.zone].concat()),
        }
    }

    /// The ranges that wait for `SecondCopies`.
    pub fn declared(&self) -> SingleRanges {
        let node = self.node.lock().ranges().to_vec();
        SingleRanges { node, zone: self.zone.lock().ranges().to_vec() }
    }

    /// Has ranges compared and copied, and waits until they are on disk.
    ///
    /// # Errors
    /// When they cannot be saved. This process still knows them.
    pub fn declare(&self, ranges: &SingleRanges) -> Result<(), ClusterError> {
        let node = self.node.lock().declare(&ranges.node);
        let zone = self.zone.lock().declare(&ranges.zone);
        node.into_iter().chain(zone).try_for_each(PendingWrite::wait)
    }

    /// Notes that a node or a disk is gone for good, on which earlier comparisons may have counted. Declares the `ranges`
    /// that may have one copy now.
    ///
    /// # Errors
    /// As `declare`.
    pub fn record_lost_holder(&self, ranges: &SingleRanges) -> Result<(), ClusterError> {
        let mut ledger = self.blocks.lock();
        ranges.node.iter().for_each(|times| ledger.forget_copies(*times));
        self.lost_holders.fetch_add(1, Ordering::SeqCst);
        drop(ledger);
        self.declare(ranges).and(self.save_blocks())
    }

    /// Waits until what is known of the blocks is on disk.
    pub(crate) fn save_blocks(&self) -> Result<(), ClusterError> {
        let write = self.blocks.lock().save();
        write.map_or(Ok(()), PendingWrite::wait)
    }

    /// Records that a block has a second copy, unless `lost_holders` has changed since its comparison began.
    pub fn set_compared(&self, id: BlockId, lost_holders: u64) {
        let mut ledger = self.blocks.lock();
        if self.lost_holders() == lost_holders {
            ledger.set(id, BlockCopies::Compared);
        }
    }

    /// A comparison may end a range only while this number is the same as at its beginning.
    pub fn lost_holders(&self) -> u64 {
        self.lost_holders.load(Ordering::SeqCst)
    }

    /// Declares a range whose copies are in one zone.
    ///
    /// # Errors
    /// As `declare`.
    pub fn declare_zone(&self, range: TimeRange) -> Result<(), ClusterError> {
        self.declare(&SingleRanges { node: Vec::new(), zone: vec![range] })
    }

    /// Replaces the times of the scrapes that other nodes lack. Returns whether they have changed.
    pub fn set_scrapes(&self, ranges: SingleRanges) -> bool {
        std::mem::replace(&mut *self.scrapes.lock(), ranges.clone()) != ranges
    }

    /// Takes the current list of blocks.
    pub fn follow_blocks(&self, catalogue: &Arc<CatalogueView>, now_ms: i64) {
        let mut ledger = self.blocks.lock();
        ledger.update(catalogue, now_ms);
        ledger.save();
    }

    /// Publishes the ranges at once. Call it after adding one: if the node fails before the next regular update
    /// (500 ms), peers would not know that data is missing.
    pub fn publish(&self, gossip: &Gossip) {
        let SingleRanges { node, zone } = self.all();
        gossip.update_record(|r| (r.head.unreplicated, r.head.zone_unreplicated) = (node, zone));
    }
}
