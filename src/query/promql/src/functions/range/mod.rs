//! Functions of range vectors: one result per series and step, computed from the samples of a window.

mod anchored;
mod anchored_histogram;
mod changes;
mod exact_sums;
mod extrapolate;
mod over_time;
mod rate;
mod regression;
mod sliding_window;
mod start_timestamps;
mod sums;
mod variance;

use hashbrown::HashSet;
use koios_model::Labels;

use crate::engine::{
    Annotations, CellRef, CellValue, Ctx, RangeSeries, Res, Row, RowSink, Timeline, Window, WindowBounds,
    same_labelset,
};
use crate::plan::{CallNode, MatrixArg};
use crate::syntax::ast::{RangeEdges, Span};
use exact_sums::{ExactSums, LANES};
use sliding_window::SlidingWindow;

/// The implementation of a function.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RangeFunction {
    /// `rate`, `increase`, `delta`
    Extrapolated {
        counter: bool,
        per_second: bool,
    },
    /// `irate`, `idelta`
    LastTwo {
        rate: bool,
    },
    /// `sum_over_time`, `avg_over_time`
    Sum {
        mean: bool,
    },
    Count,
    Present,
    First,
    Last,
    FirstTime,
    LastTime,
    Extreme {
        max: bool,
    },
    ExtremeTime {
        max: bool,
    },
    Variance {
        root: bool,
    },
    Quantile,
    Mad,
    Changes,
    Resets,
    Deriv,
    Predict,
    Smoothing,
}

/// Returns the implementation of a function.
pub(super) fn kernel(name: &str) -> Option<RangeFunction> {
    Some(match name {
        "rate" => RangeFunction::Extrapolated { counter: true, per_second: true },
        "increase" => RangeFunction::Extrapolated { counter: true, per_second: false },
        "delta" => RangeFunction::Extrapolated { counter: false, per_second: false },
        "irate" => RangeFunction::LastTwo { rate: true },
        "idelta" => RangeFunction::LastTwo { rate: false },
        "sum_over_time" => RangeFunction::Sum { mean: false },
        "avg_over_time" => RangeFunction::Sum { mean: true },
        "count_over_time" => RangeFunction::Count,
        "present_over_time" => RangeFunction::Present,
        "first_over_time" => RangeFunction::First,
        "last_over_time" => RangeFunction::Last,
        "ts_of_first_over_time" => RangeFunction::FirstTime,
        "ts_of_last_over_time" => RangeFunction::LastTime,
        "max_over_time" => RangeFunction::Extreme { max: true },
        "min_over_time" => RangeFunction::Extreme { max: false },
        "ts_of_max_over_time" => RangeFunction::ExtremeTime { max: true },
        "ts_of_min_over_time" => RangeFunction::ExtremeTime { max: false },
        "stddev_over_time" => RangeFunction::Variance { root: true },
        "stdvar_over_time" => RangeFunction::Variance { root: false },
        "quantile_over_time" => RangeFunction::Quantile,
        "mad_over_time" => RangeFunction::Mad,
        "changes" => RangeFunction::Changes,
        "resets" => RangeFunction::Resets,
        "deriv" => RangeFunction::Deriv,
        "predict_linear" => RangeFunction::Predict,
        "double_exponential_smoothing" => RangeFunction::Smoothing,
        _ => return None,
    })
}

/// What the loops over all windows of a series keep for the next series.
#[derive(Default)]
struct KernelState {
    rate: rate::FloatRate,
    sums: ExactSums,
}

/// Data for a range function in addition to the window.
struct RangeContext<'a> {
    pub notes: &'a Annotations,
    /// Position of the range argument in the query.
    pub span: Span,
    pub metric: &'a str,
    /// Evaluation time.
    pub t: i64,
    /// Scalar parameters at this step, and their positions in the query.
    pub params: [f64; 2],
    pub param_span: Span,
    pub edges: RangeEdges,
    pub use_starts: bool,
}

impl RangeContext<'_> {
    /// Moves to a step.
    #[inline]
    fn at(&mut self, i: usize, tl: &Timeline, params: &[Vec<f64>]) {
        self.t = tl.at(i);
        for (value, values) in self.params.iter_mut().zip(params) {
            *value = values[i];
        }
    }
}

