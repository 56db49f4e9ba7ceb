//! Operators on two elements.

use std::sync::Arc;

use koios_model::FloatHistogram;

use crate::engine::{CellRef, CellValue, Ctx, HistogramOperation};
use crate::histograms::trim;
use crate::syntax::ast::{BinaryOp, Span};

/// Applies an operator to two floats. Comparisons return 0 or 1.
#[inline]
pub(crate) fn scalar_op(op: BinaryOp, l: f64, r: f64) -> f64 {
    let bool = |b: bool| f64::from(u8::from(b));
    match op {
        BinaryOp::Add => l + r,
        BinaryOp::Sub => l - r,
        BinaryOp::Mul => l * r,
        BinaryOp::Div => l / r,
        BinaryOp::Mod => l % r,
        BinaryOp::Pow => l.powf(r),
        BinaryOp::Atan2 => l.atan2(r),
        BinaryOp::Eq => bool(l == r),
        BinaryOp::Ne => bool(l != r),
        BinaryOp::Gt => bool(l > r),
        BinaryOp::Lt => bool(l < r),
        BinaryOp::Ge => bool(l >= r),
        BinaryOp::Le => bool(l <= r),
        BinaryOp::TrimUpper | BinaryOp::TrimLower | BinaryOp::And | BinaryOp::Or | BinaryOp::Unless => {
            f64::NAN
        }
    }
}

impl Ctx<'_> {
    /// Returns the result of an operator, and whether a comparison is true. `None` with an annotation when the
    /// types cannot be combined.
    pub(crate) fn element(
        &self,
        op: BinaryOp,
        l: CellRef<'_>,
        r: CellRef<'_>,
        span: Span,
    ) -> Option<(CellValue, bool)> {
        match (l, r) {
            (CellRef::Float(_), CellRef::Float(_)) if op.is_trim() => {
                self.notes.incompatible_types(span, "float", op.as_str(), "float");
                None
            }
            (CellRef::Float(a), CellRef::Float(b)) => {
                let v = scalar_op(op, a, b);
                if op.is_comparison() { Some((a.into(), v == 1.0)) } else { Some((v.into(), true)) }
            }
            (CellRef::Float(f), CellRef::Hist(h)) => match op {
                BinaryOp::Mul => Some((scaled(h, |h| h.mul(f)), true)),
                _ => {
                    self.notes.incompatible_types(span, "float", op.as_str(), "histogram");
                    None
                }
            },
            (CellRef::Hist(h), CellRef::Float(f)) => match op {
                BinaryOp::Mul => Some((scaled(h, |h| h.mul(f)), true)),
                BinaryOp::Div => Some((scaled(h, |h| h.div(f)), true)),
                BinaryOp::TrimUpper => Some((trim(h, f, true).into(), true)),
                BinaryOp::TrimLower => Some((trim(h, f, false).into(), true)),
                _ => {
                    self.notes.incompatible_types(span, "histogram", op.as_str(), "float");
                    None
                }
            },
            (CellRef::Hist(a), CellRef::Hist(b)) => self.histograms(op, a, b, span),
            (CellRef::None, _) | (_, CellRef::None) => None,
        }
    }

    fn histograms(
        &self,
        op: BinaryOp,
        a: &Arc<FloatHistogram>,
        b: &Arc<FloatHistogram>,
        span: Span,
    ) -> Option<(CellValue, bool)> {
        let subtract = match op {
            BinaryOp::Add => false,
            BinaryOp::Sub => true,
            BinaryOp::Eq => return Some((CellValue::Hist(a.clone()), a == b)),
            BinaryOp::Ne => return Some((CellValue::Hist(a.clone()), a != b)),
            _ => {
                self.notes.incompatible_types(span, "histogram", op.as_str(), "histogram");
                return None;
            }
        };
        let mut h = (**a).clone();
        let merged = if subtract { h.sub(b) } else { h.add(b) };
        let Ok(merged) = merged else {
            self.notes.incompatible_buckets(span, op.as_str());
            return None;
        };
        let kind = if subtract { HistogramOperation::Sub } else { HistogramOperation::Add };
        if merged.reset_collision {
            self.notes.reset_collision(span, kind);
        }
        if merged.bounds_reconciled {
            self.notes.mismatched_custom(span, kind);
        }
        Some((h.into(), true))
    }
}

fn scaled(h: &FloatHistogram, f: impl FnOnce(&mut FloatHistogram)) -> CellValue {
    let mut h = h.clone();
    f(&mut h);
    h.compact();
    h.into()
}
