//! The query plan: the syntax tree with resolved durations, `@` modifiers and selectors.
//!
//! Decides which series and sample times a query needs (`QueryPlan::selects`), and which parts have the same value
//! at every step. Values are computed in `engine`.

mod build;
mod division;
mod duration;
mod evidence;
mod grouped_join;
mod locality;
mod missing_steps;
mod node;
mod parts;
mod per_series;
mod series_order;

use std::sync::Arc;

use crate::api::{
    EvalError, HelperThreads, MemorySeries, MemorySet, PushdownParts, PushdownRows, QueryControl,
    QueryOutput, QueryParams, Select, SeriesSet,
};
use crate::engine::{self, Ctx};
use crate::syntax::ast::{Expr, ValueType};

pub use division::StepWindows;
pub use evidence::{Evidence, Shortfall};
pub use missing_steps::MissingSamples;
pub(crate) use node::{
    AggregateNode, BinaryNode, CallNode, MatrixArg, PlanNode, PlanNodeKind, SelectNode, SubqueryNode,
    has_one_name,
};
pub(crate) use parts::{Consumer, Part};

/// Maximum distance of a time from the epoch, and maximum duration, milliseconds. Differences of times then never
/// overflow.
pub(crate) const TIME_MAX_MS: i64 = 1 << 60;

/// A query that can be evaluated once the series of its selects are available.
#[derive(Debug)]
pub struct QueryPlan {
    pub(crate) root: PlanNode,
    pub(crate) selects: Vec<Select>,
    pub(crate) params: QueryParams,
    pub(crate) height: u32,
    sample_range: (i64, i64),
}

impl QueryPlan {
    /// Creates the plan of a checked expression.
    ///
    /// # Errors
    /// `BadData` for invalid times, too many steps, or a type that a range query cannot have; `Execution` for
    /// durations that are not positive.
    pub fn new(expr: &Expr, params: &QueryParams) -> Result<Self, EvalError> {
        if params.end_ms < params.start_ms {
            return Err(EvalError::BadData("end timestamp must not be before start time".to_owned()));
        }
        if params.step_ms < 0 || (params.step_ms == 0 && params.end_ms != params.start_ms) {
            let text =
                "zero or negative query resolution step widths are not accepted. Try a positive integer";
            return Err(EvalError::BadData(text.to_owned()));
        }
        let times = [params.start_ms, params.end_ms, params.step_ms, params.lookback_ms];
        if times.iter().any(|t| t.unsigned_abs() > TIME_MAX_MS as u64) {
            let text = "time, step or lookback is too far from the epoch, must be within 36 million years";
            return Err(EvalError::BadData(text.to_owned()));
        }
        let ty = expr.value_type();
        if !params.is_instant() && !matches!(ty, ValueType::Scalar | ValueType::Vector) {
            let text = format!(
                "invalid expression type \"{}\" for range query, must be Scalar or instant Vector",
                ty.documented()
            );
            return Err(EvalError::BadData(text));
        }
        let height = expr.height.0 as usize;
        let built = crate::deep_recursion::with_stack_for(height, || build::build(expr, params));
        let (root, selects) = built.map_err(EvalError::exec)??;
        let first = selects.iter().map(|s| s.min_time_ms).min().unwrap_or(0);
        let sample_range = (first, selects.iter().map(|s| s.max_time_ms).max().unwrap_or(0));
        Ok(Self { root, selects, params: params.clone(), height: expr.height.0, sample_range })
    }

    /// The first and the last sample time that any select reads.
    pub fn sample_range(&self) -> (i64, i64) {
        self.sample_range
    }

    /// The series that must be fetched.
    pub fn selects(&self) -> &[Select] {
        &self.selects
    }

    /// The inputs of all selects from series in memory, without the samples after `until_ms`.
    pub fn inputs_from<'s>(
        &self,
        store: impl IntoIterator<Item = &'s Arc<MemorySeries>> + Clone,
        until_ms: Option<i64>,
    ) -> Vec<Box<dyn SeriesSet>> {
        let input = |select: &Select| {
            let series = store.clone().into_iter().filter(|s| select.matches(&s.labels)).cloned().collect();
            Box::new(MemorySet { series, until_ms }) as Box<dyn SeriesSet>
        };
        self.selects.iter().map(input).collect()
    }

    /// Evaluates the plan on this thread. `inputs[i]` are the series of `selects()[i]`.
    ///
    /// # Errors
    /// See `EvalError`.
    pub fn evaluate(
        &self,
        inputs: Vec<Box<dyn SeriesSet>>,
        control: &QueryControl,
    ) -> Result<QueryOutput, EvalError> {
        self.with_stack(|| Ctx::for_sets(self, inputs, control)?.output())
    }

    /// Like `evaluate`, with additional threads, and with the results of parts that were pushed down. The result is the
    /// same, bit for bit. Pass empty sets for the selects of these parts. Every series of such a select must be in exactly
    /// one of the results.
    ///
    /// # Errors
    /// See `EvalError`. After `Source`, evaluate again without pushdown: rows were malformed, or lack labels that the text
    /// of another error would show.
    pub fn evaluate_parallel(
        self: &Arc<Self>,
        inputs: Vec<Box<dyn SeriesSet>>,
        pushed: Vec<(PushdownParts, Vec<Vec<PushdownRows>>)>,
        control: &QueryControl,
        helpers: Arc<dyn HelperThreads>,
    ) -> Result<QueryOutput, EvalError> {
        self.evaluate_partitions(
            engine::QueryInputs { series: inputs, pushed },
            &[],
            Vec::new(),
            control,
            helpers,
        )
    }

    /// Runs work that recurses over the plan.
    pub(crate) fn with_stack<T: Send>(
        &self,
        work: impl FnOnce() -> Result<T, EvalError> + Send,
    ) -> Result<T, EvalError> {
        crate::deep_recursion::with_stack_for(self.height as usize, work).map_err(EvalError::exec)?
    }

    /// The parts that can be evaluated on the nodes with the series (pushdown). Each can be evaluated several times
    /// over different series. The final result is the same, bit for bit. Nothing else reads their selects.
    pub fn pushdown_parts(&self) -> Vec<PushdownParts> {
        self.with_stack(|| Ok(engine::pushdown_parts(self).map(|(what, _)| what).collect()))
            .unwrap_or_default()
    }

    /// Evaluates the parts of a select over some of its series. `None` when they cannot be pushed down for these series.
    ///
    /// # Errors
    /// See `EvalError`.
    pub fn evaluate_parts(
        &self,
        what: &PushdownParts,
        set: Box<dyn SeriesSet>,
        control: &QueryControl,
    ) -> Result<Option<Vec<PushdownRows>>, EvalError> {
        self.with_stack(|| engine::evaluate_parts(self, what, set, control))
    }
}
