//! Reads the head while its writer appends.
//!
//! A `HeadView` may be kept for any time and used from any thread. A select reads a few hundred series at a
//! time, so that adding a new series never waits long for the index lock. Invariant: each call sees the state
//! between two batches, never a part of a batch. A `HeadState` sees the same one in all its calls.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering::Relaxed};

use koios_chunk::{Chunk, InternedList, SeriesChunks};
use koios_model::metadata::MetricMetadata;
use koios_model::{Labels, Matcher, ReplicaSlot, cooperative};
use parking_lot::{Mutex, RwLock};

use super::cell::NO_CELL;
use super::changes::HeadChanges;
use super::classes::KnownClasses;
use super::exemplars::ExemplarRing;
use super::index::HeadIndex;
use super::isolation::{Isolation, IsolationReader, VisibleBatches};
use super::open_chunk::OpenChunkCopies;
use super::series::ChunkRule;
use super::start_times::StartTimes;
use super::stats::{Counters, HeadStats, series_by_value};
use super::totals::HeadTotals;
use crate::encodings::HeadEncodings;
use crate::error::TsdbError;
use crate::options::ShardOptions;
use crate::reserve_times::{ReserveTimes, SeriesSlots};
use crate::types::{ExemplarStats, SeriesExemplars, SeriesRef};

/// Series that are read while the index lock is held once.
pub(super) const PIECE: usize = 512;

/// The read-only side of a shard.
pub struct HeadView {
    shard: u16,
    block_range_ms: i64,
    samples_per_chunk: u16,
    pub(crate) encodings: HeadEncodings,
    pub(crate) late_window_ms: AtomicI64,
    /// No sample is older that the WAL has after its next checkpoint.
    pub(crate) wal_oldest: AtomicI64,
    pub(crate) backlog_batches: AtomicU64,
    pub(crate) exemplars: RwLock<ExemplarRing>,
    pub(crate) metadata: RwLock<BTreeMap<String, MetricMetadata>>,
    /// Number of deletions so far. A checkpoint during which one happened is not valid.
    pub(crate) deletions: AtomicU64,
    /// Held while a checkpoint is written, because two would use the same temporary file.
    pub(crate) checkpointing: Mutex<()>,
    pub(crate) changes: Mutex<HeadChanges>,
    pub(crate) start_times: Mutex<StartTimes>,
    /// The writer takes this lock while it has no other.
    pub(crate) reserve_times: RwLock<ReserveTimes>,
    pub(super) keys: KnownClasses<4>,
    pub(super) classes: KnownClasses<1>,
    pub(super) targets: KnownClasses<1>,
    pub(crate) index: RwLock<HeadIndex>,
    pub(crate) isolation: Isolation,
    pub(crate) counters: Counters,
}

impl std::fmt::Debug for HeadView {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "HeadView(shard {}, {:?})", self.shard, self.stats())
    }
}

/// The samples that a shard had at one moment. While it is kept, the shard remembers which samples came later.
#[derive(Clone)]
pub struct HeadState {
    /// The shard.
    pub view: Arc<HeadView>,
    pub(super) reader: Arc<IsolationReader>,
}

impl HeadState {
    /// The state of a shard now.
    pub fn of(view: Arc<HeadView>) -> Self {
        Self { reader: Arc::new(view.isolation.read()), view }
    }

    /// Like `HeadView::select`, but adds the series of any of the selectors to `out`, with interned labels. `add` is called
    /// with the chunks of each series. After it has returned false, no further series are added, and the result is incomplete.
    ///
    /// # Errors
    /// Like `HeadView::select`.
    pub fn select_into(
        &self,
        selectors: &[&[Matcher]],
        range: (i64, i64),
        out: &mut InternedList,
        add: &mut dyn FnMut(&[Chunk]) -> bool,
    ) -> Result<(), TsdbError> {
        self.view.select_visible(self.reader.sees, selectors, range, out, add)
    }
}

