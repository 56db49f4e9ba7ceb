//! Times and durations as text. A layout of Go shows how `Mon Jan 2 15:04:05 MST 2006` would be written.

use std::fmt;

use koios_model::duration::format_go_duration;

use super::Time;
use crate::value::IntType;

/// Elements of a layout with their `strftime` form. An element comes before those that it starts with.
const ELEMENTS: [(&str, &str); 23] = [
    ("January", "%B"),
    ("Jan", "%b"),
    ("Monday", "%A"),
    ("Mon", "%a"),
    ("2006", "%Y"),
    ("_2006", "_%Y"),
    ("002", "%j"),
    ("__2", "%_j"),
    ("_2", "%e"),
    ("01", "%m"),
    ("02", "%d"),
    ("03", "%I"),
    ("04", "%M"),
    ("05", "%S"),
    ("06", "%y"),
    ("15", "%H"),
    ("1", "%-m"),
    ("2", "%-d"),
    ("3", "%-I"),
    ("4", "%-M"),
    ("5", "%-S"),
    ("PM", "%p"),
    ("pm", "%P"),
];
/// Forms of the zone offset, after `-` or `Z`.
const OFFSETS: [(&str, &str); 5] =
    [("070000", "%z00"), ("07:00:00", "%::z"), ("0700", "%z"), ("07:00", "%:z"), ("07", "%:::z")];
const WEEKDAYS: [&str; 7] = ["Sunday", "Monday", "Tuesday", "Wednesday", "Thursday", "Friday", "Saturday"];

impl Time {
    pub(crate) fn format(&self, mut layout: &str) -> String {
        let mut out = String::new();
        while let Some(c) = layout.chars().next() {
            let element =
                self.element(layout).or_else(|| self.zone(layout)).or_else(|| self.fraction(layout));
            let (text, length) = element.unwrap_or_else(|| (c.to_string(), c.len_utf8()));
            out.push_str(&text);
            layout = &layout[length..];
        }
        out
    }

    /// The text for the start of `layout`, and how many of its bytes that stands for.
    fn element(&self, layout: &str) -> Option<(String, usize)> {
        let (element, form) = ELEMENTS.iter().find(|(element, _)| layout.starts_with(element))?;
        let is_other_word =
            matches!(*element, "Jan" | "Mon") && layout[3..].starts_with(|c: char| c.is_ascii_lowercase());
        (!is_other_word).then(|| (self.0.format(form).to_string(), element.len()))
    }

    fn zone(&self, layout: &str) -> Option<(String, usize)> {
        let is_utc = self.0.offset().local_minus_utc() == 0;
        if layout.starts_with("MST") {
            return Some((self.0.format(if is_utc { "UTC" } else { "%z" }).to_string(), 3));
        }
        let rest = layout.strip_prefix(['-', 'Z'])?;
        let (element, form) = OFFSETS.iter().find(|(element, _)| rest.starts_with(element))?;
        let form = if is_utc && layout.starts_with('Z') { "Z" } else { form };
        Some((self.0.format(form).to_string(), 1 + element.len()))
    }

    /// `.000` keeps trailing zeros, `.999` drops them.
    fn fraction(&self, layout: &str) -> Option<(String, usize)> {
        let digits = layout.strip_prefix(['.', ','])?;
        let digit = digits.chars().next().filter(|c| matches!(c, '0' | '9'))?;
        let rest = digits.trim_start_matches(digit);
        if rest.starts_with(|c: char| c.is_ascii_digit()) {
            return None;
        }
        let length = layout.len() - rest.len();
        let mut text = format!("{}{:09}", &layout[..1], self.0.timestamp_subsec_nanos());
        text.truncate(length);
        if digit == '9' {
            text.truncate(text.trim_end_matches(['0', '.', ',']).len());
        }
        Some((text, length))
    }
}

impl fmt::Display for Time {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.format("2006-01-02 15:04:05.999999999 -0700 MST"))
    }
}

/// The text of an integer whose Go type has a `String` method.
pub(crate) fn named_integer(kind: IntType, value: i64) -> Option<String> {
    match kind {
        IntType::Duration => Some(format_go_duration(value.into())),
        IntType::Month => Some(chrono::Month::try_from(value as u8).ok()?.name().to_owned()),
        IntType::Weekday => Some((*WEEKDAYS.get(value as usize)?).to_owned()),
        IntType::Int | IntType::Int64 | IntType::Byte => None,
    }
}
