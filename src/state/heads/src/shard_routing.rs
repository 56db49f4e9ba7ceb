//! Divides a batch of samples among the shards of a node. Pure.
//!
//! Owns the routing of series (by a hash of slot and source, or of slot and labels) and the format of a series id: the
//! shard in the upper 16 bits, the reference within the shard below.

use koios_model::{Exemplar, Labels, ReplicaSlot};
use koios_tenant::names::stored_labels;
use koios_tsdb::{
    AppendBatch, AppendResult, ExemplarRejectReason, HeadValue, RejectReason, ReserveScrape, SampleEntry,
    SeriesKey, SeriesRef,
};

/// The number of a shard is a `u16`. A data directory keeps all shards that it ever had, so it may exceed `SHARDS_MAX`.
const SHARD_SHIFT: u32 = u64::BITS - u16::BITS;
/// Most shards that a node creates. Each has a WAL, so a write may need as many syncs.
const SHARDS_MAX: usize = 8;

/// Identifies a series in later writes, without its labels.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct SeriesId(pub u64);

impl SeriesId {
    /// That of a series in a shard.
    pub fn new(shard: usize, reference: SeriesRef) -> Self {
        Self((shard as u64) << SHARD_SHIFT | reference.0)
    }

    #[inline]
    pub(crate) fn split(self) -> (usize, SeriesRef) {
        ((self.0 >> SHARD_SHIFT) as usize, SeriesRef(self.0 & ((1 << SHARD_SHIFT) - 1)))
    }
}

/// How new series are assigned to shards.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ShardAffinity {
    /// By series. For batches whose series are also written by other sources.
    BySeries,
    /// All series of one source (given by its hash) in one shard. Its samples of one scrape are then logged
    /// and become readable together: a query never sees a part of a scrape.
    BySource(u64),
}

/// The series of a write.
#[derive(Clone, Debug)]
pub enum WriteKey {
    /// The id from an earlier write.
    Id(SeriesId),
    /// Slot and labels, for a series whose id the writer does not have.
    Labels(ReplicaSlot, Labels),
}

/// One sample to write.
#[derive(Clone, Debug)]
pub struct SampleWrite {
    /// The series. An unknown one is created.
    pub series: WriteKey,
    /// Timestamp, milliseconds.
    pub t: i64,
    /// A float or a native histogram.
    pub v: HeadValue,
}

/// One exemplar to write.
#[derive(Clone, Debug)]
pub struct ExemplarWrite {
    /// The series. An unknown one is not created.
    pub series: WriteKey,
    /// Its own labels, value and timestamp.
    pub exemplar: Exemplar,
    /// See `ExemplarEntry::has_own_time`.
    pub has_own_time: bool,
}

/// Result of writing exemplars.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ExemplarWriteResult {
    /// Number of new exemplars.
    pub stored: u64,
    /// Rejected exemplars by position. Duplicates are not included.
    pub rejected: Vec<(usize, ExemplarRejectReason)>,
}

/// Result of writing a batch.
#[derive(Clone, Debug, Default)]
pub struct WriteResult {
    /// Per sample, the id for the next write of its series; `None` when the sample was rejected and its
    /// series has no id. Empty if all samples came with ids.
    pub ids: Vec<Option<SeriesId>>,
    /// Rejected samples by position.
    pub rejected: Vec<(usize, RejectReason)>,
}

impl WriteResult {
    /// Adds the result of a shard, which got the samples at `positions`.
    pub fn merge(&mut self, shard: usize, positions: &[usize], appended: AppendResult) {
        for (at, reference) in positions.iter().zip(appended.refs).take(self.ids.len()) {
            self.ids[*at] = (reference != SeriesRef::NONE).then(|| SeriesId::new(shard, reference));
        }
        self.rejected.extend(appended.rejected.into_iter().map(|(i, why)| (positions[i], why)));
    }
}

/// The samples of a batch, divided among the shards.
pub struct RoutedWrites {
    /// For each shard its samples, and their positions in the batch.
    pub parts: Vec<(AppendBatch, Vec<usize>)>,
    /// How new series are assigned.
    pub affinity: ShardAffinity,
    /// Samples that a shard will probably get.
    expected: usize,
    /// Number of samples.
    pub len: usize,
    /// Lowest timestamp, milliseconds.
    pub oldest: i64,
    /// Highest timestamp, milliseconds.
    pub newest: i64,
    /// Whether a sample has labels, so that it may create a series.
    pub has_labels: bool,
    /// Samples whose id names no shard, by position.
    pub rejected: Vec<(usize, RejectReason)>,
}

