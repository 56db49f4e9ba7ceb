//! How out-of-order samples get into a series, and how they become ordinary ones.
//!
//! While they are apart, each read encodes their chunks again. So they are merged for good when no more seem to come. The series
//! then has the chunks that it would have had in order, as its copies on other nodes probably do.

use koios_chunk::{ChunkError, Encoding};

use super::{ChunkRule, SeriesState};
use crate::head::closed_chunk::ClosedChunk;
use crate::head::isolation::VisibleBatches;
use crate::head::open_chunk::OpenChunk;
use crate::head::out_of_order::BatchVisibility;
use crate::head::repack;
use crate::types::HeadValue;

/// Samples in order that must follow the last one out of order before a merge. It differs between series by up to `WAIT_SPREAD`,
/// so that one late request does not make one later request slow.
const WAIT_SAMPLES: u64 = 2;
const WAIT_SPREAD: u64 = 8;
/// This many more for each closed chunk that is written again. That limits the work for a sample, and the growth of spill files.
const WAIT_SAMPLES_PER_CHUNK: u64 = 30;

impl SeriesState {
    /// Inserts a sample that is older than the newest one, unless there is one at its time already. Returns
    /// whether it was inserted. `begin_batch` must have been called.
    pub(crate) fn insert_out_of_order(
        &mut self,
        t: i64,
        v: &HeadValue,
        who: BatchVisibility,
        rule: ChunkRule,
    ) -> bool {
        if self.last_time().is_none_or(|last| last < t) {
            self.append_value(t, v, rule);
            return true;
        }
        if self.has_in_order(t) || self.late.as_ref().is_some_and(|l| l.contains(t)) {
            return false;
        }
        self.late.get_or_insert_default().insert(t, v.clone(), who, rule);
        true
    }

    #[inline]
    pub(crate) fn has_out_of_order(&self) -> bool {
        self.late.is_some()
    }

    /// Call it after each sample in order. Returns whether the out-of-order samples were merged into the chunks. What does not decode
    /// stays as it is, and is reported when it is read.
    #[cold]
    pub(crate) fn merge_out_of_order(&mut self, who: BatchVisibility, rule: ChunkRule) -> bool {
        let Some((late, open)) = self.late.as_mut().zip(self.open.as_ref()) else { return false };
        late.samples_since += 1;
        // The chunk before a sample might have taken it.
        let first = late.first_time().unwrap_or(i64::MAX);
        let begun = self.closed.partition_point(|c| c.min_time < first) + usize::from(open.min_time < first);
        let (kept, written) = self.closed.split_at(begun.saturating_sub(1));
        let wait = WAIT_SAMPLES + self.id % WAIT_SPREAD + WAIT_SAMPLES_PER_CHUNK * written.len() as u64;
        if late.samples_since < wait || !late.is_seen_by_all(who) {
            return false;
        }
        late.samples_since = 0;
        let chunks = Vec::from_iter(written.iter().map(ClosedChunk::to_chunk).chain([open.to_chunk()]));
        // Histograms would lose their counter reset hints, also in chunks that get no sample.
        if chunks.iter().any(|c| !matches!(c.encoding, Encoding::Xor | Encoding::Xor2)) {
            return false;
        }
        let parts = chunks.iter().map(|c| repack::samples_of(c.encoding, &c.data));
        let parts = parts.chain([late.read(i64::MIN, i64::MAX, VisibleBatches::ALL)]);
        let Ok(parts) = parts.collect::<Result<Vec<_>, _>>() else { return false };
        let (kept, samples) = (kept.len(), repack::in_order(parts.concat()));
        self.closed = std::mem::take(&mut self.closed).into_iter().take(kept).collect();
        (self.open, self.late) = (None, None);
        samples.iter().for_each(|(t, v)| _ = self.append_value(*t, v, rule));
        true
    }

    /// Turns out-of-order samples into ordinary ones where they are now the newest of the series.
    pub(super) fn promote_out_of_order(&mut self, rule: ChunkRule) -> Result<(), ChunkError> {
        let Some(late) = &mut self.late else { return Ok(()) };
        let after = self.open.as_ref().map_or(i64::MIN, |o| o.last_time().saturating_add(1));
        let youngest = late.read(after, i64::MAX, VisibleBatches::ALL)?;
        if !youngest.is_empty() && !late.remove(after, i64::MAX, rule)? {
            self.late = None;
        }
        youngest.iter().for_each(|(t, v)| {
            self.append_value(*t, v, rule);
        });
        Ok(())
    }

    fn has_in_order(&self, t: i64) -> bool {
        let at = self.closed.partition_point(|c| c.max_time() < t);
        if self.closed.get(at).is_some_and(|c| c.has(t)) {
            return true;
        }
        let open = self.open.as_ref().filter(|o| o.min_time <= t);
        open.map(OpenChunk::to_chunk).is_some_and(|c| repack::has_sample(c.encoding, &c.data, t))
    }
}