impl RangeFunction {
    #[inline(always)]
    fn eval(self, w: &Window<'_>, cx: &RangeContext<'_>) -> Res<Option<CellValue>> {
        let float = |v: Option<f64>| v.map(CellValue::Float);
        Ok(match self {
            RangeFunction::Extrapolated { counter, per_second } if cx.edges == RangeEdges::Plain => {
                rate::extrapolated(w, cx, counter, per_second)
            }
            RangeFunction::Extrapolated { counter, per_second } => anchored::rate(w, cx, counter, per_second),
            RangeFunction::LastTwo { rate } => rate::last_two(w, cx, rate),
            RangeFunction::Sum { mean } => sums::sum(w, cx, mean),
            RangeFunction::Count => Some(w.weights().map_or(w.len() as f64, sums::float_sum).into()),
            RangeFunction::Present => Some(1.0.into()),
            RangeFunction::First => w.samples.cell(w.from).to_point(),
            RangeFunction::Last => w.samples.cell(w.to - 1).to_point(),
            RangeFunction::FirstTime => Some((w.samples.times[w.from] as f64 / 1000.0).into()),
            RangeFunction::LastTime => Some((w.samples.times[w.to - 1] as f64 / 1000.0).into()),
            RangeFunction::Extreme { max } => float(over_time::extreme(w, cx, max)),
            RangeFunction::ExtremeTime { max } => {
                float(over_time::extreme_time(w, cx, max).map(|t| t as f64 / 1000.0))
            }
            RangeFunction::Variance { root } => float(variance::of_window(w, cx, root)),
            RangeFunction::Quantile => float(over_time::quantile_over_time(w, cx)),
            RangeFunction::Mad => float(over_time::mad(w, cx)),
            RangeFunction::Changes => float(changes::changes(w, cx)),
            RangeFunction::Resets => float(changes::resets(w, cx)),
            RangeFunction::Deriv => float(regression::deriv(w, cx)),
            RangeFunction::Predict => float(regression::predict(w, cx)),
            RangeFunction::Smoothing => float(regression::smoothing(w, cx)?),
        })
    }

    /// Positions of the range and of the scalar parameters among the arguments.
    fn arguments(self) -> (usize, &'static [usize]) {
        match self {
            RangeFunction::Quantile => (1, &[0]),
            RangeFunction::Predict => (0, &[1]),
            RangeFunction::Smoothing => (0, &[1, 2]),
            _ => (0, &[]),
        }
    }

    fn keeps_name(self) -> bool {
        matches!(self, RangeFunction::First | RangeFunction::Last)
    }
}

