//! Values of Go's number, character and string literals. Complex numbers are not supported.

use koios_model::format::{go_character, go_unescape};
use koios_model::format::{go_quote, parse_go_float};

use super::Constant;

/// The radix that a prefix such as `0x` stands for, and the digits.
pub(super) fn split_radix(text: &str) -> (u32, &str) {
    match text.get(..2) {
        Some("0x" | "0X") => (16, &text[2..]),
        Some("0o" | "0O") => (8, &text[2..]),
        Some("0b" | "0B") => (2, &text[2..]),
        _ => (10, text),
    }
}

pub(super) fn number(written: &str) -> Result<Constant, String> {
    let text = written.replace('_', "");
    let (radix, digits) = split_radix(text.trim_start_matches(['+', '-']));
    let radix = if radix == 10 && digits.starts_with('0') { 8 } else { radix };
    if let Ok(value) = u64::from_str_radix(digits, radix) {
        return Ok(Constant::Int(i128::from(value) * if text.starts_with('-') { -1 } else { 1 }));
    }
    match parse_go_float(&text) {
        Some(value) if text.contains(['.', 'e', 'E', 'p', 'P']) => Ok(Constant::Float(value)),
        Some(_) => Err(format!("integer overflow: {}", go_quote(written))),
        None => Err(format!("illegal number syntax: {}", go_quote(written))),
    }
}

pub(super) fn character(written: &str) -> Result<Constant, String> {
    match go_character(&written[1..], '\'').ok_or("invalid syntax")? {
        (c, "'") => Ok(Constant::Int(u32::from(c).into())),
        _ => Err(format!("malformed character constant: {written}")),
    }
}

pub(super) fn unquote(written: &str) -> Result<String, String> {
    let rest = &written[1..written.len() - 1];
    if written.starts_with('`') {
        return Ok(rest.replace('\r', ""));
    }
    let bytes = go_unescape(rest, '"').map_err(|_| "invalid syntax")?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}
