//! Evaluates a query plan.
//!
//! A row has the values of one series over the steps. Rows are passed one at a time from selectors through functions
//! to the operators above, so the result of a `rate` inside a `sum` is never in memory as a whole. Operators that
//! need all rows at once collect them, which counts against the memory limit. The result does not depend on the
//! order of the inputs, see `sorted_input`, nor on the number of threads, see `parallel`.

mod annotations;
mod cancellation;
mod column;
mod interpolate;
mod label_index;
mod parallel;
mod partitions;
mod pushdown;
mod result;
mod rows;
mod scalar;
mod select;
mod sorted_input;
mod step_ranges;
mod step_windows;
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
pub use annotations::{bare_notes, summarizes_steps};
pub(crate) use cancellation::sorted;
pub(crate) use column::{CellRef, CellValue, Column, Row};
pub(crate) use interpolate::{interpolate, interpolate_hist};
pub(crate) use label_index::LabelIndex;
pub use partitions::{Partitioning, QueryInputs};
pub(crate) use pushdown::{PrecomputedRows, evaluate_parts, pushdown_parts};
pub(crate) use rows::{METADATA_LABELS, drop_metadata, same_labelset};
pub(crate) use scalar::{go_max, go_min};
pub(crate) use sorted_input::SeriesOrder;
pub(crate) use step_ranges::{Widening, hull, intersection};
pub(crate) use step_windows::{WindowBounds, WindowPiece};
pub(crate) use timeline::Timeline;
pub(crate) use window::{RangeSeries, SeriesSamples, Window};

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
    /// See `QueryOutput`. Other threads do not aggregate.
    pub has_unordered_ties: StdCell<bool>,
    /// Work units since the last check whether the query must stop.
    pub worked: StdCell<usize>,
    /// If set, only these series of one select are read.
    pub part: Option<SeriesRange>,
    /// Whether selectors ignore `SelectNode::labels`, because their rows are sent with all labels.
    pub reads_all_labels: bool,
    /// State that is shared with other threads.
    pub shared: Option<Arc<SharedEvaluation>>,
    /// Rows of parts that were evaluated by pushdown.
    pub given: Vec<PrecomputedRows>,
    /// The part that is evaluated, if the inputs are only the series of one node or site.
    pub partition_part: Option<&'a PlanNode>,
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

impl<'a> Ctx<'a> {
    /// Sorts the series of all selects, and creates the context that evaluates them.
    pub fn for_sets(plan: &'a QueryPlan, inputs: SeriesSets, control: &'a QueryControl) -> Res<Self> {
        if inputs.len() != plan.selects.len() {
            let (want, got) = (plan.selects.len(), inputs.len());
            return Err(EvalError::exec(format!("plan has {want} selects, got series for {got}")));
        }
        let limits = &plan.params.limits;
        if inputs.iter().map(|set| set.len() as u64).sum::<u64>() > limits.series_max {
            return Err(EvalError::TooManySeries(limits.series_max));
        }
        let sorted = inputs.into_iter().map(|set| {
            control.check()?;
            SortedSeriesSet::new(set, control)
        });
        Ok(Self::new(plan, Arc::new(sorted.collect::<Res<_>>()?), control, QueryMemory::new(limits, control)))
    }

    /// Lets other threads compute rows. `plan` must be the plan of this context.
    pub fn with_helpers(self, plan: Arc<QueryPlan>, helpers: Arc<dyn HelperThreads>) -> Self {
        let (inputs, control, budget) = (self.inputs.clone(), self.control.clone(), self.budget.clone());
        Self { shared: Some(Arc::new(SharedEvaluation { plan, inputs, control, budget, helpers })), ..self }
    }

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
            has_unordered_ties: StdCell::new(false),
            worked: StdCell::new(0),
            part: None,
            reads_all_labels: false,
            shared: None,
            given: Vec::new(),
            partition_part: None,
        }
    }

    /// Evaluates the whole plan.
    pub fn output(self) -> Res<QueryOutput> {
        let value = self.top_level()?;
        let stats = QueryStats {
            samples_read: self.samples_read.get(),
            samples_queryable: self.samples_queryable.get(),
            samples_peak: self.budget.peak(),
            series: self.inputs.iter().map(|i| i.len() as u64).sum(),
        };
        let (warnings, infos) = self.notes.finish();
        Ok(QueryOutput { value, warnings, infos, stats, has_unordered_ties: self.has_unordered_ties.get() })
    }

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
        let mut charge = self.budget.charge();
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
