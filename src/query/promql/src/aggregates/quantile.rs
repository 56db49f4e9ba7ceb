//! `quantile`, and the quantile of a list of floats.

use crate::engine::{Column, Ctx, Res, Row, RowSink, Timeline, hull, intersection};
use crate::plan::AggregateNode;

use super::Groups;

/// The φ-quantile, interpolated linearly between the two neighbouring values. NaN sorts first. Reorders `values`.
pub(crate) fn quantile(q: f64, values: &mut [f64]) -> f64 {
    let order = |a: &f64, b: &f64| {
        if a.is_nan() || b.is_nan() { b.is_nan().cmp(&a.is_nan()) } else { a.total_cmp(b) }
    };
    // Only the two neighbours need their places.
    if let last @ 1.. = values.len().saturating_sub(1) {
        let (_, _, above) = values.select_nth_unstable_by(((q * last as f64) as usize).min(last - 1), order);
        above.select_nth_unstable_by(0, order);
    }
    quantile_sorted(q, values)
}

/// Like `quantile`, for sorted values.
pub(crate) fn quantile_sorted(q: f64, values: &[f64]) -> f64 {
    if values.is_empty() || q.is_nan() {
        return f64::NAN;
    }
    if q < 0.0 {
        return f64::NEG_INFINITY;
    }
    if q > 1.0 {
        return f64::INFINITY;
    }
    let n = values.len() as f64;
    let rank = q * (n - 1.0);
    let lower = rank.floor().max(0.0);
    let upper = (lower + 1.0).min(n - 1.0);
    let weight = rank - rank.floor();
    values[lower as usize] * (1.0 - weight) + values[upper as usize] * weight
}

/// Work units for sorting one element.
const SORT_WORK: usize = 32;
/// The rows of a group that have cells are chosen for so many steps at a time.
const CHOSEN_STEPS: usize = 32;

impl Ctx<'_> {
    pub(super) fn quantile_rows(&self, a: &AggregateNode, tl: &Timeline, sink: RowSink<'_>) -> Res<()> {
        let Some(param) = &a.param else {
            return Ok(());
        };
        let q = self.scalar(param, tl)?;
        let collected = self.collect(&a.expr, tl)?;
        if collected.rows.iter().any(|r| r.col.has_hists()) {
            self.notes.histogram_ignored(a.expr.span, a.op.as_str());
        }
        if !collected.rows.is_empty() {
            for q in q.iter().filter(|q| !(0.0..=1.0).contains(*q)) {
                self.notes.invalid_quantile(param.span, *q);
            }
        }
        let mut groups: Groups<Vec<&Row>> = Groups::new();
        for row in &collected.rows {
            self.count_row_work(row)?;
            let g = groups.find_group(row, a, Vec::new);
            groups.list[g].2.push(row);
        }
        let (mut values, mut chosen) = (Vec::new(), Vec::<&Row>::new());
        for (labels, drop_name, rows) in groups.list {
            let Some(mut col) = hull(rows.iter().map(|row| row.col.steps())).map(Column::absent) else {
                continue;
            };
            for (n, i) in col.steps().enumerate() {
                if n % CHOSEN_STEPS == 0 {
                    chosen.clear();
                    chosen.extend(
                        rows.iter()
                            .filter(|row| intersection(row.col.steps(), i..i + CHOSEN_STEPS).is_some()),
                    );
                }
                self.count_work(SORT_WORK * (1 + rows.len()))?;
                values.clear();
                values.extend(chosen.iter().filter_map(|r| r.col.get(i).float()));
                if !values.is_empty() {
                    col.set_float(i, quantile(q[i], &mut values));
                }
            }
            if !col.is_empty() {
                sink(Row::new(labels, drop_name, col))?;
            }
        }
        Ok(())
    }
}
