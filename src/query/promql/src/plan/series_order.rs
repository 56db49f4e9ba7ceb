//! Finds the selects whose series need not be sorted.
//!
//! Sorting a series, and reading it from scattered memory, costs about as much as ten steps do. Some operators depend on
//! the order of their rows only for a few of them, which they compare by `SeriesSet::compare`:
//!
//! - `sum`, `avg`, `count` and `group`, for the order of their groups;
//! - with one step, `topk` and `bottomk` without grouping, for equal values;
//! - operators between vectors, for the series that an error names. This holds for the "one" side, and for the "many"
//!   side if its rows go straight into one of those aggregations. The right side of `and` and `unless` has no order.

use koios_model::METRIC_NAME;

use crate::api::Select;
use crate::syntax::ast::AggOp;

use super::{MatrixArg, PlanNode, PlanNodeKind};

/// Sets `Select::is_unordered` where all uses of a select allow it.
pub(super) fn mark(root: &PlanNode, is_instant: bool, selects: &mut [Select]) {
    let mut ordered_uses = vec![0; selects.len()];
    count_uses(root, is_instant, &mut ordered_uses);
    selects.iter_mut().zip(ordered_uses).for_each(|(select, uses)| select.is_unordered = uses == 0);
}

/// Adds, for each select, the number of its uses at or below `node` that need an order.
fn count_uses(node: &PlanNode, has_one_step: bool, ordered_uses: &mut [usize]) {
    if let Some(select) = node.as_select() {
        ordered_uses[select.input] += 1;
        return;
    }
    let has_one_step = has_one_step && !matches!(node.kind, PlanNodeKind::Matrix(MatrixArg::Subquery(_)));
    node.children().for_each(|child| count_uses(child, has_one_step, ordered_uses));
    if let Some(select) = unordered_argument(node, has_one_step).and_then(PlanNode::series_select) {
        ordered_uses[select.input] -= 1;
    }
}

/// The argument of an operator whose rows may come in any order.
fn unordered_argument(node: &PlanNode, has_one_step: bool) -> Option<&PlanNode> {
    match &node.kind {
        PlanNodeKind::Aggregate(a) => {
            let is_free = match a.op {
                // To divide series by their names costs less than to compare each of them.
                AggOp::Count | AggOp::Group => a.without || a.grouping != [METRIC_NAME],
                AggOp::Topk | AggOp::Bottomk => has_one_step && !a.has_groups(),
                op => matches!(op, AggOp::Sum | AggOp::Avg),
            };
            is_free.then_some(&a.expr)
        }
        PlanNodeKind::Binary(b) => b.looked_up(),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use crate::{QueryParams, QueryPlan, parse};

    #[test]
    fn series_are_sorted_where_the_result_depends_on_it() {
        let unordered = |query: &str, params: &QueryParams| {
            let plan = QueryPlan::new(&parse(query).unwrap(), params).unwrap();
            let selects = plan.selects().iter().filter(|select| select.is_unordered);
            String::from_iter(selects.map(|select| select.matchers[0].value.as_str()))
        };
        for (query, instant, range) in [
            ("a", "", ""),
            ("sum by (x) (rate(a[1m])) / count((b))", "ab", "ab"),
            ("count by (__name__) (a) or max(b) or stddev(c) or sum(-{x='d'})", "", ""),
            ("sum(-a) + avg(max_over_time((b > 1)[5m:]) * scalar(c))", "ab", "ab"),
            ("topk(3, a) + topk by (x) (3, b) + limitk(3, c)", "a", ""),
            ("a / b", "b", "b"),
            ("a / a", "", ""),
            ("a + fill (0) b", "", ""),
            ("a * on (x) group_right () b", "a", "a"),
            ("sum(a * on (x) group_left () b)", "ab", "ab"),
            ("sum(a * on (x) group_left (y) b)", "b", "b"),
            ("(a or b) and c unless d", "cd", "cd"),
            ("sum(max_over_time(sum(a)[5m:]))", "a", "a"),
        ] {
            assert_eq!(unordered(query, &QueryParams::instant(0)), instant, "{query}");
            assert_eq!(unordered(query, &QueryParams::range(0, 10, 1)), range, "{query}");
        }
    }
}
