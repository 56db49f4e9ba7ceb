//! Whether a range query gives the same bits when it is evaluated in parts: by time, or by groups of series.
//!
//! A step can depend on the range of its query in three ways: by `@`; by the order of rows, because groups are in the
//! order in which they first appear in the whole range; and by the check for equal label sets, which range functions
//! make over all steps. The answers here are cautious. `start()`, `end()` and `range()` are left to the caller, because
//! the plan has only their values.

use koios_model::METRIC_NAME;

use super::{AggregateNode, BinaryNode, CallNode, MatrixArg, PlanNode, PlanNodeKind, QueryPlan, SelectNode};
use crate::deep_recursion::with_stack_for;
use crate::engine::METADATA_LABELS;
use crate::functions::maps_windows;
use crate::syntax::ast::{AggOp, BinaryOp, MatchCardinality, RangeEdges, ValueType};

/// The samples on which one step of a query depends.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StepWindows {
    /// Inclusive ranges of sample times relative to the step, milliseconds. Sorted, each once.
    pub windows: Vec<(i64, i64)>,
    /// A subquery is also evaluated between the windows of two steps, and may fail or warn there.
    pub has_subquery: bool,
    /// The windows hold only for an evaluation without `QueryOutput::has_unordered_ties`.
    pub ranks_unordered_rows: bool,
}

/// What holds for the rows of a node in any time range.
#[derive(Clone, Copy)]
struct RowProperties {
    /// Two rows are always in the same order.
    is_ordered: bool,
    /// All have the same metric name, or none.
    has_one_name: bool,
}

const REGULAR: RowProperties = RowProperties { is_ordered: true, has_one_name: true };
const UNKNOWN: RowProperties = RowProperties { is_ordered: false, has_one_name: false };

fn properties(node: &PlanNode) -> RowProperties {
    match &node.kind {
        _ if node.ty == ValueType::Scalar => REGULAR,
        PlanNodeKind::Number(_) | PlanNodeKind::Text(_) => REGULAR,
        PlanNodeKind::Select(s) | PlanNodeKind::Matrix(MatrixArg::Select { select: s, .. }) => {
            RowProperties { is_ordered: true, has_one_name: super::has_one_name(&s.matchers) }
        }
        PlanNodeKind::Matrix(MatrixArg::Subquery(s)) => properties(&s.expr),
        PlanNodeKind::Paren(inner) => properties(inner),
        PlanNodeKind::Unary(_, inner) => without_names(properties(inner)),
        PlanNodeKind::Call(c) => of_call(c),
        PlanNodeKind::Binary(b) => of_binary(b),
        PlanNodeKind::Aggregate(a) => {
            let may_keep_names = a.op.has_param() || a.grouping.iter().any(|l| l == METRIC_NAME);
            RowProperties { is_ordered: false, has_one_name: !may_keep_names }
        }
    }
}

/// Rows that become equal without their names are merged at the place of the first one.
fn without_names(rows: RowProperties) -> RowProperties {
    RowProperties { is_ordered: rows.is_ordered && rows.has_one_name, ..rows }
}

fn of_call(c: &CallNode) -> RowProperties {
    let name = c.func.name;
    let input = c.args.iter().find(|a| matches!(a.ty, ValueType::Vector | ValueType::Matrix));
    let rows = input.map_or(REGULAR, properties);
    match name {
        "label_replace" | "label_join" | "info" | "histogram_quantiles" => UNKNOWN,
        "histogram_quantile" | "histogram_fraction" => RowProperties { is_ordered: false, ..rows },
        _ if name.starts_with("sort") => RowProperties { is_ordered: false, ..rows },
        _ if maps_windows(name) => rows,
        _ => without_names(rows),
    }
}

fn of_binary(b: &BinaryNode) -> RowProperties {
    let is_swapped = b.lhs.ty == ValueType::Scalar
        || b.matching.as_ref().is_some_and(|m| m.card == MatchCardinality::OneToMany);
    let rows = properties(if is_swapped { &b.rhs } else { &b.lhs });
    match (b.op, &b.matching) {
        (BinaryOp::Or, _) => UNKNOWN,
        (BinaryOp::And | BinaryOp::Unless, _) => rows,
        (_, Some(m)) if m.fill_left.is_some() || m.fill_right.is_some() => UNKNOWN,
        (_, Some(m)) if m.include.iter().any(|l| l == METRIC_NAME) => UNKNOWN,
        (_, Some(m)) if !m.include.is_empty() => RowProperties { is_ordered: false, ..rows },
        (_, Some(m)) if m.card == MatchCardinality::OneToOne && (m.on || !m.labels.is_empty()) => {
            RowProperties { is_ordered: false, ..rows }
        }
        _ => without_names(rows),
    }
}

