//! Values over the steps of an evaluation.
//!
//! A column has a cell for each of some consecutive steps, at least one, and no value at the others. So a series that
//! lived for an hour costs an hour in a graph of a week. Steps are numbered as in the timeline.
//!
//! "No value" and "the value is a histogram" are two special NaNs in the float
//! array that no stored sample can have. So a column of floats is one flat array without a bitmap. The
//! column of an instant query has its one cell inline, so that a row needs no allocation.

use std::ops::Range;
use std::sync::Arc;

use koios_model::{FloatHistogram, Labels, is_stale};

use crate::api::{ABSENT_BITS, Floats};

use super::step_ranges::{Widening, intersection};

const HISTOGRAM: u64 = 0x7ff4_0000_0000_4157;

/// One cell, borrowed.
#[derive(Clone, Copy, Debug)]
pub(crate) enum CellRef<'a> {
    None,
    Float(f64),
    Hist(&'a Arc<FloatHistogram>),
}

/// One cell, owned.
#[derive(Clone, Debug)]
pub(crate) enum CellValue {
    Float(f64),
    Hist(Arc<FloatHistogram>),
}

impl From<f64> for CellValue {
    fn from(v: f64) -> Self {
        CellValue::Float(v)
    }
}

impl From<FloatHistogram> for CellValue {
    fn from(h: FloatHistogram) -> Self {
        CellValue::Hist(Arc::new(h))
    }
}

impl CellRef<'_> {
    pub fn is_some(&self) -> bool {
        !matches!(self, CellRef::None)
    }

    /// The value if it is a float.
    #[inline]
    pub fn float(self) -> Option<f64> {
        if let CellRef::Float(v) = self { Some(v) } else { None }
    }

    pub fn to_point(self) -> Option<CellValue> {
        match self {
            CellRef::None => None,
            CellRef::Float(v) => Some(CellValue::Float(v)),
            CellRef::Hist(h) => Some(CellValue::Hist(h.clone())),
        }
    }
}

/// The values of one series. Only its own `steps` can be set.
#[derive(Clone, Debug)]
pub(crate) struct Column {
    /// The step of the first cell.
    first: usize,
    values: Floats,
    hists: Option<Vec<Option<Arc<FloatHistogram>>>>,
}

impl Column {
    /// A column without any value.
    #[inline]
    pub fn absent(steps: Range<usize>) -> Self {
        Self::of_raw(steps.start, Floats::filled(f64::from_bits(ABSENT_BITS), steps.len()))
    }

    /// A column of floats, all present.
    pub fn floats(mut values: Vec<f64>) -> Self {
        for v in &mut values {
            *v = sane(*v);
        }
        Self::of_raw(0, values)
    }

    /// Creates a column from the array of `into_raw`, also that of another node.
    pub fn of_raw(first: usize, values: impl Into<Floats>) -> Self {
        Self { first, values: values.into(), hists: None }
    }

    /// The float array, for another node.
    pub fn into_floats(self) -> Floats {
        self.values
    }

    /// The float array. Only for columns without histograms.
    pub fn into_raw(self) -> Vec<f64> {
        self.values.into_vec()
    }

    /// The floats of `steps`. In columns without histograms, `is_present` tells which elements are values.
    pub fn raw(&self) -> &[f64] {
        &self.values
    }

    /// The floats from a step on, for loops that write results of arithmetic. Those are never one of the two special NaNs, which
    /// are signalling ones.
    pub fn raw_mut(&mut self, from: usize) -> &mut [f64] {
        &mut self.values[from - self.first..]
    }

    /// Whether an element of `raw` is a value.
    #[inline]
    pub fn is_present(v: f64) -> bool {
        v.to_bits() != ABSENT_BITS
    }

    pub fn len(&self) -> usize {
        self.values.len()
    }

    /// The steps that have a cell.
    #[inline]
    pub fn steps(&self) -> Range<usize> {
        self.first..self.first + self.len()
    }

