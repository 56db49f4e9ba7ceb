//! Splits a template into tokens. Comments and the white space at `{{-` and `-}}` are removed here.

use std::fmt;

use koios_model::format::go_quote;

use crate::printf::is_printable;

const SPACE: [char; 4] = [' ', '\t', '\r', '\n'];
const KEYWORDS: [&str; 11] =
    ["block", "break", "continue", "define", "else", "end", "if", "nil", "range", "template", "with"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Text,
    Open,
    Close,
    Space,
    /// Also the dot.
    Keyword,
    Identifier,
    Field,
    Variable,
    Number,
    Character,
    Quoted,
    Punctuation,
    /// The end of the text, or the place of an error.
    End,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Token<'a> {
    pub kind: Kind,
    pub at: usize,
    pub text: &'a str,
}

impl fmt::Display for Token<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.kind {
            Kind::End => f.write_str("EOF"),
            Kind::Keyword => write!(f, "<{}>", self.text),
            _ if self.text.len() > 10 => {
                write!(f, "{}...", go_quote(&self.text.chars().take(10).collect::<String>()))
            }
            _ => f.write_str(&go_quote(self.text)),
        }
    }
}

/// The tokens up to the first error, and that error. The last token is always `End`.
pub(super) fn tokenize(text: &str) -> (Vec<Token<'_>>, Option<String>) {
    let mut lexer = Lexer { length: text.len(), rest: text, tokens: Vec::new() };
    let error = lexer.run().err();
    lexer.emit(Kind::End, 0);
    (lexer.tokens, error)
}

struct Lexer<'a> {
    length: usize,
    rest: &'a str,
    tokens: Vec<Token<'a>>,
}

impl Lexer<'_> {
    fn emit(&mut self, kind: Kind, bytes: usize) {
        let (text, rest) = self.rest.split_at(bytes);
        self.tokens.push(Token { kind, at: self.length - self.rest.len(), text });
        self.rest = rest;
    }

    fn run(&mut self) -> Result<(), String> {
        while let Some((text, inside)) = self.rest.split_once("{{") {
            let action = &self.rest[text.len()..];
            let after_marker = inside.strip_prefix('-').and_then(|rest| rest.strip_prefix(SPACE));
            let text = if after_marker.is_some() { text.trim_end_matches(SPACE) } else { text };
            if !text.is_empty() {
                self.emit(Kind::Text, text.len());
            }
            self.rest = action;
            let inside = after_marker.unwrap_or(inside);
            if let Some(comment) = inside.strip_prefix("/*") {
                let (_, after) = comment.split_once("*/").ok_or("unclosed comment")?;
                self.rest = after_close(after).ok_or("comment ends before closing delimiter")?;
            } else {
                self.emit(Kind::Open, 2);
                self.rest = inside;
                self.action()?;
            }
        }
        if !self.rest.is_empty() {
            self.emit(Kind::Text, self.rest.len());
        }
        Ok(())
    }

    fn action(&mut self) -> Result<(), String> {
        let mut parentheses = 0_usize;
        loop {
            if let Some(after) = after_close(self.rest) {
                if parentheses > 0 {
                    return Err("unclosed left paren".into());
                }
                self.rest = self.rest.trim_start_matches(|c| c != '}');
                self.emit(Kind::Close, 2);
                self.rest = after;
                return Ok(());
            }
            let (kind, bytes) = token(self.rest)?;
            match &self.rest[..bytes] {
                "(" => parentheses += 1,
                ")" => parentheses = parentheses.checked_sub(1).ok_or("unexpected right paren")?,
                _ => {}
            }
            self.emit(kind, bytes);
        }
    }
}

/// What follows the end of an action, if `text` starts with one.
fn after_close(text: &str) -> Option<&str> {
    text.strip_prefix("}}")
        .or_else(|| Some(text.strip_prefix(SPACE)?.strip_prefix("-}}")?.trim_start_matches(SPACE)))
}

/// Kind and length of the first token inside an action.
fn token(text: &str) -> Result<(Kind, usize), String> {
    Ok(match text.chars().next().ok_or("unclosed action")? {
        c if SPACE.contains(&c) => {
            let rest = text.trim_start_matches(SPACE);
            (Kind::Space, text.len() - rest.len() - usize::from(rest.starts_with("-}}")))
        }
        ':' if text.starts_with(":=") => (Kind::Punctuation, 2),
        ':' => return Err("expected :=".into()),
        '"' => (Kind::Quoted, quoted(text).ok_or("unterminated quoted string")?),
        '\'' => (Kind::Character, quoted(text).ok_or("unterminated character constant")?),
        '`' => (Kind::Quoted, text[1..].find('`').ok_or("unterminated raw quoted string")? + 2),
        '$' => (Kind::Variable, 1 + word(&text[1..])?),
        '.' if !text[1..].starts_with(|c: char| c.is_ascii_digit()) => match word(&text[1..])? {
            0 => (Kind::Keyword, 1),
            bytes => (Kind::Field, 1 + bytes),
        },
        '.' | '+' | '-' | '0'..='9' => (Kind::Number, number(text)?),
        c if is_word(c) => {
            let bytes = word(text)?;
            (if KEYWORDS.contains(&&text[..bytes]) { Kind::Keyword } else { Kind::Identifier }, bytes)
        }
        c if c.is_ascii_graphic() => (Kind::Punctuation, 1),
        c => return Err(format!("unrecognized character in action: {}", describe(c))),
    })
}

fn is_word(c: char) -> bool {
    c == '_' || c.is_alphanumeric()
}

fn describe(c: char) -> String {
    if is_printable(c) { format!("U+{:04X} '{c}'", c as u32) } else { format!("U+{:04X}", c as u32) }
}

fn word(text: &str) -> Result<usize, String> {
    let rest = text.trim_start_matches(is_word);
    match rest.chars().next() {
        Some(c) if !SPACE.contains(&c) && !".,|:()".contains(c) && !rest.starts_with("}}") => {
            Err(format!("bad character {}", describe(c)))
        }
        _ => Ok(text.len() - rest.len()),
    }
}

fn quoted(text: &str) -> Option<usize> {
    let mut bytes = text.bytes().take_while(|b| *b != b'\n').enumerate();
    let (_, quote) = bytes.next()?;
    loop {
        match bytes.next()? {
            (_, b'\\') => _ = bytes.next(),
            (at, b) if b == quote => return Some(at + 1),
            _ => {}
        }
    }
}

fn number(text: &str) -> Result<usize, String> {
    fn unsigned(text: &str) -> &str {
        text.strip_prefix(['+', '-']).unwrap_or(text)
    }
    fn after_digits(text: &str, radix: u32) -> &str {
        text.trim_start_matches(|c: char| c == '_' || c.is_digit(radix))
    }
    let (radix, digits) = super::literals::split_radix(unsigned(text));
    let mut rest = after_digits(digits, radix);
    if let Some(fraction) = rest.strip_prefix('.') {
        rest = after_digits(fraction, radix);
    }
    if let Some(exponent) = rest.strip_prefix(if radix == 16 { ['p', 'P'] } else { ['e', 'E'] }) {
        rest = after_digits(unsigned(exponent), 10);
    }
    let bad_rest =
        rest.strip_prefix(is_word).or_else(|| Some(after_digits(rest.strip_prefix(['+', '-'])?, 10)));
    match bad_rest {
        Some(rest) => Err(format!("bad number syntax: {}", go_quote(&text[..text.len() - rest.len()]))),
        None => Ok(text.len() - rest.len()),
    }
}
