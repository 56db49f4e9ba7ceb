//! Tokens, and their names in error messages.

use koios_model::format::go_quote;

use super::ast::{AggOp, BinaryOp};

/// Kind of a token.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Tok {
    Eof,
    /// An error of the lexer.
    Error,
    /// An identifier. `true` when it contains a colon.
    Word(bool),
    Keyword(Kw),
    Agg(AggOp),
    Op(BinaryOp),
    String,
    Number,
    Duration,
    LeftParen,
    RightParen,
    LeftBrace,
    RightBrace,
    LeftBracket,
    RightBracket,
    Comma,
    Colon,
    At,
    /// A single `=`.
    Assign,
    /// `=~`
    EqRegex,
    /// `!~`
    NeRegex,
}

/// Keywords. In some places they are ordinary names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kw {
    Offset,
    Smoothed,
    Anchored,
    By,
    Without,
    On,
    Ignoring,
    GroupLeft,
    GroupRight,
    Bool,
    Start,
    End,
    Step,
    Range,
    Fill,
    FillLeft,
    FillRight,
}

/// A token with its byte range.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Token {
    pub tok: Tok,
    pub start: usize,
    pub end: usize,
}

/// The keyword, operator or aggregation for a word, in any case.
pub(crate) fn keyword(word: &str) -> Option<Tok> {
    let lower = word.to_ascii_lowercase();
    let kw = match lower.as_str() {
        "offset" => Kw::Offset,
        "smoothed" => Kw::Smoothed,
        "anchored" => Kw::Anchored,
        "by" => Kw::By,
        "without" => Kw::Without,
        "on" => Kw::On,
        "ignoring" => Kw::Ignoring,
        "group_left" => Kw::GroupLeft,
        "group_right" => Kw::GroupRight,
        "bool" => Kw::Bool,
        "start" => Kw::Start,
        "end" => Kw::End,
        "step" => Kw::Step,
        "range" => Kw::Range,
        "fill" => Kw::Fill,
        "fill_left" => Kw::FillLeft,
        "fill_right" => Kw::FillRight,
        "and" => return Some(Tok::Op(BinaryOp::And)),
        "or" => return Some(Tok::Op(BinaryOp::Or)),
        "unless" => return Some(Tok::Op(BinaryOp::Unless)),
        "atan2" => return Some(Tok::Op(BinaryOp::Atan2)),
        "inf" | "nan" => return Some(Tok::Number),
        other => return AggOp::from_name(other).map(Tok::Agg),
    };
    Some(Tok::Keyword(kw))
}

impl Token {
    /// Name of the token in error messages: `identifier "foo"`, `<op:+>`, `end of input`, …
    pub fn describe(&self, input: &str) -> String {
        let text = &input[self.start..self.end];
        match self.tok {
            Tok::Eof => "end of input".to_owned(),
            Tok::Error => "error".to_owned(),
            Tok::Word(false) => format!("identifier {}", go_quote(text)),
            Tok::Word(true) => format!("metric identifier {}", go_quote(text)),
            Tok::Keyword(_) => format!("<{text}>"),
            Tok::Agg(_) => format!("<aggr:{text}>"),
            Tok::Op(_) | Tok::EqRegex | Tok::NeRegex => format!("<op:{text}>"),
            Tok::Assign => "<op:=>".to_owned(),
            Tok::String => format!("string {}", shortened(text)),
            Tok::Number => format!("number {}", shortened(text)),
            Tok::Duration => format!("duration {}", shortened(text)),
            Tok::At => "<op:@>".to_owned(),
            _ => go_quote(text),
        }
    }
}

/// Cuts long texts after ten characters.
fn shortened(text: &str) -> String {
    if text.len() <= 10 {
        return go_quote(text);
    }
    let cut: String = text.chars().take(10).collect();
    format!("{}...", go_quote(&cut))
}
