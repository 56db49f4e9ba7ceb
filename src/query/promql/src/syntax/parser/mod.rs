//! The parser: recursive descent with operator precedence.
//!
//! It stops at the first error and reports it like Prometheus, with line and column. Limits: depth of the recursion
//! and height of the tree. A query beyond them is refused, so it cannot overflow the stack.

mod binary;
mod duration;
mod primary;
mod selector;

use koios_model::{Matcher, MatcherBudget};

use super::ast::{BinaryOp, Expr, ExprKind, Height, Span};
use super::lexer::lex;
use super::token::{Tok, Token};

/// Maximum nesting of parentheses, calls and unary operators.
pub(crate) const NESTING_MAX: u32 = 200;
/// Maximum height of the tree. This also limits chains such as `a + a + …`.
pub(crate) const HEIGHT_MAX: u32 = 500;

/// A query that is not valid PromQL. `Display` is `line:col: parse error: message`.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}: parse error: {message}", position_text(query, *start))]
pub struct ParseError {
    /// First byte of the text that the message is about.
    pub start: usize,
    /// One past the last byte.
    pub end: usize,
    /// The error message.
    pub message: String,
    /// Whether the mistake is a selector that matches a series without labels.
    pub matches_all: bool,
    query: String,
}

impl From<ParseError> for String {
    fn from(error: ParseError) -> Self {
        error.to_string()
    }
}

/// `line:col` of a byte position, both from 1. Columns count bytes.
pub(crate) fn position_text(query: &str, at: usize) -> String {
    let before = &query.as_bytes()[..at.min(query.len())];
    let line = before.iter().filter(|b| **b == b'\n').count() + 1;
    let col = before.iter().rev().take_while(|b| **b != b'\n').count() + 1;
    format!("{line}:{col}")
}

/// Parses and checks a query.
///
/// # Errors
/// The first error in the query.
pub fn parse(query: &str) -> Result<Expr, ParseError> {
    let mut p = Parser::new(query);
    let levels = p.levels();
    let parsed = crate::deep_recursion::with_stack_for(levels, move || p.whole());
    let nowhere = |message| SyntaxError::new(Span::default(), message);
    parsed.map_err(nowhere).and_then(|r| r).map_err(|f| f.located(query))
}

/// Parses a series selector, as in the parameter `match[]`.
///
/// # Errors
/// The first error in the query.
pub fn parse_selector(query: &str) -> Result<Vec<Matcher>, ParseError> {
    let expr = parse(query)?;
    match expr.kind {
        ExprKind::Vector(v) if v.has_modifier() => {
            let message = "a series selector takes no `offset`, `@` or other modifier".to_owned();
            Err(SyntaxError::new(expr.span, message).located(query))
        }
        ExprKind::Vector(v) => Ok(v.matchers),
        _ => {
            let message = format!("expected type instant vector selector, got {}", kind_name(&expr));
            Err(SyntaxError::new(expr.span, message).located(query))
        }
    }
}

/// Parses the selectors of one request, which share one budget of memory.
///
/// # Errors
/// The first error.
pub fn parse_selectors<'a>(
    texts: impl IntoIterator<Item = &'a str>,
) -> Result<Vec<Vec<Matcher>>, ParseError> {
    let mut budget = MatcherBudget::default();
    let one = |text: &str| {
        let matchers = parse_selector(text)?;
        let counted = matchers.iter().try_for_each(|m| budget.add(m));
        counted.map(|()| matchers).map_err(|e| SyntaxError::new(Span::default(), e.to_string()).located(text))
    };
    texts.into_iter().map(one).collect()
}

fn kind_name(expr: &Expr) -> &'static str {
    match expr.kind {
        ExprKind::Matrix(_) | ExprKind::Subquery(_) => "range vector",
        ExprKind::Number(_) => "number",
        ExprKind::String(_) => "string",
        _ => "expression",
    }
}

/// An error without line and column, which need the query text.
#[derive(Debug)]
pub(crate) struct SyntaxError {
    pub span: Span,
    pub message: String,
    pub matches_all: bool,
}

impl SyntaxError {
    pub fn new(span: Span, message: String) -> Self {
        Self { span, message, matches_all: false }
    }

    pub fn located(self, query: &str) -> ParseError {
        ParseError {
            start: self.span.start,
            end: self.span.end,
            message: self.message,
            matches_all: self.matches_all,
            query: query.to_owned(),
        }
    }
}

pub(crate) type ParseResult<T> = Result<T, SyntaxError>;

pub(crate) struct Parser<'a> {
    input: &'a str,
    tokens: Vec<Token>,
    lex_error: String,
    line_starts: Vec<usize>,
    at: usize,
    depth: u32,
    budget: MatcherBudget,
}

