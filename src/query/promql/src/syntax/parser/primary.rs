//! Parses operands: literals, selectors, calls, aggregations, parentheses, and what may follow an operand.

use koios_model::duration::parse_duration;

use crate::syntax::ast::{
    AggOp, AggregateExpr, AtModifier, CallExpr, Duration, Expr, ExprKind, MatrixSelector, NumberLiteral,
    RangeEdges, Span, SubqueryExpr,
};
use crate::syntax::functions::function;
use crate::syntax::literal::parse_number;
use crate::syntax::token::{Kw, Tok, Token};

use super::{ParseResult, Parser};

impl Parser<'_> {
    /// Parses an operand with everything that binds tighter than an operator.
    pub(super) fn operand(&mut self) -> ParseResult<Expr> {
        let mut expr = self.primary()?;
        loop {
            expr = match self.peek().tok {
                Tok::LeftBracket => self.bracket(expr)?,
                Tok::Keyword(Kw::Offset) => self.offset(expr)?,
                Tok::At => self.at_modifier(expr)?,
                Tok::Keyword(Kw::Anchored) => self.edges(expr, RangeEdges::Anchored)?,
                Tok::Keyword(Kw::Smoothed) => self.edges(expr, RangeEdges::Smoothed)?,
                _ => return Ok(expr),
            };
        }
    }

    fn primary(&mut self) -> ParseResult<Expr> {
        let token = self.peek();
        match token.tok {
            Tok::Number | Tok::Duration => {
                let n = self.number_token()?;
                self.node(ExprKind::Number(n), token.start, token.end)
            }
            Tok::String => {
                self.next();
                let text = self.unquoted(token)?;
                self.node(ExprKind::String(text), token.start, token.end)
            }
            Tok::LeftParen => {
                self.next();
                let inner = self.nested(|p| p.expr(0))?;
                self.require(Tok::RightParen, "", "")?;
                self.node(ExprKind::Paren(Box::new(inner)), token.start, self.last_end())
            }
            Tok::LeftBrace => self.vector_selector(None),
            Tok::Agg(op) => match self.peek_at(1).tok {
                Tok::LeftParen | Tok::Keyword(Kw::By | Kw::Without) => self.aggregation(op),
                _ => self.vector_selector(Some(token)),
            },
            Tok::Word(_) | Tok::Keyword(_) if self.peek_at(1).tok == Tok::LeftParen => self.call(),
            Tok::Word(_) => self.vector_selector(Some(token)),
            Tok::Keyword(kw) if metric_keyword(kw) => self.vector_selector(Some(token)),
            Tok::Op(op) if op.is_set() => self.vector_selector(Some(token)),
            _ => Err(self.unexpected("", "")),
        }
    }

    /// Parses a number, or a duration as seconds.
    pub(super) fn number_token(&mut self) -> ParseResult<NumberLiteral> {
        let token = self.next();
        let text = self.text(token);
        if token.tok == Tok::Duration {
            let ms = parse_duration(text).map_err(|e| self.fault(token, e.to_string()))?;
            return Ok(NumberLiteral { value: ms as f64 / 1000.0, duration: true });
        }
        let value = parse_number(text).map_err(|e| self.fault(token, e))?;
        Ok(NumberLiteral { value, duration: false })
    }

    /// Like `number_token`, after an optional sign.
    pub(super) fn signed_number(&mut self, context: &str, expected: &str) -> ParseResult<NumberLiteral> {
        let is_negative = self.sign() == Some(true);
        if !matches!(self.peek().tok, Tok::Number | Tok::Duration) {
            return Err(self.unexpected(context, expected));
        }
        self.number_token()
            .map(|n| NumberLiteral { value: if is_negative { -n.value } else { n.value }, ..n })
    }

    fn call(&mut self) -> ParseResult<Expr> {
        let token = self.next();
        let name = self.text(token);
        let Some(func) = function(name) else {
            let message = format!("unknown function with name {}", koios_model::format::go_quote(name));
            return Err(self.fault(token, message));
        };
        let args = self.arguments()?;
        self.node(ExprKind::Call(CallExpr { func, args }), token.start, self.last_end())
    }

    fn arguments(&mut self) -> ParseResult<Vec<Expr>> {
        self.next();
        let mut args = Vec::new();
        if self.accept(Tok::RightParen) {
            return Ok(args);
        }
        loop {
            args.push(self.nested(|p| p.expr(0))?);
            let separator = self.peek();
            if self.accept(Tok::RightParen) {
                return Ok(args);
            }
            self.require(Tok::Comma, "", "")?;
            if self.peek().tok == Tok::RightParen {
                return Err(self.fault(separator, "trailing commas not allowed in function call args"));
            }
        }
    }

    fn aggregation(&mut self, op: AggOp) -> ParseResult<Expr> {
        let token = self.next();
        let mut modifier = self.aggregate_modifier()?;
        if self.peek().tok != Tok::LeftParen {
            return Err(self.unexpected("aggregation", ""));
        }
        let mut args = self.arguments()?;
        if modifier.is_none() {
            modifier = self.aggregate_modifier()?;
        }
        let (without, grouping) = modifier.unwrap_or_default();
        let span = Span::bytes(token.start, self.last_end());
        let (wanted, got) = (1 + usize::from(op.has_param()), args.len());
        let Some(expr) = args.pop() else {
            return Err(self.fault_at(span, "no arguments for aggregate expression provided"));
        };
        if got != wanted {
            let message = format!(
                "wrong number of arguments for aggregate expression provided, expected {wanted}, got {got}"
            );
            return Err(self.fault_at(span, message));
        }
        let param = args.pop();
        let aggregate = AggregateExpr { op, expr, param, grouping, without };
        self.node(ExprKind::Aggregate(Box::new(aggregate)), span.start, span.end)
    }

    fn aggregate_modifier(&mut self) -> ParseResult<Option<(bool, Vec<String>)>> {
        let without = match self.peek().tok {
            Tok::Keyword(Kw::By) => false,
            Tok::Keyword(Kw::Without) => true,
            _ => return Ok(None),
        };
        self.next();
        Ok(Some((without, self.grouping_labels()?)))
    }

    /// Parses `[5m]` or `[1h:5m]`.
    fn bracket(&mut self, expr: Expr) -> ParseResult<Expr> {
        let open = self.next();
        let range =
            self.duration_in_brackets("subquery or range selector", "number, duration, step(), or range()")?;
        if self.accept(Tok::RightBracket) {
            return self.matrix(expr, range, open);
        }
        self.require(Tok::Colon, "subquery or range", "\":\" or \"]\"")?;
        let step =
            if self.peek().tok == Tok::RightBracket {
                None
            } else {
                Some(self.duration_in_brackets(
                    "subquery selector",
                    "number, duration, step(), range(), or \"]\"",
                )?)
            };
        self.require(Tok::RightBracket, "subquery selector", "\"]\"")?;
        let start = expr.span.start;
        let subquery = SubqueryExpr { expr, range, step, offset: Duration::Fixed(0), at: None };
        self.node(ExprKind::Subquery(Box::new(subquery)), start, self.last_end())
    }

    fn matrix(&mut self, expr: Expr, range: Duration, open: Token) -> ParseResult<Expr> {
        let brackets = Span::bytes(open.start, self.last_end());
        let ExprKind::Vector(v) = expr.kind else {
            return Err(self.fault_at(brackets, "ranges only allowed for vector selectors"));
        };
        if !v.offset.is_zero() {
            return Err(self.fault_at(brackets, "no offset modifiers allowed before range"));
        }
        if v.at.is_some() {
            return Err(self.fault_at(brackets, "no @ modifiers allowed before range"));
        }
        if v.edges != RangeEdges::Plain {
            return Err(self.fault_at(brackets, "no anchored or smoothed modifiers allowed before range"));
        }
        let matrix = MatrixSelector { selector: *v, selector_span: expr.span, range };
        self.node(ExprKind::Matrix(Box::new(matrix)), expr.span.start, self.last_end())
    }

    fn offset(&mut self, mut expr: Expr) -> ParseResult<Expr> {
        self.next();
        let value = self.duration_operand("offset", "number, duration, step(), or range()")?;
        let span = expr.span;
        let target = match &mut expr.kind {
            ExprKind::Vector(v) => &mut v.offset,
            ExprKind::Matrix(m) => &mut m.selector.offset,
            ExprKind::Subquery(s) => &mut s.offset,
            _ => {
                let message = "offset modifier must be preceded by an instant vector selector or range vector selector or a subquery";
                return Err(self.fault_at(span, message));
            }
        };
        if !target.is_zero() {
            return Err(self.fault_at(span, "offset may not be set multiple times"));
        }
        *target = value;
        expr.span.end = self.last_end();
        Ok(expr)
    }

    fn at_modifier(&mut self, mut expr: Expr) -> ParseResult<Expr> {
        self.next();
        let at = self.at_value()?;
        let span = expr.span;
        let target = match &mut expr.kind {
            ExprKind::Vector(v) => &mut v.at,
            ExprKind::Matrix(m) => &mut m.selector.at,
            ExprKind::Subquery(s) => &mut s.at,
            _ => {
                let message = "@ modifier must be preceded by an instant vector selector or range vector selector or a subquery";
                return Err(self.fault_at(span, message));
            }
        };
        if target.is_some() {
            return Err(self.fault_at(span, "@ <timestamp> may not be set multiple times"));
        }
        *target = Some(at);
        expr.span.end = self.last_end();
        Ok(expr)
    }

    fn at_value(&mut self) -> ParseResult<AtModifier> {
        let token = self.peek();
        if let Tok::Keyword(kw @ (Kw::Start | Kw::End)) = token.tok {
            self.next();
            if !(self.accept(Tok::LeftParen) && self.accept(Tok::RightParen)) {
                return Err(self.unexpected("@", "timestamp"));
            }
            return Ok(if kw == Kw::Start { AtModifier::Start } else { AtModifier::End });
        }
        let seconds = self.signed_number("@", "timestamp")?.value;
        if !seconds.is_finite() || seconds.abs() >= i64::MAX as f64 / 1000.0 {
            let text = koios_model::format::float_f(seconds);
            return Err(self.fault(token, format!("timestamp out of bounds for @ modifier: {text}")));
        }
        Ok(AtModifier::Time((seconds * 1000.0).round() as i64))
    }

    fn edges(&mut self, mut expr: Expr, edges: RangeEdges) -> ParseResult<Expr> {
        let token = self.next();
        let span = expr.span;
        let name = self.text(token).to_ascii_lowercase();
        let target = match &mut expr.kind {
            ExprKind::Vector(v) => &mut v.edges,
            ExprKind::Matrix(m) => &mut m.selector.edges,
            ExprKind::Subquery(_) => {
                return Err(self.fault_at(span, format!("{name} modifier is not supported for subqueries")));
            }
            _ => {
                let message = format!("{name} modifier not implemented");
                return Err(self.fault_at(span, message));
            }
        };
        match (*target, edges) {
            (RangeEdges::Plain, _) => {}
            (a, b) if a == b => {
                return Err(self.fault_at(span, format!("{name} modifier may not be set multiple times")));
            }
            _ => return Err(self.fault_at(span, "anchored and smoothed modifiers cannot be used together")),
        }
        *target = edges;
        expr.span.end = self.last_end();
        Ok(expr)
    }
}

/// Whether a keyword can be a metric name.
fn metric_keyword(kw: Kw) -> bool {
    !matches!(kw, Kw::Bool | Kw::On | Kw::Ignoring | Kw::GroupLeft | Kw::GroupRight)
}
