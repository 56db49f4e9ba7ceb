//! Converts the final rows into query results.

use std::sync::Arc;

use hashbrown::HashMap;
use hashbrown::hash_map::Entry;
use koios_model::Labels;

use crate::api::{FloatPoints, MatrixSeries, QueryValue, SampleValue, VectorSample};
use crate::plan::PlanNode;

use super::rows::same_labelset;
use super::{CellRef, Column, Ctx, Res, Row, Timeline, drop_metadata, sorted};

/// A series with points at less than one in this many steps stores their times instead of a value for all steps.
const SPARSE: usize = 4;
/// Memory for a series in the list of a result and in its index, bytes. Both double when they grow, beside their old copy.
const LISTED_BYTES: u64 = 3 * (size_of::<MatrixSeries>() + size_of::<(Labels, usize)>()) as u64;

impl Ctx<'_> {
    pub(super) fn scalar_result(&self, root: &PlanNode, tl: &Timeline) -> Res<QueryValue> {
        let values = self.scalar(root, tl)?;
        if !self.is_range() {
            return Ok(QueryValue::Scalar(tl.start, values[0]));
        }
        let floats = FloatPoints::at_steps(tl.start, tl.step, Column::floats(values).into_raw());
        Ok(QueryValue::Matrix(vec![MatrixSeries { floats, ..MatrixSeries::default() }]))
    }

    pub(super) fn vector_result(&self, root: &PlanNode, tl: &Timeline) -> Res<QueryValue> {
        if !self.is_range() {
            let rows = self.collect(root, tl)?;
            let named = rows.rows.into_iter().map(named).collect();
            let rows = self.merge_rows(named)?;
            return Ok(QueryValue::Vector(rows.iter().filter_map(|r| sample(r, tl.start)).collect()));
        }
        let mut series: Vec<MatrixSeries> = Vec::new();
        let mut seen: HashMap<Labels, usize> = HashMap::new();
        let mut charge = self.budget.charge();
        self.rows(root, tl, &mut |row| {
            self.count_row_work(&row)?;
            let row = named(row);
            if row.col.is_empty() {
                return Ok(());
            }
            let new = matrix_series(row, tl);
            match seen.entry(new.labels.clone()) {
                Entry::Vacant(v) => {
                    charge.add(new.weight())?;
                    charge.add_bytes(LISTED_BYTES + new.labels.heap_bytes() as u64)?;
                    v.insert(series.len());
                    series.push(new);
                    Ok(())
                }
                Entry::Occupied(o) => series[*o.get()].join(new),
            }
        })?;
        drop(seen);
        Ok(QueryValue::Matrix(self.by_labels(series)?))
    }

    fn by_labels(&self, series: Vec<MatrixSeries>) -> Res<Vec<MatrixSeries>> {
        let longest = series.iter().map(|s| s.labels.heap_bytes()).max().unwrap_or(0);
        sorted(series, longest, self.control, |a, b| a.labels.cmp(&b.labels))
    }

    /// The raw samples of a range selector or subquery in an instant query.
    pub(super) fn matrix_result(&self, root: &PlanNode, tl: &Timeline) -> Res<QueryValue> {
        let mut all = Vec::new();
        let mut charge = self.budget.charge();
        self.each_range(root, tl, |series, frame| {
            let labels = if series.drop_name { drop_metadata(series.labels) } else { series.labels.clone() };
            let mut out = MatrixSeries { labels, ..MatrixSeries::default() };
            self.each_window(series, tl, frame, |_, w| {
                charge.add(w.len() as u64)?;
                for i in w.from..w.to {
                    let t = w.samples.times[i];
                    match w.samples.cell(i) {
                        CellRef::Float(v) => out.floats.push(t, v),
                        CellRef::Hist(h) => out.histograms.push((t, Arc::clone(h))),
                        CellRef::None => {}
                    }
                }
                Ok(())
            })?;
            if !(out.floats.is_empty() && out.histograms.is_empty()) {
                charge.add_bytes(LISTED_BYTES + out.labels.heap_bytes() as u64)?;
                all.push(out);
            }
            Ok(())
        })?;
        let all = self.by_labels(all)?;
        if all.windows(2).any(|w| w[0].labels == w[1].labels) {
            return Err(same_labelset());
        }
        Ok(QueryValue::Matrix(all))
    }
}

fn sample(row: &Row, t_ms: i64) -> Option<VectorSample> {
    let value = match row.col.get(0) {
        CellRef::None => return None,
        CellRef::Float(v) => SampleValue::Float(v),
        CellRef::Hist(h) => SampleValue::Histogram(h.clone()),
    };
    Some(VectorSample { labels: row.labels.clone(), t_ms, value })
}

fn named(mut row: Row) -> Row {
    if row.drop_name {
        row.labels = drop_metadata(&row.labels);
    }
    row
}

fn matrix_series(mut row: Row, tl: &Timeline) -> MatrixSeries {
    let mut out = MatrixSeries { labels: row.labels, ..MatrixSeries::default() };
    if !row.col.has_hists() {
        let present = row.col.raw().iter().filter(|v| FloatPoints::is_point(**v)).count();
        if present > tl.n / SPARSE {
            row.col.widen(0..tl.n);
            out.floats = FloatPoints::at_steps(tl.start, tl.step, row.col.into_raw());
            return out;
        }
    }
    for (i, c) in row.col.present() {
        match c {
            CellRef::Float(v) => out.floats.push(tl.at(i), v),
            CellRef::Hist(h) => out.histograms.push((tl.at(i), h.clone())),
            CellRef::None => {}
        }
    }
    out
}

impl MatrixSeries {
    /// Number of samples that the series counts as.
    pub fn weight(&self) -> u64 {
        let hists: usize = self.histograms.iter().map(|(_, h)| 1 + h.size_in_samples()).sum();
        (self.floats.capacity_used() + hists) as u64
    }

    /// Adds the points of a series with the same labels.
    ///
    /// # Errors
    /// `Execution` when both have a point at the same time.
    fn join(&mut self, other: Self) -> Res<()> {
        let mut floats: Vec<(i64, f64)> = self.floats.iter().chain(other.floats.iter()).collect();
        floats.sort_by_key(|p| p.0);
        self.histograms.extend(other.histograms);
        self.histograms.sort_by_key(|p| p.0);
        let mut times: Vec<i64> = floats.iter().map(|p| p.0).collect();
        times.extend(self.histograms.iter().map(|p| p.0));
        times.sort_unstable();
        if times.windows(2).any(|w| w[0] == w[1]) {
            return Err(same_labelset());
        }
        self.floats = floats.into_iter().collect();
        Ok(())
    }
}