/// The index was renumbered during a select, which must start again.
pub(crate) struct Renumbered;

impl HeadView {
    pub(crate) fn new(opts: &ShardOptions) -> Self {
        let (index, isolation, counters) = Default::default();
        Self {
            shard: opts.shard,
            block_range_ms: opts.block_range_ms,
            samples_per_chunk: opts.samples_per_chunk,
            encodings: opts.encodings.clone(),
            late_window_ms: opts.out_of_order_window_ms.into(),
            wal_oldest: i64::MIN.into(),
            backlog_batches: 0.into(),
            exemplars: RwLock::new(ExemplarRing::new(opts.exemplars_max as usize)),
            metadata: RwLock::default(),
            deletions: AtomicU64::new(0),
            checkpointing: Mutex::default(),
            changes: Mutex::default(),
            start_times: Mutex::default(),
            reserve_times: RwLock::default(),
            keys: KnownClasses::default(),
            classes: KnownClasses::default(),
            targets: KnownClasses::default(),
            index,
            isolation,
            counters,
        }
    }

    pub(crate) fn rule(&self) -> ChunkRule {
        ChunkRule {
            range_ms: self.block_range_ms,
            samples: self.samples_per_chunk,
            xor2: self.encodings.xor2(),
            histograms_st: self.encodings.histograms_st,
        }
    }

    /// Series that satisfy all matchers and have samples in `mint..=maxt`, in any order, with the chunks that
    /// overlap the range. The chunks are in time order and do not overlap.
    ///
    /// # Errors
    /// `TsdbError::Chunk` when a chunk of the head does not decode.
    pub fn select(&self, matchers: &[Matcher], mint: i64, maxt: i64) -> Result<Vec<SeriesChunks>, TsdbError> {
        let mut list = InternedList::default();
        let reader = self.isolation.read();
        self.select_visible(reader.sees, &[matchers], (mint, maxt), &mut list, &mut |_| true)?;
        Ok(list.into_series().collect())
    }

    fn select_visible(
        &self,
        sees: VisibleBatches,
        selectors: &[&[Matcher]],
        (mint, maxt): (i64, i64),
        out: &mut InternedList,
        add: &mut dyn FnMut(&[Chunk]) -> bool,
    ) -> Result<(), TsdbError> {
        let (series_before, chunks_before, rule) = (out.series.len(), out.chunks.len(), self.rule());
        let mut copies = OpenChunkCopies::default();
        loop {
            // Every series that is visited is older than the first visit, so one table has the labels of all.
            let (mut table, mut goes_on) = (None, true);
            let done = self.for_each_piece(selectors, &mut |index, piece| {
                if !goes_on {
                    return Ok(());
                }
                let table = table.get_or_insert_with(|| index.pairs.clone());
                let (series_from, mut chunks_end, mut failure) = (out.series.len(), out.chunks.len(), None);
                let reserve_times = self.reserve_times.read();
                index.lock_each(
                    piece.iter().map(|o| ((), *o as usize)),
                    mint,
                    |state| state.prefetch_open_chunk(),
                    |(), series, state| {
                        let mut read = |slot, of_slot: Option<&SeriesSlots>| {
                            let first = out.chunks.len();
                            let read = match of_slot {
                                None => state.read_with(mint, maxt, sees, rule, &mut copies, &mut out.chunks),
                                Some(slots) => {
                                    slots.read(slot, state, (mint, maxt), sees, rule, &mut out.chunks)
                                }
                            };
                            match read {
                                Ok(()) if out.chunks.len() == first => {}
                                Ok(()) => out.push(table, series.run, series.hash, slot, first),
                                Err(e) => failure = Some(e),
                            }
                        };
                        match reserve_times.of(series.id, series.slot, (mint, maxt)) {
                            None => read(series.slot, None),
                            Some(slots) => slots.all().into_iter().for_each(|slot| read(slot, Some(&slots))),
                        }
                    },
                );
                drop(reserve_times);
                copies.fill_in(&mut out.chunks);
                failure.map_or(Ok(()), Err)?;
                let refused =
                    out.series[series_from..].iter().map(|series| out.chunks_of(series)).position(|chunks| {
                        chunks_end += chunks.len();
                        !add(chunks)
                    });
                if let Some(at) = refused {
                    out.series.truncate(series_from + at + 1);
                    out.chunks.truncate(chunks_end);
                    goes_on = false;
                }
                Ok(())
            })?;
            if done.is_ok() {
                return Ok(());
            }
            out.series.truncate(series_before);
            out.chunks.truncate(chunks_before);
        }
    }

