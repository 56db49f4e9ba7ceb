//! The pushed series that the head of this node has, by a fingerprint of the bytes in which their labels come.
//!
//! A series that is found here was valid and within its limits when it was stored, so its labels need not be decoded,
//! checked or compared again. A fingerprint is SipHash-1-3 with 128 bits (Aumasson and Bernstein, "SipHash: a fast
//! short-input PRF", 2012). Its key is random and never leaves the process, so a client cannot make two series collide.
//! Everything else that the checks and the stored labels depend on, such as a tenant's limits, is part of that key.
//!
//! The head may have removed a series since. It never uses an id again, so the writer notices that and sends the labels.
//! Bound: the room that the writer gives. An entry takes 32 bytes, and goes when it was not used between two sweeps.

use std::hash::{BuildHasher as _, Hash, RandomState};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use hashbrown::HashTable;
use koios_model::Clock;
use parking_lot::{RwLock, RwLockReadGuard, RwLockWriteGuard};
use siphasher::sip128::{Hasher128 as _, SipHasher13};

use crate::batch::PushSeries;

/// The entries are divided among so many tables that growing or sweeping one is a short pause.
const TABLES: usize = 256;
/// Entries that each table may have in addition to its part of the room, because the parts are not equal.
const SPARE_ENTRIES: usize = 64;
/// Least time between two sweeps of a table, nanoseconds: longer than senders pause between two samples of a series.
const SWEEP_INTERVAL_NS: u64 = 600_000_000_000;
/// Series that are handled before those who wait for the lock get it.
const TURN: usize = 256;
/// The bit of an entry's second word that says that it was used since the last sweep. Fingerprints have it set.
const USED: u64 = 1;

/// Identifies the labels of a series together with the conditions under which they came.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fingerprint(u64, u64);

impl Fingerprint {
    fn of(hash: siphasher::sip128::Hash128) -> Self {
        Self(hash.h1, hash.h2 | USED)
    }

    fn table(self) -> usize {
        (self.1 >> 1) as usize % TABLES
    }
}

/// What is known about a series without its labels.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CachedSeries {
    /// Its id in the head.
    pub id: u64,
    /// `Labels::hash64` of its stored labels.
    pub hash: u64,
}

struct Entry {
    first: u64,
    second: AtomicU64,
    series: CachedSeries,
}

impl Entry {
    fn is(&self, fingerprint: Fingerprint) -> bool {
        Fingerprint(self.first, self.second.load(Relaxed) | USED) == fingerprint
    }
}

#[derive(Default)]
struct Table {
    entries: HashTable<Entry>,
    swept_ns: u64,
}

impl Table {
    fn sweep_if_due(&mut self, now_ns: u64) {
        if now_ns.saturating_sub(self.swept_ns) >= SWEEP_INTERVAL_NS {
            self.swept_ns = now_ns;
            self.entries.retain(|entry| entry.second.fetch_and(!USED, Relaxed) & USED != 0);
            self.entries.shrink_to(self.entries.len() + self.entries.len() / 4, |entry| entry.first);
        }
    }
}

/// The cache of one node.
pub struct SeriesCache {
    secret: SipHasher13,
    tables: RwLock<Vec<Table>>,
    clock: Arc<dyn Clock>,
}

impl SeriesCache {
    /// An empty cache with a new secret.
    pub fn new(clock: Arc<dyn Clock>) -> Self {
        let random = RandomState::new();
        let secret = SipHasher13::new_with_keys(random.hash_one(0), random.hash_one(1));
        Self { secret, tables: RwLock::new((0..TABLES).map(|_| Table::default()).collect()), clock }
    }