impl AggregateNode {
    /// Whether rows are added in the order of their labels, because the order in which they come depends on the range.
    /// Only for operators on which the order has next to no effect, so that results stay those of Prometheus.
    pub(crate) fn sorts_rows(&self) -> bool {
        matches!(self.op, AggOp::Min | AggOp::Max) && !properties(&self.expr).is_ordered
    }

    /// Whether ties are decided by an order that depends on the range.
    pub(crate) fn ranks_unordered_rows(&self) -> bool {
        matches!(self.op, AggOp::Topk | AggOp::Bottomk) && !properties(&self.expr).is_ordered
    }

    fn depends_on_range(&self) -> bool {
        let needs_order = match self.op {
            AggOp::Stddev | AggOp::Stdvar | AggOp::Limitk => true,
            // `topk` and `bottomk` report the ties that the order has decided.
            AggOp::Sum
            | AggOp::Avg
            | AggOp::Min
            | AggOp::Max
            | AggOp::Count
            | AggOp::Group
            | AggOp::CountValues
            | AggOp::Quantile
            | AggOp::LimitRatio
            | AggOp::Topk
            | AggOp::Bottomk => false,
        };
        // Parameters are checked by their least and greatest value.
        self.param.as_ref().is_some_and(|p| !p.invariant)
            || (needs_order && !properties(&self.expr).is_ordered)
    }
}

impl StepWindows {
    /// Adds the windows of a node that is evaluated at these times. `None` if it depends on the range.
    fn add(&mut self, node: &PlanNode, times: (i64, i64), lookback: i64) -> Option<()> {
        self.ranks_unordered_rows |=
            matches!(&node.kind, PlanNodeKind::Aggregate(a) if a.ranks_unordered_rows());
        match &node.kind {
            PlanNodeKind::Select(s) => self.add_select(s, lookback, times, lookback),
            PlanNodeKind::Matrix(_) if !properties(node).has_one_name => None,
            PlanNodeKind::Matrix(MatrixArg::Select { select, range }) => {
                self.add_select(select, *range, times, lookback)
            }
            PlanNodeKind::Matrix(MatrixArg::Subquery(s)) if s.at.is_some() => None,
            PlanNodeKind::Matrix(MatrixArg::Subquery(s)) => {
                self.has_subquery = true;
                self.add(
                    &s.expr,
                    (s.reference(times.0).saturating_sub(s.range), s.reference(times.1)),
                    lookback,
                )
            }
            PlanNodeKind::Call(c) if c.func.name == "info" => None,
            PlanNodeKind::Aggregate(a) if a.depends_on_range() => None,
            _ => node.children().try_for_each(|child| self.add(child, times, lookback)),
        }
    }

    fn add_select(&mut self, s: &SelectNode, back: i64, times: (i64, i64), lookback: i64) -> Option<()> {
        let edge = if s.edges == RangeEdges::Plain { 0 } else { lookback };
        let from = s.reference(times.0).saturating_sub(back).saturating_sub(edge).saturating_add(1);
        s.at.is_none().then(|| self.windows.push((from, s.reference(times.1).saturating_add(edge))))
    }
}

impl QueryPlan {
    /// With these options, whether a row has a name or equals another one is decided for all steps together.
    fn has_plain_names(&self) -> bool {
        !self.params.options.delayed_name_removal && !self.params.options.type_and_unit_labels
    }

    /// The samples on which each step depends. `None` if steps may also depend on the range of the query.
    pub fn step_windows(&self) -> Option<StepWindows> {
        let mut found = StepWindows::default();
        with_stack_for(self.height as usize, || found.add(&self.root, (0, 0), self.params.lookback_ms))
            .ok()??;
        found.windows.sort_unstable();
        found.windows.dedup();
        self.has_plain_names().then_some(found)
    }

    /// For a range query that aggregates one selector: whether its groups are told by the returned labels, and not by
    /// all others. Series of different groups can be evaluated apart.
    pub fn shard_labels(&self) -> Option<(bool, Vec<String>)> {
        let PlanNodeKind::Aggregate(a) = &self.root.unwrap_parens().kind else { return None };
        let mut input = a.expr.unwrap_parens();
        if let PlanNodeKind::Call(c) = &input.kind
            && maps_windows(c.func.name)
        {
            let mut variable = c.args.iter().filter(|a| !matches!(a.kind, PlanNodeKind::Number(_)));
            input = variable.next().filter(|_| variable.next().is_none())?;
        }
        let is_selector = input.as_select().is_some();
        let is_constant = a.param.as_ref().is_none_or(|p| matches!(p.kind, PlanNodeKind::Number(_)));
        let mut labels = a.grouping.clone();
        labels.retain(|l| !METADATA_LABELS.contains(&l.as_str()));
        if a.without {
            labels.extend(METADATA_LABELS.map(str::to_owned));
        }
        let fits = is_selector && is_constant && !self.params.is_instant() && self.has_plain_names();
        (fits && !labels.is_empty()).then_some((!a.without, labels))
    }
}
