//! Evaluates a query plan.
//!
//! A row has the values of one series at all steps. Rows are passed one at a time from selectors through functions
//! to the operators above, so the result of a `rate` inside a `sum` is never in memory as a whole. Operators that
//! need all rows at once collect them, which counts against the memory limit. The result does not depend on the
//! order of the inputs, because every select is sorted by labels first, nor on the number of threads, see
//! `parallel`.

mod annotations;
mod cancellation;
mod column;
mod interpolate;
mod parallel;
mod pushdown;
mod result;
mod rows;
mod scalar;
mod select;
mod sorted_input;
mod timeline;
mod window;

use std::cell::Cell as StdCell;
use std::sync::Arc;

use crate::api::{
    EvalError, HelperThreads, MemoryCharge, QueryControl, QueryMemory, QueryOutput, QueryStats, QueryValue,
    SeriesSet,
};
use crate::plan::{PlanNode, PlanNodeKind, QueryPlan};
use crate::syntax::ast::ValueType;
use parallel::{SeriesRange, SharedEvaluation};
use sorted_input::SortedSeriesSet;

pub(crate) use annotations::{Annotations, ForcedMonotonicity, HistogramOperation};
pub use annotations::{summarizes_steps, without_positions as bare_notes};
pub(crate) use cancellation::sorted;
pub(crate) use column::{CellRef, CellValue, Column, Row};
pub(crate) use interpolate::{interpolate, interpolate_hist};
pub(crate) use pushdown::{PrecomputedRows, evaluate_part, pushdown_parts, to_precomputed};
pub(crate) use rows::{METADATA_LABELS, drop_metadata};
pub(crate) use scalar::{go_max, go_min};
pub(crate) use timeline::Timeline;
pub(crate) use window::{RangeSeries, SeriesSamples, Window, WindowBounds, WindowCursor};

pub(crate) type Res<T> = Result<T, EvalError>;
/// Receives rows.
pub(crate) type RowSink<'s> = &'s mut dyn FnMut(Row) -> Res<()>;

/// Shared state of an evaluation.
pub(crate) struct Ctx<'a> {
    pub plan: &'a QueryPlan,
    pub inputs: Arc<SelectInputs>,
    pub control: &'a QueryControl,
    pub budget: Arc<QueryMemory>,
    pub notes: Annotations,
    pub samples_read: StdCell<u64>,
    pub samples_queryable: StdCell<u64>,
    /// Work units since the last check whether the query must stop.
    pub worked: StdCell<usize>,
    /// If set, only these series of one select are read.
    pub part: Option<SeriesRange>,
    /// State that is shared with other threads.
    pub shared: Option<Arc<SharedEvaluation>>,
    /// Rows of parts that were evaluated by pushdown.
    pub given: Vec<PrecomputedRows>,
}

/// Collected rows with their memory reservation.
pub(crate) struct CollectedRows {
    pub rows: Vec<Row>,
    _charge: MemoryCharge,
}

/// Sorted series of all selects.
pub(crate) type SelectInputs = Vec<SortedSeriesSet>;

/// Series of all selects, as the caller provides them.
pub(crate) type SeriesSets = Vec<Box<dyn SeriesSet>>;

/// Evaluates a plan on the current thread.
pub(crate) fn run(plan: &QueryPlan, inputs: SeriesSets, control: &QueryControl) -> Res<QueryOutput> {
    crate::deep_recursion::with_stack_for(plan.height as usize, || {
        let inputs = sorted_inputs(plan, inputs, control)?;
        Ctx::new(plan, inputs, control, QueryMemory::new(&plan.params.limits, control)).output()
    })
    .map_err(EvalError::exec)?
}

