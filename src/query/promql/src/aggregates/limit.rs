//! `limitk` and `limit_ratio`, which select some of the elements. `topk` and `bottomk` are in `topk`.

use koios_model::Labels;
use koios_model::format::float_g;
use xxhash_rust::xxh64::xxh64;

use crate::api::EvalError;
use crate::engine::{Column, Ctx, Res, Row, RowSink, Timeline, hull};
use crate::plan::AggregateNode;
use crate::syntax::ast::AggOp;

use super::Groups;

/// Work units per element.
const PICK_WORK: usize = 16;

impl Ctx<'_> {
    pub(super) fn pick_rows(&self, a: &AggregateNode, tl: &Timeline, sink: RowSink<'_>) -> Res<()> {
        let Some(param) = &a.param else {
            return Ok(());
        };
        let params = self.scalar(param, tl)?;
        if a.op == AggOp::LimitRatio {
            return self.ratio_rows(a, &params, tl, sink);
        }
        let counts = counts(&params)?;
        if counts.iter().all(|k| *k < 1) {
            return self.pick_none(a, tl);
        }
        if a.op != AggOp::Limitk {
            return self.ranked_rows(a, &counts, tl, sink);
        }
        let collected = self.collect(&a.expr, tl)?;
        let rows = &collected.rows;
        let mut groups: Groups<Vec<usize>> = Groups::new();
        for (i, row) in rows.iter().enumerate() {
            self.count_row_work(row)?;
            let g = groups.find_group(row, a, Vec::new);
            groups.list[g].2.push(i);
        }
        let mut picked: Vec<Option<Column>> = rows.iter().map(|_| None).collect();
        let mut order = Vec::new();
        for (_, _, members) in &groups.list {
            for step in hull(members.iter().map(|i| rows[*i].col.steps())).unwrap_or_default() {
                self.count_work(PICK_WORK * (1 + members.len()))?;
                let present = members.iter().filter_map(|&i| Some((i, rows[i].col.get(step).to_point()?)));
                for (i, p) in present.take(counts[step]) {
                    picked[i].get_or_insert_with(|| Column::absent(rows[i].col.steps())).set(step, p);
                    if tl.n == 1 {
                        order.push(i);
                    }
                }
            }
        }
        if tl.n > 1 {
            order = (0..rows.len()).collect();
        }
        for i in order {
            if let Some(col) = picked[i].take() {
                sink(Row::new(rows[i].labels.clone(), rows[i].drop_name, col))?;
            }
        }
        Ok(())
    }

    /// The operand is evaluated for its errors and annotations, as in Prometheus.
    fn pick_none(&self, a: &AggregateNode, tl: &Timeline) -> Res<()> {
        self.rows(&a.expr, tl, &mut |row| self.count_row_work(&row))
    }

    fn ratio_rows(&self, a: &AggregateNode, params: &[f64], tl: &Timeline, sink: RowSink<'_>) -> Res<()> {
        if params.iter().any(|r| r.is_nan()) {
            return Err(EvalError::exec("Ratio value is NaN"));
        }
        let span = a.param.as_ref().map_or(a.expr.span, |p| p.span);
        let mut ratios = params.to_vec();
        for r in &mut ratios {
            let capped = r.clamp(-1.0, 1.0);
            if capped != *r {
                self.notes.invalid_ratio(span, *r, capped);
                *r = capped;
            }
        }
        if ratios.iter().all(|r| *r == 0.0) {
            return self.pick_none(a, tl);
        }
        self.rows(&a.expr, tl, &mut |mut row| {
            self.count_row_work(&row)?;
            let offset = go_labels_hash(&row.labels) as f64 / u64::MAX as f64;
            row.col = row.col.map(|i, c| {
                let r = ratios[i];
                let keep = if r >= 0.0 { offset < r } else { offset >= 1.0 + r };
                if keep { c.to_point() } else { None }
            });
            if row.col.is_empty() { Ok(()) } else { sink(row) }
        })
    }
}

/// The parameter as integers. Negative ones count as 0.
fn counts(params: &[f64]) -> Res<Vec<usize>> {
    if params.iter().any(|v| v.is_nan()) {
        return Err(EvalError::exec("Parameter value is NaN"));
    }
    let limit = i64::MAX as f64;
    for v in params {
        if *v >= limit {
            return Err(EvalError::exec(format!("Scalar value {} overflows int64", float_g(*v))));
        }
        if *v <= -limit - 1.0 {
            return Err(EvalError::exec(format!("Scalar value {} underflows int64", float_g(*v))));
        }
    }
    Ok(params.iter().map(|v| *v as usize).collect())
}

/// The hash that `limit_ratio` selects by: xxHash64 over length-prefixed names and values. That is the memory
/// layout of label sets in Prometheus, so both select the same series.
fn go_labels_hash(labels: &Labels) -> u64 {
    let mut bytes = Vec::with_capacity(labels.heap_bytes());
    for part in labels.iter().flat_map(|(n, v)| [n, v]) {
        match u8::try_from(part.len()) {
            Ok(len) if len < 255 => bytes.push(len),
            _ => {
                bytes.push(255);
                bytes.extend_from_slice(&(part.len() as u32).to_le_bytes()[..3]);
            }
        }
        bytes.extend_from_slice(part.as_bytes());
    }
    xxh64(&bytes, 0)
}
