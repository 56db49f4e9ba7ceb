//! Prints one value by one verb of Go's `fmt`. Where Go prints the address of a sample, this prints the sample.

use koios_model::format::go_quote;

use crate::budget::TEXT_MAX;
use crate::functions::named_integer;
use crate::value::{SAMPLE_TYPE, Value};

/// A verb with its flags, such as `%-8.2f`.
#[derive(Clone, Copy, Default)]
pub(super) struct Verb {
    pub letter: char,
    pub width: usize,
    pub precision: Option<usize>,
    pub left: bool,
    pub zero: bool,
    pub plus: bool,
    /// `%+v`.
    pub field_names: bool,
    pub space: bool,
    /// The flag `#`.
    pub alternate: bool,
}

/// Whether Go shows a character as it is.
pub(crate) fn is_printable(c: char) -> bool {
    c == ' '
        || !(c.is_control()
            || c.is_whitespace()
            || matches!(c, '\u{ad}' | '\u{200b}'..='\u{200f}' | '\u{feff}'))
}

impl Verb {
    /// `%v` without flags.
    pub(super) fn plain() -> Self {
        Self { letter: 'v', ..Self::default() }
    }

    pub(super) fn write_argument(self, out: &mut String, value: &Value) {
        if self.letter != 'T' && value.type_name() == SAMPLE_TYPE {
            out.push('&');
        }
        self.write(out, value);
    }

    pub(super) fn write_with_type(self, out: &mut String, value: &Value) {
        if matches!(value, Value::Nil) {
            return out.push_str("<nil>");
        }
        out.extend([value.type_name(), "="]);
        Self { letter: 'v', alternate: false, ..self }.write(out, value);
    }

    pub(super) fn write(self, out: &mut String, value: &Value) {
        if out.len() > TEXT_MAX {
            return;
        }
        let text = match value {
            _ if self.letter == 'T' => Some(self.pad(value.type_name())),
            Value::Nil => (self.letter == 'v').then(|| self.pad("<nil>")),
            Value::Bool(value) => matches!(self.letter, 'v' | 't').then(|| self.pad(&value.to_string())),
            Value::Int(kind, value) => named_integer(*kind, *value)
                .and_then(|name| self.text(&name))
                .or_else(|| self.integer(*value)),
            Value::Float(value) => self.float(*value),
            Value::Text(text) | Value::Html(text) => self.text(text),
            Value::Histogram(histogram) => self.text(&histogram.to_string()),
            Value::Time(time) => self.text(&time.to_string()),
            Value::Labels(_) | Value::Map(..) | Value::List(..) | Value::Struct(..) => {
                return self.collection(out, value);
            }
        };
        if let Some(text) = text {
            return out.push_str(&text);
        }
        out.extend(['%', '!', self.letter, '(']);
        self.write_with_type(out, value);
        out.push(')');
    }

    /// The verb applies to each key and element.
    fn collection(self, out: &mut String, value: &Value) {
        let is_go_syntax = self.letter == 'v' && self.alternate;
        let (name, open, separator, close) = match value {
            _ if is_go_syntax => (value.type_name().trim_start_matches('*'), "{", ", ", '}'),
            Value::List(..) => ("", "[", " ", ']'),
            Value::Struct(..) => ("", "{", " ", '}'),
            _ => ("map", "[", " ", ']'),
        };
        out.extend([name, open]);
        let items = value.items().iter().map(|item| ("", item.clone()));
        for (i, (key, element)) in value.entries().chain(items).enumerate() {
            out.push_str(if i == 0 { "" } else { separator });
            if value.is_map() {
                self.write(out, &key.into());
                out.push(':');
            } else if !key.is_empty() && (self.field_names || is_go_syntax) {
                out.extend([key, ":"]);
            }
            self.write(out, &element);
        }
        out.push(close);
    }

    /// `None` if the verb is not for texts.
    fn text(self, whole: &str) -> Option<String> {
        let text =
            self.precision.and_then(|n| whole.char_indices().nth(n)).map_or(whole, |(end, _)| &whole[..end]);
        let needs_escape = |c: char| c == '`' || (c.is_ascii_control() && c != '\t');
        Some(match self.letter {
            'v' if self.alternate => self.pad(&go_quote(text)),
            'v' | 's' => self.pad(text),
            'q' if self.alternate && !text.contains(needs_escape) => self.pad(&format!("`{text}`")),
            'q' => self.pad(&self.quote(text)),
            'x' | 'X' => {
                let bytes = whole.bytes().take(self.precision.unwrap_or(usize::MAX));
                let digits = bytes.enumerate().map(|(i, byte)| {
                    let space = if self.space && i > 0 { " " } else { "" };
                    let prefix = if self.alternate && (self.space || i == 0) { "0x" } else { "" };
                    format!("{space}{prefix}{byte:02x}")
                });
                self.pad(&self.in_case(digits.collect()))
            }
            _ => return None,
        })
    }

    pub(super) fn quote(self, text: &str) -> String {
        let mut out = String::new();
        for c in go_quote(text).chars() {
            match c as u32 {
                _ if c.is_ascii() || (!self.plus && is_printable(c)) => out.push(c),
                code @ ..0x1_0000 => out.push_str(&format!("\\u{code:04x}")),
                code => out.push_str(&format!("\\U{code:08x}")),
            }
        }
        out
    }

    pub(super) fn in_case(self, text: String) -> String {
        if matches!(self.letter, 'X' | 'E' | 'G') { text.to_ascii_uppercase() } else { text }
    }

    pub(super) fn pad(self, text: &str) -> String {
        let fill = if self.zero { "0" } else { " " }.repeat(self.width.saturating_sub(text.chars().count()));
        if self.left { text.to_owned() + &fill } else { fill + text }
    }
}
