//! Fingerprints of labels, and a bounded table by fingerprint that forgets what is not used.
//!
//! A fingerprint is SipHash-1-3 with 128 bits (Aumasson and Bernstein, "SipHash: a fast short-input PRF", 2012). Labels
//! of the usual length are first shortened by two passes of NH on 64-bit words, under which two inputs of one length
//! collide with a probability of 2^-128 (Black et al., "UMAC: Fast and Secure Message Authentication", 1999). All keys
//! are random and never leave the process, so a client cannot make two series collide.
//!
//! Bound of a table: the room that its writer gives. An entry takes 16 bytes and its value, and goes when it was not
//! used between two sweeps.

use std::hash::{BuildHasher as _, Hash, RandomState};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use hashbrown::HashTable;
use koios_model::Clock;
use parking_lot::{RwLock, RwLockReadGuard, RwLockWriteGuard};
use siphasher::sip128::{Hash128, Hasher128 as _, SipHasher13};

/// Longest input of NH, in blocks of 16 bytes.
const NH_BLOCKS: usize = 64;
/// The entries are divided among so many parts that growing or sweeping one is a short pause.
const PARTS: usize = 256;
/// Entries that a table may have in addition to its room, because its parts are not equally full.
pub(crate) const SPARE_ENTRIES: usize = 64 * PARTS;
/// Least time between two sweeps of a part, nanoseconds: longer than senders pause between two samples of a series.
pub(crate) const SWEEP_INTERVAL_NS: u64 = 600_000_000_000;
/// Series that are handled before those who wait for the lock get it.
const BATCH_LEN: usize = 256;
/// The bit of an entry's second word that says that it was used since the last sweep. Fingerprints have it set.
const USED: u64 = 1;

/// Identifies the labels of a series together with the conditions under which they came.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fingerprint(u64, u64);

impl Fingerprint {
    fn of(hash: Hash128) -> Self {
        Self(hash.h1, hash.h2 | USED)
    }

    /// The fingerprint of these labels after a change that has the fingerprint `change`.
    pub(crate) fn after(self, change: Self) -> Self {
        Self(self.0 ^ change.0, (self.1 ^ change.1) | USED)
    }

    fn part(self) -> usize {
        (self.1 >> 1) as usize % PARTS
    }
}

/// The keys of all fingerprints of a process.
pub(crate) struct FingerprintSecret {
    sip: SipHasher13,
    /// The last block is padded, and the second pass begins one block later.
    nh: [[u64; 2]; NH_BLOCKS + 2],
}

impl FingerprintSecret {
    pub(crate) fn random() -> Self {
        let random = RandomState::new();
        let sip = SipHasher13::new_with_keys(random.hash_one(0), random.hash_one(1));
        Self { sip, nh: std::array::from_fn(|at| [0, 1].map(|word| random.hash_one((at, word)))) }
    }

    /// Fingerprints are equal only under equal `conditions`.
    pub(crate) fn hasher(&self, conditions: impl Hash) -> FingerprintHasher<'_> {
        let key = FingerprintHasher { sip: self.sip, nh: &self.nh }.of_value(conditions);
        FingerprintHasher { sip: SipHasher13::new_with_keys(key.0, key.1), nh: &self.nh }
    }
}

/// Makes fingerprints under certain conditions. Use only one of its methods for the same conditions.
#[derive(Clone, Copy)]
pub(crate) struct FingerprintHasher<'a> {
    sip: SipHasher13,
    nh: &'a [[u64; 2]],
}

