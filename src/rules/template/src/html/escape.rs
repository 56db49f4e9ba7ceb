//! Escaping of texts for HTML, URLs, JavaScript and CSS, with the same output as Go.

use koios_model::format::{float_g, float_json, push_json_string};

use super::REJECTED;
use crate::budget::TEXT_MAX;
use crate::printf::{action_text, is_printable};
use crate::value::{IntType, Value};

/// Replaces characters. `replacement` also gets the text after each.
fn replace(text: &str, replacement: impl Fn(char, &str) -> Option<String>) -> String {
    let mut out = String::with_capacity(text.len());
    for (at, c) in text.char_indices() {
        match replacement(c, &text[at + c.len_utf8()..]) {
            Some(escaped) => out.push_str(&escaped),
            None => out.push(c),
        }
    }
    out
}

fn entity(c: char) -> String {
    match c {
        '&' => "&amp;".to_owned(),
        '<' => "&lt;".to_owned(),
        '>' => "&gt;".to_owned(),
        '\0' => "\u{fffd}".to_owned(),
        _ => format!("&#{};", c as u32),
    }
}

fn entities(text: &str, special: &str) -> String {
    replace(text, |c, _| special.contains(c).then(|| entity(c)))
}

/// The function `html`.
pub(crate) fn html_function(text: &str) -> String {
    entities(text, "\0\"'<>&")
}

pub(super) fn html(text: &str, keeps_entities: bool) -> String {
    entities(text, if keeps_entities { "\0\"'<>+" } else { "\0\"'<>+&" })
}

/// What an attribute value without quotes needs in addition to `html`.
pub(super) fn unquoted(text: &str) -> String {
    if text.is_empty() { REJECTED.to_owned() } else { entities(text, "\t\n\x0b\x0c\r =`") }
}

pub(super) fn strip_tags(html: &str) -> String {
    let mut parts = html.split('<');
    let first = parts.next().unwrap_or_default().to_owned();
    parts.fold(first, |out, part| out + part.split_once('>').map_or(part, |(_, text)| text))
}

fn percent(c: char) -> Option<String> {
    let is_unreserved = c.is_ascii_alphanumeric() || "-._~".contains(c);
    (!is_unreserved).then(|| c.to_string().bytes().map(|byte| format!("%{byte:02x}")).collect())
}

/// The functions `urlquery` and `urlQueryEscape`.
pub(crate) fn query(text: &str) -> String {
    replace(text, |c, _| if c == ' ' { Some("+".to_owned()) } else { Some(percent(c)?.to_ascii_uppercase()) })
}

pub(super) fn url(text: &str, keeps_structure: bool) -> String {
    replace(text, |c, after| {
        let is_escape =
            c == '%' && after.get(..2).is_some_and(|code| code.bytes().all(|b| b.is_ascii_hexdigit()));
        percent(c).filter(|_| !(keeps_structure && (is_escape || "!#$&*+,/:;=?@[]".contains(c))))
    })
}

/// The function `js`.
pub(crate) fn js_function(text: &str) -> String {
    replace(text, |c, _| match c {
        '\\' | '\'' | '"' => Some(format!("\\{c}")),
        _ => ("<>&=".contains(c) || !is_printable(c)).then(|| format!("\\u{:04X}", c as u32)),
    })
}

/// For the inside of a literal. The characters of `special` get a backslash too.
pub(super) fn js_string(text: &str, special: &str) -> String {
    replace(text, |c, _| match c {
        '\t' | '\n' | '\r' | '\\' => Some(c.escape_default().to_string()),
        '\x0c' => Some("\\f".to_owned()),
        _ if c == '/' || special.contains(c) => Some(format!("\\{c}")),
        _ => (c < ' ' || "\"'`&+<>\u{2028}\u{2029}".contains(c)).then(|| format!("\\u{:04x}", c as u32)),
    })
}

/// A value as an expression. Spaces keep a number or keyword apart from the code around it.
pub(super) fn js_value(value: &Value) -> String {
    let mut out = String::new();
    match json(&mut out, value) {
        Err(number) => format!(" /* json: unsupported value: {} */null ", float_g(number)),
        Ok(()) if out.ends_with(char::is_alphanumeric) => format!(" {out} "),
        Ok(()) => out,
    }
}

/// The error is a number that JSON cannot express.
fn json(out: &mut String, value: &Value) -> Result<(), f64> {
    match value {
        _ if out.len() > TEXT_MAX => {}
        Value::Nil => out.push_str("null"),
        Value::Bool(_) | Value::Int(IntType::Int | IntType::Int64 | IntType::Byte, _) => {
            out.push_str(&action_text(value))
        }
        Value::Float(number) if number.is_finite() => out.push_str(&float_json(*number).replace("e-0", "e-")),
        Value::Float(number) => return Err(*number),
        Value::Time(time) => push_json_string(out, &time.format("2006-01-02T15:04:05.999999999Z07:00")),
        Value::List(_, items) => {
            out.push('[');
            for (i, item) in items.iter().enumerate() {
                out.push_str(if i == 0 { "" } else { "," });
                json(out, item)?;
            }
            out.push(']');
        }
        Value::Labels(_) | Value::Map(..) | Value::Struct(..) => {
            out.push('{');
            for (i, (key, item)) in value.entries().enumerate() {
                out.push_str(if i == 0 { "" } else { "," });
                push_json_string(out, key);
                out.push(':');
                json(out, &item)?;
            }
            out.push('}');
        }
        _ => push_json_string(out, &action_text(value)),
    }
    Ok(())
}

pub(super) fn css_string(text: &str) -> String {
    replace(text, |c, after| {
        // A space ends the digits of an escape.
        let needs_end = after.chars().next().is_none_or(|c| c.is_ascii_hexdigit() || c.is_ascii_whitespace());
        let end = if needs_end { " " } else { "" };
        match c {
            '\\' => Some("\\\\".to_owned()),
            _ => "\0\t\n\x0c\r\"&'()+/:;<>{}".contains(c).then(|| format!("\\{:x}{end}", c as u32)),
        }
    })
}

/// Only words, numbers and colours may stand outside of strings.
pub(super) fn css_value(text: &str) -> String {
    let lower = text.to_ascii_lowercase();
    let is_unsafe = text.contains(|c| "\0\"'()/;@[\\]`{}<>".contains(c))
        || ["--", "expression", "moz-binding"].iter().any(|part| lower.contains(part));
    if is_unsafe { REJECTED } else { text }.to_owned()
}
