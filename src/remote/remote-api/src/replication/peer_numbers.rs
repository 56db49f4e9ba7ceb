//! The numbers that peers have given to the series that this node sends them.
//!
//! Bound: all peers together get `COPIES` entries of 24 bytes for each series that the node may remember
//! (`SeriesCache::passing_room`). Series beyond that travel with their labels. Numbers that are not used expire, and so
//! does the table of a peer that gets no samples.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::fingerprint::{Fingerprint, FingerprintTable, SWEEP_INTERVAL_NS};
use crate::series_cache::SeriesCache;

/// Peers that store one series.
const COPIES: usize = 3;

/// A peer since its last start.
#[derive(Clone, Copy, Debug)]
pub struct PeerProcess<'a> {
    /// The name of the node.
    pub name: &'a str,
    /// The number of its start.
    pub generation: u64,
}

/// The numbers of one process.
pub(super) struct NumberTable {
    generation: u64,
    /// `SeriesCache::epoch` of the process.
    pub(super) epoch: u64,
    pub(super) numbers: FingerprintTable<u64>,
}

#[derive(Default)]
struct Tables {
    /// By name: when the table was last used, nanoseconds, and the table.
    by_name: HashMap<String, (u64, Arc<NumberTable>)>,
    swept_ns: u64,
}

/// The numbers of all peers.
pub struct PeerNumbers {
    pub(super) cache: Arc<SeriesCache>,
    tables: Mutex<Tables>,
}

impl PeerNumbers {
    /// No numbers yet. `cache` has the fingerprints of this node's series.
    pub fn new(cache: Arc<SeriesCache>) -> Self {
        Self { cache, tables: Mutex::default() }
    }

    /// The numbers of a peer; `None` unless this very process has shown that it gives any.
    pub(super) fn table(&self, peer: PeerProcess<'_>) -> Option<Arc<NumberTable>> {
        let (now_ns, mut tables) = (self.cache.clock.mono_ns(), self.tables.lock());
        let is_recent = |ns: u64| now_ns.saturating_sub(ns) < SWEEP_INTERVAL_NS;
        if !is_recent(tables.swept_ns) {
            tables.swept_ns = now_ns;
            tables.by_name.retain(|_, (used_ns, _)| is_recent(*used_ns));
        }
        let (used_ns, table) = tables.by_name.get_mut(peer.name)?;
        (table.generation == peer.generation).then(|| {
            *used_ns = now_ns;
            table.clone()
        })
    }

    /// Takes the numbers from a reply. Those of any other process of that peer are forgotten.
    pub(super) fn learn(&self, peer: PeerProcess<'_>, epoch: u64, numbers: &[(Fingerprint, Option<u64>)]) {
        let (clock, generation, mut tables) = (&self.cache.clock, peer.generation, self.tables.lock());
        let table = match tables.by_name.get(peer.name) {
            Some((_, table)) if (table.generation, table.epoch) == (generation, epoch) => table.clone(),
            _ => {
                let table = Arc::new(NumberTable {
                    generation,
                    epoch,
                    numbers: FingerprintTable::new(clock.clone()),
                });
                tables.by_name.insert(peer.name.to_owned(), (clock.mono_ns(), table.clone()));
                table
            }
        };
        let peers = tables.by_name.len().max(COPIES);
        drop(tables);
        table.numbers.update(numbers, self.cache.passing_room() * COPIES / peers);
    }
}

#[cfg(test)]
mod tests {
    use koios_model::ManualClock;

    use super::*;

    #[test]
    fn a_table_lasts_as_long_as_its_process_gets_samples() {
        let clock = ManualClock::at(0);
        let numbers = PeerNumbers::new(Arc::new(SeriesCache::new(clock.clone())));
        let [a, b] = ["a", "b"].map(|name| PeerProcess { name, generation: 1 });
        [a, b].into_iter().for_each(|peer| numbers.learn(peer, 7, &[]));
        assert!(numbers.table(PeerProcess { generation: 2, ..a }).is_none());
        for _ in 0..3 {
            clock.advance_ms((SWEEP_INTERVAL_NS / 2_000_000) as _);
            assert!(numbers.table(a).is_some());
        }
        assert!(numbers.table(b).is_none());
    }
}
