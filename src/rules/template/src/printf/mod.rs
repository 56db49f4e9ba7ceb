//! Go's `fmt.Sprint` and `fmt.Sprintf`: reads the format and pairs its verbs with arguments.
//!
//! Mistakes are written into the result, as in Go: `%!d(float64=1.5)`. Formatting stops soon after `TEXT_MAX` bytes;
//! the caller reports that.

mod numbers;
mod verbs;

use crate::budget::TEXT_MAX;
use crate::value::Value;

use verbs::Verb;
pub(crate) use verbs::is_printable;

/// Largest width and precision, as in Go.
const WIDTH_MAX: usize = 1_000_000;

/// What `{{ value }}` prints.
pub(crate) fn action_text(value: &Value) -> String {
    let mut out = String::new();
    match value {
        Value::Nil => out.push_str("<no value>"),
        _ => Verb::plain().write(&mut out, value),
    }
    out
}

pub(crate) fn sprint(values: &[Value]) -> String {
    let is_text = |value: &Value| matches!(value, Value::Text(_) | Value::Html(_));
    join(values, |a, b| !is_text(a) && !is_text(b))
}

pub(crate) fn sprintln(values: &[Value]) -> String {
    join(values, |_, _| true) + "\n"
}

fn join(values: &[Value], needs_space: impl Fn(&Value, &Value) -> bool) -> String {
    let mut out = String::new();
    for (i, value) in values.iter().enumerate() {
        if i > 0 && needs_space(&values[i - 1], value) {
            out.push(' ');
        }
        Verb::plain().write_argument(&mut out, value);
    }
    out
}

pub(crate) fn sprintf(format: &str, values: &[Value]) -> String {
    let mut printer = Printer { rest: format, values, ..Printer::default() };
    while let Some((text, rest)) = printer.rest.split_once('%').filter(|_| printer.out.len() <= TEXT_MAX) {
        printer.out.push_str(text);
        printer.rest = rest;
        printer.directive();
    }
    let mut out = printer.out + printer.rest;
    if !printer.has_index && printer.next < values.len() {
        for (i, value) in values[printer.next..].iter().enumerate() {
            out.push_str(if i == 0 { "%!(EXTRA " } else { ", " });
            Verb::plain().write_with_type(&mut out, value);
        }
        out.push(')');
    }
    out
}

#[derive(Default)]
struct Printer<'a> {
    rest: &'a str,
    values: &'a [Value],
    /// Index of the next argument.
    next: usize,
    /// With explicit indexes, unused arguments are no mistake.
    has_index: bool,
    has_bad_index: bool,
    out: String,
}

impl<'a> Printer<'a> {
    fn take_while(&mut self, accepts: impl Fn(char) -> bool) -> &'a str {
        let taken;
        (taken, self.rest) =
            self.rest.split_at(self.rest.len() - self.rest.trim_start_matches(accepts).len());
        taken
    }

    fn take(&mut self, c: char) -> bool {
        self.rest.strip_prefix(c).map(|rest| self.rest = rest).is_some()
    }

    fn argument(&mut self) -> Option<&'a Value> {
        self.values.get(self.next).inspect(|_| self.next += 1)
    }

    /// `[n]` selects the next argument.
    fn index(&mut self) {
        if self.take('[') {
            self.has_index = true;
            let number = self.take_while(char::is_alphanumeric).parse::<usize>();
            match (number, self.take(']')) {
                (Ok(n), true) if (1..=self.values.len()).contains(&n) => self.next = n - 1,
                _ => self.has_bad_index = true,
            }
        }
    }

    /// A width or precision: digits, or `*` for an argument. `absent` is the result if there is neither.
    fn size(&mut self, absent: Option<i64>, mistake: &str) -> Option<i64> {
        self.index();
        let size = if self.take('*') {
            self.argument().filter(|value| matches!(value, Value::Int(..))).map(Value::int)
        } else {
            match self.take_while(|c| c.is_ascii_digit()) {
                "" => return absent,
                digits => digits.parse().ok(),
            }
        };
        let size = size.filter(|size| size.unsigned_abs() <= WIDTH_MAX as u64);
        if size.is_none() {
            self.out.push_str(mistake);
        }
        size
    }

    /// Reads and prints what follows a `%`.
    fn directive(&mut self) {
        self.has_bad_index = false;
        let flags = self.take_while(|c| "+-# 0".contains(c));
        let width = self.size(None, "%!(BADWIDTH)").unwrap_or(0);
        let has_precision = self.rest.len() > 1 && self.take('.');
        let precision = if has_precision { self.size(Some(0), "%!(BADPREC)") } else { None };
        self.index();
        let Some(letter) = self.rest.chars().next() else { return self.out.push_str("%!(NOVERB)") };
        self.take(letter);
        let left = flags.contains('-') || width < 0;
        let verb = Verb {
            letter,
            width: width.unsigned_abs() as usize,
            precision: precision.and_then(|p| usize::try_from(p).ok()),
            left,
            zero: flags.contains('0') && !left,
            plus: flags.contains('+') && letter != 'v',
            field_names: flags.contains('+') && letter == 'v',
            space: flags.contains(' '),
            alternate: flags.contains('#'),
        };
        if letter == '%' {
            self.out.push('%');
        } else if self.has_bad_index {
            self.out.push_str(&format!("%!{letter}(BADINDEX)"));
        } else if let Some(value) = self.argument() {
            verb.write_argument(&mut self.out, value);
        } else {
            self.out.push_str(&format!("%!{letter}(MISSING)"));
        }
    }
}