impl FingerprintHasher<'_> {
    #[inline]
    pub(crate) fn of_bytes(&self, bytes: &[u8]) -> Fingerprint {
        if bytes.len() > 16 * NH_BLOCKS {
            return Fingerprint::of(self.sip.hash(bytes));
        }
        let (blocks, rest) = bytes.as_chunks::<16>();
        let (mut last, mut sums) = ([0; 16], [0u128; 2]);
        last[..rest.len()].copy_from_slice(rest);
        let mut add = |block: &[u8; 16], keys: &[[u64; 2]]| {
            let block = u128::from_le_bytes(*block);
            for (sum, key) in sums.iter_mut().zip(keys) {
                let (low, high) =
                    ((block as u64).wrapping_add(key[0]), ((block >> 64) as u64).wrapping_add(key[1]));
                *sum = sum.wrapping_add(u128::from(low) * u128::from(high));
            }
        };
        blocks.iter().zip(self.nh.windows(2)).for_each(|(block, keys)| add(block, keys));
        add(&last, &self.nh[blocks.len()..][..2]);
        let mut digest = [0; 40];
        digest[..16].copy_from_slice(&sums[0].to_le_bytes());
        digest[16..32].copy_from_slice(&sums[1].to_le_bytes());
        digest[32..].copy_from_slice(&(bytes.len() as u64).to_le_bytes());
        Fingerprint::of(self.sip.hash(&digest))
    }

    pub(crate) fn of_value(&self, value: impl Hash) -> Fingerprint {
        let mut sip = self.sip;
        value.hash(&mut sip);
        Fingerprint::of(sip.finish128())
    }
}

struct Entry<V> {
    first: u64,
    second: AtomicU64,
    value: V,
}

impl<V> Entry<V> {
    fn is(&self, fingerprint: Fingerprint) -> bool {
        Fingerprint(self.first, self.second.load(Relaxed) | USED) == fingerprint
    }
}

struct Part<V> {
    entries: HashTable<Entry<V>>,
    swept_ns: u64,
}

impl<V> Part<V> {
    fn sweep_if_due(&mut self, now_ns: u64) {
        if now_ns.saturating_sub(self.swept_ns) >= SWEEP_INTERVAL_NS {
            self.swept_ns = now_ns;
            self.entries.retain(|entry| entry.second.fetch_and(!USED, Relaxed) & USED != 0);
            self.entries.shrink_to(self.entries.len() + self.entries.len() / 4, |entry| entry.first);
        }
    }
}

/// A value for each of the series that are in use.
pub struct FingerprintTable<V> {
    parts: RwLock<Vec<Part<V>>>,
    clock: Arc<dyn Clock>,
}

impl<V: Copy> FingerprintTable<V> {
    /// An empty table.
    pub fn new(clock: Arc<dyn Clock>) -> Self {
        let parts = (0..PARTS).map(|_| Part { entries: HashTable::new(), swept_ns: 0 });
        Self { parts: RwLock::new(parts.collect()), clock }
    }

    /// Begins look-ups. Drop the result before the next call of any method.
    pub fn reader(&self) -> TableReader<'_, V> {
        TableReader { parts: self.parts.read(), lookups: 0 }
    }

    /// Adds or replaces values, and forgets those with `None`. Adds none beyond about `room` entries.
    pub fn update(&self, changes: &[(Fingerprint, Option<V>)], room: usize) {
        if changes.is_empty() {
            return;
        }
        let (now_ns, mut parts) = (self.clock.mono_ns(), self.parts.write());
        let room = room.saturating_add(SPARE_ENTRIES) / PARTS;
        for batch in changes.chunks(BATCH_LEN) {
            for &(fingerprint, value) in batch {
                let part = &mut parts[fingerprint.part()];
                let before = (part.entries.capacity(), part.swept_ns);
                part.sweep_if_due(now_ns);
                if let Ok(old) = part.entries.find_entry(fingerprint.0, |entry| entry.is(fingerprint)) {
                    old.remove();
                }
                if let Some(value) = value.filter(|_| part.entries.len() < room) {
                    let entry = Entry { first: fingerprint.0, second: fingerprint.1.into(), value };
                    part.entries.insert_unique(fingerprint.0, entry, |entry| entry.first);
                }
                if before != (part.entries.capacity(), part.swept_ns) {
                    RwLockWriteGuard::bump(&mut parts);
                }
            }
            RwLockWriteGuard::bump(&mut parts);
        }
    }
}

