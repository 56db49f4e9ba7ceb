//! Query parameters, limits, and the selects of a plan.

use koios_model::{Labels, Matcher};

/// Behaviour that Prometheus enables with feature flags.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EngineOptions {
    /// Mark metric names for removal, and drop them at the end of the query (`promql-delayed-name-removal`).
    pub delayed_name_removal: bool,
    /// Use start timestamps of samples in counter functions (`use-start-timestamps`).
    pub start_timestamps: bool,
    /// Series have their type in the label `__type__`, so counters are recognised by it (`type-and-unit-labels`).
    pub type_and_unit_labels: bool,
}

impl EngineOptions {
    /// Everything enabled, as for Prometheus' conformance scripts.
    pub fn all() -> Self {
        Self { delayed_name_removal: true, start_timestamps: true, type_and_unit_labels: true }
    }
}

/// Limits of one query.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EvalLimits {
    /// Maximum number of samples in memory at one time.
    pub samples_max: u64,
    /// Maximum number of series that all selects read together.
    pub series_max: u64,
    /// Maximum memory at one time, bytes.
    pub bytes_max: u64,
    /// Maximum number of steps of the query and of each subquery.
    pub steps_max: u64,
}

impl Default for EvalLimits {
    fn default() -> Self {
        Self { samples_max: 50_000_000, series_max: 10_000_000, bytes_max: 4 << 30, steps_max: 5_000_000 }
    }
}

/// Parameters of a query.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueryParams {
    /// First evaluation time, milliseconds.
    pub start_ms: i64,
    /// Last evaluation time, milliseconds. Equals `start_ms` for an instant query.
    pub end_ms: i64,
    /// Interval between evaluation times, milliseconds. 0 means an instant query.
    pub step_ms: i64,
    /// Lookback of instant selectors, milliseconds.
    pub lookback_ms: i64,
    /// Step of subqueries without a step, milliseconds.
    pub default_subquery_step_ms: i64,
    /// Feature flags.
    pub options: EngineOptions,
    /// The evaluation fails when it exceeds one of these.
    pub limits: EvalLimits,
}

impl QueryParams {
    /// An instant query with Prometheus' defaults: lookback 5 minutes, subquery step 1 minute.
    pub fn instant(t_ms: i64) -> Self {
        Self::range(t_ms, t_ms, 0)
    }

    /// A range query with the same defaults.
    pub fn range(start_ms: i64, end_ms: i64, step_ms: i64) -> Self {
        Self {
            start_ms,
            end_ms,
            step_ms,
            lookback_ms: 300_000,
            default_subquery_step_ms: 60_000,
            options: EngineOptions::default(),
            limits: EvalLimits::default(),
        }
    }

    /// Whether this is an instant query.
    pub fn is_instant(&self) -> bool {
        self.step_ms == 0
    }
}

/// What a select is used for. Storage may use it to read less, but the result must be the same.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SelectHints {
    /// The innermost function or aggregation around the selector. Empty when there is none.
    pub func: String,
    /// Labels of the aggregation directly around the selector.
    pub grouping: Vec<String>,
    /// Whether `grouping` belongs to `by` and not to `without`.
    pub by: bool,
    /// Range of a range selector, milliseconds. 0 for an instant selector.
    pub range_ms: i64,
    /// Step of the query or subquery with the selector, milliseconds.
    pub step_ms: i64,
}

/// A set of series that a plan needs.
#[derive(Clone, Debug, PartialEq)]
pub struct Select {
    /// Position in `QueryPlan::selects` and in the inputs of `QueryPlan::evaluate`.
    pub id: usize,
    /// Label matchers. All must match.
    pub matchers: Vec<Matcher>,
    /// Time of the first sample that may be needed, inclusive, milliseconds.
    pub min_time_ms: i64,
    /// Time of the last sample that may be needed, inclusive, milliseconds.
    pub max_time_ms: i64,
    /// What the select is used for.
    pub hints: SelectHints,
    /// Whether the series may come in any order. The engine then asks `SeriesSet::compare` where the order matters.
    pub is_unordered: bool,
}

impl Select {
    /// The labels by which the series must be ordered, if their order does not matter otherwise: the grouping labels if
    /// they are only counted, and none if they are unordered.
    pub fn counted_by(&self) -> Option<&[String]> {
        let SelectHints { func, grouping, by, .. } = &self.hints;
        if self.is_unordered {
            return Some(&[]);
        }
        (*by && matches!(func.as_str(), "count" | "group")).then_some(grouping)
    }

    /// Whether a series satisfies all matchers.
    pub fn matches(&self, labels: &Labels) -> bool {
        self.matchers.iter().all(|m| m.matches(labels.value(&m.name)))
    }
}
