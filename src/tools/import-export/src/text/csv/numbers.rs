//! Numbers as spreadsheets show them. Pure.

use std::net::Ipv4Addr;

use koios_model::sample::normal_nan;

use super::Readings;

/// What stands in a cell without a sample.
const MISSING: [&str; 10] = ["", "-", "–", "n/a", "#n/a", "na", "null", "none", "undefined", "\\n"];
/// What may separate thousands in both conventions.
const SPACES: [char; 5] = [' ', '\u{a0}', '\u{202f}', '\'', '’'];
const UNIT_SIGNS: [char; 6] = ['%', '$', '€', '£', '¥', '°'];

pub(super) fn is_missing(cell: &str) -> bool {
    MISSING.iter().any(|text| cell.eq_ignore_ascii_case(text))
}

/// The bits of the number with a decimal point, and with a decimal comma.
pub(super) fn read(cell: &str) -> Readings<u64> {
    let cell = cell.replace('−', "-").replace('∞', "inf");
    let negated = cell
        .strip_prefix('-')
        .or(cell.strip_suffix('-'))
        .or_else(|| cell.strip_prefix('(')?.strip_suffix(')'));
    let text = negated.or(cell.strip_prefix('+')).unwrap_or(&cell);
    [('.', ','), (',', '.')].map(|(decimal, thousands)| {
        let v = unsigned(text, decimal, thousands)?;
        Some(
            if v.is_nan() {
                normal_nan()
            } else if negated.is_some() {
                -v
            } else {
                v
            }
            .to_bits(),
        )
    })
}

fn unsigned(text: &str, decimal: char, thousands: char) -> Option<f64> {
    let is_mark = |c: char| c == thousands || SPACES.contains(&c);
    let (whole, fraction) = text.split_once(decimal).unwrap_or((text, ""));
    let is_group = |group: &str| group.len() == 3 && group.bytes().all(|b| b.is_ascii_digit());
    let is_grouped = whole.split_once(is_mark).is_none_or(|(first, rest)| {
        (1..=3).contains(&first.len()) && !first.starts_with('0') && rest.split(is_mark).all(is_group)
    });
    if !is_grouped || fraction.contains(is_mark) || text.starts_with(['-', '+']) {
        return None;
    }
    let v: f64 = text.replace(is_mark, "").replace(decimal, ".").parse().ok()?;
    (v.is_finite() || text.starts_with(char::is_alphabetic)).then_some(v)
}

/// Whether a cell speaks for a column of values. One with a unit or an error of a formula does, although it is skipped.
pub(super) fn is_quantity(cell: &str) -> bool {
    let has_leading_zero = cell.len() > 1 && cell.starts_with('0') && cell.as_bytes()[1].is_ascii_digit();
    if has_leading_zero || cell.parse::<Ipv4Addr>().is_ok() {
        return false;
    }
    let without_unit = cell.rsplit_once(char::is_whitespace).map_or(cell, |(number, _)| number);
    let is_number = |text: &str| read(text.trim_matches(UNIT_SIGNS).trim()) != [None; 2];
    is_number(cell) || is_number(without_unit) || (cell.starts_with('#') && cell.ends_with(['!', '?', '#']))
}
