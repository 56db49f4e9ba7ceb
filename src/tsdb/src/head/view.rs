//! Reads the head while its writer appends.
//!
//! A `HeadView` may be kept for any time and used from any thread. A select reads a few hundred series at a
//! time, so that adding a new series never waits long for the index lock. Invariant: each call sees the state
//! between two batches, never a part of a batch.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering::Relaxed};

use koios_block::select_postings;
use koios_chunk::{Chunk, SeriesChunks};
use koios_model::metadata::MetricMetadata;
use koios_model::{Labels, Matcher, ReplicaSlot, cooperative};
use parking_lot::{Mutex, RwLock};

use super::changes::HeadChanges;
use super::exemplars::ExemplarRing;
use super::index::{HeadIndex, NO_CELL};
use super::isolation::Isolation;
use super::series::ChunkRule;
use super::stats::{Cardinality, Counters, HeadStats, cardinality, series_by_value};
use super::totals::HeadTotals;
use crate::encodings::HeadEncodings;
use crate::error::TsdbError;
use crate::options::ShardOptions;
use crate::types::{ExemplarStats, SeriesExemplars};

/// Series that are read while the index lock is held once.
pub(super) const PIECE: usize = 512;

/// The read-only side of a shard.
pub struct HeadView {
    shard: u16,
    block_range_ms: i64,
    samples_per_chunk: u16,
    pub(crate) encodings: HeadEncodings,
    pub(crate) late_window_ms: AtomicI64,
    pub(crate) exemplars: RwLock<ExemplarRing>,
    pub(crate) metadata: RwLock<BTreeMap<String, MetricMetadata>>,
    /// Number of deletions so far. A checkpoint during which one happened is not valid.
    pub(crate) deletions: AtomicU64,
    /// Held while a checkpoint is written, because two would use the same temporary file.
    pub(crate) checkpointing: Mutex<()>,
    pub(crate) changes: Mutex<HeadChanges>,
    pub(crate) index: RwLock<HeadIndex>,
    pub(crate) isolation: Isolation,
    pub(crate) counters: Counters,
}

