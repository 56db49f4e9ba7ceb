//! Turns bytes into text, by `encoding_rs`. A byte order mark names UTF-8 or UTF-16 and is removed; nothing is guessed.
//!
//! PowerShell writes UTF-16 with `>`, and several editors add a byte order mark. Prometheus reads both in YAML files.

use std::borrow::Cow;
use std::path::Path;

use encoding_rs::{Decoder, DecoderResult, UTF_8};

/// Why a file or a body gives no text.
#[derive(Debug, thiserror::Error)]
pub enum TextError {
    /// The file cannot be read.
    #[error(transparent)]
    Read(#[from] std::io::Error),
    /// A line has bytes that do not fit the encoding, or a zero byte.
    #[error("line {line} is not text in {encoding}. Save it as UTF-8")]
    Invalid {
        /// From 1.
        line: usize,
        /// UTF-8, unless a byte order mark names another one.
        encoding: &'static str,
    },
}

impl From<TextError> for String {
    fn from(error: TextError) -> Self {
        error.to_string()
    }
}

/// Reads and decodes a text file.
///
/// # Errors
/// The file cannot be read, or is not text.
pub fn read_text(path: impl AsRef<Path>) -> Result<String, TextError> {
    decode_text(std::fs::read(path)?)
}

/// Decodes the content of a text file.
///
/// # Errors
/// The first line that is not text. A zero byte is none, because a parser may take it for the end of the file.
pub fn decode_text(bytes: Vec<u8>) -> Result<String, TextError> {
    let (mut decoder, mut text) = (UTF_8.new_decoder(), String::new());
    let is_valid = decode_piece(&mut decoder, &bytes, true, &mut text);
    let Some(end) = text.find('\0').or((!is_valid).then_some(text.len())) else { return Ok(text) };
    Err(TextError::Invalid { line: text[..end].split('\n').count(), encoding: decoder.encoding().name() })
}

/// Appends the text of the next bytes of a stream. Stops before the first byte that does not fit, and returns false then.
pub fn decode_piece(decoder: &mut Decoder, bytes: &[u8], is_last: bool, text: &mut String) -> bool {
    text.reserve(decoder.max_utf8_buffer_length_without_replacement(bytes.len()).unwrap_or_default());
    decoder.decode_to_string_without_replacement(bytes, text, is_last).0 == DecoderResult::InputEmpty
}

/// Decodes with U+FFFD for bytes that do not fit. Texts that differ only in these become equal.
pub fn decode_text_lossy(bytes: &[u8]) -> Cow<'_, str> {
    UTF_8.decode(bytes).0
}

#[cfg(test)]
mod tests {
    use super::*;

    fn utf16(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(bytes).collect()
    }

    #[test]
    fn all_usual_encodings_give_the_same_text() {
        let text = "job: \"büro 😀\"\n";
        let marked = format!("\u{feff}{text}");
        for bytes in [
            text.into(),
            marked.clone().into(),
            utf16(&marked, u16::to_le_bytes),
            utf16(&marked, u16::to_be_bytes),
        ] {
            assert_eq!(decode_text_lossy(&bytes), text);
            assert_eq!(decode_text(bytes).unwrap(), text);
        }
        assert_eq!(decode_text(Vec::new()).unwrap(), "");
    }

    #[test]
    fn what_is_not_text_is_refused_with_its_line() {
        for (bytes, want) in [
            (b"a\nb\xff\nc".to_vec(), "line 2 is not text in UTF-8"),
            (b"a\n\n\xc3".to_vec(), "line 3 is not text in UTF-8"),
            (b"\xff\xfe\n\0a".to_vec(), "line 2 is not text in UTF-16LE"),
            (b"\xfe\xff\xd8\0".to_vec(), "line 1 is not text in UTF-16BE"),
            (utf16("a: 1\n", u16::to_le_bytes), "line 1 is not text in UTF-8"),
            (utf16("a: 1\n", u16::to_be_bytes), "line 1 is not text in UTF-8"),
        ] {
            assert_eq!(decode_text(bytes).unwrap_err().to_string(), format!("{want}. Save it as UTF-8"));
        }
    }
}
