//! The pushed series that this node has seen, by a fingerprint of the bytes in which their labels come.
//!
//! A series that is found here was valid and within its limits when it entered, so its labels need not be decoded,
//! checked or compared again. Everything else that the checks and the stored labels depend on, such as a tenant's
//! limits, is part of the fingerprint.
//!
//! The head may have removed a series since. It never uses an id again, so the writer notices that and sends the labels.
//! Bound: `PASSING_PER_SERIES + STORED_PER_SERIES` entries of 32 bytes for each series of the head.

use std::hash::{BuildHasher as _, Hash, RandomState};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use koios_model::Clock;

use crate::batch::PushSeries;
use crate::fingerprint::{
    Fingerprint, FingerprintHasher, FingerprintSecret, FingerprintTable, SPARE_ENTRIES, TableReader,
};
use crate::request_body::SpareBuffers;

/// Series that this node passes on and remembers, for each series of its head. With three copies, that is all series of
/// twelve nodes.
const PASSING_PER_SERIES: usize = 4;
/// Further entries that only series of the head get: one for the requests of senders, one for the copies from peers.
const STORED_PER_SERIES: usize = 2;
/// An id that no series has.
pub(crate) const NO_ID: u64 = u64::MAX;

/// What is known about a series without its labels.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CachedSeries {
    /// Its id in the head; `u64::MAX` if it was only passed on.
    pub id: u64,
    /// `Labels::hash64` of its stored labels.
    pub hash: u64,
}

impl CachedSeries {
    fn head_id(self) -> Option<u64> {
        Some(self.id).filter(|id| *id != NO_ID)
    }
}

/// The cache of one node.
pub struct SeriesCache {
    secret: FingerprintSecret,
    table: FingerprintTable<CachedSeries>,
    head_series: AtomicUsize,
    /// Tells the ids of this process from those of any other.
    pub(crate) epoch: u64,
    /// For the labels of version 2 requests, written out.
    pub(crate) spare: Arc<SpareBuffers>,
    pub(crate) clock: Arc<dyn Clock>,
}

impl SeriesCache {
    /// An empty cache with a new secret.
    pub fn new(clock: Arc<dyn Clock>) -> Self {
        Self {
            secret: FingerprintSecret::random(),
            table: FingerprintTable::new(clock.clone()),
            head_series: AtomicUsize::new(0),
            epoch: RandomState::new().hash_one(0),
            spare: Arc::default(),
            clock,
        }
    }

    /// Sets the number of series in the head, which bounds the cache.
    pub fn set_head_series(&self, series: usize) {
        self.head_series.store(series, Relaxed);
    }

    /// How many of the series that this node passes on a table may remember.
    pub fn passing_room(&self) -> usize {
        PASSING_PER_SERIES * self.head_series.load(Relaxed)
    }

    /// Fingerprints are equal only under equal `conditions`.
    pub(crate) fn hasher(&self, conditions: impl Hash) -> FingerprintHasher<'_> {
        self.secret.hasher(conditions)
    }

    pub(crate) fn reader(&self) -> TableReader<'_, CachedSeries> {
        self.table.reader()
    }

    /// The fingerprint of each series. Series that have none from their request get one of their stored labels.
    pub(crate) fn fingerprints(&self, series: &[PushSeries]) -> Vec<Fingerprint> {
        let hasher = self.hasher("stored labels");
        series
            .iter()
            .map(|s| {
                s.identity.map_or_else(|| hasher.of_bytes(s.labels().packed().as_bytes()), |known| known.0)
            })
            .collect()
    }

    /// The fingerprint of each series, and its id if that was known when its request was decoded.
    pub fn identify(&self, series: &[PushSeries]) -> Vec<(Fingerprint, Option<u64>)> {
        let (fingerprints, mut reader) = (self.fingerprints(series), self.reader());
        let identify = |(series, fingerprint): (&PushSeries, Fingerprint)| {
            let cached = series.identity.map_or_else(|| reader.get(fingerprint), |known| known.1);
            (fingerprint, cached.and_then(CachedSeries::head_id))
        };
        series.iter().zip(fingerprints).map(identify).collect()
    }

    /// The id of each series, if it is known now.
    pub(crate) fn ids(&self, series: &[PushSeries]) -> Vec<Option<u64>> {
        let (fingerprints, mut reader) = (self.fingerprints(series), self.reader());
        fingerprints.into_iter().map(|fingerprint| reader.get(fingerprint)?.head_id()).collect()
    }

    /// Adds or replaces series that the head has, and forgets those with `None`.
    pub fn update(&self, changes: &[(Fingerprint, Option<CachedSeries>)]) {
        let stored = STORED_PER_SERIES * self.head_series.load(Relaxed) + SPARE_ENTRIES;
        self.table.update(changes, self.passing_room() + stored);
    }

    /// Adds the series that were unknown when their request was decoded, without ids. They must have passed all checks.
    pub(crate) fn remember<'a>(&self, series: impl IntoIterator<Item = &'a PushSeries>) {
        let new = series.into_iter().filter_map(|series| match series.identity? {
            (fingerprint, None) => {
                Some((fingerprint, Some(CachedSeries { id: NO_ID, hash: series.hash64() })))
            }
            _ => None,
        });
        self.table.update(&Vec::from_iter(new), self.passing_room());
    }
}
