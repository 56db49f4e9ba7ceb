//! `timestamp` and `start_timestamp`: times of the samples that a selector returns.

use crate::engine::{Column, Ctx, Res, Row, RowSink, Timeline};
use crate::plan::{CallNode, PlanNodeKind};
use crate::syntax::ast::RangeEdges;

impl Ctx<'_> {
    /// For a plain selector the time of the sample, otherwise the evaluation time. Only a plain selector has start
    /// timestamps, and only with `use-start-timestamps`.
    pub(super) fn timestamp_rows(&self, c: &CallNode, tl: &Timeline, sink: RowSink<'_>) -> Res<()> {
        let start = c.func.name == "start_timestamp";
        let arg = &c.args[0];
        let seconds = |ms: i64| ms as f64 / 1000.0;
        let is_known = !start || self.plan.params.options.start_timestamps;
        let select = match &arg.unwrap_parens().kind {
            PlanNodeKind::Select(s) if s.edges == RangeEdges::Plain && is_known => s,
            _ => {
                return self.mapped(arg, tl, true, sink, |i, cell| {
                    (!start && cell.is_some()).then(|| seconds(tl.at(i)).into())
                });
            }
        };
        let mut rows = Vec::new();
        let unique = self.stays_unique(arg);
        let frame = self.lookback_windows(select);
        self.each_series(select, |number, labels, columns| {
            let mut col = Column::absent(frame.steps(&columns.times, tl));
            self.each_instant(&frame, tl, columns, |i, at| {
                let t = if start { columns.start(at) } else { columns.times[at] };
                col.set_float(i, seconds(t));
            })?;
            if col.is_empty() {
                return Ok(());
            }
            let row = self.unnamed(Row { labels, drop_name: false, col, series: Some(number) });
            if unique {
                return sink(row);
            }
            rows.push(row);
            Ok(())
        })?;
        self.emit_merged(rows, sink)
    }
}