    /// Adds cells, so that these steps have one too. Returns their number.
    #[inline]
    pub fn widen(&mut self, steps: Range<usize>) -> u64 {
        let Some(widening) = Widening::of(self.steps(), steps) else { return 0 };
        self.first -= widening.before;
        widening.apply_to_floats(&mut self.values, f64::from_bits(ABSENT_BITS));
        self.hists.iter_mut().for_each(|hists| widening.apply(hists, None));
        widening.added as u64
    }

    /// Keeps only the cells of steps at which `other` has one, and returns these of `other`. `None` if there are none.
    /// Only for columns without histograms.
    #[inline]
    pub fn narrow_to<'o>(&mut self, other: &'o Self) -> Option<&'o [f64]> {
        let both = intersection(self.steps(), other.steps())?;
        if both.len() < self.len() {
            *self = Self::of_raw(both.start, self.raw_mut(both.start)[..both.len()].to_vec());
        }
        Some(&other.values[both.start - other.first..])
    }

    #[inline]
    pub fn get(&self, step: usize) -> CellRef<'_> {
        let i = step.wrapping_sub(self.first);
        self.values.get(i).map_or(CellRef::None, |v| self.cell(i, *v))
    }

    /// The cell at a position, which has the float `v`.
    #[inline]
    fn cell(&self, i: usize, v: f64) -> CellRef<'_> {
        match v.to_bits() {
            ABSENT_BITS => CellRef::None,
            HISTOGRAM => match self.hists.as_ref().and_then(|h| h[i].as_ref()) {
                Some(h) => CellRef::Hist(h),
                None => CellRef::None,
            },
            _ => CellRef::Float(v),
        }
    }

    #[inline]
    pub fn set(&mut self, i: usize, p: CellValue) {
        match p {
            CellValue::Float(v) => self.set_float(i, v),
            CellValue::Hist(h) => self.set_hist(i, h),
        }
    }

    #[inline]
    pub fn set_float(&mut self, i: usize, v: f64) {
        self.values[i - self.first] = sane(v);
    }

    /// `set_float` for a loop, which then finds the cells only once.
    #[inline]
    pub fn float_setter(&mut self) -> impl FnMut(usize, f64) {
        let (first, cells) = (self.first, &mut *self.values);
        move |i, v| cells[i - first] = sane(v)
    }

    #[inline]
    pub fn remove_float(&mut self, i: usize) {
        self.values[i - self.first] = f64::from_bits(ABSENT_BITS);
    }

    /// Sets the cells whose count is not zero to `f(count, value)`, which must be as for `raw_mut`.
    #[inline]
    pub fn set_counted(&mut self, counts: &[f64], values: &[f64], f: impl Fn(f64, f64) -> f64) {
        for ((cell, n), v) in self.values.iter_mut().zip(counts).zip(values) {
            let result = f(*n, *v);
            *cell = if *n == 0.0 { f64::from_bits(ABSENT_BITS) } else { result };
        }
    }

    /// Sets the steps from `first` on to the last of `values` in their windows `(from, to)`, unless that is a staleness
    /// marker. Returns the number of steps that got a value.
    #[inline(never)]
    pub fn set_newest(&mut self, first: usize, windows: &[(usize, usize)], values: &[f64]) -> u64 {
        let mut missing = 0;
        for (cell, &(from, to)) in self.raw_mut(first)[..windows.len()].iter_mut().zip(windows) {
            match values.get(to.wrapping_sub(1)) {
                // One comparison rules out the marker and both special NaNs.
                Some(&v) if from < to && !v.is_nan() => *cell = v,
                Some(&v) if from < to && !is_stale(v) => {
                    std::hint::cold_path();
                    *cell = sane(v);
                }
                _ => {
                    std::hint::cold_path();
                    missing += 1;
                }
            }
        }
        (windows.len() - missing) as u64
    }

    pub fn set_hist(&mut self, step: usize, h: Arc<FloatHistogram>) {
        let (i, n) = (step - self.first, self.values.len());
        self.hists.get_or_insert_with(|| vec![None; n])[i] = Some(h);
        self.values[i] = f64::from_bits(HISTOGRAM);
    }

    /// Whether no step has a value.
    pub fn is_empty(&self) -> bool {
        self.values.iter().all(|v| v.to_bits() == ABSENT_BITS)
    }

    /// Whether any value is a histogram.
    pub fn has_hists(&self) -> bool {
        self.hists.is_some()
    }

    /// The steps that have a value, with their values.
    pub fn present(&self) -> impl Iterator<Item = (usize, CellRef<'_>)> + '_ {
        self.values.iter().enumerate().filter_map(|(i, v)| {
            let c = self.cell(i, *v);
            c.is_some().then_some((self.first + i, c))
        })
    }

    /// Sets the flag of each step that has a value.
    #[inline]
    pub fn mark_present(&self, flags: &mut [bool]) {
        flags.iter_mut().skip(self.first).zip(self.raw()).for_each(|(flag, v)| *flag |= Self::is_present(*v));
    }

    /// Applies `f` to every value. `None` removes it.
    pub fn map(&self, mut f: impl FnMut(usize, CellRef<'_>) -> Option<CellValue>) -> Self {
        let mut out = Self::absent(self.steps());
        for (i, c) in self.present() {
            if let Some(p) = f(i, c) {
                out.set(i, p);
            }
        }
        out
    }

    /// Keeps only the values that `keep` accepts beside those of `other`, which begins at the same step.
    /// Only for columns without histograms.
    #[inline]
    pub fn retain_floats<T: Copy>(&mut self, other: &[T], keep: impl Fn(f64, T) -> bool) {
        for (v, o) in self.values.iter_mut().zip(other) {
            *v = if keep(*v, *o) { *v } else { f64::from_bits(ABSENT_BITS) };
        }
    }

    /// Like `map_floats` with the values of `other`, for one operation of arithmetic: see `raw_mut`. Without branches
    /// the loop takes several steps at a time.
    #[inline]
    pub fn combine_floats(&mut self, other: &[f64], f: impl Fn(f64, f64) -> f64) {
        for (v, o) in self.values.iter_mut().zip(other) {
            let result = f(*v, *o);
            *v = if Self::is_present(*v) { result } else { *v };
        }
    }

    /// Applies `f` to every float in place, with its position in `raw`. Only for columns without histograms.
    #[inline]
    pub fn map_floats(&mut self, mut f: impl FnMut(usize, f64) -> f64) {
        for (i, v) in self.values.iter_mut().enumerate().filter(|(_, v)| Self::is_present(**v)) {
            *v = sane(f(i, *v));
        }
    }

    /// Copies a column of one step to `n` steps.
    pub fn repeat(&self, n: usize) -> Self {
        let hists = self.hists.as_ref().map(|h| vec![h[0].clone(); n]);
        Self { first: 0, values: Floats::Heap(vec![self.values[0]; n]), hists }
    }

    /// Number of samples that the column counts as.
    pub fn sample_count(&self) -> u64 {
        let hists = self.hists.as_ref().map_or(0, |h| h.iter().flatten().map(|h| h.size_in_samples()).sum());
        (self.values.len() + hists) as u64
    }

    /// Adds the values of `other` at steps where this column has none. Returns false when both have one at the same
    /// step.
    pub fn merge(&mut self, other: &Self) -> bool {
        let mut disjoint = true;
        for (i, c) in other.present() {
            disjoint &= !self.get(i).is_some();
            if let Some(p) = c.to_point() {
                self.set(i, p);
            }
        }
        disjoint
    }
}

/// Replaces the two reserved NaNs by an ordinary one.
#[inline]
fn sane(v: f64) -> f64 {
    if v.to_bits() == ABSENT_BITS || v.to_bits() == HISTOGRAM { f64::NAN } else { v }
}

/// One series of an intermediate result.
#[derive(Clone, Debug)]
pub(crate) struct Row {
    pub labels: Labels,
    /// Whether the metric name and its metadata labels must be removed at the end.
    pub drop_name: bool,
    pub col: Column,
    /// The number of the series that a selector made the row from, in the order of its input. A row that is made from
    /// several has that of the first: see `PlanNode::leading_nodes`.
    pub series: Option<u32>,
}

impl Row {
    /// A row that is not that of one selected series.
    pub fn new(labels: Labels, drop_name: bool, col: Column) -> Self {
        Self { labels, drop_name, col, series: None }
    }
}
