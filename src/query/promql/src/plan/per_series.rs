//! Per-series expressions, such as `rate(a[5m]) * 8 > 10`: each of their rows comes from one series of one selector.
//!
//! They look at no labels but the metadata labels, and keep the order and the `Row::series` of their rows. So the operator above
//! decides which labels are read and whether series are sorted, and the series can be divided among threads and nodes.

use super::{MatrixArg, PlanNode, PlanNodeKind, SelectNode};
use crate::binary::changes_schema;
use crate::engine::METADATA_LABELS;
use crate::functions::{maps_elements, maps_windows};

/// Deeper expressions are not looked at, so that planning stays linear.
pub(super) const LEVELS_MAX: usize = 32;

impl PlanNode {
    /// The argument of an operator that makes at most one row of each of its rows.
    fn mapped_argument(&self) -> Option<&PlanNode> {
        let maps_rows = match &self.kind {
            PlanNodeKind::Binary(b) => b.lhs.has_rows() != b.rhs.has_rows(),
            PlanNodeKind::Call(c) => maps_elements(c.func.name) || maps_windows(c.func.name),
            PlanNodeKind::Aggregate(_) => false,
            _ => true,
        };
        self.children().find(|child| maps_rows && child.has_rows())
    }

    /// This node, its `mapped_argument`, and so on.
    fn mapping_nodes(&self) -> impl Iterator<Item = &PlanNode> {
        std::iter::successors(Some(self), |node| node.mapped_argument()).take(LEVELS_MAX)
    }

    /// The selector, if this is a per-series expression. It is none if rows can become equal without their names, because
    /// these are merged or are an error.
    pub fn mapped_select(&self) -> Option<&SelectNode> {
        let drops_name = |node: &PlanNode| match &node.kind {
            PlanNodeKind::Binary(b) => changes_schema(b.op) || b.return_bool,
            kind => matches!(kind, PlanNodeKind::Unary(true, _) | PlanNodeKind::Call(_)),
        };
        let select = self.mapping_nodes().find(|node| node.children().next().is_none())?.as_select()?;
        (select.stays_unique || !self.mapping_nodes().any(drops_name)).then_some(select)
    }

    /// Whether a per-series expression has a comparison that removes values.
    pub fn has_filter(&self) -> bool {
        self.mapping_nodes().any(
            |node| matches!(&node.kind, PlanNodeKind::Binary(b) if b.op.is_comparison() && !b.return_bool),
        )
    }

    /// The select of a per-series expression whose scalars contain no vector. Such an expression must be `is_separable`: a
    /// site cannot evaluate a smaller part than its nodes, because it has only their rows.
    pub fn only_input(&self) -> Option<usize> {
        let input = self.mapped_select()?.input;
        let mut scalars = self.mapping_nodes().flat_map(Self::children).filter(|child| !child.has_rows());
        (!scalars.any(Self::contains_vector)).then_some(input)
    }

    /// Has a per-series expression read only these labels and the metadata labels.
    pub(super) fn limit_labels(&mut self, names: &[String]) {
        if self.mapped_select().is_some()
            && let Some(select) = self.first_select_mut()
        {
            select.labels = Some(names.iter().cloned().chain(METADATA_LABELS.map(str::to_owned)).collect());
        }
    }

    fn first_select_mut(&mut self) -> Option<&mut SelectNode> {
        let below = match self.kind_mut() {
            PlanNodeKind::Select(select) | PlanNodeKind::Matrix(MatrixArg::Select { select, .. }) => {
                return Some(select);
            }
            PlanNodeKind::Matrix(MatrixArg::Subquery(s)) => &mut s.expr,
            PlanNodeKind::Unary(_, e) => e,
            PlanNodeKind::Binary(b) => [&mut b.lhs, &mut b.rhs].into_iter().find(|side| side.has_rows())?,
            PlanNodeKind::Call(c) => c.args.iter_mut().find(|arg| arg.has_rows())?,
            _ => return None,
        };
        below.first_select_mut()
    }
}