impl std::fmt::Debug for HeadView {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "HeadView(shard {}, {:?})", self.shard, self.stats())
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
            exemplars: RwLock::new(ExemplarRing::new(opts.exemplars_max as usize)),
            metadata: RwLock::default(),
            deletions: AtomicU64::new(0),
            checkpointing: Mutex::default(),
            changes: Mutex::default(),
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

    /// Number of the shard.
    pub fn shard(&self) -> u16 {
        self.shard
    }

    /// Series that satisfy all matchers and have samples in `mint..=maxt`, in any order, with the chunks that
    /// overlap the range. The chunks are in time order and do not overlap.
    ///
    /// # Errors
    /// `TsdbError::Chunk` when a chunk of the head does not decode.
    pub fn select(&self, matchers: &[Matcher], mint: i64, maxt: i64) -> Result<Vec<SeriesChunks>, TsdbError> {
        self.select_while(matchers, mint, maxt, &|_| true, &|_| true)
    }

    /// Like `select`, but only series for which `keep` is true; chunks of others are not read. `add` is called with each
    /// series that was read. After it has returned false, no further series are read, and the result is incomplete.
    ///
    /// # Errors
    /// Like `select`.
    pub fn select_while(
        &self,
        matchers: &[Matcher],
        mint: i64,
        maxt: i64,
        keep: &dyn Fn(&Labels) -> bool,
        add: &dyn Fn(&SeriesChunks) -> bool,
    ) -> Result<Vec<SeriesChunks>, TsdbError> {
        loop {
            let reader = self.isolation.read();
            let (mut out, mut goes_on) = (Vec::new(), true);
            let mut chunks = Vec::new();
            let done = self.for_each_matching(matchers, &mut |index, ordinal| {
                if !goes_on {
                    return Ok(());
                }
                let series = &index.series[ordinal as usize];
                let labels = index.labels(series);
                if !keep(&labels) {
                    return Ok(());
                }
                if let Some(cell) = index.cell(series.cell) {
                    cell.lock().read(mint, maxt, reader.sees, self.rule(), &mut chunks)?;
                }
                if !chunks.is_empty() {
                    let chunks: Vec<Chunk> = std::mem::take(&mut chunks);
                    let series = SeriesChunks { labels, slot: series.slot, chunks };
                    goes_on = add(&series);
                    out.push(series);
                }
                Ok(())
            })?;
            if done.is_ok() {
                return Ok(out);
            }
        }
    }

    /// Label names of the series that satisfy all matchers, sorted.
    pub fn label_names(&self, matchers: &[Matcher]) -> Vec<String> {
        if matchers.is_empty() {
            return self.index.read().names().map(str::to_owned).collect();
        }
        self.collect(matchers, |index, ordinal, out| {
            for &p in index.pairs_of(&index.series[ordinal as usize]) {
                let name = &*index.pairs[p as usize].name;
                if !out.contains(name) {
                    out.insert(name.to_owned());
                }
            }
        })
    }

    /// Values of a label among the series that satisfy all matchers, sorted.
    pub fn label_values(&self, name: &str, matchers: &[Matcher]) -> Vec<String> {
        if matchers.is_empty() {
            return self.index.read().values(name).map(str::to_owned).collect();
        }
        self.collect(matchers, |index, ordinal, out| {
            let pairs = index.pairs_of(&index.series[ordinal as usize]);
            let mut pairs = pairs.iter().map(|&p| &index.pairs[p as usize]);
            if let Some(pair) = pairs.find(|p| &*p.name == name)
                && !out.contains(&*pair.value)
            {
                out.insert((*pair.value).to_owned());
            }
        })
    }

    /// Replica slots that have series, ascending.
    pub fn slots_present(&self) -> Vec<ReplicaSlot> {
        let index = self.index.read();
        let there = index.series.iter().filter(|s| s.cell != NO_CELL);
        there.map(|s| s.slot).collect::<BTreeSet<_>>().into_iter().collect()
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
        let pairs = self.index.read().pair_counts().count() as u64;
        self.counters.snapshot(pairs, self.late_window_ms.load(Relaxed))
    }

    /// The values of a label with the most series, largest first, at most `limit` of them.
    pub fn series_by_value(&self, label: &str, limit: usize) -> Vec<(String, u64)> {
        series_by_value(&self.index.read(), label, limit)
    }

    /// The `limit` largest entries of each list.
    pub fn cardinality(&self, limit: usize) -> Cardinality {
        cardinality(&self.index.read(), limit)
    }

    /// Bytes of all samples in memory. Visits every series.
    pub fn sample_bytes(&self) -> usize {
        let index = self.index.read();
        index.series.iter().filter_map(|s| index.cell(s.cell)).map(|c| c.lock().heap_bytes()).sum()
    }

    fn collect(
        &self,
        matchers: &[Matcher],
        visit: impl Fn(&HeadIndex, u32, &mut BTreeSet<String>),
    ) -> Vec<String> {
        loop {
            let mut out = BTreeSet::new();
            let done = self.for_each_matching(matchers, &mut |index, ordinal| {
                visit(index, ordinal, &mut out);
                Ok(())
            });
            if matches!(done, Ok(Ok(()))) {
                return out.into_iter().collect();
            }
        }
    }

    /// Visits the series that satisfy the matchers. Releases the index lock now and then.
    pub(crate) fn for_each_matching(
        &self,
        matchers: &[Matcher],
        visit: &mut dyn FnMut(&HeadIndex, u32) -> Result<(), TsdbError>,
    ) -> Result<Result<(), Renumbered>, TsdbError> {
        Matcher::compile_all(matchers);
        let (epoch, found) = {
            let index = self.index.read();
            let Ok(found) = select_postings(&*index, matchers);
            (index.epoch, found)
        };
        for piece in found.chunks(PIECE) {
            cooperative::yield_now();
            let index = self.index.read();
            if index.epoch != epoch {
                return Ok(Err(Renumbered));
            }
            let there = piece.iter().filter(|o| index.series[**o as usize].cell != NO_CELL);
            there.copied().try_for_each(|ordinal| visit(&index, ordinal))?;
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
