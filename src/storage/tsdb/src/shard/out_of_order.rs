//! Appends samples that are older than the newest one of their series: accepted within the window, and written to
//! the WAL.
//!
//! The rules are Prometheus' (`memSeries.appendable`). Nothing older than the window before the head's newest
//! sample is accepted, except in a `backlog`; samples of the future do not move the window. At a time that already has a sample the
//! first one stays, and the new one is ignored without an error. Invariant: the in-order samples of a batch
//! are applied and written to the WAL first, so a replay makes the same decisions.

use std::sync::atomic::Ordering::Relaxed;

use super::Shard;
use super::append::AppendBounds;
use crate::head::cell::CellId;
use crate::head::out_of_order::BatchVisibility;
use crate::types::{HeadValue, RejectReason};
use crate::wal::histograms::{self, RawValue};
use crate::wal::record::{LATE, encode_absolute};
use crate::wal::samples::WalSampleColumns;
use crate::wal::segment::put_frame;
use crate::wal::start_timestamps::StartColumn;

/// An out-of-order sample in the batch.
pub(super) struct StagedOutOfOrder {
    cell: CellId,
    t: i64,
    v: HeadValue,
    start: i64,
}

impl Shard {
    /// Oldest time that an out-of-order sample may have; `i64::MAX` when none is accepted.
    pub(super) fn out_of_order_floor(&self) -> i64 {
        match self.opts.out_of_order_window_ms {
            0 => i64::MAX,
            window => self.newest_time().saturating_sub(window),
        }
    }

    /// Stages a sample that is older than the newest one of its series. Returns the series' reference.
    #[cold]
    pub(super) fn stage_out_of_order(
        &mut self,
        cell: CellId,
        t: i64,
        v: &HeadValue,
        start: i64,
        bounds: &AppendBounds,
    ) -> Result<u64, (u64, RejectReason)> {
        let id = self.table.hot[cell].id;
        if self.opts.out_of_order_window_ms == 0 {
            return Err((id, RejectReason::OutOfOrder));
        }
        let of_series = self.table.hot[cell].last_t.saturating_sub(self.opts.out_of_order_window_ms);
        if t < bounds.late && !(bounds.is_backlog && t >= of_series) {
            return Err((id, RejectReason::TooOld));
        }
        self.staged.late.push(StagedOutOfOrder { cell, t, v: v.clone(), start });
        Ok(id)
    }

    /// Encodes the batch's out-of-order samples as records, in their order.
    pub(super) fn encode_out_of_order(&mut self) {
        let hot = &self.table.hot;
        for run in
            self.staged.late.chunk_by(|a, b| std::mem::discriminant(&a.v) == std::mem::discriminant(&b.v))
        {
            let id = |s: &StagedOutOfOrder| hot[s.cell].id;
            let (mut columns, mut values) = (WalSampleColumns::default(), Vec::new());
            for s in run {
                match s.v {
                    HeadValue::Float(v) => columns.push(id(s), s.t, v, 0.0),
                    _ => values.push(RawValue { id: id(s), t: s.t, v: s.v.clone() }),
                }
            }
            run.iter().map(|s| s.start).collect::<StartColumn>().put_frame(&mut self.frames);
            put_frame(&mut self.frames, |out| {
                encode_absolute(out, LATE, |out| {
                    if values.is_empty() { columns.encode(out) } else { histograms::encode(out, &values) }
                });
            });
        }
    }

    /// Inserts the batch's out-of-order samples into their series, after the in-order ones were appended. Returns
    /// the oldest and the newest time, `i64::MAX` and `i64::MIN` without any.
    pub(super) fn apply_out_of_order(&mut self, batch: u64, oldest_reader: u64) -> (i64, i64) {
        let (who, rule) = (BatchVisibility::new(batch, oldest_reader), self.rule());
        let (mut min, mut max, mut taken, mut chunks) = (i64::MAX, i64::MIN, 0, 0u64);
        let all = self.staged.late.len() as u64;
        for s in self.staged.late.drain(..) {
            let mut series = self.table.series(s.cell);
            let before = series.chunk_count() as u64;
            series.begin_batch(batch, oldest_reader);
            let is_float = matches!(s.v, HeadValue::Float(_));
            if series.insert_out_of_order(s.t, &s.v.with_start(s.start), who, rule) {
                (min, max, taken) = (min.min(s.t), max.max(s.t), taken + 1);
                self.view.counters.totals.count_appended(is_float.into(), (!is_float).into());
                // Merging chunks reduces their number.
                chunks = chunks.wrapping_add((series.chunk_count() as u64).wrapping_sub(before));
            }
        }
        let c = &self.view.counters;
        c.late_appended.fetch_add(taken, Relaxed);
        c.late_repeated.fetch_add(all - taken, Relaxed);
        c.samples_appended.fetch_add(taken, Relaxed);
        c.chunks.fetch_add(chunks, Relaxed);
        (min, max)
    }
}