/// Looks series up. It holds the lock of the table, and lets writers in now and then.
pub struct TableReader<'a, V> {
    parts: RwLockReadGuard<'a, Vec<Part<V>>>,
    lookups: usize,
}

impl<V: Copy> TableReader<'_, V> {
    /// The value of a series, if it is known.
    #[inline]
    pub fn get(&mut self, fingerprint: Fingerprint) -> Option<V> {
        self.lookups += 1;
        if self.lookups.is_multiple_of(BATCH_LEN) {
            RwLockReadGuard::bump(&mut self.parts);
        }
        let entry =
            self.parts[fingerprint.part()].entries.find(fingerprint.0, |entry| entry.is(fingerprint))?;
        // Most look-ups only read, so that processors can share the entry.
        if entry.second.load(Relaxed) != fingerprint.1 {
            entry.second.store(fingerprint.1, Relaxed);
        }
        Some(entry.value)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;
    use std::ops::Range;
    use std::sync::LazyLock;

    use koios_model::ManualClock;

    use super::*;

    static SECRET: LazyLock<FingerprintSecret> = LazyLock::new(FingerprintSecret::random);

    fn key(n: u64) -> Fingerprint {
        SECRET.hasher(0).of_bytes(&n.to_le_bytes())
    }

    fn add(table: &FingerprintTable<u64>, values: Range<u64>, room: usize) {
        table.update(&Vec::from_iter(values.map(|n| (key(n), Some(n)))), room);
    }

    fn known(table: &FingerprintTable<u64>, values: Range<u64>) -> usize {
        let mut reader = table.reader();
        values.filter(|&n| reader.get(key(n)) == Some(n)).count()
    }

    #[test]
    fn fingerprints_depend_on_the_secret_and_the_conditions() {
        let [a, b] = [(); 2].map(|()| FingerprintSecret::random());
        let of = |secret: &FingerprintSecret, conditions: u8| secret.hasher(conditions).of_bytes(b"up");
        assert!(of(&a, 0) == of(&a, 0) && of(&a, 0) != of(&a, 1) && of(&a, 0) != of(&b, 0));
        assert_eq!(size_of::<Entry<crate::series_cache::CachedSeries>>(), 32);
    }

    #[test]
    fn fingerprints_depend_on_the_length_and_on_every_byte() {
        let (hasher, mut seen) = (SECRET.hasher(0), HashSet::new());
        for len in (0..70).chain(16 * NH_BLOCKS - 17..16 * NH_BLOCKS + 3) {
            for changed in 0..=len {
                let bytes = Vec::from_iter((0..len).map(|at| u8::from(at == changed)));
                assert!(seen.insert(hasher.of_bytes(&bytes).0), "byte {changed} of {len}");
            }
        }
    }

    #[test]
    fn entries_are_bounded_and_can_be_forgotten() {
        let table = FingerprintTable::new(ManualClock::at(0));
        add(&table, 0..60_000, 10 * PARTS);
        assert_eq!(known(&table, 0..60_000), 10 * PARTS + SPARE_ENTRIES);
        table.update(&[(key(0), None)], 0);
        assert_eq!((known(&table, 0..1), known(&table, 1..10)), (0, 9));
    }

    #[test]
    fn only_entries_that_are_not_used_expire() {
        let clock = ManualClock::at(0);
        let table = FingerprintTable::new(clock.clone());
        add(&table, 0..2000, usize::MAX);
        for round in 1..=2 {
            assert_eq!(known(&table, 0..1000), 1000);
            clock.advance_ms((SWEEP_INTERVAL_NS / 1_000_000) as _);
            // Enough to reach every part.
            add(&table, round * 10_000..(round + 1) * 10_000, usize::MAX);
        }
        assert_eq!((known(&table, 0..1000), known(&table, 1000..2000)), (1000, 0));
    }
}
