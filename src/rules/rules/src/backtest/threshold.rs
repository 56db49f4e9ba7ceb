//! Finds the threshold in the expression of an alert, and replaces it.
//!
//! The threshold is the constant side of the outermost comparison. Below `and`, `or` and `unless` it is that of the first
//! comparison, and of all others with the same operator and number, as in an alert over a long and a short window.

use koios_promql::Expr;
use koios_promql::syntax::ast::{BinaryOp, ExprKind, NumberLiteral};

/// The value of an expression that has only numbers and basic arithmetic.
fn constant(expr: &Expr) -> Option<f64> {
    match &expr.kind {
        ExprKind::Number(number) => Some(number.value),
        ExprKind::Paren(inner) => constant(inner),
        ExprKind::Unary(is_negative, inner) => constant(inner).map(|v| if *is_negative { -v } else { v }),
        ExprKind::Binary(binary) => {
            let (a, b) = (constant(&binary.lhs)?, constant(&binary.rhs)?);
            match binary.op {
                BinaryOp::Add => Some(a + b),
                BinaryOp::Sub => Some(a - b),
                BinaryOp::Mul => Some(a * b),
                BinaryOp::Div => Some(a / b),
                BinaryOp::Pow => Some(a.powf(b)),
                _ => None,
            }
        }
        _ => None,
    }
}

/// The operator, value and place of the constant of each outermost comparison, in the order of the text.
fn comparisons(expr: &mut Expr) -> Vec<(BinaryOp, f64, &mut Expr)> {
    let (mut found, mut left) = (Vec::new(), vec![expr]);
    while let Some(expr) = left.pop() {
        match &mut expr.kind {
            ExprKind::Paren(inner) => left.push(inner),
            ExprKind::Binary(binary) => {
                let binary = &mut **binary;
                let (op, sides) = (binary.op, [&mut binary.rhs, &mut binary.lhs]);
                if op.is_set() {
                    left.extend(sides);
                } else if op.is_comparison() && !binary.return_bool {
                    found.extend(sides.into_iter().find_map(|side| Some((op, constant(side)?, side))));
                }
            }
            _ => {}
        }
    }
    found
}

/// The threshold, if the expression has one.
pub(super) fn find(expr: &mut Expr) -> Option<f64> {
    comparisons(expr).first().map(|(_, value, _)| *value)
}

/// Replaces the threshold, if the expression has one.
pub(super) fn replace(expr: &mut Expr, value: f64) {
    let all = comparisons(expr);
    let first = all.first().map(|(op, old, _)| (*op, old.to_bits()));
    for (_, _, side) in all.into_iter().filter(|(op, old, _)| Some((*op, old.to_bits())) == first) {
        side.kind = ExprKind::Number(NumberLiteral { value, duration: false });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_outermost_comparison_has_the_threshold() {
        for (text, threshold, replaced) in [
            ("a > 5", Some(5.0), "a > -7"),
            ("(-(2) <= a)", Some(-2.0), "(-7 <= a)"),
            ("count(a > 5) > 1", Some(1.0), "count(a > 5) > -7"),
            ("a > 5 < 9", Some(9.0), "a > 5 < -7"),
            ("time() - a > 1h", Some(3600.0), "time() - a > -7"),
            (
                "a > (4 * 0.5) and b > 2 and c > 0 unless d < 2",
                Some(2.0),
                "a > -7 and b > -7 and c > 0 unless d < 2",
            ),
            ("a and on () b == 0", Some(0.0), "a and on () b == -7"),
            ("a > b", None, "a > b"),
            ("a > bool 1", None, "a > bool 1"),
            ("absent(a > 1)", None, "absent(a > 1)"),
        ] {
            let mut expr = koios_promql::parse(text).unwrap();
            assert_eq!(find(&mut expr), threshold, "{text}");
            replace(&mut expr, -7.0);
            assert_eq!(expr.to_string(), replaced);
        }
    }
}
