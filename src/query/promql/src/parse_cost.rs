//! Tells before parsing whether that may take long, and the same for an evaluation.

use crate::syntax::ast::{Expr, ExprKind};

/// Longer texts take a noticeable time, bytes.
const QUICK_BYTES_MAX: usize = 1024;

/// Whether parsing takes about a millisecond at most. A short regular expression takes much longer if it has counted
/// repetitions or Unicode classes; numeric escapes can hide both.
pub fn is_quick_to_parse(text: &str) -> bool {
    let is_slow = |pair: &[u8]| {
        matches!(pair, [b'{', b'0'..=b'9'] | [b'\\', b'p' | b'P' | b'x' | b'u' | b'U' | b'0'..=b'7'])
    };
    text.len() <= QUICK_BYTES_MAX && !(text.contains('~') && text.as_bytes().windows(2).any(is_slow))
}

impl Expr {
    /// Whether its evaluation takes only a few passes over its samples and steps. A subquery has steps of its own, and
    /// strings are patterns or make labels longer.
    pub fn is_simple(&self) -> bool {
        const NODES_MAX: usize = 24;
        let mut left = vec![self];
        for _ in 0..=NODES_MAX {
            match left.pop() {
                None => return true,
                Some(Self { kind: ExprKind::Subquery(_) | ExprKind::String(_), .. }) => return false,
                Some(expr) => left.extend(expr.children()),
            }
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subqueries_strings_and_long_expressions_are_not_simple() {
        let is_simple = |text: &str| crate::parse(text).unwrap().is_simple();
        assert!(is_simple("sum(rate(a{b='c'}[5m])) / sum(rate(a[5m])) > 0.1"));
        assert!(!is_simple("max_over_time(a[1d:1s])") && !is_simple("label_join(a, 'b', '', 'c', 'c')"));
        assert!(!is_simple(&["a"; 20].join("+")));
    }

    #[test]
    fn usual_patterns_are_quick_and_those_that_grow_are_not() {
        assert!(is_quick_to_parse(r#"sum(rate(a{b=~"5..|web\\.shop"}[5m]))"#));
        for slow in [r"a{b=~`\pL`}", r"a{b!~`.{900}`}", r#"a{b=~".\x7b900}"}"#, &"a+".repeat(600)] {
            assert!(!is_quick_to_parse(slow), "{slow}");
        }
    }
}
