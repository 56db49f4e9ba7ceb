//! Replays the records of float samples.
//!
//! Keeps the last value of each series in a segment, because later values are encoded relative to it.

use hashbrown::HashMap;

use super::replay::WalReplay;
use super::series_table::{CellSample, SeriesTable};
use super::wal_damage::Times;
use crate::wal::fields::BadRecord;
use crate::wal::samples::{self, BaseValues, RawSample};
use crate::wal::start_timestamps::StartColumn;

/// The range without any time.
const NO_TIMES: Times = (i64::MAX, i64::MIN);

/// The base values of the current segment, and memory for the samples of one record.
#[derive(Default)]
pub(super) struct ReplayFloats {
    bases: SegmentBases,
    decoded: Vec<RawSample>,
    /// Those that are new.
    appended: Vec<CellSample>,
}

#[derive(Default)]
struct SegmentBases {
    by_cell: Vec<f64>,
    /// Of references that lead to the cell of another reference.
    aliases: HashMap<u64, f64>,
    /// Of references without a series.
    unknown: f64,
}

impl BaseValues for (&SeriesTable, &mut SegmentBases) {
    #[inline]
    fn base(&mut self, id: u64) -> &mut f64 {
        let (table, bases) = self;
        match table.cell_of(id) {
            Some(cell) if table.hot[cell as usize].id == id => &mut bases.by_cell[cell as usize],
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

impl WalReplay {
    /// Appends the samples of a record that are newer than those of their series.
    ///
    /// # Errors
    /// `BadRecord`; none of its samples is appended then.
    pub(super) fn float_record(&mut self, body: &[u8], starts: &StartColumn) -> Result<(), BadRecord> {
        let (ReplayFloats { bases, decoded, appended }, rule) = (&mut self.floats, self.shard.rule());
        let table = &mut self.shard.table;
        bases.by_cell.resize(table.hot.len(), 0.0);
        samples::decode(body, &mut (&*table, bases), decoded)?;
        let (mut times, mut unknown_times, mut appended_starts) =
            (NO_TIMES, NO_TIMES, StartColumn::default());
        appended.clear();
        for (at, &RawSample { id, t, v }) in decoded.iter().enumerate() {
            times = widened(times, t);
            match table.cell_of(id) {
                None => {
                    self.shard.next_id = self.shard.next_id.max(id.saturating_add(1));
                    self.report.unknown_samples += 1;
                    unknown_times = widened(unknown_times, t);
                }
                Some(cell) if t <= table.hot[cell as usize].last_t => self.report.known_samples += 1,
                Some(cell) => {
                    table.set_newest(cell, t, &v.into());
                    self.bounds = widened(self.bounds, t);
                    appended_starts.set(appended.len(), starts.get(at));
                    appended.push((cell, t, v));
                }
            }
        }
        self.report.samples += appended.len() as u64;
        let opened_before = self.closed.len();
        table.for_each_locked(appended, |at, series| {
            let (cell, t, v) = appended[at];
            if series.append(t, v, appended_starts.get(at), rule) > 0 {
                self.closed.push(cell);
            }
        });
        self.chunks = self.chunks.wrapping_add((self.closed.len() - opened_before) as u64);
        self.spill_if_due();
        self.lost.read(times);
        if unknown_times != NO_TIMES && self.report.lost_data() {
            self.lost.lose(unknown_times);
        }
        Ok(())
    }
}
