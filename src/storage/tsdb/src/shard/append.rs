//! Appends a batch: check and encode, write to the WAL, apply to memory, make readable.
//!
//! The first pass reads every entry once, refuses invalid ones, and builds the columns for the WAL. It changes only
//! the writer's own table and records how to undo that. Then the batch is written with one write. Only after it
//! succeeded are new series added to the index and samples appended to chunks, which cannot fail.

mod backlog;

use std::ops::Range;
use std::sync::atomic::Ordering::Relaxed;

use koios_chunk::XorAppender;
use koios_model::{Labels, ReplicaSlot};

use super::Shard;
use super::append_states::NewestSample;
use super::out_of_order::StagedOutOfOrder;
use super::series_table::{CellSample, SeriesTable, series_hash};
use crate::error::TsdbError;
use crate::head::cell::CellId;
use crate::head::out_of_order::BatchVisibility;
use crate::head::series::{ChunkRule, SeriesState};
use crate::options::BATCH_ENTRIES_MAX;
use crate::reserve_times::ReserveRecord;
use crate::types::{AppendBatch, AppendResult, HeadValue, RejectReason, SampleEntry, SeriesKey, SeriesRef};
use crate::wal::histograms::{self, RawValue};
use crate::wal::record::encode_series;
use crate::wal::reserve_times;
use crate::wal::segment::put_frame;
use crate::wal::start_timestamps::StartColumn;

/// New series that are added while the index lock is held once.
const REGISTER_PIECE: usize = 256;
/// Size up to which the frame buffer is kept from one batch to the next, bytes.
const KEEP_FRAMES: usize = 4 << 20;

/// A series that this batch creates.
struct PendingSeries {
    cell: CellId,
    slot: ReplicaSlot,
    labels: Labels,
}

/// A histogram in the batch.
struct StagedHistogram {
    cell: CellId,
    /// Number of the batch's floats that come before it.
    after: usize,
    raw: RawValue,
    start: i64,
    /// The previous histogram of the cell, for undoing.
    before: Option<HeadValue>,
}

/// Result of the first pass. Reused from batch to batch.
#[derive(Default)]
pub(super) struct StagedBatch {
    samples: Vec<CellSample>,
    /// Start timestamps of `samples`, and of those among them that are not yet encoded.
    starts: StartColumn,
    unframed_starts: StartColumn,
    histograms: Vec<StagedHistogram>,
    /// How many of `histograms` are already encoded.
    framed: usize,
    pending: Vec<PendingSeries>,
    /// The newest samples of cells before this batch changed them, in order.
    undo: Vec<(CellId, NewestSample)>,
    pub(super) late: Vec<StagedOutOfOrder>,
    /// Time ranges of the samples of the open batch, which readers do not see yet.
    hidden: Vec<(i64, i64)>,
}

/// A batch of which some parts may be appended already. Readers do not see them yet.
#[derive(Debug)]
#[must_use = "its samples stay hidden until `Shard::end_parts`"]
pub struct OpenBatch(u64);

/// Oldest and newest sample times that a batch may have.
pub(super) struct AppendBounds {
    floor: i64,
    ceiling: i64,
    /// Oldest time for samples that are older than the newest one of their series.
    pub(super) late: i64,
    /// Whether the out-of-order window counts from the newest sample of each series, if that is older.
    pub(super) is_backlog: bool,
}

impl Shard {
    /// Appends a batch. Its samples become readable together, before this returns. They are durable once the syncer
    /// reports the returned position.
    ///
    /// # Errors
    /// `TsdbError::Unavailable` when the WAL cannot be written now: nothing of the batch was stored. `Poisoned`
    /// after a failed sync. `BatchTooLarge`, `Cutting`.
    pub fn append(&mut self, batch: &AppendBatch) -> Result<AppendResult, TsdbError> {
        self.append_entries(batch, 0..batch.entries.len(), None)
            .inspect(|appended| self.mark_scraped(batch, appended))
    }

    /// Begins a batch that is appended in parts, so that others can be appended in between. It must end with
    /// `end_parts`, before another one begins.
    pub fn begin_parts(&mut self) -> OpenBatch {
        OpenBatch(self.view.isolation.open())
    }

    /// Appends the next part of a batch. Its samples become readable with `end_parts`.
    ///
    /// # Errors
    /// Like `append`. Earlier parts stay.
    pub fn append_part(
        &mut self,
        open: &OpenBatch,
        batch: &AppendBatch,
        part: Range<usize>,
    ) -> Result<AppendResult, TsdbError> {
        self.append_entries(batch, part, Some(open))
    }

