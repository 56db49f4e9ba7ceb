//! Which steps of a query read the samples of a time range. The answers are cautious.

use super::{MatrixArg, PlanNode, PlanNodeKind, QueryPlan, SelectNode};
use crate::syntax::ast::RangeEdges;

type Times = (i64, i64);

/// Samples that a select may lack.
#[derive(Clone, Copy, Debug)]
pub struct MissingSamples {
    /// `Select::id`.
    pub select: usize,
    /// Their times, inclusive, milliseconds.
    pub times: Times,
    /// From this time on, an instant selector takes newer samples.
    pub outdated_at: Option<i64>,
}

/// The evaluation times of a selector or a subquery whose window then ends within `ends`.
fn evaluation_times(ends: Times, at: Option<i64>, offset: i64) -> Option<Times> {
    let times = (ends.0.saturating_add(offset), ends.1.saturating_add(offset));
    match at {
        Some(at) => (times.0..=times.1).contains(&at).then_some((i64::MIN, i64::MAX)),
        None => Some(times),
    }
}

impl MissingSamples {
    /// `range` is `None` for an instant selector.
    fn read_by_selector(&self, s: &SelectNode, range: Option<i64>, lookback: i64) -> Option<Times> {
        let (from, until) = self.times;
        let first = if s.edges == RangeEdges::Smoothed { from.saturating_sub(lookback) } else { from };
        let end = match range {
            None => until.saturating_add(lookback).min(self.outdated_at.unwrap_or(i64::MAX)),
            Some(range) if s.edges == RangeEdges::Plain => until.saturating_add(range),
            Some(range) => until.saturating_add(range).saturating_add(lookback),
        };
        evaluation_times((first, end.saturating_sub(1)), s.at, s.offset).filter(|_| s.input == self.select)
    }

    /// The times at which the value of a node depends on them.
    fn read_by(&self, node: &PlanNode, lookback: i64) -> Vec<Times> {
        match &node.kind {
            PlanNodeKind::Select(s) => Vec::from_iter(self.read_by_selector(s, None, lookback)),
            PlanNodeKind::Matrix(MatrixArg::Select { select, range }) => {
                Vec::from_iter(self.read_by_selector(select, Some(*range), lookback))
            }
            PlanNodeKind::Matrix(MatrixArg::Subquery(s)) => {
                let outer = |(first, last): Times| {
                    evaluation_times((first, last.saturating_add(s.range - 1)), s.at, s.offset)
                };
                self.read_by(&s.expr, lookback).into_iter().filter_map(outer).collect()
            }
            _ => node.children().flat_map(|child| self.read_by(child, lookback)).collect(),
        }
    }
}

impl QueryPlan {
    /// The first and the last time of each run of steps that depends on these samples. For an instant query that is all times,
    /// because the points of its result may have any.
    pub fn steps_reading(&self, missing: MissingSamples) -> Vec<(i64, i64)> {
        let (start, end, step) = (self.params.start_ms, self.params.end_ms, self.params.step_ms.max(1));
        let found = self.with_stack(|| Ok(missing.read_by(&self.root, self.params.lookback_ms)));
        let steps = |(first, last): Times| {
            let (first, last) = (first.clamp(start, end + 1), last.clamp(start - 1, end));
            let run = (first + (start - first).rem_euclid(step), last - (last - start).rem_euclid(step));
            (run.0 <= run.1).then_some(if self.params.is_instant() { (i64::MIN, i64::MAX) } else { run })
        };
        found.unwrap_or(vec![(start, end)]).into_iter().filter_map(steps).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use koios_model::{Labels, SampleColumns};

    use super::*;
    use crate::{MemorySeries, QueryControl, QueryParams, QueryValue, parse};

    const SECOND: i64 = 1000;

    fn plan(query: &str) -> QueryPlan {
        let (start_ms, end_ms, step_ms, lookback_ms) = (200 * SECOND, 600 * SECOND, 10 * SECOND, 30 * SECOND);
        let params = QueryParams { start_ms, end_ms, step_ms, lookback_ms, ..QueryParams::instant(0) };
        QueryPlan::new(&parse(query).unwrap(), &params).unwrap()
    }

    fn steps(plan: &QueryPlan, times: Times, outdated_at: Option<i64>) -> Vec<Times> {
        let missing = |select| MissingSamples { select, times, outdated_at };
        (0..plan.selects().len()).flat_map(|select| plan.steps_reading(missing(select))).collect()
    }

    #[test]
    fn steps_follow_windows_and_offsets() {
        let seconds = |query, outdated_at| {
            let runs = steps(&plan(query), (301 * SECOND, 320 * SECOND), outdated_at);
            Vec::from_iter(runs.into_iter().map(|(first, last)| (first / SECOND, last / SECOND)))
        };
        assert_eq!(seconds("x", None), [(310, 340)]);
        assert_eq!(seconds("x", Some(330 * SECOND)), [(310, 320)]);
        assert_eq!(seconds("rate(x[1m] offset 100s)", Some(330 * SECOND)), [(410, 470)]);
        assert_eq!(seconds("max_over_time(x[1m:10s])", None), [(310, 400)]);
        assert_eq!(seconds("x @ 325", None), [(200, 600)]);
        assert_eq!(seconds("x @ 350 + x offset 1h", None), []);
    }

    #[test]
    fn all_other_steps_have_the_value_of_the_whole_data() {
        let points = |plan: &QueryPlan, lost: Times| {
            let mut samples = SampleColumns::default();
            let times = (0..100).map(|n| n * 7 * SECOND).filter(|t| !(lost.0..=lost.1).contains(t));
            times.for_each(|t| samples.push(t, (t * t % 1009) as f64));
            let store = [Arc::new(MemorySeries {
                labels: Labels::from_pairs([("__name__", "x")]),
                columns: samples,
            })];
            let output = plan.evaluate(plan.inputs_from(&store, None), &QueryControl::default()).unwrap();
            let QueryValue::Matrix(series) = output.value else { panic!("no matrix") };
            Vec::from_iter(series.iter().flat_map(|s| s.floats.iter()))
        };
        for query in [
            "x",
            "sum(x offset 45s) - sum(x offset -15s)",
            "increase(x[1m])",
            "sum_over_time(count_over_time(x[20s] offset 5s)[1m:7s] offset 30s)",
            "x + on () sum_over_time(x[1m:10s] @ 400)",
            "absent(x)",
        ] {
            let plan = plan(query);
            for lost in (0..60).map(|n| (n * 11 * SECOND, (n * 11 + n % 7 * 13) * SECOND)) {
                let runs = steps(&plan, lost, None);
                let known = |mut all: Vec<(i64, f64)>| {
                    all.retain(|(t, _)| !runs.iter().any(|run| (run.0..=run.1).contains(t)));
                    all
                };
                assert_eq!(known(points(&plan, lost)), known(points(&plan, (-1, -1))), "{query} {lost:?}");
            }
        }
    }
}