    /// Begins look-ups. Fingerprints are equal only under equal `conditions`.
    pub(crate) fn reader(&self, conditions: impl Hash) -> CacheReader<'_> {
        let mut key = self.secret;
        conditions.hash(&mut key);
        let key = key.finish128();
        let hasher = SipHasher13::new_with_keys(key.h1, key.h2);
        CacheReader { hasher, tables: self.tables.read(), lookups: 0 }
    }

    /// The fingerprint of each series, and its id if that is known. Series that have no fingerprint from their request
    /// get one of their stored labels.
    pub fn identify(&self, series: &[PushSeries]) -> Vec<(Fingerprint, Option<u64>)> {
        let mut reader = self.reader("stored labels");
        let identify = |series: &PushSeries| {
            let (fingerprint, cached) = series.identity.unwrap_or_else(|| {
                let mut hasher = reader.hasher;
                series.labels().hash(&mut hasher);
                let fingerprint = Fingerprint::of(hasher.finish128());
                (fingerprint, reader.get(fingerprint))
            });
            (fingerprint, cached.map(|cached| cached.id))
        };
        series.iter().map(identify).collect()
    }

    /// Adds or replaces series that the head has, and forgets those with `None`. Adds none beyond about `room` entries.
    pub fn update(&self, changes: &[(Fingerprint, Option<CachedSeries>)], room: usize) {
        if changes.is_empty() {
            return;
        }
        let (now_ns, mut tables) = (self.clock.mono_ns(), self.tables.write());
        for turn in changes.chunks(TURN) {
            for &(fingerprint, series) in turn {
                let table = &mut tables[fingerprint.table()];
                let before = (table.entries.capacity(), table.swept_ns);
                table.sweep_if_due(now_ns);
                if let Ok(old) = table.entries.find_entry(fingerprint.0, |entry| entry.is(fingerprint)) {
                    old.remove();
                }
                if let Some(series) = series.filter(|_| table.entries.len() < room / TABLES + SPARE_ENTRIES) {
                    let entry = Entry { first: fingerprint.0, second: fingerprint.1.into(), series };
                    table.entries.insert_unique(fingerprint.0, entry, |entry| entry.first);
                }
                if before != (table.entries.capacity(), table.swept_ns) {
                    RwLockWriteGuard::bump(&mut tables);
                }
            }
            RwLockWriteGuard::bump(&mut tables);
        }
    }
}

/// Looks series up. It holds the lock of the cache, and lets writers in now and then.
pub(crate) struct CacheReader<'a> {
    hasher: SipHasher13,
    tables: RwLockReadGuard<'a, Vec<Table>>,
    lookups: usize,
}

impl CacheReader<'_> {
    /// The fingerprint of labels in these bytes.
    #[inline]
    pub(crate) fn fingerprint(&self, labels: &[u8]) -> Fingerprint {
        Fingerprint::of(self.hasher.hash(labels))
    }

    /// The series, if it is known.
    #[inline]
    pub(crate) fn get(&mut self, fingerprint: Fingerprint) -> Option<CachedSeries> {
        self.lookups += 1;
        if self.lookups.is_multiple_of(TURN) {
            RwLockReadGuard::bump(&mut self.tables);
        }
        let entry =
            self.tables[fingerprint.table()].entries.find(fingerprint.0, |entry| entry.is(fingerprint))?;
        // Most look-ups only read, so that processors can share the entry.
        if entry.second.load(Relaxed) != fingerprint.1 {
            entry.second.store(fingerprint.1, Relaxed);
        }
        Some(entry.series)
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use koios_model::ManualClock;

    use super::*;

    fn add(cache: &SeriesCache, ids: Range<u64>, room: usize) {
        let change =
            |id: u64| (cache.reader(0).fingerprint(&id.to_le_bytes()), Some(CachedSeries { id, hash: !id }));
        cache.update(&Vec::from_iter(ids.map(change)), room);
    }

    fn known(cache: &SeriesCache, ids: Range<u64>) -> usize {
        let mut reader = cache.reader(0);
        ids.filter(|&id| {
            reader.get(reader.fingerprint(&id.to_le_bytes())) == Some(CachedSeries { id, hash: !id })
        })
        .count()
    }

    #[test]
    fn fingerprints_depend_on_the_secret_and_the_conditions() {
        let [a, b] = [(); 2].map(|()| SeriesCache::new(ManualClock::at(0)));
        let of = |cache: &SeriesCache, conditions: u8| cache.reader(conditions).fingerprint(b"up");
        assert!(of(&a, 0) == of(&a, 0) && of(&a, 0) != of(&a, 1) && of(&a, 0) != of(&b, 0));
        assert_eq!(size_of::<Entry>(), 32);
    }

    #[test]
    fn entries_are_bounded_and_can_be_forgotten() {
        let cache = SeriesCache::new(ManualClock::at(0));
        add(&cache, 0..60_000, 10 * TABLES);
        assert_eq!(known(&cache, 0..60_000), (10 + SPARE_ENTRIES) * TABLES);
        let first = cache.reader(0).fingerprint(&0u64.to_le_bytes());
        cache.update(&[(first, None)], 0);
        assert_eq!((known(&cache, 0..1), known(&cache, 1..10)), (0, 9));
    }

    #[test]
    fn only_entries_that_are_not_used_expire() {
        let clock = ManualClock::at(0);
        let cache = SeriesCache::new(clock.clone());
        add(&cache, 0..2000, usize::MAX);
        for round in 1..=2 {
            assert_eq!(known(&cache, 0..1000), 1000);
            clock.advance_ms((SWEEP_INTERVAL_NS / 1_000_000) as _);
            // Enough to reach every table.
            add(&cache, round * 10_000..(round + 1) * 10_000, usize::MAX);
        }
        assert_eq!((known(&cache, 0..1000), known(&cache, 1000..2000)), (1000, 0));
    }
}