impl Ctx<'_> {
    /// Evaluates a range function.
    pub(super) fn range_rows(
        &self,
        c: &CallNode,
        kernel: RangeFunction,
        tl: &Timeline,
        sink: RowSink<'_>,
    ) -> Res<()> {
        let (range_at, param_at) = kernel.arguments();
        let params = param_at.iter().map(|&i| self.scalar(&c.args[i], tl)).collect::<Res<Vec<_>>>()?;
        let arg = &c.args[range_at];
        let edges = match arg.as_matrix() {
            Some(MatrixArg::Select { select, .. }) => select.edges,
            _ => RangeEdges::Plain,
        };
        let param_span = param_at.first().map_or(arg.span, |i| c.args[*i].span);
        let (use_starts, drop) = (self.plan.params.options.start_timestamps, !kernel.keeps_name());
        let mut seen: Option<HashSet<Labels>> = (!self.stays_unique(arg)).then(HashSet::new);
        let (mut state, mut noted) = (KernelState::default(), String::new());
        self.each_range(arg, tl, |series, frame| {
            let metric = series.labels.metric_name();
            let cx = RangeContext {
                notes: &self.notes,
                span: arg.span,
                metric,
                t: 0,
                params: [0.0; 2],
                param_span,
                edges,
                use_starts,
            };
            let row = match self.float_kernel_row(kernel, &mut state, &cx, series, tl, frame)? {
                Some(row) => row,
                None => self.windowed_row(kernel, cx, &params, series, tl, frame)?,
            };
            if row.col.is_empty() {
                return Ok(());
            }
            if matches!(c.func.name, "rate" | "increase") {
                self.check_counter(&row, metric, arg.span, &mut noted);
            }
            let unseen = c.name_unseen && seen.is_none() && !self.delayed() && !row.col.has_hists();
            let row = if drop && !unseen { self.unnamed(row) } else { row };
            if let Some(seen) = &mut seen
                && !seen.insert(row.labels.clone())
            {
                return Err(same_labelset());
            }
            sink(row)
        })
    }

    /// Computes the row of a series with a loop over all windows. `None` if there is none for the function or the series.
    #[inline]
    fn float_kernel_row(
        &self,
        kernel: RangeFunction,
        state: &mut KernelState,
        cx: &RangeContext<'_>,
        series: &RangeSeries<'_>,
        tl: &Timeline,
        frame: &WindowBounds,
    ) -> Res<Option<Row>> {
        let samples = &series.samples;
        let plain = cx.edges == RangeEdges::Plain && samples.hists.is_none();
        match kernel {
            RangeFunction::Extrapolated { counter, per_second }
                if plain && !(counter && cx.use_starts && samples.starts.is_some()) =>
            {
                state.rate.row(self, series, tl, frame, counter, per_second).map(Some)
            }
            RangeFunction::LastTwo { rate } if plain && samples.starts.is_none() => {
                self.float_row(series, tl, frame, |_, w| rate::last_two_floats(w, rate, false)).map(Some)
            }
            RangeFunction::Sum { mean }
                if plain && tl.n > 1 && samples.weights.is_empty() && state.sums.load(&samples.values) =>
            {
                self.sum_row(&state.sums, mean, series, tl, frame).map(Some)
            }
            RangeFunction::Variance { root } if plain && tl.n > 1 => self
                .stepwise_row(series, tl, frame, |piece, col| {
                    let out = col.raw_mut(piece.first);
                    self.in_lanes(piece.windows, out, |windows, out| {
                        variance::of_windows(&samples.values, windows, root, out)
                    })
                })
                .map(Some),
            _ => {
                state.rate.forget();
                Ok(None)
            }
        }
    }

    /// Computes the row of a series one window at a time.
    fn windowed_row(
        &self,
        kernel: RangeFunction,
        mut cx: RangeContext<'_>,
        params: &[Vec<f64>],
        series: &RangeSeries<'_>,
        tl: &Timeline,
        frame: &WindowBounds,
    ) -> Res<Row> {
        match SlidingWindow::new(kernel, &series.samples, tl.n).filter(|_| cx.edges == RangeEdges::Plain) {
            Some(mut sliding) => self.float_row(series, tl, frame, |i, w| {
                cx.at(i, tl, params);
                Some(sliding.eval(w, &cx))
            }),
            None => self.window_row(series, tl, frame, |i, w| {
                cx.at(i, tl, params);
                kernel.eval(&w, &cx)
            }),
        }
    }

    /// Computes the sums or the means of all windows of a series.
    fn sum_row(
        &self,
        sums: &ExactSums,
        is_mean: bool,
        series: &RangeSeries<'_>,
        tl: &Timeline,
        frame: &WindowBounds,
    ) -> Res<Row> {
        self.stepwise_row(series, tl, frame, |piece, col| {
            let out = col.raw_mut(piece.first);
            if !is_mean {
                sums.sums(piece.windows, out);
                return Ok(());
            }
            self.in_lanes(piece.windows, out, |windows, out| sums.means(&series.samples.values, windows, out))
        })
    }

    /// Calls `f` with up to `LANES` windows and their cells at a time.
    fn in_lanes(
        &self,
        windows: &[(usize, usize)],
        out: &mut [f64],
        f: impl Fn(&[(usize, usize)], &mut [f64]),
    ) -> Res<()> {
        for (windows, out) in windows.chunks(LANES).zip(out.chunks_mut(LANES)) {
            self.count_work(windows.iter().map(|(from, to)| to - from).sum())?;
            f(windows, out);
        }
        Ok(())
    }

    /// Adds an info if a series with floats does not look like a counter by its name or type. `noted` is the last name
    /// that got one, which saves formatting the same text for each series.
    fn check_counter(&self, row: &Row, metric: &str, span: Span, noted: &mut String) {
        if metric.is_empty() || !row.col.present().any(|(_, c)| matches!(c, CellRef::Float(_))) {
            return;
        }
        if self.plan.params.options.type_and_unit_labels {
            let ty = row.labels.value("__type__");
            if !matches!(ty, "counter" | "histogram") {
                self.notes.possible_non_counter_label(span, metric, ty);
            }
            return;
        }
        if metric != noted && !["_total", "_sum", "_count", "_bucket"].iter().any(|s| metric.ends_with(s)) {
            metric.clone_into(noted);
            self.notes.possible_non_counter(span, metric);
        }
    }
}
