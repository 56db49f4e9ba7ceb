//! Finds the operators with `group_left` or `group_right` whose results are only aggregated.
//!
//! In `sum by (namespace) (a * on (pod) group_left () b)`, all labels of `a` would serve only to find results with equal
//! labels. The series of one metric cannot give such results, so `namespace` and `pod` are enough.

use crate::api::EngineOptions;
use crate::binary::changes_schema;
use crate::engine::METADATA_LABELS;
use crate::syntax::ast::MatchCardinality;

use super::{AggregateNode, PlanNodeKind, has_one_name};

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
    b.is_only_grouped = many.mapped_select().is_some_and(|select| has_one_name(&select.matchers));
    if b.is_only_grouped && m.on {
        many.limit_labels(&[&a.grouping[..], &m.labels, &m.include].concat());
        if let PlanNodeKind::Call(c) = many.kind_mut() {
            c.name_unseen = changes_schema(b.op);
        }
    }
}
