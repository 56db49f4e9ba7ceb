//! Nodes of the logical plan.

use std::sync::Arc;

use koios_model::{METRIC_NAME, MatchType, Matcher};

use crate::functions::maps_windows;
use crate::syntax::ast::{AggOp, BinaryOp, MatchCardinality, RangeEdges, Span, ValueType, VectorMatching};
use crate::syntax::functions::Function;

/// A node with its position in the query.
#[derive(Debug)]
pub(crate) struct PlanNode {
    pub kind: PlanNodeKind,
    pub span: Span,
    pub ty: ValueType,
    /// Whether the value is the same at every step.
    pub invariant: bool,
}

#[derive(Debug)]
pub(crate) enum PlanNodeKind {
    Number(f64),
    Text(String),
    Select(SelectNode),
    Matrix(MatrixArg),
    Paren(Box<PlanNode>),
    Unary(bool, Box<PlanNode>),
    Binary(Box<BinaryNode>),
    Call(Box<CallNode>),
    Aggregate(Box<AggregateNode>),
}

/// An instant selector, or the selector of a range.
#[derive(Clone, Debug, Default)]
pub(crate) struct SelectNode {
    /// Position of its select in `QueryPlan::selects`.
    pub input: usize,
    pub matchers: Arc<[Matcher]>,
    pub offset: i64,
    pub at: Option<i64>,
    pub edges: RangeEdges,
    /// Whether only count and sum of histograms are needed. Counter resets are then detected while reading.
    pub stats_only: bool,
    /// Position in the query.
    pub span: Span,
    /// Sample times that the select covers.
    pub bounds: (i64, i64),
    /// The labels that are needed; `None` means all.
    pub labels: Option<Arc<[String]>>,
    /// Whether its rows still differ after an operator that removes the metric name.
    pub stays_unique: bool,
}

/// An argument that is a range vector.
#[derive(Debug)]
pub(crate) enum MatrixArg {
    Select { select: SelectNode, range: i64 },
    Subquery(Box<SubqueryNode>),
}

#[derive(Debug)]
pub(crate) struct SubqueryNode {
    pub expr: PlanNode,
    pub range: i64,
    pub step: i64,
    pub offset: i64,
    pub at: Option<i64>,
}

#[derive(Debug)]
pub(crate) struct BinaryNode {
    pub op: BinaryOp,
    pub lhs: PlanNode,
    pub rhs: PlanNode,
    pub matching: Option<VectorMatching>,
    pub return_bool: bool,
    /// Whether the result is only aggregated by other labels than the metadata labels, and the rows of the "many" side
    /// differ in other labels than those. That side may then have only the labels that matching and grouping need.
    pub is_only_grouped: bool,
}

#[derive(Debug)]
pub(crate) struct CallNode {
    pub func: &'static Function,
    pub args: Vec<PlanNode>,
    /// Whether the result is only aggregated by other labels than the metadata labels, directly or after arithmetic with
    /// another vector. Then it does not matter whether it still has the metric name.
    pub name_unseen: bool,
}

#[derive(Debug)]
pub(crate) struct AggregateNode {
    pub op: AggOp,
    pub expr: PlanNode,
    pub param: Option<PlanNode>,
    pub grouping: Vec<String>,
    pub without: bool,
}

impl PlanNode {
    /// Removes surrounding parentheses.
    pub fn unwrap_parens(&self) -> &PlanNode {
        match &self.kind {
            PlanNodeKind::Paren(inner) => inner.unwrap_parens(),
            _ => self,
        }
    }

    /// Like `unwrap_parens`, to change the node.
    pub(super) fn kind_mut(&mut self) -> &mut PlanNodeKind {
        match self.kind {
            PlanNodeKind::Paren(ref mut inner) => inner.kind_mut(),
            ref mut kind => kind,
        }
    }