    /// Hash of the labels and chunks of the series that satisfy all matchers. `wanted` gets that hash, and returns the
    /// first and last time to read, or `None` to leave the series out. A series may come more than once.
    ///
    /// # Errors
    /// Like `select`.
    pub fn select_by_hash(
        &self,
        matchers: &[Matcher],
        wanted: &dyn Fn(u64) -> Option<(i64, i64)>,
    ) -> Result<Vec<(u64, Vec<Chunk>)>, TsdbError> {
        let (reader, rule, mut found) = (self.isolation.read(), self.rule(), Vec::new());
        let mut visit = |index: &HeadIndex, ordinal: u32| {
            let series = &index.series[ordinal as usize];
            if let Some(((mint, maxt), cell)) = wanted(series.hash).zip(index.cell(series.cell)) {
                let mut chunks = Vec::new();
                cell.lock().read(mint, maxt, reader.sees, rule, &mut chunks)?;
                found.extend((!chunks.is_empty()).then_some((series.hash, chunks)));
            }
            Ok(())
        };
        while self.for_each_matching(matchers, &mut visit)?.is_err() {}
        Ok(found)
    }

    /// Slot and labels of the series with this reference, while the shard has it.
    pub fn series(&self, reference: SeriesRef) -> Option<(ReplicaSlot, Labels)> {
        let index = self.index.read();
        let series = &index.series[index.position_of(reference.0, 0)?];
        Some((series.slot, index.labels(series)))
    }

    /// Calls `visit` with `Labels::hash64` of each of these series, or with `None` if the shard does not have it. References
    /// that follow each other take no search.
    pub fn label_hashes(
        &self,
        references: impl Iterator<Item = SeriesRef>,
        mut visit: impl FnMut(Option<u64>),
    ) {
        let (mut references, mut next) = (references.peekable(), 0);
        while references.peek().is_some() {
            let index = self.index.read();
            for reference in references.by_ref().take(PIECE) {
                let position = index.position_of(reference.0, next);
                next = position.map_or(next, |at| at + 1);
                visit(position.map(|at| index.series[at].hash));
            }
        }
    }

    /// Replica slots that have series, ascending.
    pub fn slots_present(&self) -> Vec<ReplicaSlot> {
        let mut is_present = [false; 256];
        for series in &self.index.read().series {
            is_present[usize::from(series.slot.0)] |= series.cell != NO_CELL;
        }
        self.reserve_times.read().slots().for_each(|slot| is_present[usize::from(slot.0)] = true);
        (0..=u8::MAX).filter(|slot| is_present[usize::from(*slot)]).map(ReplicaSlot).collect()
    }

    /// Exemplars with `start <= t <= end` of the series that satisfy all matchers of any set, sorted by labels
    /// and slot. Exemplars of series that were removed from the head stay until newer ones replace them.
    pub fn exemplars(&self, sets: &[Vec<Matcher>], start: i64, end: i64) -> Vec<SeriesExemplars> {
        sets.iter().for_each(|set| Matcher::compile_all(set));
        self.exemplars.read().select(sets, start, end)
    }

