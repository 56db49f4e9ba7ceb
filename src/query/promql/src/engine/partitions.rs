//! Evaluates a query over partitions: sets of series that differ from each other in some labels, as those of sites do.
//!
//! This is the pushdown one level up. A part may then also have joins, subqueries and aggregations, as long as these keep
//! the partitions apart. Within a partition, smaller parts may have been pushed down to its nodes.

use std::sync::Arc;

use koios_model::Labels;

use super::pushdown::{Consumer, is_divisible, merge_parts};
use super::{Ctx, PrecomputedRows, Res, Timeline};
use crate::api::{
    EvalError, HelperThreads, PushdownPart, PushdownRows, QueryControl, QueryMemory, QueryOutput, SeriesSet,
};
use crate::plan::{MatrixArg, PlanNode, PlanNodeKind, QueryPlan};
use crate::syntax::ast::ValueType;

/// How a plan is evaluated over partitions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Partitioning {
    /// No two partitions have series that agree in all of these labels.
    pub names: Vec<String>,
    /// For each part, its depth in the plan and how its rows are used. Equal in all programs that mean the same parts.
    pub parts: Vec<u32>,
    /// For each select, whether a part reads it.
    pub is_inside: Vec<bool>,
    /// For each select, whether the rest of the plan needs its series of all partitions.
    pub is_outside: Vec<bool>,
}

/// What an evaluation reads.
#[derive(Default)]
pub struct QueryInputs {
    /// The series of each select. Empty for those that only evaluated parts read.
    pub series: Vec<Box<dyn SeriesSet>>,
    /// The parts that nodes have evaluated.
    pub pushed: Vec<(PushdownPart, Vec<PushdownRows>)>,
}

/// A part with its times.
#[derive(Clone, Copy)]
struct Part<'p> {
    node: &'p PlanNode,
    consumer: Consumer<'p>,
    tl: Timeline,
    depth: u32,
}

impl<'p> Ctx<'p> {
    /// The parts, and the nodes outside them that read series.
    fn partition_parts(&self, names: &[String]) -> (Vec<Part<'p>>, Vec<&'p PlanNode>) {
        let (mut parts, mut outside) = (Vec::new(), Vec::new());
        let mut open =
            vec![Part { node: &self.plan.root, consumer: Consumer::Rows, tl: self.timeline(), depth: 0 }];
        while let Some(mut part) = open.pop() {
            let node = part.node;
            if node.invariant && node.ty != ValueType::Matrix {
                part.tl = part.tl.first();
            }
            let below = |node, consumer| Part { node, consumer, depth: part.depth + 1, ..part };
            match &node.kind {
                _ if part.tl.n == 0 => {}
                _ if node.is_separable(names) => parts.push(part),
                PlanNodeKind::Matrix(MatrixArg::Subquery(s)) => {
                    open.push(Part { tl: s.timeline(&part.tl), ..below(&s.expr, Consumer::Rows) });
                }
                PlanNodeKind::Matrix(_) => outside.push(node),
                PlanNodeKind::Call(c) if c.func.name == "info" => outside.push(node),
                PlanNodeKind::Aggregate(a)
                    if is_divisible(a)
                        && (a.expr.invariant == node.invariant || part.tl.n == 1)
                        && a.expr.is_separable(names) =>
                {
                    open.push(below(&a.expr, Consumer::Partial(a)));
                }
                PlanNodeKind::Aggregate(a) if self.has_unordered_join(node, a) => {
                    open.extend(a.expr.unwrap_parens().children().map(|e| below(e, Consumer::Lookup)));
                }
                PlanNodeKind::Binary(b) => {
                    open.extend(node.children().map(|e| below(e, Consumer::of_operand(b, e))))
                }
                _ => open.extend(node.children().map(|e| below(e, Consumer::Rows))),
            }
        }
        (parts, outside)
    }

    /// The rows of a part for the series of this partition. `None` if they cannot be combined with those of others.
    fn partition_rows(&self, part: &Part<'_>) -> Res<Option<PushdownRows>> {
        let given = part.node.leading_nodes().find_map(|node| self.precomputed(node));
        let Some(select) = part.node.leading_nodes().find_map(PlanNode::as_select) else { return Ok(None) };
        let input = &self.inputs[select.input];
        let mut reader = input.set.reader(None);
        self.part_rows(part.node, part.consumer, &part.tl, &mut |row| -> Res<Labels> {
            let number =
                row.series.ok_or_else(|| EvalError::unreadable("a row has lost its series"))? as usize;
            given
                .map_or_else(|| reader.labels(input.position(number)), |given| Ok(given.keys[number].clone()))
        })
    }
}

fn mark_selects(node: &PlanNode, is_read: &mut [bool]) {
    match node.as_select() {
        Some(select) => is_read[select.input] = true,
        None => node.children().for_each(|child| mark_selects(child, is_read)),
    }
}