    /// The first node for which `f` is true, outer nodes first.
    pub fn find<'n>(&'n self, f: &dyn Fn(&PlanNode) -> bool) -> Option<&'n PlanNode> {
        if f(self) { Some(self) } else { self.children().find_map(|child| child.find(f)) }
    }

    /// The nodes directly below. The argument of an aggregation comes before its parameter.
    pub fn children(&self) -> impl Iterator<Item = &PlanNode> {
        let (first, rest): (Option<&PlanNode>, &[PlanNode]) = match &self.kind {
            PlanNodeKind::Matrix(MatrixArg::Subquery(s)) => (Some(&s.expr), &[]),
            PlanNodeKind::Paren(e) | PlanNodeKind::Unary(_, e) => (Some(e), &[]),
            PlanNodeKind::Binary(b) => (Some(&b.lhs), std::slice::from_ref(&b.rhs)),
            PlanNodeKind::Call(c) => (None, &c.args),
            PlanNodeKind::Aggregate(a) => (Some(&a.expr), a.param.as_slice()),
            _ => (None, &[]),
        };
        first.into_iter().chain(rest)
    }

    /// Calls `visit` with each selector at or below this node.
    pub fn each_select(&self, visit: &mut dyn FnMut(&SelectNode)) {
        match self.as_select() {
            Some(select) => visit(select),
            None => self.children().for_each(|child| child.each_select(visit)),
        }
    }

    /// The selector, if the node is an instant or a range selector.
    pub fn as_select(&self) -> Option<&SelectNode> {
        match &self.unwrap_parens().kind {
            PlanNodeKind::Select(select) | PlanNodeKind::Matrix(MatrixArg::Select { select, .. }) => {
                Some(select)
            }
            _ => None,
        }
    }

    /// The selector to which `Row::series` refers in the rows of this node. Only for a per-series expression, a range
    /// function of one, and an operator that passes on the results of its "many" side one at a time.
    pub fn series_select(&self) -> Option<&SelectNode> {
        match &self.unwrap_parens().kind {
            PlanNodeKind::Call(c) if maps_windows(c.func.name) => {
                c.args.iter().find_map(PlanNode::mapped_select)
            }
            PlanNodeKind::Binary(b) if b.streams_many() => b.many_and_one().0.series_select(),
            _ => self.mapped_select(),
        }
    }

    /// Whether its value is an instant vector or a range vector.
    pub fn has_rows(&self) -> bool {
        matches!(self.ty, ValueType::Vector | ValueType::Matrix)
    }

    /// Whether it or any node below it has rows.
    pub fn contains_vector(&self) -> bool {
        self.find(&Self::has_rows).is_some()
    }

    /// Returns the range vector argument, if the node is one.
    pub fn as_matrix(&self) -> Option<&MatrixArg> {
        match &self.unwrap_parens().kind {
            PlanNodeKind::Matrix(m) => Some(m),
            _ => None,
        }
    }
}

impl BinaryNode {
    /// Whether it is known beforehand that no two rows of the "many" side give results with equal labels.
    pub fn streams_many(&self) -> bool {
        self.is_only_grouped && self.matching.as_ref().is_some_and(|m| m.include.is_empty())
    }

    /// The operand in which the other one only looks up its partners, so that its order does not reach the result.
    pub fn looked_up(&self) -> Option<&PlanNode> {
        let fills = self.matching.as_ref().is_some_and(|m| m.fill_left.is_some() || m.fill_right.is_some());
        (self.lhs.has_rows() && self.rhs.has_rows() && self.op != BinaryOp::Or && !fills)
            .then(|| self.many_and_one().1)
    }

    /// The operand that may have several elements in a match group, and the other one.
    pub fn many_and_one(&self) -> (&PlanNode, &PlanNode) {
        let is_swapped = self.matching.as_ref().is_some_and(|m| m.card == MatchCardinality::OneToMany);
        if is_swapped { (&self.rhs, &self.lhs) } else { (&self.lhs, &self.rhs) }
    }
}

impl SubqueryNode {
    /// End of the window of an evaluation at `t`.
    pub fn reference(&self, t: i64) -> i64 {
        self.at.unwrap_or(t).saturating_sub(self.offset)
    }
}

impl SelectNode {
    /// The time that an evaluation at `t` reads.
    pub fn reference(&self, t: i64) -> i64 {
        self.at.unwrap_or(t).saturating_sub(self.offset)
    }
}

/// Whether all series that satisfy the matchers have the same metric name.
pub(crate) fn has_one_name(matchers: &[Matcher]) -> bool {
    matchers.iter().any(|m| m.name == METRIC_NAME && m.kind == MatchType::Equal)
}