    /// Start, end and token of the changes of samples in `mint..=maxt`. While the tokens for a time stay the same, so
    /// do its samples.
    pub fn changes(&self, mint: i64, maxt: i64) -> Vec<(i64, i64, u64)> {
        self.changes.lock().between(mint, maxt)
    }

    /// Times of the oldest and the newest sample. The first is the greater one while there is none.
    pub fn time_range(&self) -> (i64, i64) {
        (self.counters.min_time.load(Relaxed), self.counters.max_time.load(Relaxed))
    }

    /// Counters of the exemplars.
    pub fn exemplar_stats(&self) -> ExemplarStats {
        self.exemplars.read().stats()
    }

    /// What the head has created, removed and refused.
    pub fn totals(&self) -> &HeadTotals {
        &self.counters.totals
    }

    /// Counters of the head.
    pub fn stats(&self) -> HeadStats {
        let pairs = self.index.read().pair_count() as u64;
        self.counters.snapshot(pairs, self.late_window_ms.load(Relaxed))
    }

    /// Number of batches so far that had samples of a backlog.
    pub fn backlog_batches(&self) -> u64 {
        self.backlog_batches.load(Relaxed)
    }

    /// The values of a label with the most series, largest first, at most `limit` of them.
    pub fn series_by_value(&self, label: &str, limit: usize) -> Vec<(String, u64)> {
        series_by_value(&self.index.read(), label, limit)
    }

    /// Bytes of all samples in memory. Visits every series.
    pub fn sample_bytes(&self) -> usize {
        let index = self.index.read();
        index.series.iter().filter_map(|s| index.cell(s.cell)).map(|c| c.lock().heap_bytes()).sum()
    }

    /// Visits the series that satisfy the matchers. Releases the index lock now and then.
    pub(crate) fn for_each_matching(
        &self,
        matchers: &[Matcher],
        visit: &mut dyn FnMut(&HeadIndex, u32) -> Result<(), TsdbError>,
    ) -> Result<Result<(), Renumbered>, TsdbError> {
        self.for_each_piece(&[matchers], &mut |index, piece| {
            let there = piece.iter().filter(|o| index.series[**o as usize].cell != NO_CELL);
            there.copied().try_for_each(|ordinal| visit(index, ordinal))
        })
    }

    /// Like `for_each_matching` for any of the selectors, with all ordinals that are read under one lock. Some may be of removed series.
    pub(super) fn for_each_piece(
        &self,
        selectors: &[&[Matcher]],
        visit: &mut impl FnMut(&HeadIndex, &[u32]) -> Result<(), TsdbError>,
    ) -> Result<Result<(), Renumbered>, TsdbError> {
        selectors.iter().for_each(|matchers| Matcher::compile_all(matchers));
        let (epoch, found) = {
            let index = self.index.read();
            (index.epoch, index.matching_any(selectors))
        };
        for piece in found.chunks(PIECE) {
            cooperative::yield_now();
            let index = self.index.read();
            if index.epoch != epoch {
                return Ok(Err(Renumbered));
            }
            visit(&index, piece)?;
        }
        Ok(Ok(()))
    }

    /// Visits all series in the order of their references. Releases the index lock now and then and calls
    /// `between`. Series that are added or removed meanwhile may be visited or not.
    pub(crate) fn for_each_series(
        &self,
        visit: &mut dyn FnMut(&HeadIndex, usize) -> Result<(), TsdbError>,
        between: &mut dyn FnMut() -> Result<(), TsdbError>,
    ) -> Result<(), TsdbError> {
        let mut seen = 0;
        loop {
            {
                let index = self.index.read();
                let from = index.position_after(seen);
                let to = (from + PIECE).min(index.series.len());
                if from == to {
                    return Ok(());
                }
                for ordinal in from..to {
                    visit(&index, ordinal)?;
                    seen = index.series[ordinal].id;
                }
            }
            between()?;
            cooperative::yield_now();
        }
    }
}