impl RoutedWrites {
    /// Begins a batch of about `len` samples.
    pub fn new(shards: ShardCount, len: usize, affinity: ShardAffinity) -> Self {
        let parts = vec![Default::default(); shards.0];
        let expected = match affinity {
            ShardAffinity::BySeries => (len + len / 8) / parts.len().max(1),
            ShardAffinity::BySource(_) => len,
        };
        Self {
            parts,
            affinity,
            expected,
            len: 0,
            oldest: i64::MAX,
            newest: i64::MIN,
            has_labels: false,
            rejected: Vec::new(),
        }
    }

    /// Makes it a scrape in a reserve slot, or in none.
    #[must_use]
    pub fn with_reserve(mut self, reserve: Option<ReserveScrape>) -> Self {
        self.parts.iter_mut().for_each(|(batch, _)| batch.reserve = reserve);
        self
    }

    /// Adds the next sample to a batch.
    #[inline(always)]
    pub fn add(&mut self, write: SampleWrite) {
        let at = self.len;
        self.len += 1;
        self.has_labels |= matches!(write.series, WriteKey::Labels(..));
        (self.oldest, self.newest) = (self.oldest.min(write.t), self.newest.max(write.t));
        let (shard, series) = ShardCount(self.parts.len()).route(write.series, self.affinity);
        let Some((batch, positions)) = self.parts.get_mut(shard) else {
            return self.rejected.push((at, RejectReason::UnknownRef));
        };
        if positions.is_empty() {
            batch.entries.reserve(self.expected);
            positions.reserve(self.expected);
        }
        batch.entries.push(SampleEntry { series, t: write.t, v: write.v });
        positions.push(at);
    }
}

/// The number of shards of a node.
#[derive(Clone, Copy)]
pub struct ShardCount(pub usize);

impl ShardCount {
    /// That of a new data directory.
    pub fn for_processors(processors: usize) -> Self {
        Self(processors.min(SHARDS_MAX))
    }

    /// Shard of a series, and its key in that shard.
    #[inline(always)]
    pub fn route(self, series: WriteKey, affinity: ShardAffinity) -> (usize, SeriesKey) {
        match series {
            WriteKey::Id(id) => {
                let (shard, reference) = id.split();
                (shard, SeriesKey::Ref(reference))
            }
            WriteKey::Labels(slot, labels) => self.route_labels(slot, labels, affinity),
        }
    }

    fn route_labels(self, slot: ReplicaSlot, labels: Labels, affinity: ShardAffinity) -> (usize, SeriesKey) {
        let (shard, labels) = match affinity {
            ShardAffinity::BySeries => (self.shard_of(slot, &labels), labels),
            // A target cannot choose a tenant.
            ShardAffinity::BySource(hash) => {
                (self.shard_index(hash ^ slot_hash(slot)), stored_labels(labels, None))
            }
        };
        (shard, SeriesKey::New(slot, labels))
    }

    /// Shard of a series by its labels.
    pub fn shard_of(self, slot: ReplicaSlot, labels: &Labels) -> usize {
        self.shard_index(labels.hash64() ^ slot_hash(slot))
    }

    fn shard_index(self, hash: u64) -> usize {
        // Uses the upper bits, because the lower ones select the hash bucket inside the shard.
        ((u128::from(hash) * self.0 as u128) >> 64) as usize
    }
}

fn slot_hash(slot: ReplicaSlot) -> u64 {
    u64::from(slot.0).wrapping_mul(0x9e37_79b9_7f4a_7c15)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_leads_back_to_its_shard_however_many_there_are() {
        for shard in [0, 255, 256, 383, usize::from(u16::MAX)] {
            let reference = SeriesRef(1 << 40);
            assert_eq!(SeriesId::new(shard, reference).split(), (shard, reference));
        }
        assert_eq!([2, 384].map(|processors| ShardCount::for_processors(processors).0), [2, SHARDS_MAX]);
    }
}
