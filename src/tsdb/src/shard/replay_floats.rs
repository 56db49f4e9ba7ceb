//! Collects the float samples of a replay and applies them series by series.
//!
//! A WAL holds one scrape after the other. Applying it in that order would load every series' memory once per
//! sample; collecting a few million samples first loads it once for many. This module also keeps the last value of
//! each series in a segment, because later values are encoded relative to it. Invariants: the samples of one series
//! are applied in the order of the WAL; code that changes a series in another way first checks `has_pending`; the
//! number of pending samples is limited by `room`.

use hashbrown::HashMap;

use super::series_table::SeriesTable;
use super::wal_damage::Times;
use crate::head::series::ChunkRule;
use crate::wal::fields::BadRecord;
use crate::wal::samples::{self, BaseValues, RawSample};
use crate::wal::start_timestamps::StartColumn;

/// Minimum for the limit of pending samples, 24 bytes each.
const ROOM_MIN: usize = 1 << 20;
const ROOM_MAX: usize = 1 << 22;
/// Above that minimum, the limit grows with the number of series.
const ROOM_PER_SERIES: usize = 32;
/// The cell number for samples of unknown series.
const UNKNOWN: u32 = u32::MAX;

/// The pending samples and the base values of the current segment.
#[derive(Default)]
pub(super) struct ReplayFloats {
    cells: Vec<u32>,
    samples: Vec<(i64, f64)>,
    starts: StartColumn,
    /// By cell: whether it has pending samples.
    waiting: Vec<bool>,
    /// By cell: the last value in this segment.
    bases: Vec<f64>,
    /// The last values of references that lead to the cell of another reference.
    others: HashMap<u64, f64>,
    scratch: Vec<RawSample>,
}

/// What a record of samples has.
#[derive(Debug, Default)]
pub(super) struct RecordSummary {
    /// Highest reference.
    pub(super) newest_id: u64,
    /// Times of the oldest and the newest sample; `None` without samples.
    pub(super) times: Option<Times>,
    /// Number of samples without a series, and their times.
    pub(super) unknown: u64,
    pub(super) unknown_times: Option<Times>,
}

fn widen(times: &mut Option<Times>, t: i64) {
    let (min, max) = times.unwrap_or((t, t));
    *times = Some((min.min(t), max.max(t)));
}

/// Result of applying the pending samples.
#[derive(Debug, Default)]
pub(super) struct ApplyReport {
    pub(super) samples: u64,
    /// Samples that were already in memory.
    pub(super) known: u64,
    /// Number of opened chunks.
    pub(super) chunks: u64,
    /// Times of the oldest and the newest sample; `None` without samples.
    pub(super) bounds: Option<Times>,
    /// Cells in which a chunk was closed.
    pub(super) closed: Vec<u32>,
}

/// Finds the base value of a reference and records its cell.
struct BaseValueLookup<'a> {
    table: &'a SeriesTable,
    cells: &'a mut Vec<u32>,
    bases: &'a mut Vec<f64>,
    others: &'a mut HashMap<u64, f64>,
    nowhere: f64,
}

impl BaseValues for BaseValueLookup<'_> {
    #[inline]
    fn base(&mut self, id: u64) -> &mut f64 {
        let Some(cell) = self.table.cell_of(id) else {
            self.cells.push(UNKNOWN);
            self.nowhere = 0.0;
            return &mut self.nowhere;
        };
        self.cells.push(cell);
        if self.table.hot[cell as usize].id == id {
            &mut self.bases[cell as usize]
        } else {
            self.others.entry(id).or_insert(0.0)
        }
    }
}

impl ReplayFloats {
    /// Starts a segment. Its values are not relative to earlier segments.
    pub(super) fn new_segment(&mut self) {
        self.bases.fill(0.0);
        self.others.clear();
    }

