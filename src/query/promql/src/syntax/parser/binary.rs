//! Parses binary operators and their modifiers.

use crate::syntax::ast::{
    BinaryExpr, BinaryOp, Expr, ExprKind, MatchCardinality, NumberLiteral, VectorMatching,
};
use crate::syntax::token::{Kw, Tok};

use super::{ParseResult, Parser};

impl Parser<'_> {
    /// Parses an expression whose operators have at least the precedence `min`.
    pub(super) fn expr(&mut self, min: u8) -> ParseResult<Expr> {
        let mut lhs = self.unary()?;
        loop {
            let Tok::Op(op) = self.peek().tok else {
                return Ok(lhs);
            };
            let strength = op.precedence();
            if strength < min {
                return Ok(lhs);
            }
            self.next();
            let return_bool = self.accept(Tok::Keyword(Kw::Bool));
            let matching = self.matching()?;
            let next_min = if op == BinaryOp::Pow { strength } else { strength + 1 };
            let rhs = self.nested(|p| p.expr(next_min))?;
            let (start, end) = (lhs.span.start, rhs.span.end);
            let binary = BinaryExpr { op, lhs, rhs, matching: Some(matching), return_bool };
            lhs = self.node(ExprKind::Binary(Box::new(binary)), start, end)?;
        }
    }

    fn unary(&mut self) -> ParseResult<Expr> {
        let token = self.peek();
        let Some(negative) = self.sign() else { return self.operand() };
        // A sign has the precedence of `*`, so only `^` binds tighter.
        let inner = self.nested(|p| p.expr(BinaryOp::Pow.precedence()))?;
        let end = inner.span.end;
        if let ExprKind::Number(n) = inner.kind {
            let value = if negative { -n.value } else { n.value };
            return self.node(ExprKind::Number(NumberLiteral { value, ..n }), token.start, end);
        }
        self.node(ExprKind::Unary(negative, Box::new(inner)), token.start, end)
    }

    /// Parses `on (…) group_left (…) fill (…)` and similar modifiers.
    fn matching(&mut self) -> ParseResult<VectorMatching> {
        let mut m = VectorMatching { on: self.accept(Tok::Keyword(Kw::On)), ..VectorMatching::default() };
        if m.on || self.accept(Tok::Keyword(Kw::Ignoring)) {
            m.labels = self.grouping_labels()?;
            let card = match self.peek().tok {
                Tok::Keyword(Kw::GroupLeft) => Some(MatchCardinality::ManyToOne),
                Tok::Keyword(Kw::GroupRight) => Some(MatchCardinality::OneToMany),
                _ => None,
            };
            if let Some(card) = card {
                self.next();
                m.card = card;
                if self.peek().tok == Tok::LeftParen {
                    m.include = self.grouping_labels()?;
                }
            }
        }
        self.fills(&mut m)?;
        Ok(m)
    }

    fn fills(&mut self, m: &mut VectorMatching) -> ParseResult<()> {
        while let Tok::Keyword(kw @ (Kw::Fill | Kw::FillLeft | Kw::FillRight)) = self.peek().tok {
            // The lexer makes these keywords only before a parenthesis.
            self.at += 2;
            let n = self.signed_number("fill modifier", "number")?;
            self.require(Tok::RightParen, "fill modifier", "\")\"")?;
            if kw != Kw::FillRight {
                m.fill_left = Some(n);
            }
            if kw != Kw::FillLeft {
                m.fill_right = Some(n);
            }
        }
        Ok(())
    }
}
