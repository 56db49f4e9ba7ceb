//! The samples that a recording rule would have written in the past, from the result of a range query. Pure.

use std::collections::BTreeMap;

use koios_model::{Labels, SampleColumns, stale_nan};
use koios_promql::{MatrixSeries, SampleValue};

use crate::backend::RuleFailure;
use crate::recording::{SAME_LABELS, check_series, recorded_labels};
use crate::rule::{Rule, metric_selector};

/// The range of a backfilled block, milliseconds. One request fills at most one block.
pub const PART_MS: i64 = 7_200_000;

/// Sample times from `first_ms` to `last_ms`. The queries begin one step earlier, to see which series end at the first.
#[derive(Clone, Copy, Debug)]
pub struct BackfillRange {
    /// The first time, Unix milliseconds.
    pub first_ms: i64,
    /// The last time.
    pub last_ms: i64,
    /// The interval of the group.
    pub step_ms: i64,
}

impl BackfillRange {
    /// A query for the steps at which the metric of `rule` has a sample already.
    pub fn existing_query(&self, rule: &Rule) -> String {
        format!("last_over_time({}[{}ms])", metric_selector(&rule.name), self.step_ms)
    }

    /// The series to write, sorted: `result` with staleness markers, without what is `existing`.
    ///
    /// # Errors
    /// Those of the rule, and expressions whose range query differs from their instant queries.
    pub fn missing_series(
        &self,
        rule: &Rule,
        result: &[MatrixSeries],
        existing: &[MatrixSeries],
        series_max: usize,
    ) -> Result<Vec<(Labels, SampleColumns)>, RuleFailure> {
        check_range_query(rule)?;
        check_series(result.len(), series_max)?;
        let existing: BTreeMap<_, _> = existing.iter().map(|s| (&s.labels, s)).collect();
        let mut sources: BTreeMap<Labels, Vec<&MatrixSeries>> = BTreeMap::new();
        result.iter().for_each(|s| sources.entry(recorded_labels(rule, &s.labels)).or_default().push(s));
        let mut series = Vec::new();
        for (labels, sources) in sources {
            koios_model::cooperative::yield_now();
            let mut values = BTreeMap::new();
            if sources.into_iter().flat_map(points).any(|(t, value)| values.insert(t, value).is_some()) {
                return Err(RuleFailure::Invalid(SAME_LABELS.to_owned()));
            }
            let have: BTreeMap<_, _> = existing.get(&labels).copied().into_iter().flat_map(points).collect();
            values.retain(|t, _| *t < self.first_ms || !have.contains_key(t));
            let mut columns = SampleColumns::default();
            let times = (self.first_ms..=self.last_ms).step_by(self.step_ms as usize);
            for t in times.filter(|t| !have.contains_key(t)) {
                match values.get(&t) {
                    Some(SampleValue::Float(v)) => columns.push(t, *v),
                    Some(SampleValue::Histogram(h)) => columns.push_histogram(t, h.clone()),
                    None if values.contains_key(&(t - self.step_ms)) => columns.push(t, stale_nan()),
                    None => {}
                }
            }
            series.extend((!columns.is_empty()).then_some((labels, columns)));
        }
        Ok(series)
    }
}

/// Refuses an expression whose range query differs from its instant queries.
pub(crate) fn check_range_query(rule: &Rule) -> Result<(), RuleFailure> {
    match ["start()", "end()", "step()", "range()"].iter().find(|word| rule.query.contains(**word)) {
        Some(word) => Err(RuleFailure::Invalid(format!(
            "a rule with {word} cannot be evaluated for a range. Write it without"
        ))),
        None => Ok(()),
    }
}

/// The samples of a series in time order.
pub(crate) fn points(series: &MatrixSeries) -> impl Iterator<Item = (i64, SampleValue)> {
    let (mut floats, mut histograms) = (series.floats.iter().peekable(), series.histograms.iter().peekable());
    std::iter::from_fn(move || {
        match histograms.next_if(|(t, _)| floats.peek().is_none_or(|(next, _)| t < next)) {
            Some((t, h)) => Some((*t, SampleValue::Histogram(h.clone()))),
            None => floats.next().map(|(t, v)| (t, SampleValue::Float(v))),
        }
    })
}
