//! Finds which samples of a series are in the window of each step.
//!
//! That depends only on the times of the samples, and the series of one target or one sender have the same times. So
//! the windows of a series are kept for the next one. Memory: the times of one series and `PIECE_STEPS` windows.

use std::cell::RefCell;
use std::ops::Range;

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
    /// Empty unless `windows` has all `WindowBounds::steps` for these times.
    times: Vec<i64>,
    windows: Vec<(usize, usize)>,
    samples: usize,
    /// Those of `steps_with_bounds`, and the same with `back` and `ahead`.
    bounds: Vec<(i64, i64)>,
    wide_bounds: Vec<(i64, i64)>,
    steps_with_bounds: Range<usize>,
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

    /// The same for the samples that are used.
    fn wide_bounds(&self, t: i64) -> (i64, i64) {
        let (start, end) = self.bounds(t);
        (start.saturating_sub(self.back), end.saturating_add(self.ahead))
    }

    /// The steps outside which no window has any of these times. There is at least one.
    #[inline]
    pub fn steps(&self, times: &[i64], tl: &Timeline) -> Range<usize> {
        let (Some(first), Some(last), 2..) = (times.first(), times.last(), tl.n) else { return 0..1 };
        // A window moves by at most one step at a time, also with `@` and at the limits of time.
        let within =
            |ms: i64, most: usize| (ms.max(0) as u64).div_ceil(tl.step as u64).min(most as u64) as usize;
        let (first_end, last_start) = (self.wide_bounds(tl.start).1, self.wide_bounds(tl.end()).0);
        let from = within(first.saturating_sub(first_end), tl.n - 1);
        from..tl.n - within(last_start.saturating_sub(*last), tl.n - 1 - from)
    }
}

impl LastSeries {
    /// Finds the windows of a piece, searching from the last of `windows` on. Not inlined, so that its loop has all registers.
    #[inline(never)]
    fn find(&mut self, times: &[i64], tl: &Timeline, steps: Range<usize>, frame: &WindowBounds) {
        let (mut from, mut to) = self.windows.last().copied().unwrap_or_default();
        let needed = if tl.n <= PIECE_STEPS { 0..tl.n } else { steps.clone() };
        if self.steps_with_bounds != needed {
            self.bounds = needed.clone().map(|i| frame.bounds(tl.at(i))).collect();
            self.wide_bounds = needed.clone().map(|i| frame.wide_bounds(tl.at(i))).collect();
            self.steps_with_bounds = needed;
        }
        self.windows.resize(steps.len(), (0, 0));
        let bounds = &self.wide_bounds[steps.start - self.steps_with_bounds.start..];
        for (window, (start, end)) in self.windows.iter_mut().zip(bounds) {
            from = first_after(times, from, *start);
            to = first_after(times, to.max(from), *end);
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
    /// Calls `f` with the windows of all `WindowBounds::steps` for samples at these times, some steps at a time.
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
        let steps = frame.steps(times, tl);
        if !is_repeated && let Some(window) = last.windows.last_mut() {
            *window = (0, 0);
        }
        for first in steps.clone().step_by(PIECE_STEPS) {
            if !is_repeated {
                last.find(times, tl, first..steps.end.min(first + PIECE_STEPS), frame);
            }
            self.count_work(STEP_WORK * last.windows.len())?;
            f(WindowPiece {
                first,
                windows: &last.windows,
                bounds: &last.bounds[first - last.steps_with_bounds.start..][..last.windows.len()],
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
    // The last comparison has no branch, which the processor could not predict for irregular times.
    let Some(later) = times.get(1..) else { return 0 };
    while at < later.len() {
        if later[at] > t {
            return at + usize::from(times[at] <= t);
        }
        at += 2;
    }
    at + usize::from(times.get(at).is_some_and(|last| *last <= t))
}
