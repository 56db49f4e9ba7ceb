//! Escapes that several text formats share, and hexadecimal digits.

use std::borrow::Cow;

/// Appends a text in double quotes, with the escapes that Go, JSON and YAML have in common. `other` gives further ones.
pub fn push_quoted(out: &mut String, text: &str, other: impl Fn(char) -> Option<String>) {
    out.push('"');
    for c in text.chars() {
        match c {
            '"' | '\\' => out.extend(['\\', c]),
            '\n' => out.push_str("\\n"),
            '\r' => out.push_str("\\r"),
            '\t' => out.push_str("\\t"),
            c => out.push_str(other(c).as_deref().unwrap_or(c.encode_utf8(&mut [0; 4]))),
        }
    }
    out.push('"');
}

/// Escapes `\`, `"` and line breaks, as the exposition formats do between quotes.
pub fn escape_label_value(text: &str) -> Cow<'_, str> {
    if !text.bytes().any(|byte| matches!(byte, b'\\' | b'"' | b'\n')) {
        return text.into();
    }
    text.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n").into()
}

/// The first character or escape inside a Go literal with this quote, and the text after it.
pub fn go_character(text: &str, quote: char) -> Option<(char, &str)> {
    let mut chars = text.chars();
    let first = chars.next().filter(|c| *c != quote)?;
    if first != '\\' {
        return Some((first, chars.as_str()));
    }
    let (digits, radix) = match chars.next()? {
        'x' => (2..4, 16),
        'u' => (2..6, 16),
        'U' => (2..10, 16),
        '0'..='3' => (1..4, 8),
        c if c == quote => return Some((c, chars.as_str())),
        c => return Some((b"\x07\x08\x0c\n\r\t\x0b\\"["abfnrtv\\".find(c)?].into(), chars.as_str())),
    };
    let code = u32::from_str_radix(text.get(digits.clone()).filter(|d| !d.starts_with('+'))?, radix).ok()?;
    Some((char::from_u32(code)?, &text[digits.end..]))
}

/// The bytes that the inside of a Go string literal stands for.
///
/// # Errors
/// The text from an invalid escape on.
pub fn go_unescape(mut rest: &str, quote: char) -> Result<Vec<u8>, &str> {
    let mut bytes = Vec::with_capacity(rest.len());
    while let Some((plain, escape)) = rest.find('\\').map(|at| rest.split_at(at)) {
        bytes.extend(plain.bytes());
        let (c, after) = go_character(escape, quote).ok_or(escape)?;
        match escape.as_bytes()[1] {
            b'x' | b'0'..=b'3' => bytes.push(c as u8),
            _ => bytes.extend(c.encode_utf8(&mut [0; 4]).bytes()),
        }
        rest = after;
    }
    bytes.extend(rest.bytes());
    Ok(bytes)
}

/// Bytes as lower-case hexadecimal digits.
pub fn hex(bytes: &[u8]) -> String {
    const DIGITS: &[u8; 16] = b"0123456789abcdef";
    bytes.iter().flat_map(|b| [b >> 4, b & 15]).map(|d| char::from(DIGITS[usize::from(d)])).collect()
}

/// Reverses `hex`, also for upper case.
pub fn unhex(text: &str) -> Option<Vec<u8>> {
    let digit = |b: u8| char::from(b).to_digit(16).map(|d| d as u8);
    text.as_bytes().chunks(2).map(|p| Some(digit(p[0])? << 4 | digit(*p.get(1)?)?)).collect()
}
