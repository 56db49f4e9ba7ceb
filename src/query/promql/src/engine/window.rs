//! Range vectors: the samples of one series, and the windows that functions evaluate.

use std::cell::OnceCell;
use std::sync::Arc;

use koios_model::{CounterReset, FloatHistogram, Labels, SampleColumns, is_stale};

use crate::api::EvalError;
use crate::plan::{MatrixArg, PlanNode, SubqueryNode};
use crate::syntax::ast::RangeEdges;

use super::{CellRef, CellValue, Ctx, Res, Row, Timeline, WindowBounds, WindowPiece};

/// Work units for one sample in a window. Histograms count more.
const SAMPLE_WORK: usize = 4;
const HISTOGRAM_WORK: usize = 512;
/// Work units that are counted here before they are added to the common count.
const WORK_UNSEEN: usize = 1 << 15;

/// The samples of one series without staleness markers.
#[derive(Debug, Default)]
pub(crate) struct SeriesSamples {
    pub times: Vec<i64>,
    /// Values. For a histogram, its sum.
    pub values: Vec<f64>,
    pub hists: Option<Vec<Option<Arc<FloatHistogram>>>>,
    pub starts: Option<Vec<i64>>,
    /// For how many raw samples each sample stands. Empty unless some are windows of downsampled data.
    pub weights: Vec<f64>,
    /// Number of histograms before each position. Empty without histograms.
    hist_counts: Vec<u32>,
    drops: OnceCell<Vec<u32>>,
}

impl SeriesSamples {
    fn from_columns(c: &mut SampleColumns) -> Self {
        if !c.weights.is_empty() {
            c.weights.resize(c.len(), 1.0);
        }
        // Without an early exit the search takes several values at a time.
        if c.values.iter().fold(false, |found, v| found | v.is_nan()) && c.values.iter().any(|v| is_stale(*v))
        {
            let keep: Vec<bool> = c.values.iter().map(|v| !is_stale(*v)).collect();
            retain(&mut c.times, &keep);
            retain(&mut c.values, &keep);
            retain(&mut c.weights, &keep);
            if let Some(h) = &mut c.histograms {
                retain(h, &keep);
            }
            if let Some(s) = &mut c.starts {
                retain(s, &keep);
            }
        }
        let mut out = Self {
            times: std::mem::take(&mut c.times),
            values: std::mem::take(&mut c.values),
            hists: c.histograms.take(),
            starts: c.starts.take(),
            weights: std::mem::take(&mut c.weights),
            ..Self::default()
        };
        out.index();
        out
    }

    /// Returns the buffers for the next series.
    fn recycle(self, c: &mut SampleColumns) {
        c.times = self.times;
        c.values = self.values;
        c.histograms = self.hists;
    }

    /// Creates samples from the result of a subquery. A sample may occur several times there, so counter reset
    /// hints are not valid any more.
    fn from_row(ctx: &Ctx<'_>, row: &Row, tl: &Timeline) -> Res<Self> {
        let (times, values) = (Vec::with_capacity(row.col.len()), Vec::with_capacity(row.col.len()));
        let mut columns = SampleColumns { times, values, ..SampleColumns::default() };
        for (n, (i, c)) in row.col.present().enumerate() {
            if n % WORK_UNSEEN == 0 {
                ctx.count_work(SAMPLE_WORK * WORK_UNSEEN.min(row.col.len()))?;
            }
            match c {
                CellRef::Float(v) => columns.push(tl.at(i), v),
                CellRef::Hist(h) if matches!(h.reset_hint, CounterReset::Reset | CounterReset::NotReset) => {
                    let unknown = FloatHistogram { reset_hint: CounterReset::Unknown, ..(**h).clone() };
                    columns.push_histogram(tl.at(i), Arc::new(unknown));
                }
                CellRef::Hist(h) => columns.push_histogram(tl.at(i), h.clone()),
                CellRef::None => {}
            }
        }
        let SampleColumns { times, values, histograms: hists, .. } = columns;
        let mut out = Self { times, values, hists, ..Self::default() };
        out.index();
        Ok(out)
    }

    fn index(&mut self) {
        if let Some(hists) = &self.hists {
            let mut n = 0;
            self.hist_counts = Vec::with_capacity(hists.len() + 1);
            self.hist_counts.push(0);
            for h in hists {
                n += u32::from(h.is_some());
                self.hist_counts.push(n);
            }
        }
    }