    /// Makes all parts of a batch readable together.
    pub fn end_parts(&mut self, _: OpenBatch) {
        self.view.isolation.close();
        let mut changes = self.view.changes.lock();
        self.staged.hidden.drain(..).for_each(|(min, max)| changes.record(min, max));
    }

    /// Notes which series an appended batch has shown to be scraped. That decides only how queries compare their copies.
    /// It is not stored: after a start, each scraper names its series again. `append` calls it, and `append_part` does not.
    pub fn mark_scraped(&mut self, batch: &AppendBatch, appended: &AppendResult) {
        if !batch.names_scraped_series {
            return;
        }
        let named = batch
            .entries
            .iter()
            .zip(&appended.refs)
            .filter(|(entry, _)| matches!(entry.series, SeriesKey::New(ReplicaSlot::PUSHED, _)));
        let cells = Vec::from_iter(named.filter_map(|(_, series)| self.table.cell_of(series.0)));
        for piece in cells.chunks(REGISTER_PIECE) {
            let mut index = self.view.index.write();
            for cell in piece {
                index.series[self.table.hot[*cell].ordinal as usize].is_scraped = true;
            }
        }
    }

    fn append_entries(
        &mut self,
        batch: &AppendBatch,
        part: Range<usize>,
        open: Option<&OpenBatch>,
    ) -> Result<AppendResult, TsdbError> {
        let (entries, is_pushed) = (&batch.entries[part], batch.is_pushed);
        if entries.len() > BATCH_ENTRIES_MAX {
            return Err(TsdbError::BatchTooLarge(entries.len()));
        }
        self.ensure_writable()?;
        let mut result = AppendResult { refs: Vec::with_capacity(entries.len()), ..AppendResult::default() };
        let bounds = AppendBounds {
            floor: if is_pushed { self.pushed_floor(entries)? } else { self.append_floor() },
            ceiling: self.clock.now_ms().saturating_add(self.opts.future_limit_ms),
            late: self.out_of_order_floor(),
            is_backlog: is_pushed && self.opts.backlog_ms > 0,
        };
        self.stage(entries, &bounds, &mut result);
        let series = result.refs.iter().filter(|series| **series != SeriesRef::NONE).map(|series| series.0);
        let reserve = batch.reserve.map(|scrape| self.view.reserve_times.read().record_of(scrape, series));
        result.lsn = match self.write_staged(reserve.as_ref()) {
            Ok(lsn) => lsn,
            Err(e) => {
                self.undo_staged();
                return Err(e);
            }
        };
        self.register_pending();
        if let Some(reserve) = reserve {
            self.view.reserve_times.write().add(reserve);
        }
        self.samples_to_replay += (entries.len() - result.rejected.len()) as u64;
        let totals = &self.view.counters.totals;
        totals.count_appended(self.staged.samples.len() as u64, self.staged.histograms.len() as u64);
        totals.count_rejected(entries, &result.rejected);
        self.apply_staged(open);
        Ok(result)
    }

    fn stage(&mut self, entries: &[SampleEntry], bounds: &AppendBounds, result: &mut AppendResult) {
        self.columns.clear();
        self.staged.samples.clear();
        self.staged.histograms.clear();
        self.staged.starts.clear();
        self.staged.unframed_starts.clear();
        self.staged.framed = 0;
        self.staged.pending.clear();
        self.staged.undo.clear();
        self.staged.late.clear();
        self.body.clear();
        self.body.shrink_to(KEEP_FRAMES);
        for (i, entry) in entries.iter().enumerate() {
            if let HeadValue::WithStart(both) = &entry.v
                && self.opts.encodings.start_zeros
            {
                result.zeros.extend(self.stage_zero(entry, &both.0, both.1, bounds));
            }
            let staged = self.stage_one(entry, bounds);
            result.refs.push(SeriesRef(staged.unwrap_or_else(|(id, why)| {
                result.rejected.push((i, why));
                id
            })));
        }
    }

