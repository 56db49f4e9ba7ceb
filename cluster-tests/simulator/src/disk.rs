//! The simulated disk of a node: a WAL whose unsynced end is lost in a power failure, and all other data that survives
//! a crash.
//!
//! It follows the rules of `tsdb`: a record is durable only when a sync that began after its append has ended. After a
//! crash, any prefix of the unsynced records may remain (replay ends at a torn record). A failed sync closes the WAL
//! until it is opened again.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use koios_block::BlockMeta;
use koios_cluster::RemovedNode;
use koios_cluster::join::peer_book::PeerBook;
use koios_cluster_config::setting_choice::SettingState;
use koios_ledger::Ledger;
use koios_model::BlockId;

use super::rng::Rng;
use super::types::{BlockData, Entry, Ms, SimSample, WalRecord};

/// Everything that survives the process.
#[derive(Clone, Debug, Default)]
pub struct SimDisk {
    /// Synced WAL records in order.
    pub durable: Vec<WalRecord>,
    /// Records that are appended but not synced.
    pub pending: Vec<WalRecord>,
    /// Next WAL position.
    pub next_lsn: u64,
    /// All records below this position are synced.
    pub synced_lsn: u64,
    /// Number of the WAL; 0 before the first start.
    pub log: u64,
    /// Number of archived WAL segments, and the position after the last one.
    pub shipped: (u64, u64),
    /// Greatest timestamp in each archived segment, by number.
    pub segments: Vec<(u64, Ms)>,
    /// Samples before this time are rejected, because their range was cut into a block.
    pub refuse_before: Ms,
    /// The last blocks that samples were moved to from the head.
    pub moved: Vec<BlockId>,
    /// The own bucket, if there is no shared one.
    pub blocks: BTreeMap<BlockId, (Arc<BlockMeta>, Rc<BlockData>)>,
    /// What is unreplicated or lost.
    pub ledger: Ledger,
    /// The nodes and disks whose time was taken over.
    pub removed: Vec<RemovedNode>,
    /// The last time that a process has noted.
    pub position: Option<Ms>,
    /// The retention, once it follows the cluster's.
    pub retention: Option<SettingState>,
    /// A block that no peer takes.
    pub refused: Option<BlockId>,
    /// Whether the machine cannot reach the targets.
    pub is_blind: bool,
    /// The peer book, with what peers lost with their disks.
    pub book: Option<PeerBook>,
    /// Generation of the first process on this disk.
    pub born: u64,
    /// Whether the peers were asked what was on the previous disk.
    pub recalled: bool,
    /// Last known state of the peers.
    pub peers: Vec<Entry>,
    /// Whether the WAL is closed after a failed sync.
    pub poisoned: bool,
    /// Whether syncs fail.
    pub fails: bool,
    /// Whether the disk is full.
    pub full: bool,
    /// How many times longer syncs take.
    pub slow: i64,
}

impl SimDisk {
    /// Opens the disk for a process with `generation`. Returns whether it is the first process on it.
    pub fn begin(&mut self, generation: u64) -> bool {
        let fresh = self.log == 0;
        if fresh {
            (self.log, self.born, self.slow) = (generation, generation, self.slow.max(1));
        }
        fresh
    }

    /// Series and time of each sample in the WAL and in the own bucket.
    pub fn samples(&self) -> impl Iterator<Item = (u16, Ms)> + '_ {
        let series = self.blocks.values().flat_map(|(_, data)| data.iter());
        let of_blocks = series.flat_map(|(key, samples)| samples.keys().map(|t| (key.0, *t)));
        self.durable.iter().map(|r| (r.sample.key.0, r.sample.t)).chain(of_blocks)
    }

    /// Appends a sample and returns its position; `None` when the WAL is closed or the disk is full.
    pub fn append(&mut self, sample: SimSample) -> Option<u64> {
        if self.poisoned || self.full {
            return None;
        }
        let lsn = self.next_lsn;
        self.next_lsn += 1;
        self.pending.push(WalRecord { lsn, sample });
        Some(lsn)
    }

    /// Ends a sync that began when `upto` was the next position. Returns whether it succeeded.
    pub fn synced(&mut self, upto: u64) -> bool {
        if self.poisoned || self.fails {
            self.poisoned = true;
            return false;
        }
        let n = self.pending.partition_point(|r| r.lsn < upto);
        self.durable.extend(self.pending.drain(..n));
        self.synced_lsn = self.synced_lsn.max(upto);
        true
    }

    /// Simulates a crash of the process or the machine: any prefix of the unsynced records may have reached the disk.
    pub fn crash(&mut self, rng: &mut Rng) {
        let kept = rng.below(self.pending.len() as u64 + 1) as usize;
        self.durable.extend(self.pending.drain(..kept));
        self.pending.clear();
        self.synced_lsn = self.durable.last().map_or(self.synced_lsn, |r| r.lsn + 1);
        self.next_lsn = self.synced_lsn;
        self.poisoned = false;
    }

    /// Truncates the WAL: removes the records for which `gone` is true.
    pub fn forget(&mut self, gone: impl Fn(&WalRecord) -> bool) {
        self.durable.retain(|r| !gone(r));
        self.pending.retain(|r| !gone(r));
    }
}
