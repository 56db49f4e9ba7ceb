//! What missing data does to an answer. Pure. `decide` is the one place for every way out.
//!
//! Programs do not read warnings. So unless a partial response was asked for, an answer has only what the missing data cannot
//! change, and is an error if that is nothing.

use koios_model::Labels;
use koios_promql::{MatrixSeries, MissingSamples, QueryPlan, QueryValue, Select, Shortfall};

use crate::request::error::QueryError;
use crate::request::missing_range::{MissingRange, Remedy};

/// This much missing time is brief whatever the window is, milliseconds: the usual window of an alert.
const BRIEF_MS: i64 = 300_000;
/// Of a longer window, one part in this many is brief.
const BRIEF_PARTS: i64 = 10;

/// A part of a result that missing data may change.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct UnknownRows {
    /// The first and the last step; all times for an instant query.
    pub steps: (i64, i64),
    /// The rows that have all these labels. Without labels, all rows.
    pub labels: Labels,
    /// The select that lacks data.
    pub select: usize,
    /// What it lacks.
    pub shortfall: Shortfall,
}

impl UnknownRows {
    /// The parts that the missing ranges of a select concern. Removes the ranges that no step reads. `is_shown` says whether
    /// the series of a result have a label of their source.
    pub(crate) fn find(
        plan: &QueryPlan,
        select: &Select,
        gaps: &mut Vec<MissingRange>,
        is_shown: impl Fn(&str, &str) -> bool,
    ) -> Vec<Self> {
        let (mut found, shortfall) = (Vec::new(), shortfall(select, gaps));
        gaps.retain(|gap| {
            let (select, times, outdated_at) = (select.id, (gap.from, gap.until), gap.outdated_at);
            let runs = plan.steps_reading(MissingSamples { select, times, outdated_at });
            let kept =
                |set: &Labels| set.filtered(|name| is_shown(name, set.value(name)) && plan.keeps_apart(name));
            for labels in gap.label_sets.iter().map(kept).chain(gap.label_sets.is_empty().then(Labels::empty))
            {
                found.extend(runs.iter().map(|&steps| Self {
                    steps,
                    labels: labels.clone(),
                    select,
                    shortfall,
                }));
            }
            !runs.is_empty()
        });
        found.sort();
        found.dedup();
        found
    }

    /// Whether a row with these labels is one of them.
    pub fn includes(&self, row: &Labels) -> bool {
        self.labels.iter().all(|(name, value)| row.get(name) == Some(value))
    }
}

fn shortfall(select: &Select, gaps: &[MissingRange]) -> Shortfall {
    let Select { min_time_ms: first, max_time_ms: last, .. } = *select;
    let lacks_whole_series =
        |gap: &&MissingRange| gap.remedy == Remedy::CheckEndpoint && gap.from <= first && last <= gap.until;
    let mut times =
        Vec::from_iter(gaps.iter().filter(|gap| !lacks_whole_series(gap)).map(|g| (g.from, g.until)));
    times.sort_unstable();
    let (mut missing_ms, mut end) = (0, first);
    for (from, until) in times.iter().map(|(from, until)| (*from, last.min(*until))) {
        missing_ms += until.saturating_sub(from.max(end)).max(0);
        end = end.max(until);
    }
    match missing_ms {
        _ if times.is_empty() => Shortfall::Series,
        ms if ms <= BRIEF_MS.max((last - first) / BRIEF_PARTS) => Shortfall::Brief,
        _ => Shortfall::Long,
    }
}

/// What is to be returned.
pub(crate) enum Answer<'a> {
    /// The result of a query.
    Rows(&'a mut QueryValue, &'a [UnknownRows]),
    /// The result for a rule, which is told what is unknown. So it may be empty.
    RuleRows(&'a mut QueryValue, &'a [UnknownRows]),
    /// What is there is right, and nothing is computed from it: names, values and series, or alerts that the present data proves.
    Findings,
    /// Samples in a format without warnings, from which the client computes.
    Samples,
}

/// Removes from an answer what `gaps` may change. With `partial` set, it is instead returned as it is (true) or refused (false).
///
/// # Errors
/// `Incomplete` if the answer is refused.
pub(crate) fn decide(
    answer: Answer<'_>,
    gaps: &[MissingRange],
    partial: Option<bool>,
) -> Result<(), QueryError> {
    let is_returned = gaps.is_empty()
        || partial.unwrap_or_else(|| match answer {
            Answer::Rows(value, unknown) => remove_unknown(value, unknown),
            Answer::RuleRows(value, unknown) => {
                remove_unknown(value, unknown);
                true
            }
            Answer::Findings => true,
            Answer::Samples => false,
        });
    if is_returned { Ok(()) } else { Err(QueryError::Incomplete(gaps.to_vec())) }
}

