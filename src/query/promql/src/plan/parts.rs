//! Divides a plan into the parts that nodes or sites evaluate, and says what each has to send.
//!
//! `count`, `group`, `min`, `max`, `sum` and `avg` need one row per group, `topk` and `bottomk` only the rows that can be in the
//! result. An operand in which the other operand only looks up its partners is reduced to the labels that are matched. So is
//! the other one, with the grouping labels, if the results are only summed or counted and the order of the groups is not shown.

use super::{AggregateNode, CallNode, MatrixArg, PlanNode, PlanNodeKind, QueryPlan};
use crate::engine::Timeline;
use crate::syntax::ast::{AggOp, ValueType};

/// What uses the result of a node.
#[derive(Clone, Copy)]
pub(crate) enum Consumer<'p> {
    /// Something that needs its rows with all labels.
    Rows,
    /// Something that needs only `SelectNode::labels`, and no order.
    Lookup,
    /// An aggregation that can be computed from partial results.
    Partial(&'p AggregateNode),
}

/// A node of a plan with its use.
#[derive(Clone, Copy)]
pub(crate) struct Part<'p> {
    pub node: &'p PlanNode,
    pub consumer: Consumer<'p>,
    /// Whether the order of its rows can change a result.
    pub is_ordered: bool,
    /// Whether an operator between two vectors is above it. Its errors name the first rows that are wrong.
    pub is_matched: bool,
    pub tl: Timeline,
    pub depth: u32,
}

impl Part<'_> {
    /// Whether its rows are sent with all labels, although one node would read only some.
    pub(crate) fn sends_further_labels(&self) -> bool {
        matches!(self.consumer, Consumer::Rows)
            && self.node.series_select().is_some_and(|select| select.labels.is_some())
    }
}

impl AggregateNode {
    /// Whether it is `topk` or `bottomk`.
    pub(crate) fn is_ranking(&self) -> bool {
        matches!(self.op, AggOp::Topk | AggOp::Bottomk)
    }

    /// Whether it may have more than one group.
    pub(crate) fn has_groups(&self) -> bool {
        self.without || !self.grouping.is_empty()
    }

    /// Whether no value depends on the order of the rows.
    fn only_adds(&self) -> bool {
        matches!(self.op, AggOp::Sum | AggOp::Avg | AggOp::Count | AggOp::Group)
    }

    /// Whether it can be computed from partial results.
    fn is_divisible(&self) -> bool {
        let is_simple = self.only_adds() || matches!(self.op, AggOp::Min | AggOp::Max);
        is_simple || (self.is_ranking() && !self.param.as_ref().is_some_and(PlanNode::contains_vector))
    }
}

/// The arguments whose rows are enough, and a selector whose sample times the function reads.
fn split_arguments(c: &CallNode) -> (&[PlanNode], Option<&PlanNode>) {
    let reads_times = matches!(c.func.name, "info" | "timestamp" | "start_timestamp");
    let read = c.args.last().filter(|last| reads_times && last.as_select().is_some());
    (&c.args[..c.args.len() - usize::from(read.is_some())], read)
}

impl QueryPlan {
    /// The largest instant vectors that `is_part` accepts, and the selectors outside them.
    pub(crate) fn parts(&self, is_part: impl Fn(&PlanNode) -> bool) -> (Vec<Part<'_>>, Vec<&PlanNode>) {
        let (mut parts, mut outside, p) = (Vec::new(), Vec::new(), &self.params);
        // The result of a range query is sorted by labels.
        let (tl, is_ordered) = (Timeline::new(p.start_ms, p.end_ms, p.step_ms), p.is_instant());
        let mut open = vec![Part {
            node: &self.root,
            consumer: Consumer::Rows,
            is_ordered,
            is_matched: false,
            tl,
            depth: 0,
        }];
        while let Some(mut part) = open.pop() {
            let node = part.node;
            if node.invariant && node.ty != ValueType::Matrix {
                part.tl = part.tl.first();
            }
            let is_matched = part.is_matched || node.children().filter(|child| child.has_rows()).count() > 1;
            let (tl, depth) = (part.tl, part.depth + 1);
            let below =
                |node, consumer, is_ordered| Part { node, consumer, is_ordered, is_matched, tl, depth };
            let rows = |node, is_ordered| below(node, Consumer::Rows, is_ordered);
            let lookup = |node| below(node, Consumer::Lookup, false);
            match &node.kind {
                _ if part.tl.n == 0 => {}
                _ if node.ty == ValueType::Vector && is_part(node) => parts.push(part),
                PlanNodeKind::Matrix(MatrixArg::Subquery(s)) => {
                    open.push(Part { tl: s.timeline(&part.tl), ..rows(&s.expr, true) });
                }
                PlanNodeKind::Matrix(_) => outside.push(node),
                PlanNodeKind::Call(c) if matches!(c.func.name, "absent" | "scalar") => {
                    open.push(lookup(&c.args[0]))
                }
                PlanNodeKind::Call(c) => {
                    let (evaluated, read) = split_arguments(c);
                    outside.extend(read);
                    open.extend(evaluated.iter().map(|e| rows(e, true)));
                }
                PlanNodeKind::Aggregate(a) => {
                    let shows_groups = part.is_ordered && a.has_groups();
                    let (argument, is_ordered) = (a.expr.unwrap_parens(), shows_groups || !a.only_adds());
                    if a.is_divisible()
                        && (a.expr.invariant == node.invariant || part.tl.n == 1)
                        && is_part(&a.expr)
                    {
                        // Without the order, all series would have to be fetched for the text of an error.
                        open.push(below(
                            &a.expr,
                            Consumer::Partial(a),
                            shows_groups || is_matched || a.is_ranking(),
                        ));
                    } else if !is_ordered
                        && matches!(&argument.kind, PlanNodeKind::Binary(b) if b.streams_many())
                    {
                        open.extend(argument.children().map(|e| Part { is_matched: true, ..lookup(e) }));
                    } else {
                        open.extend(node.children().map(|e| rows(e, is_ordered)));
                    }
                }
                PlanNodeKind::Binary(b) => {
                    let is_looked_up = |e: &PlanNode| b.looked_up().is_some_and(|one| std::ptr::eq(one, e));
                    let operand = |e| if is_looked_up(e) { lookup(e) } else { rows(e, part.is_ordered) };
                    open.extend(node.children().map(operand));
                }
                _ => open.extend(node.children().map(|e| rows(e, part.is_ordered))),
            }
        }
        (parts, outside)
    }
}