/// Evaluates a plan on the current thread and with helper threads.
pub(crate) fn run_helped(
    plan: &Arc<QueryPlan>,
    inputs: SeriesSets,
    given: Vec<PrecomputedRows>,
    control: &QueryControl,
    helpers: Arc<dyn HelperThreads>,
) -> Res<QueryOutput> {
    crate::deep_recursion::with_stack_for(plan.height as usize, || {
        let inputs = sorted_inputs(plan, inputs, control)?;
        let budget = QueryMemory::new(&plan.params.limits, control);
        let mut ctx = Ctx::new(plan, inputs.clone(), control, budget.clone());
        ctx.given = given;
        let control = control.clone();
        ctx.shared =
            Some(Arc::new(SharedEvaluation { plan: plan.clone(), inputs, control, budget, helpers }));
        ctx.output()
    })
    .map_err(EvalError::exec)?
}

fn sorted_inputs(plan: &QueryPlan, inputs: SeriesSets, control: &QueryControl) -> Res<Arc<SelectInputs>> {
    if inputs.len() != plan.selects.len() {
        let (want, got) = (plan.selects.len(), inputs.len());
        return Err(EvalError::exec(format!("plan has {want} selects, got series for {got}")));
    }
    let series: u64 = inputs.iter().map(|i| i.len() as u64).sum();
    if series > plan.params.limits.series_max {
        return Err(EvalError::TooManySeries(plan.params.limits.series_max));
    }
    let sorted = inputs.into_iter().map(|set| {
        control.check()?;
        SortedSeriesSet::new(set, control)
    });
    Ok(Arc::new(sorted.collect::<Res<SelectInputs>>()?))
}

impl<'a> Ctx<'a> {
    /// Creates the context of an evaluation without helper threads.
    pub fn new(
        plan: &'a QueryPlan,
        inputs: Arc<SelectInputs>,
        control: &'a QueryControl,
        budget: Arc<QueryMemory>,
    ) -> Self {
        Self {
            plan,
            inputs,
            control,
            budget,
            notes: Annotations::default(),
            samples_read: StdCell::new(0),
            samples_queryable: StdCell::new(0),
            worked: StdCell::new(0),
            part: None,
            shared: None,
            given: Vec::new(),
        }
    }

    fn output(self) -> Res<QueryOutput> {
        let value = self.top_level()?;
        let stats = QueryStats {
            samples_read: self.samples_read.get(),
            samples_queryable: self.samples_queryable.get(),
            samples_peak: self.budget.peak(),
            series: self.inputs.iter().map(|i| i.len() as u64).sum(),
        };
        let (warnings, infos) = self.notes.finish();
        Ok(QueryOutput { value, warnings, infos, stats })
    }
}

impl Ctx<'_> {
    fn top_level(&self) -> Res<QueryValue> {
        let tl = self.timeline();
        let root = &self.plan.root;
        match root.ty {
            ValueType::String => Ok(QueryValue::String(tl.start, self.text(root).to_owned())),
            ValueType::Scalar => self.scalar_result(root, &tl),
            ValueType::Vector => self.vector_result(root, &tl),
            ValueType::Matrix => self.matrix_result(root, &tl),
        }
    }

    /// The evaluation times of the query.
    fn timeline(&self) -> Timeline {
        let p = &self.plan.params;
        Timeline::new(p.start_ms, p.end_ms, p.step_ms)
    }

    /// The content of a string literal.
    pub fn text<'n>(&self, node: &'n PlanNode) -> &'n str {
        match &node.unwrap_parens().kind {
            PlanNodeKind::Text(s) => s,
            _ => "",
        }
    }

    /// Evaluates a vector expression and collects all rows.
    pub fn collect(&self, node: &PlanNode, tl: &Timeline) -> Res<CollectedRows> {
        let mut rows = Vec::new();
        let mut charge = self.budget.reserve(0)?;
        self.rows(node, tl, &mut |row| {
            self.count_row_work(&row)?;
            charge.add(row.col.sample_count())?;
            charge.add_bytes(row.labels.heap_bytes() as u64)?;
            rows.push(row);
            Ok(())
        })?;
        Ok(CollectedRows { rows, _charge: charge })
    }

    /// Whether metric names are removed only at the end.
    pub fn delayed(&self) -> bool {
        self.plan.params.options.delayed_name_removal
    }

    /// Whether this is a range query.
    pub fn is_range(&self) -> bool {
        !self.plan.params.is_instant()
    }
}
