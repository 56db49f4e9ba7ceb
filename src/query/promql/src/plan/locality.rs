//! Which parts of a plan never combine series that differ in some labels.
//!
//! Such a part can be evaluated apart for each value of these labels, for example at each site. The answers are cautious.

use super::per_series::LEVELS_MAX;
use super::{MatrixArg, PlanNode, PlanNodeKind};
use crate::binary::is_matched;
use crate::functions::{maps_elements, maps_windows};
use crate::syntax::ast::{AggOp, BinaryOp};

impl PlanNode {
    /// Whether each row comes from series with the same values of the labels `names`, and has these labels too.
    pub(crate) fn is_local(&self, names: &[String]) -> bool {
        self.is_local_within(names, LEVELS_MAX)
    }

    fn is_local_within(&self, names: &[String], levels: usize) -> bool {
        let keeps_apart = match &self.kind {
            PlanNodeKind::Select(_) | PlanNodeKind::Matrix(MatrixArg::Select { .. }) => return true,
            _ if levels == 0 || !self.has_rows() => false,
            PlanNodeKind::Binary(b) if b.lhs.has_rows() && b.rhs.has_rows() => {
                b.matching.as_ref().is_none_or(|m| names.iter().all(|name| is_matched(name, m)))
            }
            PlanNodeKind::Aggregate(a) => {
                a.op != AggOp::CountValues && names.iter().all(|name| a.groups_by(name))
            }
            PlanNodeKind::Call(c) => match c.func.name {
                "label_replace" | "label_join" => {
                    matches!(&c.args[1].unwrap_parens().kind, PlanNodeKind::Text(target) if !names.contains(target))
                }
                "histogram_quantile" | "histogram_fraction" => !names.iter().any(|name| name == "le"),
                name => maps_elements(name) || maps_windows(name),
            },
            _ => true,
        };
        let fits = |child: &PlanNode| {
            if child.has_rows() { child.is_local_within(names, levels - 1) } else { !child.contains_vector() }
        };
        keeps_apart && self.children().any(Self::has_rows) && self.children().all(fits)
    }

    /// For a local node: this one and those below it whose order its rows keep. If the last one is a selector, then
    /// `Row::series` is the first series of that selector behind each row.
    pub(crate) fn leading_nodes(&self) -> impl Iterator<Item = &PlanNode> {
        std::iter::successors(Some(self), |node| match &node.kind {
            PlanNodeKind::Binary(b) if b.lhs.has_rows() && b.rhs.has_rows() => {
                let adds_rows =
                    b.op == BinaryOp::Or || b.matching.as_ref().is_some_and(|m| m.fill_left.is_some());
                (!adds_rows).then(|| b.many_and_one().0)
            }
            PlanNodeKind::Aggregate(a) if a.op.has_param() => None,
            _ => node.children().find(|child| child.has_rows()),
        })
    }

    /// Whether it is local, and its rows and annotations for different values of `names` can be put together again.
    pub(crate) fn is_separable(&self, names: &[String]) -> bool {
        // These make rows from several ones, and count their steps in an annotation.
        let reads_buckets = |node: &PlanNode| matches!(&node.kind, PlanNodeKind::Call(c) if matches!(c.func.name, "histogram_quantile" | "histogram_fraction"));
        self.is_local(names)
            && self.leading_nodes().any(|node| node.as_select().is_some())
            && self.find(&reads_buckets).is_none()
    }
}
