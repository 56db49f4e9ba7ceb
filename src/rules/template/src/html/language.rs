//! The languages within a page: URLs, JavaScript and CSS. Follows their strings and comments, to escape values in them.

use super::{REJECTED, escape};
use crate::value::Value;

/// Attributes whose value is a URL, besides those with `src`, `uri` or `url` in their name.
const URL_ATTRIBUTES: &str = "action archive background cite classid codebase data formaction href icon longdesc manifest poster profile usemap xmlns";
/// After these words of JavaScript, a slash begins a regular expression.
const BEFORE_REGEXP: &str =
    "break case continue delete do else finally in instanceof return throw try typeof void";
const QUOTE_ENTITIES: [(&str, char); 6] =
    [("quot;", '"'), ("#34;", '"'), ("#x22;", '"'), ("apos;", '\''), ("#39;", '\''), ("#x27;", '\'')];

#[derive(Default, PartialEq, Eq)]
pub(super) enum Language {
    #[default]
    Plain,
    Url(UrlPart),
    Script(Code),
    Style(Code),
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum UrlPart {
    Start,
    Path,
    Query,
}

#[derive(Default, PartialEq, Eq)]
pub(super) struct Code {
    token: Token,
    /// The next character has no meaning of its own, as after a backslash.
    skips_next: bool,
    /// Whether a slash would be a division.
    after_operand: bool,
    /// For each open brace, the token that goes on after it: `${` interrupts a template literal.
    braces: Vec<Token>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Token {
    #[default]
    None,
    Quoted(char),
    Regexp,
    RegexpClass,
    LineComment,
    BlockComment,
    /// `url(...)` of CSS.
    Url,
}

impl Language {
    pub(super) fn of_element(tag: &str) -> Self {
        match tag {
            "script" => Self::Script(Code::default()),
            "style" => Self::Style(Code::default()),
            _ => Self::Plain,
        }
    }

    pub(super) fn of_attribute(name: &str) -> Self {
        let name = name.strip_prefix("data-").or_else(|| name.rsplit(':').next()).unwrap_or(name);
        if name.starts_with("on") {
            Self::Script(Code::default())
        } else if name == "style" {
            Self::Style(Code::default())
        } else if URL_ATTRIBUTES.split(' ').any(|url| url == name)
            || ["src", "uri", "url"].iter().any(|part| name.contains(part))
        {
            Self::Url(UrlPart::Start)
        } else {
            Self::Plain
        }
    }

    /// Follows one character of literal text, with the text around it.
    pub(super) fn advance(&mut self, c: char, before: &str, after: &str, in_attribute: bool) {
        let entity =
            QUOTE_ENTITIES.iter().find(|(name, _)| in_attribute && c == '&' && after.starts_with(name));
        let c = entity.map_or(c, |(_, quote)| *quote);
        match self {
            Self::Url(part) if matches!(c, '?' | '#') => *part = UrlPart::Query,
            Self::Url(part @ UrlPart::Start) if !c.is_whitespace() => *part = UrlPart::Path,
            Self::Script(code) => code.advance(c, before, after, true),
            Self::Style(code) => code.advance(c, before, after, false),
            Self::Plain | Self::Url(_) => {}
        }
    }

    pub(super) fn escape(&mut self, value: &Value, text: &str) -> String {
        match self {
            Self::Plain => text.to_owned(),
            Self::Url(part) => url(text, *part),
            Self::Script(code) => match code.token {
                Token::None => {
                    code.after_operand = true;
                    escape::js_value(value)
                }
                Token::Quoted(quote) => escape::js_string(text, if quote == '`' { "${}" } else { "" }),
                Token::Regexp if text.is_empty() => "(?:)".to_owned(),
                Token::Regexp | Token::RegexpClass => escape::js_string(text, "$()*-.?[]^{|}"),
                _ => String::new(),
            },
            Self::Style(code) => match code.token {
                Token::None => escape::css_value(text),
                Token::Quoted(_) => escape::css_string(text),
                Token::Url => url(text, UrlPart::Start),
                _ => String::new(),
            },
        }
    }
}

fn url(text: &str, part: UrlPart) -> String {
    let scheme =
        text.split_once(':').map(|(scheme, _)| scheme.to_ascii_lowercase()).filter(|s| !s.contains('/'));
    if part == UrlPart::Start && scheme.is_some_and(|s| !matches!(&*s, "http" | "https" | "mailto")) {
        return format!("#{REJECTED}");
    }
    escape::url(text, part != UrlPart::Query)
}

impl Code {
    fn advance(&mut self, c: char, before: &str, after: &str, is_script: bool) {
        if std::mem::take(&mut self.skips_next) {
            return;
        }
        let old = self.token;
        (self.token, self.skips_next) = match (old, c) {
            (Token::None, '/') if after.starts_with('*') => (Token::BlockComment, true),
            (Token::None, '/') if after.starts_with('/') => (Token::LineComment, true),
            (Token::None, '/') if is_script && !self.after_operand => (Token::Regexp, false),
            (Token::None, '"' | '\'' | '`') => (Token::Quoted(c), false),
            (Token::None, '(') if !is_script && before.ends_with("url") => (Token::Url, false),
            (Token::None | Token::Quoted('`'), '{') if old == Token::None || ends_in_dollar(before) => {
                self.braces.push(old);
                (Token::None, false)
            }
            (Token::None, '}') => (self.braces.pop().unwrap_or_default(), false),
            (Token::Quoted(_) | Token::Regexp | Token::RegexpClass, '\\') => (old, true),
            (Token::Quoted(quote), _) if c == quote => (Token::None, false),
            (Token::Regexp, '[') => (Token::RegexpClass, false),
            (Token::RegexpClass, ']') => (Token::Regexp, false),
            (Token::Regexp, '/') | (Token::LineComment, '\n' | '\r') | (Token::Url, ')') => {
                (Token::None, false)
            }
            (Token::BlockComment, '*') if after.starts_with('/') => (Token::None, true),
            _ => (old, false),
        };
        if self.token == Token::None && old != Token::BlockComment && !c.is_whitespace() {
            self.after_operand = old == Token::Regexp || ends_operand(c, before);
        }
    }
}

fn ends_in_dollar(text: &str) -> bool {
    text.ends_with('$') && !text.ends_with("\\$")
}

fn ends_operand(c: char, before: &str) -> bool {
    let is_word = |c: char| c.is_alphanumeric() || matches!(c, '_' | '$');
    let ends_here = |keyword: &str| {
        keyword
            .strip_suffix(c)
            .and_then(|start| before.strip_suffix(start))
            .is_some_and(|rest| !rest.ends_with(is_word))
    };
    match c {
        ')' | ']' | '"' | '\'' | '`' => true,
        '+' | '-' => before.ends_with(c),
        _ => is_word(c) && !BEFORE_REGEXP.split(' ').any(ends_here),
    }
}