impl<'a> Parser<'a> {
    fn new(input: &'a str) -> Self {
        let lexed = lex(input);
        let breaks = input.bytes().enumerate().filter(|(_, b)| *b == b'\n').map(|(i, _)| i + 1);
        let line_starts = std::iter::once(0).chain(breaks).collect();
        Self {
            input,
            tokens: lexed.tokens,
            lex_error: lexed.error,
            line_starts,
            at: 0,
            depth: 0,
            budget: MatcherBudget::default(),
        }
    }

    /// Upper bound for the recursion depth of the parser.
    fn levels(&self) -> usize {
        let deeper = |t: &&Token| matches!(t.tok, Tok::LeftParen | Tok::LeftBracket | Tok::Op(_));
        self.tokens.iter().filter(deeper).take(NESTING_MAX as usize + HEIGHT_MAX as usize).count()
    }

    fn whole(&mut self) -> ParseResult<Expr> {
        if self.peek().tok == Tok::Eof {
            return Err(self.fault(self.peek(), "no expression found in input"));
        }
        let mut expr = self.expr(0)?;
        if self.peek().tok != Tok::Eof {
            return Err(self.unexpected("", ""));
        }
        super::type_check::check(&mut expr, self.input)?;
        Ok(expr)
    }

    fn peek(&self) -> Token {
        self.peek_at(0)
    }

    fn peek_at(&self, ahead: usize) -> Token {
        let last = self.tokens.len() - 1;
        self.tokens[(self.at + ahead).min(last)]
    }

    fn next(&mut self) -> Token {
        let token = self.peek();
        self.at += 1;
        token
    }

    fn accept(&mut self, tok: Tok) -> bool {
        let yes = self.peek().tok == tok;
        self.at += usize::from(yes);
        yes
    }

    /// Takes a token that must come next. `context` and `expected` are for the error.
    fn require(&mut self, tok: Tok, context: &str, expected: &str) -> ParseResult<()> {
        if self.accept(tok) { Ok(()) } else { Err(self.unexpected(context, expected)) }
    }

    /// Takes a sign if one comes next, and returns whether it is a minus.
    fn sign(&mut self) -> Option<bool> {
        let is_minus = self.accept(Tok::Op(BinaryOp::Sub));
        (is_minus || self.accept(Tok::Op(BinaryOp::Add))).then_some(is_minus)
    }

    fn text(&self, token: Token) -> &'a str {
        &self.input[token.start..token.end]
    }

    /// End of the previous token.
    fn last_end(&self) -> usize {
        self.tokens[self.at.saturating_sub(1).min(self.tokens.len() - 1)].end
    }

    fn fault(&self, token: Token, message: impl Into<String>) -> SyntaxError {
        self.fault_at(Span::bytes(token.start, token.end), message)
    }

    fn fault_at(&self, span: Span, message: impl Into<String>) -> SyntaxError {
        SyntaxError::new(span, message.into())
    }

    /// The error for an unexpected token. An error of the lexer has priority.
    fn unexpected(&self, context: &str, expected: &str) -> SyntaxError {
        let token = self.peek();
        if token.tok == Tok::Error {
            return self.fault(token, self.lex_error.clone());
        }
        let mut message = format!("unexpected {}", token.describe(self.input));
        if !context.is_empty() {
            message.push_str(&format!(" in {context}"));
        }
        if !expected.is_empty() {
            message.push_str(&format!(", expected {expected}"));
        }
        self.fault(token, message)
    }

    /// Runs `f` one nesting level deeper.
    fn nested<T>(&mut self, f: impl FnOnce(&mut Self) -> ParseResult<T>) -> ParseResult<T> {
        if self.depth >= NESTING_MAX {
            let message = format!("expression is nested deeper than {NESTING_MAX} levels");
            return Err(self.fault(self.peek(), message));
        }
        self.depth += 1;
        let result = f(self);
        self.depth -= 1;
        result
    }

    /// Creates a span with line and column.
    fn span(&self, start: usize, end: usize) -> Span {
        let line = self.line_starts.partition_point(|s| *s <= start);
        let col = start - self.line_starts[line - 1] + 1;
        Span { start, end, line: line as u32, col: col as u32 }
    }

    /// Creates a node and checks the height of the tree.
    fn node(&self, kind: ExprKind, start: usize, end: usize) -> ParseResult<Expr> {
        let mut expr = Expr { kind, span: self.span(start, end), height: Height(0) };
        let height = 1 + expr.children().iter().map(|c| c.height.0).max().unwrap_or(0);
        if height > HEIGHT_MAX {
            let message = format!("expression has more than {HEIGHT_MAX} levels of operators");
            return Err(self.fault_at(expr.span, message));
        }
        expr.height = Height(height);
        Ok(expr)
    }
}