/// Returns whether anything is left.
fn remove_unknown(value: &mut QueryValue, unknown: &[UnknownRows]) -> bool {
    match value {
        QueryValue::Scalar(..) | QueryValue::String(..) => {
            *value = QueryValue::Vector(Vec::new());
            false
        }
        QueryValue::Vector(rows) => {
            rows.retain(|row| !unknown.iter().any(|part| part.includes(&row.labels)));
            !rows.is_empty()
        }
        QueryValue::Matrix(rows) => {
            rows.retain_mut(|MatrixSeries { labels, floats, histograms }| {
                for (first, last) in
                    unknown.iter().filter(|part| part.includes(labels)).map(|part| part.steps)
                {
                    floats.remove(first..=last);
                    histograms.retain(|(t, _)| !(first..=last).contains(t));
                }
                !floats.is_empty() || !histograms.is_empty()
            });
            !rows.is_empty()
        }
    }
}

#[cfg(test)]
mod tests {
    use koios_promql::{FloatPoints, QueryParams, SampleValue, VectorSample, parse};

    use super::*;

    fn site(name: &str) -> Labels {
        Labels::from_pairs([("site", name)])
    }

    /// The sites and times that are left of a result with the sites east and west. `None` if it is refused.
    fn left(query: &str, step_ms: i64, gap: &MissingRange, partial: Option<bool>) -> Option<Vec<String>> {
        let end_ms = 100 + 2 * step_ms;
        let params = QueryParams { end_ms, step_ms, lookback_ms: 10, ..QueryParams::instant(100) };
        let (plan, mut gaps) = (QueryPlan::new(&parse(query).unwrap(), &params).unwrap(), vec![gap.clone()]);
        let unknown = UnknownRows::find(&plan, &plan.selects()[0], &mut gaps, |name, _| name != "replica");
        let (rows, floats) = (["east", "west"].map(site), FloatPoints::at_steps(100, step_ms, vec![1.0; 3]));
        let mut value = if step_ms > 0 {
            let series = |labels| MatrixSeries { labels, floats: floats.clone(), histograms: Vec::new() };
            QueryValue::Matrix(rows.map(series).into())
        } else {
            QueryValue::Vector(
                rows.map(|labels| VectorSample { labels, t_ms: 100, value: SampleValue::Float(1.0) }).into(),
            )
        };
        decide(Answer::Rows(&mut value, &unknown), &gaps, partial).ok()?;
        let text = |labels: &Labels, t: i64| format!("{} {t}", labels.value("site"));
        Some(match &value {
            QueryValue::Vector(rows) => rows.iter().map(|row| text(&row.labels, row.t_ms)).collect(),
            QueryValue::Matrix(rows) => {
                rows.iter().flat_map(|row| row.floats.iter().map(|(t, _)| text(&row.labels, t))).collect()
            }
            other => panic!("{other:?}"),
        })
    }

    #[test]
    fn only_rows_and_steps_that_missing_data_cannot_change_are_left() {
        let nodes = MissingRange { from: 95, until: 150, ..MissingRange::default() };
        let west = MissingRange { label_sets: vec![site("west").with("replica", "a")], ..nodes.clone() };
        assert_eq!(left("x", 0, &nodes, None), None);
        assert_eq!(left("x", 0, &nodes, Some(true)).unwrap(), ["east 100", "west 100"]);
        assert_eq!(left("sum by (site) (x)", 0, &west, None).unwrap(), ["east 100"]);
        assert_eq!(left("sum by (site) (x)", 0, &west, Some(false)), None);
        assert_eq!(left("x / on () group_left sum(x)", 0, &west, None), None, "each row depends on west");
        assert_eq!(left("x", 50, &nodes, None).unwrap(), ["east 200", "west 200"]);
        assert_eq!(left("x", 50, &west, None).unwrap(), ["east 100", "east 150", "east 200", "west 200"]);
        assert_eq!(left("x", 25, &nodes, None), None, "no step is left");
        assert_eq!(left("x[1s]", 0, &west, None).unwrap(), ["east 100"]);
        let between = MissingRange { from: 110, until: 130, ..nodes };
        assert_eq!(left("x", 50, &between, Some(false)).unwrap().len(), 6, "no step reads it");
    }

    #[test]
    fn overlapping_ranges_count_once() {
        let plan = QueryPlan::new(&parse("x[100m]").unwrap(), &QueryParams::instant(6_000_000)).unwrap();
        let of = |remedy, minutes: &[(i64, i64)]| {
            let gap = |m: &(i64, i64)| MissingRange {
                from: m.0 * 60_000,
                until: m.1 * 60_000,
                remedy,
                ..Default::default()
            };
            shortfall(&plan.selects()[0], &Vec::from_iter(minutes.iter().map(gap)))
        };
        assert_eq!(of(Remedy::StartNode, &[(10, 18), (11, 19), (12, 13)]), Shortfall::Brief);
        assert_eq!(of(Remedy::StartNode, &[(10, 18), (50, 53)]), Shortfall::Long);
        assert_eq!(of(Remedy::StartNode, &[(0, 100)]), Shortfall::Long);
        assert_eq!(of(Remedy::CheckEndpoint, &[(0, 100)]), Shortfall::Series);
        assert_eq!(of(Remedy::CheckEndpoint, &[(0, 80)]), Shortfall::Long);
    }
}
