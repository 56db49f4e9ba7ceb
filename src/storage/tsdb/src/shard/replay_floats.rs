//! Replays the records of float samples.
//!
//! Keeps the last value of each series in a segment, because later values are encoded relative to it.
//!
//! A record has one sample of many series, and appending them in that order would load each series from memory for each
//! of its samples. So samples wait until their page of series has several for each, and are then appended series by
//! series. Invariant: the samples of a series are appended in the order of the WAL, and before any other record that
//! concerns the series is applied.

use hashbrown::HashMap;

use super::replay::WalReplay;
use super::series_table::SeriesTable;
use super::wal_damage::Times;
use crate::head::cell::CellId;
use crate::head::series::PAGE;
use crate::wal::fields::BadRecord;
use crate::wal::samples::{self, BaseValues, RawSample};
use crate::wal::start_timestamps::StartColumn;

/// The range without any time.
const NO_TIMES: Times = (i64::MAX, i64::MIN);

/// Most samples that wait for a page. They take 96 bytes for each series, which is less than a running node needs beside
/// its head.
const WAITING_MAX: usize = 6 * PAGE;
/// Bits of the position of a series in its page.
const OFFSET_BITS: u32 = PAGE.ilog2();

/// A sample that is not appended yet.
#[derive(Clone, Copy, Default)]
struct WaitingSample {
    /// Its time, and in the lowest bits the position of its series in the page.
    time_and_offset: i64,
    v: f64,
}

impl WaitingSample {
    /// `None` when the time needs all its bits.
    fn new(cell: CellId, t: i64, v: f64) -> Option<Self> {
        let sample = Self { time_and_offset: t << OFFSET_BITS | cell.offset() as i64, v };
        (sample.time() == t).then_some(sample)
    }

    fn time(self) -> i64 {
        self.time_and_offset >> OFFSET_BITS
    }

    fn page_offset(self) -> usize {
        self.time_and_offset as usize % PAGE
    }
}

/// The base values of the current segment, and the samples that are decoded but not appended.
#[derive(Default)]
pub(super) struct ReplayFloats {
    bases: SegmentBases,
    decoded: Vec<RawSample>,
    /// By page, in the order of the WAL.
    waiting: Vec<Vec<WaitingSample>>,
    /// Memory for sorting those of a page.
    sorted: Vec<WaitingSample>,
}

#[derive(Default)]
struct SegmentBases {
    by_cell: Vec<f64>,
    /// Of references that lead to the cell of another reference.
    aliases: HashMap<u64, f64>,
    /// Whether there are such references.
    has_aliases: bool,
    /// Of references without a series.
    unknown: f64,
}

impl BaseValues for (&SeriesTable, &mut SegmentBases) {
    #[inline]
    fn base(&mut self, id: u64) -> &mut f64 {
        let (table, bases) = self;
        match table.cell_of(id) {
            Some(cell) if !bases.has_aliases || table.hot[cell].id == id => &mut bases.by_cell[cell.index()],
            Some(_) => bases.aliases.entry(id).or_insert(0.0),
            None => &mut bases.unknown,
        }
    }
}

impl ReplayFloats {
    /// Starts a segment. Its values are not relative to earlier segments.
    pub(super) fn new_segment(&mut self) {
        self.bases.by_cell.fill(0.0);
        self.bases.aliases.clear();
    }
}

fn widened((min, max): Times, t: i64) -> Times {
    (min.min(t), max.max(t))
}

/// Sorts samples by series, and keeps the order of those of one series.
fn sort_by_offset(samples: &[WaitingSample], sorted: &mut Vec<WaitingSample>) {
    let mut next = [0; PAGE];
    samples.iter().for_each(|sample| next[sample.page_offset()] += 1);
    next.iter_mut().fold(0, |before: usize, count| before + std::mem::replace(count, before));
    sorted.resize(samples.len(), WaitingSample::default());
    for sample in samples {
        sorted[next[sample.page_offset()]] = *sample;
        next[sample.page_offset()] += 1;
    }
}

