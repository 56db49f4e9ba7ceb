//! Binary operators.
//!
//! This file applies operators to elements. `matching`, `one_side` and `sets` match the elements of two vectors.

mod labels;
mod matching;
mod one_side;
mod operators;
mod sets;

use crate::engine::{CellRef, CellValue, Column, Ctx, Res, RowSink, Timeline};
use crate::plan::BinaryNode;
use crate::syntax::ast::{BinaryOp, Span, ValueType};

pub(crate) use labels::{go_labels, is_matched};
pub(crate) use operators::scalar_op;

/// Whether the result is a new quantity and so loses the metric name. These are the arithmetic operators.
pub(crate) fn changes_schema(op: BinaryOp) -> bool {
    use BinaryOp::{Add, Atan2, Div, Mod, Mul, Pow, Sub};
    matches!(op, Add | Sub | Mul | Div | Mod | Pow | Atan2)
}

/// Applies an arithmetic operator, or a comparison with `bool`, to a column of floats and one float for each of its cells.
pub(super) fn arithmetic(col: &mut Column, op: BinaryOp, other: &[f64], swapped: bool) {
    match (op, swapped) {
        (BinaryOp::Add, false) => col.combine_floats(other, |v, o| v + o),
        (BinaryOp::Mul, false) => col.combine_floats(other, |v, o| v * o),
        (BinaryOp::Sub, false) => col.combine_floats(other, |v, o| v - o),
        (BinaryOp::Div, false) => col.combine_floats(other, |v, o| v / o),
        (_, false) => col.map_floats(|i, v| scalar_op(op, v, other[i])),
        (_, true) => col.map_floats(|i, v| scalar_op(op, other[i], v)),
    }
}

/// Like `arithmetic`, for a comparison without `bool`.
fn filter(col: &mut Column, op: BinaryOp, other: &[f64], swapped: bool) {
    match (op, swapped) {
        (BinaryOp::Eq, _) => col.retain_floats(other, |v, o| v == o),
        (BinaryOp::Gt, false) | (BinaryOp::Lt, true) => col.retain_floats(other, |v, o| v > o),
        (BinaryOp::Lt, false) | (BinaryOp::Gt, true) => col.retain_floats(other, |v, o| v < o),
        (BinaryOp::Ge, false) | (BinaryOp::Le, true) => col.retain_floats(other, |v, o| v >= o),
        (BinaryOp::Le, false) | (BinaryOp::Ge, true) => col.retain_floats(other, |v, o| v <= o),
        _ => col.retain_floats(other, |v, o| v != o),
    }
}

impl Ctx<'_> {
    /// Evaluates an operator with at least one vector.
    pub fn binary_rows(&self, b: &BinaryNode, span: Span, tl: &Timeline, sink: RowSink<'_>) -> Res<()> {
        match (b.lhs.ty, b.rhs.ty) {
            (ValueType::Scalar, _) | (_, ValueType::Scalar) => self.vector_scalar(b, span, tl, sink),
            _ if b.op.is_set() => self.set_rows(b, tl, sink),
            _ => self.matched_rows(b, span, tl, sink),
        }
    }

    fn vector_scalar(&self, b: &BinaryNode, span: Span, tl: &Timeline, sink: RowSink<'_>) -> Res<()> {
        let (swapped, drop) = (b.lhs.ty == ValueType::Scalar, changes_schema(b.op) || b.return_bool);
        let (vector, scalar) = if swapped { (&b.rhs, &b.lhs) } else { (&b.lhs, &b.rhs) };
        let scalar = self.scalar(scalar, tl)?;
        self.mapped_columns(vector, tl, drop, sink, &mut |col| {
            if col.has_hists() || b.op.is_trim() {
                *col = col.map(|i, c| {
                    let s = CellRef::Float(scalar[i]);
                    let (l, r) = if swapped { (s, c) } else { (c, s) };
                    let (value, keep) = self.element(b.op, l, r, span)?;
                    if b.return_bool {
                        return Some(CellValue::Float(f64::from(u8::from(keep))));
                    }
                    // A filter returns the element of the vector, which may be on either side.
                    if b.op.is_comparison() { c.to_point().filter(|_| keep) } else { keep.then_some(value) }
                });
            } else if drop {
                arithmetic(col, b.op, &scalar[col.steps()], swapped);
            } else {
                filter(col, b.op, &scalar[col.steps()], swapped);
            }
        })
    }
}