    /// Stages zero at the start timestamp of a sample, if that is recent and after all samples of the series.
    #[cold]
    fn stage_zero(
        &mut self,
        entry: &SampleEntry,
        v: &HeadValue,
        start: i64,
        bounds: &AppendBounds,
    ) -> Option<(SeriesRef, SampleEntry)> {
        let cell = match &entry.series {
            SeriesKey::Ref(r) => self.table.cell_of(r.0),
            SeriesKey::New(slot, labels) => self.find_labels(*slot, labels, series_hash(*slot, labels)),
        };
        let last_t = cell.map_or(i64::MIN, |cell| self.table.hot[cell].last_t);
        // An empty head accepts any time, and would then reach back to the start of its oldest target.
        let after = last_t.max(entry.t.saturating_sub(self.opts.block_range_ms / 2));
        if start <= after || start >= entry.t || entry.t > bounds.ceiling || v.is_stale() || !v.is_valid() {
            return None;
        }
        let zero = SampleEntry { series: entry.series.clone(), t: start, v: v.zero_of_kind() };
        Some((SeriesRef(self.stage_one(&zero, bounds).ok()?), zero))
    }

    /// Checks and stages one sample. Returns the series' reference, with the reason when the sample is refused.
    #[inline(always)]
    fn stage_one(&mut self, entry: &SampleEntry, bounds: &AppendBounds) -> Result<u64, (u64, RejectReason)> {
        let mut hash = 0;
        let known = match &entry.series {
            SeriesKey::Ref(r) => Some(self.table.cell_of(r.0).ok_or((0, RejectReason::UnknownRef))?),
            SeriesKey::New(slot, labels) => {
                hash = series_hash(*slot, labels);
                self.find_labels(*slot, labels, hash)
            }
        };
        let id = known.map_or(0, |cell| self.table.hot[cell].id);
        let t = entry.t;
        if t < bounds.floor {
            return Err((id, RejectReason::TooOld));
        }
        if t > bounds.ceiling {
            return Err((id, RejectReason::TooFarInFuture));
        }
        let (value, start) = self.opts.encodings.stored(&entry.v);
        let float = match value {
            HeadValue::Float(v) => (start == 0).then_some(*v),
            other if other.is_valid() => None,
            _ => return Err((id, RejectReason::BadHistogram)),
        };
        let cell = match (known, &entry.series) {
            (Some(cell), _) => cell,
            (None, SeriesKey::New(slot, labels)) => self.create(*slot, labels, hash).map_err(|r| (0, r))?,
            (None, SeriesKey::Ref(_)) => unreachable!("BUG: an unknown reference was refused above"),
        };
        let hot = &mut self.table.hot[cell];
        let Some(v) = float.filter(|_| !hot.is_histogram()) else {
            return self.stage_value(cell, t, value, start, bounds);
        };
        if t <= hot.last_t {
            return match t.cmp(&hot.last_t) {
                std::cmp::Ordering::Equal if v.to_bits() == hot.last_v.to_bits() => Ok(hot.id),
                std::cmp::Ordering::Equal => Err((hot.id, RejectReason::Duplicate)),
                _ => self.stage_out_of_order(cell, t, value, start, bounds),
            };
        }
        self.staged.undo.push((cell, hot.newest()));
        let segment = self.wal.segment();
        self.columns.push(hot.id, t, v, hot.base(segment));
        hot.note_float(t, v, segment);
        self.staged.samples.push((cell, t, v));
        Ok(hot.id)
    }

    /// Stages a histogram, a float that follows one, or a float with a start timestamp.
    #[cold]
    fn stage_value(
        &mut self,
        cell: CellId,
        t: i64,
        v: &HeadValue,
        start: i64,
        bounds: &AppendBounds,
    ) -> Result<u64, (u64, RejectReason)> {
        let hot = self.table.hot[cell];
        let last = self.table.histograms.get(&cell).filter(|_| hot.is_histogram());
        let v = match (v, last) {
            (HeadValue::Float(f), Some(last)) if koios_model::is_stale(*f) => last.stale_of_kind(),
            _ => v.clone(),
        };
        let last_float = HeadValue::Float(hot.last_v);
        let last = last.unwrap_or(&last_float);
        if t <= hot.last_t {
            return match t.cmp(&hot.last_t) {
                std::cmp::Ordering::Equal if v.is_same(last) => Ok(hot.id),
                std::cmp::Ordering::Equal => Err((hot.id, RejectReason::Duplicate)),
                _ => self.stage_out_of_order(cell, t, &v, start, bounds),
            };
        }
        // The WAL groups records by kind. Where a series changes its kind, a new record keeps the order.
        if hot.last_t > i64::MIN && std::mem::discriminant(&v) != std::mem::discriminant(last) {
            self.encode_staged();
        }
        self.staged.undo.push((cell, hot.newest()));
        let segment = self.wal.segment();
        let hot = &mut self.table.hot[cell];
        if let HeadValue::Float(v) = v {
            self.staged.starts.set(self.staged.samples.len(), start);
            self.staged.unframed_starts.set(self.columns.len(), start);
            // The previous histogram stays in the map until the batch is applied, for undoing.
            self.columns.push(hot.id, t, v, hot.base(segment));
            hot.note_float(t, v, segment);
            self.staged.samples.push((cell, t, v));
            return Ok(hot.id);
        }
        hot.note_histogram(t);
        let raw = RawValue { id: hot.id, t, v: v.clone() };
        let before = self.table.histograms.insert(cell, v);
        self.staged.histograms.push(StagedHistogram {
            cell,
            after: self.staged.samples.len(),
            raw,
            start,
            before,
        });
        Ok(hot.id)
    }

