//! The newest sample of series whose samples are all in blocks.
//!
//! Whether a late or repeated sample is accepted depends on the newest one of its series. A clean stop moves
//! all samples into blocks, so the checkpoint keeps these apart, and the shard accepts after the next start
//! what it would have accepted without the stop. Such a series has no chunks, only its entry in
//! `SeriesTable`. It is removed with the next truncation that is newer than its sample.

use super::Shard;
use crate::head::cell::NO_CELL;
use crate::head::start_times::StartTimes;
use crate::types::HeadValue;
use crate::wal::histograms::{self, RawValue};
use crate::wal::record::{NEWEST, encode_absolute};
use crate::wal::samples::WalSampleColumns;
use crate::wal::segment::put_frame;

/// Samples in one record.
const PIECE: usize = 1 << 16;

impl Shard {
    /// The time from which the limits for late samples count: that of the newest sample. One from a clock
    /// that is fast does not count beyond the time of this node, so that it does not shut out all others.
    pub(super) fn newest_time(&self) -> i64 {
        self.max_time.min(self.clock.now_ms())
    }

    /// Oldest time that the windows for late samples and for new series accept.
    pub(super) fn window_floor(&self) -> i64 {
        self.newest_time().saturating_sub(self.opts.block_range_ms / 2).min(self.out_of_order_floor())
    }

    /// Gives the view its `start_times`.
    pub(super) fn publish_start_times(&self) {
        let mut times = StartTimes::default();
        for series in self.view.index.read().series.iter().filter(|series| series.cell != NO_CELL) {
            let hot = &self.table.hot[series.cell];
            let histogram = hot.is_histogram().then(|| self.table.histograms.get(&series.cell)).flatten();
            let is_stale = histogram.map_or(koios_model::is_stale(hot.last_v), HeadValue::is_stale);
            times.add(series.id, if is_stale { i64::MIN } else { hot.last_t });
        }
        times.add(self.next_id, i64::MIN);
        *self.view.start_times.lock() = times;
    }

    /// The samples as frames for a checkpoint.
    pub(super) fn encode_newest(&self) -> Vec<u8> {
        let mut out = Vec::new();
        if !self.knows_newest {
            return out;
        }
        let (mut floats, mut others) = (WalSampleColumns::default(), [Vec::new(), Vec::new()]);
        for cell in self.table.cells() {
            let hot = &self.table.hot[cell];
            if self.table.series(cell).last_time().unwrap_or(i64::MIN) >= hot.last_t {
                continue;
            }
            match self.table.histograms.get(&cell).filter(|_| hot.is_histogram()) {
                Some(v) => {
                    let kind = usize::from(matches!(v, HeadValue::FloatHistogram(_)));
                    others[kind].push(RawValue { id: hot.id, t: hot.last_t, v: v.clone() });
                }
                None => floats.push(hot.id, hot.last_t, hot.last_v, 0.0),
            }
            if floats.len() == PIECE {
                put_frame(&mut out, |out| encode_absolute(out, NEWEST, |out| floats.encode(out)));
                floats.clear();
            }
        }
        if floats.len() > 0 {
            put_frame(&mut out, |out| encode_absolute(out, NEWEST, |out| floats.encode(out)));
        }
        for piece in others.iter().flat_map(|kind| kind.chunks(PIECE)) {
            put_frame(&mut out, |out| encode_absolute(out, NEWEST, |out| histograms::encode(out, piece)));
        }
        out
    }

    /// Repeats a flush during a replay: removes the samples that were written before its record, and no
    /// series, because later records may name any.
    pub(super) fn replay_flush(&mut self, before: i64, accept_from: i64) {
        let rule = self.rule();
        self.min_valid = self.min_valid.max(accept_from);
        self.knows_newest = true;
        for cell in self.table.cells() {
            if let Err(e) = self.table.series(cell).truncate(before, rule) {
                tracing::warn!(shard = self.opts.shard, err = %e, "a damaged chunk stays, although a block has its samples");
            }
        }
    }

    /// Restores one of them after the chunks of its series.
    pub(super) fn restore_newest(&mut self, id: u64, t: i64, v: &HeadValue) {
        let Some(cell) = self.table.cell_of(id) else { return };
        if t > self.table.hot[cell].last_t {
            self.knows_newest = true;
            self.max_time = self.max_time.max(t);
            self.table.set_newest(cell, t, v);
        }
    }
}
