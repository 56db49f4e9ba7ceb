//! Finds which samples of a series are in the window of each step.
//!
//! That depends only on the times of the samples, and the series of one target or one sender have the same times. So
//! the windows of a series are kept for the next one. Memory: the times of one series and `PIECE_STEPS` windows.

use std::cell::RefCell;

use super::{Ctx, Res, Timeline};

/// Steps whose windows are found at a time. With more steps, nothing is kept for the next series.
const PIECE_STEPS: usize = 1 << 14;
/// Work units for one step, without the samples in its window.
const STEP_WORK: usize = 4;

/// The time bounds of the windows of one selector or subquery. Use it with one timeline only.
#[derive(Default)]
pub(crate) struct WindowBounds {
    at: Option<i64>,
    offset: i64,
    range: i64,
    /// Additional time before the start and after the end from which samples are used.
    back: i64,
    ahead: i64,
    last: RefCell<LastSeries>,
}

#[derive(Default)]
struct LastSeries {
    /// Empty unless `windows` has all steps for these times.
    times: Vec<i64>,
    windows: Vec<(usize, usize)>,
    samples: usize,
    bounds: Vec<(i64, i64)>,
}

/// The windows of consecutive steps.
pub(crate) struct WindowPiece<'a> {
    /// Number of the first step.
    pub first: usize,
    /// Position of the first sample of each window, and the one after its last.
    pub windows: &'a [(usize, usize)],
    /// The times at which they begin, exclusively, and end.
    pub bounds: &'a [(i64, i64)],
    /// Number of samples in all windows together.
    pub samples: usize,
    /// Whether the previous piece had the same steps and the same sample times.
    pub is_repeated: bool,
}

impl WindowBounds {
    /// Windows of `range` milliseconds that end `offset` before each step, or before `at`.
    pub fn new(at: Option<i64>, offset: i64, range: i64) -> Self {
        Self { at, offset, range, ..Self::default() }
    }

    /// Also includes the samples this long before the start and after the end, milliseconds.
    pub fn widened(self, back: i64, ahead: i64) -> Self {
        Self { back, ahead, ..self }
    }

    /// Bounds of the window of an evaluation at `t`. The start is exclusive.
    fn bounds(&self, t: i64) -> (i64, i64) {
        let end = self.at.unwrap_or(t).saturating_sub(self.offset);
        (end.saturating_sub(self.range), end)
    }
}

impl LastSeries {
    /// Finds the windows of the piece that begins at step `first`. Not inlined, so that its loop has all registers.
    #[inline(never)]
    fn find(&mut self, times: &[i64], tl: &Timeline, first: usize, frame: &WindowBounds) {
        let (mut from, mut to) = self.windows.last().copied().filter(|_| first > 0).unwrap_or_default();
        if self.bounds.len() != tl.n {
            self.bounds = (first..tl.n.min(first + PIECE_STEPS)).map(|i| frame.bounds(tl.at(i))).collect();
            self.windows.resize(self.bounds.len(), (0, 0));
        }
        let (back, ahead) = (frame.back, frame.ahead);
        for (window, (start, end)) in self.windows.iter_mut().zip(&self.bounds) {
            from = first_after(times, from, start.saturating_sub(back));
            to = first_after(times, to.max(from), end.saturating_add(ahead));
            *window = (from, to);
        }
        self.samples = self.windows.iter().map(|(from, to)| to - from).sum();
        self.times.clear();
        if (2..=PIECE_STEPS).contains(&tl.n) {
            self.times.extend_from_slice(times);
        }
    }
}

impl Ctx<'_> {
    /// Calls `f` with the windows of all steps for samples at these times, some steps at a time.
    #[inline]
    pub fn each_piece(
        &self,
        times: &[i64],
        tl: &Timeline,
        frame: &WindowBounds,
        mut f: impl FnMut(WindowPiece<'_>) -> Res<()>,
    ) -> Res<()> {
        let last = &mut *frame.last.borrow_mut();
        let is_repeated = !times.is_empty() && last.times == times;
        for first in (0..tl.n).step_by(PIECE_STEPS) {
            if !is_repeated {
                last.find(times, tl, first, frame);
            }
            self.count_work(STEP_WORK * last.windows.len())?;
            f(WindowPiece {
                first,
                windows: &last.windows,
                bounds: &last.bounds,
                samples: last.samples,
                is_repeated,
            })?;
        }
        Ok(())
    }
}

/// Position of the first time after `t`, which is not before position `at`.
#[inline]
fn first_after(times: &[i64], mut at: usize, t: i64) -> usize {
    while at < times.len() && times[at] <= t {
        at += 1;
    }
    at
}
