//! `count_values`: counts the elements with the same value.

use crate::api::EvalError;
use crate::engine::{CellRef, Column, Ctx, Res, RowSink, Timeline};
use crate::plan::AggregateNode;
use crate::syntax::{quote, valid_label_name};

use super::Groups;

/// Work units for formatting one value, and for building labels per byte.
const VALUE_WORK: usize = 256;
const BUILD_WORK: usize = 4;

impl Ctx<'_> {
    pub(super) fn count_values_rows(&self, a: &AggregateNode, tl: &Timeline, sink: RowSink<'_>) -> Res<()> {
        let label = a.param.as_ref().map_or("", |p| self.text(p));
        check_label_name(label)?;
        let mut groups: Groups<Column> = Groups::new();
        let mut charge = self.budget.charge();
        self.rows(&a.expr, tl, &mut |row| {
            // Most counted values, such as versions, stay the same from step to step.
            let mut last = None;
            let mut group_of = |c: CellRef<'_>, groups: &mut Groups<Column>| -> Res<usize> {
                let text = match c {
                    CellRef::Float(v) => koios_model::format::float_f(v),
                    CellRef::Hist(h) => h.to_string(),
                    CellRef::None => String::new(),
                };
                self.count_work(VALUE_WORK + BUILD_WORK * row.labels.heap_bytes())?;
                let labels = row.labels.with(label, &text);
                let labels = labels.filtered(|name| a.groups_by(name) || (!a.without && name == label));
                let (known, bytes) = (groups.list.len(), labels.heap_bytes());
                let g = groups.find(labels, row.drop_name, || Column::absent(row.col.steps()));
                let added = groups.list[g].2.widen(row.col.steps());
                if added > 0 {
                    self.count_work(2 * tl.n)?;
                    charge.add(2 * added)?;
                }
                if g == known {
                    self.count_work(2 * tl.n)?;
                    charge.add(2 * row.col.len() as u64)?;
                    charge.add_bytes(2 * bytes as u64)?;
                }
                Ok(g)
            };
            self.count_row_work(&row)?;
            for (i, c) in row.col.present() {
                let bits = c.float().map(f64::to_bits);
                let g = match last {
                    Some((before, g)) if Some(before) == bits => g,
                    _ => group_of(c, &mut groups)?,
                };
                last = bits.zip(Some(g));
                let counts = &mut groups.list[g].2;
                counts.set_float(i, counts.get(i).float().unwrap_or(0.0) + 1.0);
            }
            Ok(())
        })?;
        groups.into_rows().try_for_each(|row| {
            self.count_row_work(&row)?;
            sink(row)
        })
    }
}

/// Checks the name of a label that an operator adds to its result.
pub(crate) fn check_label_name(name: &str) -> Res<()> {
    if valid_label_name(name) {
        Ok(())
    } else {
        Err(EvalError::exec(format!("invalid label name {}", quote(name))))
    }
}