    /// Positions of the counter resets between two floats. In a series with histograms, of those between two histograms.
    pub fn drops(&self) -> &[u32] {
        self.drops.get_or_init(|| {
            if let Some(hists) = &self.hists {
                let pairs = (1..).zip(hists.windows(2));
                return pairs
                    .filter(|(_, pair)| matches!(pair, [Some(a), Some(b)] if b.detect_reset(a)))
                    .map(|(at, _)| at)
                    .collect();
            }
            let pairs = || self.values.iter().zip(self.values.get(1..).unwrap_or_default());
            // Most series have none, and counting is faster than collecting them.
            let count = pairs().fold(0, |count, (a, b)| count + usize::from(b < a));
            (1..).zip(pairs()).filter(|(_, (a, b))| b < a).map(|(at, _)| at).take(count).collect()
        })
    }

    fn hists_in(&self, from: usize, to: usize) -> usize {
        if self.hists.is_none() { 0 } else { (self.hist_counts[to] - self.hist_counts[from]) as usize }
    }

    /// The value of the sample at a position.
    pub fn cell(&self, i: usize) -> CellRef<'_> {
        match self.hists.as_ref().and_then(|h| h[i].as_ref()) {
            Some(h) => CellRef::Hist(h),
            None => CellRef::Float(self.values[i]),
        }
    }
}

fn retain<T>(v: &mut Vec<T>, keep: &[bool]) {
    let mut i = 0;
    v.retain(|_| {
        i += 1;
        keep[i - 1]
    });
}

/// The samples of a range function at one step.
#[derive(Clone, Copy)]
pub(crate) struct Window<'a> {
    pub samples: &'a SeriesSamples,
    /// Position of the first sample, and the one after the last.
    pub from: usize,
    pub to: usize,
    /// Time bounds of the range. The start is exclusive.
    pub start: i64,
    pub end: i64,
    /// Number of histograms among the samples.
    pub hist_count: usize,
}

impl<'a> Window<'a> {
    pub fn len(&self) -> usize {
        self.to - self.from
    }

    /// For how many raw samples each sample stands. `None` if each stands for one.
    pub fn weights(&self) -> Option<&'a [f64]> {
        self.samples.weights.get(self.from..self.to).filter(|weights| weights.iter().any(|w| *w != 1.0))
    }

    pub fn float_count(&self) -> usize {
        self.len() - self.hist_count
    }

    /// Whether there are both floats and histograms.
    pub fn is_mixed(&self) -> bool {
        self.hist_count > 0 && self.float_count() > 0
    }

    pub fn times(&self) -> &'a [i64] {
        &self.samples.times[self.from..self.to]
    }

    /// Values of all samples. Use them as floats only when there are no histograms.
    pub fn values(&self) -> &'a [f64] {
        &self.samples.values[self.from..self.to]
    }

    /// The floats with their times. They are copied only when there are histograms between them.
    pub fn floats(&self) -> (std::borrow::Cow<'a, [i64]>, std::borrow::Cow<'a, [f64]>) {
        use std::borrow::Cow;
        if self.hist_count == 0 {
            return (Cow::Borrowed(self.times()), Cow::Borrowed(self.values()));
        }
        let picked = (self.from..self.to).filter(|&i| matches!(self.samples.cell(i), CellRef::Float(_)));
        let (t, v): (Vec<i64>, Vec<f64>) =
            picked.map(|i| (self.samples.times[i], self.samples.values[i])).unzip();
        (Cow::Owned(t), Cow::Owned(v))
    }

    /// The histograms in order.
    pub fn hists(&self) -> Vec<&'a Arc<FloatHistogram>> {
        let mut all = Vec::with_capacity(self.hist_count);
        if let Some(hists) = &self.samples.hists {
            all.extend(hists[self.from..self.to].iter().flatten());
        }
        all
    }

    pub fn start_of(&self, i: usize) -> i64 {
        self.samples.starts.as_ref().map_or(0, |s| s[i])
    }

    pub fn range_ms(&self) -> i64 {
        self.end - self.start
    }
}

/// A series of a range vector, for functions that return one row per series.
pub(crate) struct RangeSeries<'a> {
    pub labels: &'a Labels,
    pub drop_name: bool,
    pub samples: SeriesSamples,
    /// See `Row::series`.
    number: Option<u32>,
}

impl RangeSeries<'_> {
    /// The row of this series with these values.
    fn row(&self, col: super::Column) -> Row {
        Row { labels: self.labels.clone(), drop_name: self.drop_name, col, series: self.number }
    }
}

