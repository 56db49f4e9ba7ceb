//! Escapes each value of a console for its place in the page, like Go's `html/template`.
//!
//! Go finds the places before it runs a template. This follows the literal text while it is written, which gives the
//! same places for every template that Go accepts. Comments stay in the page; values within them are left out.
//! Invariant: only a value from `safeHtml` or `tmpl` can add markup.

pub(crate) mod escape;
mod language;

use crate::value::Value;

use language::Language;

/// What Go writes for a value that is not safe in its place.
const REJECTED: &str = "ZgotmplZ";

/// The place at which the output ends.
#[derive(Default)]
pub(crate) struct HtmlContext {
    state: State,
    /// Names of the current tag and attribute, in lower case. An end tag begins with a slash.
    tag: String,
    attribute: String,
    /// Language of the attribute value or the element content.
    language: Language,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum State {
    #[default]
    Text,
    Comment,
    TagName,
    /// Between attributes.
    Tag,
    AttributeName,
    BeforeValue,
    /// With its quote, if it has one.
    Value(Option<char>),
    /// Content of an element that has no child elements, such as `script`.
    RawText,
}

impl HtmlContext {
    /// Follows literal text of the template. Returns it with `&lt;` for each `<` that begins no tag, because a value
    /// after it could.
    pub(crate) fn advance(&mut self, text: &str) -> String {
        let mut out = String::with_capacity(text.len());
        for (at, c) in text.char_indices() {
            let after = &text[at + c.len_utf8()..];
            self.state = self.next_state(c, &text[..at], after);
            let is_text =
                matches!(self.state, State::Text | State::RawText) && self.language == Language::Plain;
            if c == '<' && is_text && !after.starts_with('!') {
                out.push_str("&lt;");
            } else {
                out.push(c);
            }
        }
        out
    }

    fn next_state(&mut self, c: char, before: &str, after: &str) -> State {
        let is_space = c.is_ascii_whitespace();
        match (self.state, c) {
            (State::Text, '<') if after.starts_with("!--") => State::Comment,
            (State::Text | State::RawText, '<') if self.opens_tag(after) => {
                self.tag.clear();
                State::TagName
            }
            (State::Comment, '>') if before.ends_with("--") => State::Text,
            (State::Text | State::Comment, _) => self.state,
            (State::Value(Some(quote)), _) if c == quote => State::Tag,
            (State::Value(Some(_)) | State::RawText, _) => {
                self.language.advance(c, before, after, self.state != State::RawText);
                self.state
            }
            (_, '>') => {
                self.language = Language::of_element(&self.tag);
                if matches!(&*self.tag, "script" | "style" | "textarea" | "title") {
                    State::RawText
                } else {
                    State::Text
                }
            }
            (State::BeforeValue, _) if is_space => State::BeforeValue,
            _ if is_space => State::Tag,
            (State::BeforeValue, '"' | '\'') => State::Value(Some(c)),
            (State::BeforeValue | State::Value(None), _) => {
                self.language.advance(c, before, after, true);
                State::Value(None)
            }
            (_, '/') if !self.tag.is_empty() => State::Tag,
            (State::TagName, _) => {
                self.tag.push(c.to_ascii_lowercase());
                State::TagName
            }
            (_, '=') => {
                self.language = Language::of_attribute(&self.attribute);
                State::BeforeValue
            }
            (State::Tag | State::AttributeName, _) => {
                if self.state == State::Tag {
                    self.attribute.clear();
                }
                self.attribute.push(c.to_ascii_lowercase());
                State::AttributeName
            }
        }
    }

    /// Whether `<` before this text begins a tag.
    fn opens_tag(&self, text: &str) -> bool {
        let end_tag = text.strip_prefix('/');
        if self.state == State::RawText {
            return end_tag
                .and_then(|name| name.get(..self.tag.len()))
                .is_some_and(|name| name.eq_ignore_ascii_case(&self.tag));
        }
        end_tag.unwrap_or(text).starts_with(|c: char| c.is_ascii_alphabetic())
    }

    /// Escapes a value whose plain form is `text`. `escaper` is the last function of its pipeline: the work of `html`
    /// and `urlquery` is not repeated.
    pub(crate) fn escape(&mut self, value: &Value, text: &str, escaper: &str) -> String {
        let text = if matches!(value, Value::Nil) { "" } else { text };
        let is_html = matches!(value, Value::Html(_)) || escaper == "html";
        let is_plain = self.language == Language::Plain;
        if self.state == State::BeforeValue {
            self.state = State::Value(None);
        }
        match self.state {
            State::Text if is_html => text.to_owned(),
            State::Text => escape::html(text, false),
            State::Comment => String::new(),
            State::RawText if is_plain => escape::html(text, is_html),
            State::RawText => self.language.escape(value, text),
            State::Value(quote) => {
                let inner = match self.language {
                    Language::Plain if is_html => escape::strip_tags(text),
                    Language::Url(_) if escaper == "urlquery" => text.to_owned(),
                    _ => self.language.escape(value, text),
                };
                let escaped = escape::html(&inner, is_html && is_plain);
                if quote.is_some() { escaped } else { escape::unquoted(&escaped) }
            }
            State::TagName | State::Tag | State::AttributeName | State::BeforeValue => {
                let name = text.to_ascii_lowercase();
                let is_safe = !name.is_empty()
                    && name.bytes().all(|b| b.is_ascii_alphanumeric())
                    && Language::of_attribute(&name) == Language::Plain;
                self.advance(if is_safe { &name } else { REJECTED })
            }
        }
    }
}