    /// Encodes the samples staged since the last call as records.
    fn encode_staged(&mut self) {
        if self.columns.len() > 0 {
            self.staged.unframed_starts.put_frame(&mut self.body);
            self.staged.unframed_starts.clear();
            put_frame(&mut self.body, |out| self.columns.encode(out));
            self.columns.clear();
        }
        let staged = &self.staged.histograms[self.staged.framed..];
        for floats in [false, true] {
            let of_kind = |s: &&StagedHistogram| matches!(s.raw.v, HeadValue::FloatHistogram(_)) == floats;
            let raw: Vec<RawValue> = staged.iter().filter(of_kind).map(|s| s.raw.clone()).collect();
            if !raw.is_empty() {
                let starts: StartColumn = staged.iter().filter(of_kind).map(|s| s.start).collect();
                starts.put_frame(&mut self.body);
                put_frame(&mut self.body, |out| histograms::encode(out, &raw));
            }
        }
        self.staged.framed = self.staged.histograms.len();
    }

    /// The cell of a series whose `series_hash` is `hash`.
    pub(super) fn find_labels(&self, slot: ReplicaSlot, labels: &Labels, hash: u64) -> Option<CellId> {
        self.table.find(hash, |_, hot| {
            // Pending series are not in the index yet. They have the last references.
            if hot.ordinal == u32::MAX {
                let pending =
                    &self.staged.pending[self.staged.pending.len() - (self.next_id - hot.id) as usize];
                return pending.slot == slot && pending.labels == *labels;
            }
            let index = self.view.index.read();
            index.has_labels(hot.ordinal, labels) && index.series[hot.ordinal as usize].slot == slot
        })
    }

    fn create(&mut self, slot: ReplicaSlot, labels: &Labels, hash: u64) -> Result<CellId, RejectReason> {
        self.table.counted.try_add(labels)?;
        let cell = self.table.allocate(self.next_id, hash);
        self.next_id += 1;
        self.staged.pending.push(PendingSeries { cell, slot, labels: labels.clone() });
        Ok(cell)
    }

    /// Writes everything that the batch adds with one write.
    fn write_staged(&mut self, reserve: Option<&ReserveRecord>) -> Result<crate::types::Lsn, TsdbError> {
        self.frames.clear();
        self.frames.shrink_to(KEEP_FRAMES);
        let arrival = self.encode_arrival();
        let prefix = self.frames.len();
        if !self.staged.pending.is_empty() {
            let hot = &self.table.hot;
            let series = self.staged.pending.iter().map(|p| (hot[p.cell].id, p.slot, &p.labels));
            put_frame(&mut self.frames, |out| encode_series(out, series));
        }
        if let Some(reserve) = reserve {
            put_frame(&mut self.frames, |out| reserve_times::encode(out, reserve));
        }
        self.encode_staged();
        self.frames.extend_from_slice(&self.body);
        self.encode_out_of_order();
        if self.frames.len() == prefix {
            return Ok(self.wal.lsn());
        }
        self.wal.write(&self.frames).inspect(|_| self.last_arrival = arrival)
    }

    fn undo_staged(&mut self) {
        for s in self.staged.histograms.drain(..).rev() {
            match s.before {
                Some(v) => self.table.histograms.insert(s.cell, v),
                None => self.table.histograms.remove(&s.cell),
            };
        }
        for (cell, before) in self.staged.undo.drain(..).rev() {
            self.table.hot[cell].undo(before);
        }
        for p in self.staged.pending.drain(..).rev() {
            self.table.release(p.cell);
            self.next_id -= 1;
        }
        self.staged.samples.clear();
        self.staged.late.clear();
    }