impl WalReplay {
    /// Takes the samples of a record. They may wait until `append_waiting_of` or `append_all_waiting`.
    ///
    /// # Errors
    /// `BadRecord`; none of its samples is taken then.
    pub(super) fn float_record(&mut self, body: &[u8], starts: &StartColumn) -> Result<(), BadRecord> {
        let (ReplayFloats { bases, decoded, waiting, .. }, table) = (&mut self.floats, &self.shard.table);
        bases.by_cell.resize(table.hot.len(), 0.0);
        bases.has_aliases = !self.aliases.is_empty();
        waiting.resize_with(table.pages.len(), Vec::new);
        samples::decode(body, &mut (table, bases), decoded)?;
        let (decoded, mut times, mut unknown_times) = (std::mem::take(decoded), NO_TIMES, NO_TIMES);
        for (at, &RawSample { id, t, v }) in decoded.iter().enumerate() {
            times = widened(times, t);
            let Some(cell) = self.shard.table.cell_of(id) else {
                self.shard.next_id = self.shard.next_id.max(id.saturating_add(1));
                if self.part.contains(id) {
                    self.report.unknown_samples += 1;
                    unknown_times = widened(unknown_times, t);
                }
                continue;
            };
            let (page, start) = (cell.page(), starts.get(at));
            let Some(sample) = WaitingSample::new(cell, t, v).filter(|_| start == 0) else {
                self.append_waiting(page);
                self.append_floats(cell, std::iter::once((t, v, start)));
                continue;
            };
            let waiting = &mut self.floats.waiting[page];
            waiting.reserve_exact(WAITING_MAX - waiting.len());
            waiting.push(sample);
            if waiting.len() == WAITING_MAX {
                self.append_waiting(page);
            }
        }
        self.floats.decoded = decoded;
        self.lost.read(times);
        if unknown_times != NO_TIMES && self.report.lost_data() {
            self.lost.lose(unknown_times);
        }
        Ok(())
    }

    /// Appends the samples that wait for the series with this reference.
    pub(super) fn append_waiting_of(&mut self, id: u64) {
        if let Some(cell) = self.shard.table.cell_of(id) {
            self.append_waiting(cell.page());
        }
    }

    /// Appends all samples that wait. Frees their memory page by page, so that the chunks can use it.
    pub(super) fn append_all_waiting(&mut self) {
        for page in 0..self.floats.waiting.len() {
            self.append_waiting(page);
            self.floats.waiting[page] = Vec::new();
        }
    }

    fn append_waiting(&mut self, page: usize) {
        let Some(waiting) = self.floats.waiting.get_mut(page).filter(|waiting| !waiting.is_empty()) else {
            return;
        };
        let (mut waiting, mut sorted) = (std::mem::take(waiting), std::mem::take(&mut self.floats.sorted));
        // Few samples gain nothing from the sort, whose cost has a fixed part.
        let samples = if waiting.len() <= PAGE {
            &waiting
        } else {
            sort_by_offset(&waiting, &mut sorted);
            &sorted
        };
        for same in samples.chunk_by(|a, b| a.page_offset() == b.page_offset()) {
            let cell = CellId::at(page * PAGE + same[0].page_offset());
            self.append_floats(cell, same.iter().map(|sample| (sample.time(), sample.v, 0)));
        }
        waiting.clear();
        (self.floats.waiting[page], self.floats.sorted) = (waiting, sorted);
    }

    /// Appends those samples that are newer than all of the series. Each is time, value and start timestamp.
    #[inline]
    fn append_floats(&mut self, cell: CellId, samples: impl Iterator<Item = (i64, f64, i64)>) {
        let (rule, table) = (self.shard.rule(), &mut self.shard.table);
        let (mut last_t, mut last_v, mut opened) = (table.hot[cell].last_t, None, 0);
        let mut series = table.series(cell);
        for (t, v, start) in samples {
            if t <= last_t {
                self.report.known_samples += 1;
                continue;
            }
            opened += series.append(t, v, start, rule) as u64;
            (last_t, last_v, self.bounds) = (t, Some(v), widened(self.bounds, t));
            self.report.samples += 1;
        }
        let has_closed = opened > 0 && series.chunk_count() > 1;
        drop(series);
        if let Some(v) = last_v {
            table.set_newest(cell, last_t, &v.into());
        }
        self.chunks = self.chunks.wrapping_add(opened);
        if has_closed {
            self.closes(cell);
        }
    }
}