    /// Collects the samples of a record.
    ///
    /// # Errors
    /// `BadRecord`; none of its samples is collected then.
    pub(super) fn add_record(
        &mut self,
        body: &[u8],
        starts: &StartColumn,
        table: &SeriesTable,
    ) -> Result<RecordSummary, BadRecord> {
        let before = self.cells.len();
        self.bases.resize(table.hot.len(), 0.0);
        self.waiting.resize(table.hot.len(), false);
        let Self { cells, bases, others, scratch, .. } = self;
        let mut looking = BaseValueLookup { table, cells, bases, others, nowhere: 0.0 };
        if let Err(bad) = samples::decode(body, &mut looking, scratch) {
            self.cells.truncate(before);
            return Err(bad);
        }
        let (mut found, mut kept) = (RecordSummary::default(), before);
        for (i, s) in self.scratch.iter().enumerate() {
            let cell = self.cells[before + i];
            found.newest_id = found.newest_id.max(s.id);
            widen(&mut found.times, s.t);
            if cell == UNKNOWN {
                found.unknown += 1;
                widen(&mut found.unknown_times, s.t);
            } else {
                self.cells[kept] = cell;
                self.waiting[cell as usize] = true;
                self.samples.push((s.t, s.v));
                self.starts.set(kept, starts.get(i));
                kept += 1;
            }
        }
        self.cells.truncate(kept);
        Ok(found)
    }

    /// Whether the limit is reached and the pending samples should be applied.
    pub(super) fn is_full(&self) -> bool {
        self.cells.len() >= (self.waiting.len() * ROOM_PER_SERIES).clamp(ROOM_MIN, ROOM_MAX)
    }

    /// Whether this cell has pending samples.
    pub(super) fn has_pending(&self, cell: u32) -> bool {
        self.waiting.get(cell as usize).is_some_and(|w| *w)
    }

    /// Appends the pending samples to chunks.
    pub(super) fn apply(&mut self, table: &mut SeriesTable, rule: ChunkRule) -> ApplyReport {
        let mut applied = ApplyReport::default();
        let order = self.by_cell();
        let mut from = 0;
        while from < order.len() {
            let cell = self.cells[order[from] as usize];
            let run = order[from..].iter().take_while(|i| self.cells[**i as usize] == cell).count();
            let samples = order[from..from + run]
                .iter()
                .map(|i| (self.samples[*i as usize], self.starts.get(*i as usize)));
            apply_run(table, cell, samples, rule, &mut applied);
            self.waiting[cell as usize] = false;
            from += run;
        }
        self.cells.clear();
        self.samples.clear();
        self.starts.clear();
        applied
    }

    /// The order for applying samples: by cell when that is faster. Within a cell the order of the WAL stays.
    fn by_cell(&self) -> Vec<u32> {
        let n = self.cells.len();
        if n * 4 < self.waiting.len() {
            return (0..n as u32).collect();
        }
        let mut next = vec![0u32; self.waiting.len() + 1];
        self.cells.iter().for_each(|c| next[*c as usize + 1] += 1);
        for i in 1..next.len() {
            next[i] += next[i - 1];
        }
        let mut order = vec![0u32; n];
        for (i, c) in self.cells.iter().enumerate() {
            let place = &mut next[*c as usize];
            order[*place as usize] = i as u32;
            *place += 1;
        }
        order
    }
}

fn apply_run(
    table: &mut SeriesTable,
    cell: u32,
    samples: impl Iterator<Item = ((i64, f64), i64)>,
    rule: ChunkRule,
    applied: &mut ApplyReport,
) {
    let (mut state, mut chunks, mut newest) = (table.series(cell), 0, None);
    let mut last_t = table.hot[cell as usize].last_t;
    for ((t, v), start) in samples {
        if t <= last_t {
            applied.known += 1;
            continue;
        }
        (last_t, newest) = (t, Some(v));
        chunks += state.append(t, v, start, rule);
        widen(&mut applied.bounds, t);
        applied.samples += 1;
    }
    drop(state);
    if let Some(v) = newest {
        table.set_newest(cell, last_t, &v.into());
    }
    applied.chunks += chunks as u64;
    if chunks > 0 {
        applied.closed.push(cell);
    }
}
