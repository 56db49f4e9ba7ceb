//! Questions about an expression that its text alone answers.

use super::ast::{AggOp, BinaryOp, Expr, ExprKind};

impl Expr {
    /// Whether it or a subexpression `is_found`. Those for which `is_entered` is false are left out, with all below them.
    fn any(&self, is_entered: impl Fn(&Self) -> bool, is_found: impl Fn(&Self) -> bool) -> bool {
        let mut open = vec![self];
        while let Some(expr) = open.pop() {
            if !is_entered(expr) {
                continue;
            }
            if is_found(expr) {
                return true;
            }
            open.extend(expr.children());
        }
        false
    }

    /// Whether it selects, groups or joins by a label, or gives its name to a function.
    pub fn names_label(&self, name: &str) -> bool {
        let has = |names: &[String]| names.iter().any(|other| other == name);
        let names = |expr: &Self| match &expr.kind {
            ExprKind::Vector(v) => v.matchers.iter().any(|m| m.name == name),
            ExprKind::Matrix(m) => m.selector.matchers.iter().any(|m| m.name == name),
            ExprKind::Aggregate(a) => !a.without && has(&a.grouping),
            ExprKind::Binary(b) => {
                b.matching.as_ref().is_some_and(|m| (m.on && has(&m.labels)) || has(&m.include))
            }
            ExprKind::String(text) => text == name,
            _ => false,
        };
        self.any(|_| true, names)
    }

    /// Whether missing series alone can give it a result, as with `absent(x)` or `sum(x) < 10`.
    pub fn reacts_to_missing_series(&self) -> bool {
        let reacts = |expr: &Self| match &expr.kind {
            ExprKind::Call(call) => call.func.name.starts_with("absent"),
            ExprKind::Binary(b) => match b.op {
                BinaryOp::Unless => true,
                BinaryOp::Gt | BinaryOp::Ge => b.rhs.is_total(),
                BinaryOp::Lt | BinaryOp::Le => b.lhs.is_total(),
                BinaryOp::Eq | BinaryOp::Ne => b.lhs.is_total() || b.rhs.is_total(),
                BinaryOp::Sub | BinaryOp::Div => b.rhs.is_total() && !b.lhs.is_total(),
                _ => false,
            },
            _ => false,
        };
        self.any(|_| true, reacts)
    }

    /// Whether its value falls with the number of series. That of a ratio or a quantile does not.
    fn is_total(&self) -> bool {
        let is_sum = |expr: &Self| matches!(&expr.kind, ExprKind::Aggregate(a) if matches!(a.op, AggOp::Sum | AggOp::Count | AggOp::CountValues));
        let is_entered = |expr: &Self| match &expr.kind {
            ExprKind::Binary(b) => b.op != BinaryOp::Div || !b.rhs.any(|_| true, is_sum),
            ExprKind::Call(call) => call.func.name != "histogram_quantile",
            _ => true,
        };
        self.any(is_entered, is_sum)
    }
}

#[cfg(test)]
mod tests {
    use crate::parse;

    #[test]
    fn a_label_is_named_where_its_value_counts() {
        let names = |text| parse(text).unwrap().names_label("site");
        let named =
            ["rate(a{site='x'}[1m])", "sum by (site) (a)", "a / on (site) b", "sort_by_label(a, 'site')"];
        assert_eq!(named.map(names), [true; 4]);
        assert_eq!(["site", "sum without (site) (a)", "a / ignoring (site) b"].map(names), [false; 3]);
    }

    #[test]
    fn only_some_alerts_can_fire_for_lack_of_series() {
        let reacts = |text| parse(text).unwrap().reacts_to_missing_series();
        let of_lack =
            ["absent(a)", "a unless b", "sum(a) / 2 < 3", "3 > count(a)", "count(a) != 3", "5 - sum(a) > 1"];
        assert_eq!(of_lack.map(reacts), [true; 6]);
        let of_data = ["up == 0", "sum(a) > 0", "sum(a) / sum(b) < 0.9", "min(a) < 1", "count(up == 0) >= 2"];
        assert_eq!(of_data.map(reacts), [false; 5]);
    }
}
