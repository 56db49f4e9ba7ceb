//! Binary operators.
//!
//! This file applies operators to elements. `matching`, `one_side` and `sets` match the elements of two vectors.

mod labels;
mod matching;
mod one_side;
mod operators;
mod sets;

use crate::engine::{CellRef, CellValue, Column, Ctx, Res, Row, RowSink, Timeline};
use crate::plan::{BinaryNode, PlanNode};
use crate::syntax::ast::{BinaryOp, Span, ValueType};

pub(crate) use labels::{go_labels, is_matched};
pub(crate) use operators::scalar_op;

/// Work units for an operator on two elements.
const ELEMENT_WORK: usize = 8;

/// Whether the result is a new quantity and so loses the metric name. These are the arithmetic operators.
pub(crate) fn changes_schema(op: BinaryOp) -> bool {
    use BinaryOp::{Add, Atan2, Div, Mod, Mul, Pow, Sub};
    matches!(op, Add | Sub | Mul | Div | Mod | Pow | Atan2)
}

/// Applies an arithmetic operator to a column of floats and one float per step.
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

impl Ctx<'_> {
    /// Evaluates an operator with at least one vector.
    pub fn binary_rows(&self, b: &BinaryNode, span: Span, tl: &Timeline, sink: RowSink<'_>) -> Res<()> {
        match (b.lhs.ty, b.rhs.ty) {
            (ValueType::Vector, ValueType::Scalar) => {
                let scalar = self.scalar(&b.rhs, tl)?;
                self.vector_scalar(b, span, &b.lhs, &scalar, false, tl, sink)
            }
            (ValueType::Scalar, ValueType::Vector) => {
                let scalar = self.scalar(&b.lhs, tl)?;
                self.vector_scalar(b, span, &b.rhs, &scalar, true, tl, sink)
            }
            _ if b.op.is_set() => self.set_rows(b, tl, sink),
            _ => self.matched_rows(b, span, tl, sink),
        }
    }

    #[expect(clippy::too_many_arguments, reason = "the two operand orders share everything else")]
    fn vector_scalar(
        &self,
        b: &BinaryNode,
        span: Span,
        vector: &PlanNode,
        scalar: &[f64],
        swapped: bool,
        tl: &Timeline,
        sink: RowSink<'_>,
    ) -> Res<()> {
        let drop = changes_schema(b.op) || b.return_bool;
        let apply = |row: &Row| -> Column {
            row.col.map(|i, c| {
                let s = CellRef::Float(scalar[i]);
                let (l, r) = if swapped { (s, c) } else { (c, s) };
                let (value, keep) = self.element(b.op, l, r, span)?;
                if b.return_bool {
                    return Some(CellValue::Float(f64::from(u8::from(keep))));
                }
                if !keep {
                    return None;
                }
                // A filter returns the element of the vector, which may be on either side.
                if b.op.is_comparison() { c.to_point() } else { Some(value) }
            })
        };
        if !drop || self.stays_unique(vector) {
            return self.rows(vector, tl, &mut |mut row| {
                self.count_work(ELEMENT_WORK * row.col.len())?;
                if changes_schema(b.op) && !row.col.has_hists() {
                    arithmetic(&mut row.col, b.op, scalar, swapped);
                } else {
                    row.col = apply(&row);
                }
                if row.col.is_empty() {
                    return Ok(());
                }
                sink(if drop { self.unnamed(row) } else { row })
            });
        }
        let mut collected = self.collect(vector, tl)?;
        let rows = &mut collected.rows;
        for row in rows.iter_mut() {
            self.count_work(ELEMENT_WORK * row.col.len())?;
            row.col = apply(row);
        }
        rows.retain(|r| !r.col.is_empty());
        let rows = std::mem::take(rows).into_iter().map(|r| self.unnamed(r)).collect();
        self.emit_merged(rows, sink)
    }
}
