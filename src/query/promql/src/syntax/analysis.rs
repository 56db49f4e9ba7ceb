//! Questions about an expression that its text alone answers.

use super::ast::{Expr, ExprKind};

impl Expr {
    /// Whether it or a subexpression `is_found`.
    fn any(&self, is_found: impl Fn(&Self) -> bool) -> bool {
        let mut open = vec![self];
        while let Some(expr) = open.pop() {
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
        self.any(names)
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
}
