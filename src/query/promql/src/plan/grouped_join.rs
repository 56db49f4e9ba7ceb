//! Finds the operators with `group_left` or `group_right` whose results are only aggregated.
//!
//! In `sum by (namespace) (a * on (pod) group_left () b)`, all labels of `a` would serve only to find results with equal
//! labels. The series of one metric cannot give such results, so `namespace` and `pod` are enough.

use crate::api::EngineOptions;
use crate::binary::changes_schema;
use crate::engine::METADATA_LABELS;
use crate::functions::maps_windows;
use crate::syntax::ast::MatchCardinality;

use super::{AggregateNode, MatrixArg, PlanNode, PlanNodeKind, SelectNode, has_one_name};

/// Sets `BinaryNode::is_only_grouped` in the argument of an aggregation where it holds, and limits the labels that are
/// read. The result of the aggregation must have no labels of its elements except the grouping labels.
pub(super) fn mark(a: &mut AggregateNode, options: &EngineOptions) {
    let has_metadata = |names: &[String]| names.iter().any(|name| METADATA_LABELS.contains(&name.as_str()));
    if a.without || has_metadata(&a.grouping) || options.type_and_unit_labels {
        return;
    }
    let needs_all_labels = matches!(a.expr.unwrap_parens().kind, PlanNodeKind::Binary(_)) && a.sorts_rows();
    let PlanNodeKind::Binary(b) = a.expr.kind_mut() else { return };
    let Some(m) = b.matching.as_ref().filter(|m| m.fill_left.is_none() && m.fill_right.is_none()) else {
        return;
    };
    let many = match m.card {
        _ if needs_all_labels || b.op.is_set() || has_metadata(&m.labels) || has_metadata(&m.include) => {
            return;
        }
        MatchCardinality::ManyToOne => &mut b.lhs,
        MatchCardinality::OneToMany => &mut b.rhs,
        MatchCardinality::OneToOne | MatchCardinality::ManyToMany => return,
    };
    let Some(select) = selector_of(many).filter(|select| has_one_name(&select.matchers)) else { return };
    b.is_only_grouped = true;
    if m.on {
        let named = [&a.grouping, &m.labels, &m.include].into_iter().flatten().cloned();
        select.labels = Some(named.chain(METADATA_LABELS.map(str::to_owned)).collect());
        if let PlanNodeKind::Call(c) = many.kind_mut() {
            c.name_unseen = changes_schema(b.op);
        }
    }
}

/// The selector of a node that is an instant selector or a range function of a range selector.
fn selector_of(node: &mut PlanNode) -> Option<&mut SelectNode> {
    match node.kind_mut() {
        PlanNodeKind::Select(select) | PlanNodeKind::Matrix(MatrixArg::Select { select, .. }) => Some(select),
        PlanNodeKind::Call(c) if maps_windows(c.func.name) => {
            c.args.iter_mut().find(|arg| arg.as_matrix().is_some()).and_then(selector_of)
        }
        _ => None,
    }
}