impl QueryPlan {
    /// Whether each series of the result comes only from series with its own value of a label.
    pub fn keeps_apart(&self, name: &str) -> bool {
        self.with_stack(|| Ok(self.root.is_local(&[name.to_owned()]))).unwrap_or(false)
    }

    /// The largest parts that can be evaluated apart for series that differ in the labels `names`.
    pub fn partitioning(&self, names: Vec<String>) -> Partitioning {
        let found = self.with_stack(|| {
            let control = QueryControl::new();
            let ctx =
                Ctx::new(self, Arc::default(), &control, QueryMemory::new(&self.params.limits, &control));
            let (parts, outside) = ctx.partition_parts(&names);
            let [mut is_inside, mut is_outside] = [(); 2].map(|()| vec![false; self.selects.len()]);
            parts.iter().for_each(|part| mark_selects(part.node, &mut is_inside));
            outside.iter().for_each(|node| mark_selects(node, &mut is_outside));
            let number = |part: &Part<'_>| match part.consumer {
                Consumer::Partial(_) => 3 * part.depth,
                Consumer::Lookup => 3 * part.depth + 1,
                Consumer::Rows | Consumer::Function => 3 * part.depth + 2,
            };
            Ok(Partitioning { parts: parts.iter().map(number).collect(), names, is_inside, is_outside })
        });
        found.unwrap_or_default()
    }

    /// The rows of each part for the series of one partition. `None` if they cannot be combined with those of others.
    ///
    /// # Errors
    /// See `EvalError`. Only an evaluation over all series tells whether the query fails, and with which text.
    pub fn evaluate_partition(
        self: &Arc<Self>,
        inputs: QueryInputs,
        names: &[String],
        control: &QueryControl,
        helpers: Arc<dyn HelperThreads>,
    ) -> Result<Option<Vec<PushdownRows>>, EvalError> {
        self.with_stack(|| {
            let mut ctx = self.context(inputs, control, helpers)?;
            for given in &mut ctx.given {
                given.rows.iter_mut().zip(0..).for_each(|((row, _), number)| row.series = Some(number));
            }
            let (parts, _) = ctx.partition_parts(names);
            let (shared, mut all) = (ctx.shared.take(), Vec::new());
            for part in parts {
                let is_reduced = part.node.series_select().is_some_and(|select| select.labels.is_some());
                ctx.reads_all_labels = is_reduced && matches!(part.consumer, Consumer::Rows);
                ctx.shared = shared.clone().filter(|_| !ctx.reads_all_labels);
                ctx.partition_part = Some(part.node);
                all.push(ctx.partition_rows(&part)?);
            }
            Ok(all.into_iter().collect())
        })
    }

    /// Like `evaluate_parallel`, with the result of `evaluate_partition` for each partition. Without any, all is
    /// computed from `inputs`.
    ///
    /// # Errors
    /// As `evaluate_parallel`.
    pub fn evaluate_partitions(
        self: &Arc<Self>,
        inputs: QueryInputs,
        names: &[String],
        partitions: Vec<Vec<PushdownRows>>,
        control: &QueryControl,
        helpers: Arc<dyn HelperThreads>,
    ) -> Result<QueryOutput, EvalError> {
        self.with_stack(|| {
            let mut ctx = self.context(inputs, control, helpers)?;
            let parts = if partitions.is_empty() { Vec::new() } else { ctx.partition_parts(names).0 };
            if partitions.iter().any(|rows| rows.len() != parts.len()) {
                return Err(EvalError::unreadable("a site has sent the rows of other parts"));
            }
            let mut partitions = Vec::from_iter(partitions.into_iter().map(Vec::into_iter));
            for part in parts {
                let rows = partitions.iter_mut().filter_map(Iterator::next).collect();
                ctx.given.push(merge_parts(part.node, part.consumer, part.tl.n, rows)?);
            }
            let is_reduced = ctx.given.iter().any(|rows| rows.is_reduced);
            match ctx.output() {
                Err(EvalError::Execution(text)) if is_reduced => Err(EvalError::Source(text)),
                output => output,
            }
        })
    }

    fn context<'a>(
        self: &'a Arc<Self>,
        inputs: QueryInputs,
        control: &'a QueryControl,
        helpers: Arc<dyn HelperThreads>,
    ) -> Res<Ctx<'a>> {
        let given =
            inputs.pushed.into_iter().map(|(what, rows)| super::pushdown::to_precomputed(self, &what, rows));
        let given: Vec<PrecomputedRows> = given.collect::<Res<_>>()?;
        Ok(Ctx { given, ..Ctx::for_sets(self, inputs.series, control)? }.with_helpers(self.clone(), helpers))
    }
}
