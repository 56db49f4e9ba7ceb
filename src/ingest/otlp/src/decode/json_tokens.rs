//! Reads JSON piece by piece, without a tree. Numbers stay text, so that each gets exactly the value of its field's type.

use std::borrow::Cow;

use super::{DEPTH_MAX, too_deep};
use crate::response::OtlpError;

/// The text of a string. Half of a surrogate pair, which a sender leaves when it shortens a text, becomes a replacement
/// character.
fn unescape(mut rest: &str) -> Option<String> {
    let mut text = String::with_capacity(rest.len());
    while let Some(at) = rest.find('\\') {
        text.push_str(&rest[..at]);
        rest = &rest[at..];
        let before = rest.len();
        let units = std::iter::from_fn(|| {
            let (digits, after) = rest.strip_prefix("\\u")?.split_at_checked(4)?;
            u16::from_str_radix(digits, 16).ok().inspect(|_| rest = after)
        });
        text.extend(char::decode_utf16(units).map(|c| c.unwrap_or(char::REPLACEMENT_CHARACTER)));
        if rest.len() == before {
            let letter = "\"\\/bfnrt".find(rest.get(1..2)?)?;
            text.push(b"\"\\/\x08\x0c\n\r\t"[letter].into());
            rest = &rest[2..];
        }
    }
    Some(text + rest)
}

/// A position in a JSON text.
pub(super) struct Tokens<'a> {
    text: &'a str,
    at: usize,
}

impl<'a> Tokens<'a> {
    pub fn new(text: &'a str) -> Self {
        Self { text, at: 0 }
    }

    /// An error at the current position.
    #[cold]
    pub fn invalid(&self, why: &str) -> OtlpError {
        OtlpError::Invalid(format!("the body is not an OTLP request in JSON: {why} at byte {}", self.at))
    }

    /// The next byte that is not white space.
    #[inline(always)]
    pub fn peek(&mut self) -> Option<u8> {
        let rest = self.text.as_bytes()[self.at..].trim_ascii_start();
        self.at = self.text.len() - rest.len();
        rest.first().copied()
    }

    /// Moves past `token` if it comes next.
    #[inline(always)]
    pub fn skip(&mut self, token: &str) -> bool {
        let is_next = self.peek().is_some() && self.text[self.at..].starts_with(token);
        self.at += if is_next { token.len() } else { 0 };
        is_next
    }

    #[inline(always)]
    fn expect(&mut self, token: &str) -> Result<(), OtlpError> {
        if self.skip(token) { Ok(()) } else { Err(self.invalid(&format!("expected `{token}`"))) }
    }

    /// Moves to the next item of a list or an object, which has these brackets. `false` at its end.
    #[inline(always)]
    pub fn has_item(&mut self, [open, close]: [&str; 2], is_first: &mut bool) -> Result<bool, OtlpError> {
        if std::mem::take(is_first) {
            self.expect(open)?;
            return Ok(!self.skip(close));
        }
        if self.skip(",") { Ok(true) } else { self.expect(close).map(|()| false) }
    }

    /// The name of a member of an object, with its colon.
    pub fn key(&mut self) -> Result<Cow<'a, str>, OtlpError> {
        let key = self.string()?;
        self.expect(":")?;
        Ok(key)
    }

    pub fn string(&mut self) -> Result<Cow<'a, str>, OtlpError> {
        self.expect("\"")?;
        let (start, mut has_escapes) = (self.at, false);
        let mut end = start;
        loop {
            match self.text.as_bytes().get(end) {
                None => return Err(self.invalid("a string has no end")),
                Some(b'"') => break,
                Some(b'\\') => (end, has_escapes) = (end + 2, true),
                Some(_) => end += 1,
            }
        }
        let string = if has_escapes {
            unescape(&self.text[start..end])
                .ok_or_else(|| self.invalid("a string has an invalid escape"))?
                .into()
        } else {
            self.text[start..end].into()
        };
        self.at = end + 1;
        Ok(string)
    }

    /// The text of a string, a number or a boolean.
    pub fn scalar(&mut self) -> Result<Cow<'a, str>, OtlpError> {
        if self.peek() == Some(b'"') {
            return self.string();
        }
        let rest = &self.text[self.at..];
        let length = rest.bytes().take_while(|b| b.is_ascii_alphanumeric() || b"+-.".contains(b)).count();
        self.at += length;
        if length == 0 { Err(self.invalid("expected a single value")) } else { Ok(rest[..length].into()) }
    }

    /// Moves past any value.
    pub fn skip_value(&mut self, depth: usize) -> Result<(), OtlpError> {
        let brackets = match self.peek() {
            _ if depth > 2 * DEPTH_MAX => return Err(too_deep()),
            Some(b'{') => ["{", "}"],
            Some(b'[') => ["[", "]"],
            _ => return self.scalar().map(drop),
        };
        let mut is_first = true;
        while self.has_item(brackets, &mut is_first)? {
            if brackets[0] == "{" {
                self.key()?;
            }
            self.skip_value(depth + 1)?;
        }
        Ok(())
    }
}
