//! Reads series, and evaluates instant selectors.

use std::sync::Arc;

use koios_model::{CounterReset, FloatHistogram, Labels, SampleColumns, is_stale};

use crate::plan::{PlanNode, SelectNode};
use crate::syntax::ast::RangeEdges;

use super::{CellValue, Column, Ctx, METADATA_LABELS, Res, Row, RowSink, Timeline, WindowBounds};

/// Work units for reading a series, without its samples.
const SERIES_WORK: usize = 512;
/// Work units for decoding one sample, and one histogram.
const SAMPLE_WORK: usize = 8;
const HISTOGRAM_WORK: usize = 512;

impl<'c> Ctx<'c> {
    /// Calls `f` with the number, the needed labels and the samples of every series of a select.
    pub fn each_series(
        &self,
        select: &SelectNode,
        mut f: impl FnMut(u32, Labels, &mut SampleColumns) -> Res<()>,
    ) -> Res<()> {
        let mut columns = SampleColumns::default();
        let input = &self.inputs[select.input];
        let series = match &self.part {
            Some(part) if part.input == select.input => part.series.clone(),
            _ => 0..input.len(),
        };
        let (mint, maxt) = select.bounds;
        let mut reader = input.set.reader(select.labels.as_deref().filter(|_| !self.reads_all_labels));
        let mut charge = self.budget.charge();
        for i in series {
            columns.clear();
            let labels = reader.read(input.position(i), mint, maxt, &mut columns)?;
            self.count_work(SERIES_WORK + SAMPLE_WORK * columns.len())?;
            if columns.is_empty() {
                continue;
            }
            let mut held = columns.len();
            if let Some(hists) = &columns.histograms {
                self.count_work(HISTOGRAM_WORK * columns.len())?;
                held += hists.iter().flatten().map(|h| h.size_in_samples()).sum::<usize>();
            }
            charge.set(held as u64)?;
            self.samples_read.set(self.samples_read.get() + columns.len() as u64);
            if select.stats_only {
                detect_resets(&mut columns);
                // Interpolated samples are compared again.
                if select.edges == RangeEdges::Plain {
                    remove_buckets(&mut columns);
                }
            }
            f(i as u32, labels, &mut columns)?;
        }
        Ok(())
    }

    /// Returns a function that gives a row of `node` all its labels. Its selector may have read only some of them.
    pub fn label_restorer<'s>(&'s self, node: &PlanNode) -> impl FnMut(&mut Row) -> Res<()> + use<'s, 'c> {
        let input = node
            .series_select()
            .filter(|select| select.labels.is_some())
            .map(|select| &self.inputs[select.input])
            // Otherwise the rows were pushed down.
            .filter(|input| !input.set.is_empty());
        let mut source = input.map(|input| (input, input.set.reader(None)));
        move |row| {
            if let (Some((input, reader)), Some(number)) = (&mut source, row.series) {
                // The labels that are read include those which a function drops.
                let is_dropped =
                    |name: &str| METADATA_LABELS.contains(&name) && row.labels.get(name).is_none();
                row.labels =
                    reader.labels(input.position(number as usize))?.filtered(|name| !is_dropped(name));
            }
            Ok(())
        }
    }

    /// Evaluates an instant selector: the newest sample within the lookback at every step.
    pub fn instant_rows(&self, select: &SelectNode, tl: &Timeline, sink: RowSink<'_>) -> Res<()> {
        if select.edges == RangeEdges::Smoothed {
            return self.smoothed_rows(select, tl, sink);
        }
        let frame = self.lookback_windows(select);
        self.each_series(select, |number, labels, columns| {
            let mut col = Column::absent(frame.steps(&columns.times, tl));
            let (mut points, values) = (0u64, &columns.values[..]);
            if columns.histograms.is_none() {
                self.each_piece(&columns.times, tl, &frame, |piece| {
                    points += col.set_newest(piece.first, piece.windows, values);
                    Ok(())
                })?;
            } else {
                self.each_instant(&frame, tl, columns, |i, at| {
                    points += 1;
                    col.set(
                        i,
                        columns.histogram(at).map_or(values[at].into(), |h| CellValue::Hist(h.clone())),
                    );
                })?;
            }
            self.samples_queryable.set(self.samples_queryable.get() + points);
            if points == 0 {
                return Ok(());
            }
            sink(Row { labels, drop_name: false, col, series: Some(number) })
        })
    }

    /// The windows in which an instant selector looks for samples.
    pub fn lookback_windows(&self, select: &SelectNode) -> WindowBounds {
        WindowBounds::new(select.at, select.offset, self.plan.params.lookback_ms)
    }

    /// Calls `f(step, index of sample)` for every step at which an instant selector with these windows has a sample.
    #[inline]
    pub fn each_instant(
        &self,
        frame: &WindowBounds,
        tl: &Timeline,
        columns: &SampleColumns,
        mut f: impl FnMut(usize, usize),
    ) -> Res<()> {
        let values = &columns.values[..];
        self.each_piece(&columns.times, tl, frame, |piece| {
            for (i, &(from, to)) in (piece.first..).zip(piece.windows) {
                if from < to && !is_stale(values[to - 1]) {
                    f(i, to - 1);
                }
            }
            Ok(())
        })
    }
}

/// Removes the buckets that `detect_resets` has made needless. Those of gauges are still compared, and those near
/// different zero thresholds decide the common one.
fn remove_buckets(columns: &mut SampleColumns) {
    let Some(hists) = &mut columns.histograms else { return };
    let mut live = hists.iter().flatten().filter(|h| !h.is_stale()).peekable();
    let threshold = live.peek().map(|h| h.zero_threshold);
    if live.all(|h| h.reset_hint != CounterReset::Gauge && Some(h.zero_threshold) == threshold) {
        for h in hists.iter_mut().flatten().map(Arc::make_mut) {
            (h.positive, h.negative) = Default::default();
        }
    }
}

/// Replaces unknown counter reset hints by a comparison with the previous sample. The hint of the first sample
/// stays unknown.
fn detect_resets(columns: &mut SampleColumns) {
    let Some(hists) = &mut columns.histograms else {
        return;
    };
    let mut previous: Option<Arc<FloatHistogram>> = None;
    for slot in hists.iter_mut() {
        let Some(h) = slot else {
            continue;
        };
        if h.is_stale() {
            continue;
        }
        let original = h.clone();
        if h.reset_hint == CounterReset::Unknown
            && let Some(p) = &previous
        {
            let reset_hint = if h.detect_reset(p) { CounterReset::Reset } else { CounterReset::NotReset };
            Arc::make_mut(h).reset_hint = reset_hint;
        }
        previous = Some(original);
    }
}
