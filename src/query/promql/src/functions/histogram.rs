//! `histogram_count`, `_sum`, `_avg`, `_stddev`, `_stdvar`: one float per native histogram.

use koios_model::FloatHistogram;

use crate::api::EvalError;
use crate::engine::{CellRef, Ctx, Res, RowSink, Timeline};
use crate::histograms::variance;
use crate::plan::CallNode;

impl Ctx<'_> {
    pub(super) fn histogram_rows(&self, c: &CallNode, tl: &Timeline, sink: RowSink<'_>) -> Res<()> {
        let f: fn(&FloatHistogram) -> f64 = match c.func.name {
            "histogram_count" => |h| h.count,
            "histogram_sum" => |h| h.sum,
            "histogram_avg" => |h| h.sum / h.count,
            "histogram_stdvar" => variance,
            "histogram_stddev" => |h| variance(h).sqrt(),
            name => return Err(EvalError::exec(format!("function {name:?} does not give a vector"))),
        };
        self.mapped(&c.args[0], tl, true, sink, |_, cell| match cell {
            CellRef::Hist(h) => Some(f(h).into()),
            _ => None,
        })
    }
}