    fn register_pending(&mut self) {
        // The labels of the last series, and their numbers. Series of one source have many in the same place.
        let (mut previous, mut pairs) = (Vec::new(), Vec::new());
        for piece in self.staged.pending.chunks(REGISTER_PIECE) {
            let mut index = self.view.index.write();
            for p in piece {
                let mut count = 0;
                for label in &p.labels {
                    if count == previous.len() {
                        previous.push(label);
                        pairs.push(index.intern(label.0, label.1));
                    } else if previous[count] != label {
                        (previous[count], pairs[count]) = (label, index.intern(label.0, label.1));
                    }
                    count += 1;
                }
                self.table.register(&mut index, p.cell, p.slot, &pairs[..count]);
            }
        }
        self.staged.pending.clear();
        self.view.counters.set_series(self.table.len() as u64);
    }

    fn apply_staged(&mut self, open: Option<&OpenBatch>) {
        let count = self.staged.samples.len() + self.staged.histograms.len();
        if count + self.staged.late.len() == 0 {
            return;
        }
        let isolation = &self.view.isolation;
        let (batch, oldest_reader) =
            open.map_or_else(|| isolation.begin(), |open| isolation.begin_part(open.0));
        let (rule, (closed, full, merged)) = (self.rule(), Default::default());
        let mut apply =
            BatchApplier { batch, oldest_reader, rule, min: i64::MAX, max: i64::MIN, closed, full, merged };
        let mut from = 0;
        for s in &self.staged.histograms {
            apply.floats(&self.table, &self.staged, from..s.after);
            let v = s.raw.v.clone().with_start(s.start);
            apply.sample(&mut self.table.series(s.cell), s.cell, s.raw.t, |series, rule| {
                series.append_value(s.raw.t, &v, rule)
            });
            from = s.after;
        }
        apply.floats(&self.table, &self.staged, from..self.staged.samples.len());
        let (oldest_late, newest_late) = self.apply_out_of_order(batch, oldest_reader);
        if open.is_none() {
            self.view.isolation.commit(batch);
            let mut changes = self.view.changes.lock();
            changes.record(apply.min, apply.max);
            changes.record(oldest_late, newest_late);
        } else {
            self.staged.hidden.extend([(apply.min, apply.max), (oldest_late, newest_late)]);
        }
        self.note_samples(apply.min.min(oldest_late), apply.max, count as u64, apply.closed.len() as u64);
        if !self.table.histograms.is_empty() {
            for (cell, ..) in &self.staged.samples {
                if !self.table.hot[*cell].is_histogram() {
                    self.table.histograms.remove(cell);
                }
            }
        }
        self.staged.histograms.clear();
        for (cell, added_chunks) in apply.merged {
            self.view.counters.chunks.fetch_add(added_chunks, Relaxed);
            apply.closed.push(cell);
        }
        self.spill_cells(&mut apply.closed);
        self.table.gather_chunks(apply.full);
    }
}

/// Appends the samples of a batch to chunks.
struct BatchApplier {
    batch: u64,
    oldest_reader: u64,
    rule: ChunkRule,
    min: i64,
    max: i64,
    /// For each chunk that was opened, its cell.
    closed: Vec<CellId>,
    /// Cells whose open chunks have no room left.
    full: Vec<CellId>,
    /// Cells whose out-of-order samples were merged, each with the wrapping change of its number of chunks.
    merged: Vec<(CellId, u64)>,
}

impl BatchApplier {
    fn floats(&mut self, table: &SeriesTable, staged: &StagedBatch, range: Range<usize>) {
        let samples = &staged.samples[range.clone()];
        table.for_each_locked(samples, |at, series| {
            let ((cell, t, v), start) = (samples[at], staged.starts.get(range.start + at));
            self.sample(series, cell, t, |series, rule| series.append(t, v, start, rule));
        });
    }

    /// `append` adds the sample at `t`, and returns the number of chunks that it opened.
    #[inline]
    fn sample(
        &mut self,
        series: &mut SeriesState,
        cell: CellId,
        t: i64,
        append: impl FnOnce(&mut SeriesState, ChunkRule) -> usize,
    ) {
        series.begin_batch(self.batch, self.oldest_reader);
        if append(series, self.rule) > 0 {
            self.closed.push(cell);
        }
        if series.open_floats().is_some_and(XorAppender::is_full) {
            self.full.push(cell);
        }
        if series.has_out_of_order() {
            let before = series.chunk_count() as u64;
            if series.merge_out_of_order(BatchVisibility::new(self.batch, self.oldest_reader), self.rule) {
                self.merged.push((cell, (series.chunk_count() as u64).wrapping_sub(before)));
            }
        }
        (self.min, self.max) = (self.min.min(t), self.max.max(t));
    }
}