impl Ctx<'_> {
    /// Calls `f` for every series of a range vector, with the data that `each_window` needs.
    pub fn each_range(
        &self,
        node: &PlanNode,
        tl: &Timeline,
        mut f: impl FnMut(&RangeSeries<'_>, &WindowBounds) -> Res<()>,
    ) -> Res<()> {
        match node.as_matrix() {
            Some(MatrixArg::Select { select, range }) => {
                let lookback = self.plan.params.lookback_ms;
                let (back, ahead) = match select.edges {
                    RangeEdges::Plain => (0, 0),
                    RangeEdges::Anchored => (lookback, 0),
                    RangeEdges::Smoothed => (lookback, lookback),
                };
                let frame = WindowBounds::new(select.at, select.offset, *range).widened(back, ahead);
                self.each_series(select, |number, labels, columns| {
                    let samples = SeriesSamples::from_columns(columns);
                    let series =
                        RangeSeries { labels: &labels, drop_name: false, samples, number: Some(number) };
                    f(&series, &frame)?;
                    series.samples.recycle(columns);
                    Ok(())
                })
            }
            Some(MatrixArg::Subquery(s)) => self.each_subquery_range(s, tl, f),
            None => Err(EvalError::exec("expression is not a range vector")),
        }
    }

    fn each_subquery_range(
        &self,
        s: &SubqueryNode,
        tl: &Timeline,
        mut f: impl FnMut(&RangeSeries<'_>, &WindowBounds) -> Res<()>,
    ) -> Res<()> {
        let inner = s.timeline(tl);
        if inner.n == 0 {
            return Ok(());
        }
        let frame = WindowBounds::new(s.at, s.offset, s.range);
        self.rows(&s.expr, &inner, &mut |row| {
            self.count_row_work(&row)?;
            let _charge = self.budget.reserve(row.col.sample_count())?;
            let samples = SeriesSamples::from_row(self, &row, &inner)?;
            f(
                &RangeSeries { labels: &row.labels, drop_name: row.drop_name, samples, number: row.series },
                &frame,
            )
        })
    }

    /// Calls `f(step, window)` for every step of a series.
    #[inline]
    pub fn each_window(
        &self,
        series: &RangeSeries<'_>,
        tl: &Timeline,
        frame: &WindowBounds,
        mut f: impl FnMut(usize, Window<'_>) -> Res<()>,
    ) -> Res<()> {
        let samples = &series.samples;
        self.each_piece(&samples.times, tl, frame, |piece| {
            let mut unseen = 0usize;
            let steps = (piece.first..).zip(piece.windows.iter().zip(piece.bounds));
            for (i, (&(from, to), &(start, end))) in steps.filter(|(_, ((from, to), _))| from < to) {
                if unseen > WORK_UNSEEN {
                    self.count_work(std::mem::take(&mut unseen))?;
                }
                let hist_count = samples.hists_in(from, to);
                unseen += SAMPLE_WORK * (to - from) + hist_count * HISTOGRAM_WORK;
                f(i, Window { samples, from, to, start, end, hist_count })?;
            }
            self.samples_queryable.set(self.samples_queryable.get() + piece.samples as u64);
            self.count_work(unseen)
        })
    }

    /// Creates a row by applying a function to each window.
    pub fn window_row(
        &self,
        series: &RangeSeries<'_>,
        tl: &Timeline,
        frame: &WindowBounds,
        mut f: impl FnMut(usize, Window<'_>) -> Res<Option<CellValue>>,
    ) -> Res<Row> {
        let mut col = super::Column::absent(frame.steps(&series.samples.times, tl));
        self.each_window(series, tl, frame, |i, w| {
            if let Some(p) = f(i, w)? {
                col.set(i, p);
            }
            Ok(())
        })?;
        Ok(series.row(col))
    }

    /// Creates a row that `fill` computes some steps at a time. `fill` counts the work that grows with the windows.
    pub fn stepwise_row(
        &self,
        series: &RangeSeries<'_>,
        tl: &Timeline,
        frame: &WindowBounds,
        mut fill: impl FnMut(&WindowPiece<'_>, &mut super::Column) -> Res<()>,
    ) -> Res<Row> {
        let mut col = super::Column::absent(frame.steps(&series.samples.times, tl));
        self.each_piece(&series.samples.times, tl, frame, |piece| {
            self.samples_queryable.set(self.samples_queryable.get() + piece.samples as u64);
            fill(&piece, &mut col)
        })?;
        Ok(series.row(col))
    }

    /// Like `window_row`, for functions that return floats and cannot fail.
    #[inline]
    pub fn float_row(
        &self,
        series: &RangeSeries<'_>,
        tl: &Timeline,
        frame: &WindowBounds,
        mut f: impl FnMut(usize, &Window<'_>) -> Option<f64>,
    ) -> Res<Row> {
        let mut col = super::Column::absent(frame.steps(&series.samples.times, tl));
        let mut set = col.float_setter();
        self.each_window(series, tl, frame, move |i, w| {
            if let Some(v) = f(i, &w) {
                set(i, v);
            }
            Ok(())
        })?;
        Ok(series.row(col))
    }
}
