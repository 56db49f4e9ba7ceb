//! `absent` and `absent_over_time`.

use koios_model::{Labels, LabelsBuilder, METRIC_NAME, MatchType};

use crate::engine::{Column, Ctx, Res, Row, RowSink, Timeline};
use crate::plan::PlanNode;

/// The labels of a result without series: those with exactly one matcher, which must be an equality matcher.
fn labels_of(node: &PlanNode) -> Labels {
    let Some(select) = node.as_select() else { return Labels::empty() };
    let mut builder = LabelsBuilder::new();
    let mut seen: Vec<&str> = Vec::new();
    for m in select.matchers.iter().filter(|m| m.name != METRIC_NAME) {
        if m.kind == MatchType::Equal && !seen.contains(&m.name.as_str()) {
            builder.set(&m.name, &m.value);
            seen.push(&m.name);
        } else {
            builder.del(&m.name);
        }
    }
    builder.build()
}

impl Ctx<'_> {
    pub(super) fn absent_rows(&self, arg: &PlanNode, tl: &Timeline, sink: RowSink<'_>) -> Res<()> {
        let mut present = vec![false; tl.n];
        self.rows(arg, tl, &mut |row| {
            self.count_row_work(&row)?;
            row.col.mark_present(&mut present);
            Ok(())
        })?;
        emit(arg, &present, sink)
    }

    pub(super) fn absent_over_time_rows(&self, arg: &PlanNode, tl: &Timeline, sink: RowSink<'_>) -> Res<()> {
        let mut present = vec![false; tl.n];
        self.each_range(arg, tl, |series, frame| {
            self.each_window(series, tl, frame, |i, _| {
                present[i] = true;
                Ok(())
            })
        })?;
        emit(arg, &present, sink)
    }
}

fn emit(arg: &PlanNode, present: &[bool], sink: RowSink<'_>) -> Res<()> {
    let mut col = Column::absent(0..present.len());
    for (i, _) in present.iter().enumerate().filter(|(_, p)| !**p) {
        col.set_float(i, 1.0);
    }
    if col.is_empty() {
        return Ok(());
    }
    sink(Row::new(labels_of(arg), false, col))
}
