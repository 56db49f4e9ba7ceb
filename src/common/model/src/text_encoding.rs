//! Text files as people save them: UTF-8 with or without a byte order mark, and UTF-16.
//!
//! PowerShell writes UTF-16 with `>`, and several editors add a byte order mark. Prometheus reads both in YAML files.

use std::char::DecodeUtf16Error;
use std::path::Path;
use std::str::Utf8Error;

/// Why a file or a body gives no text.
#[derive(Debug, thiserror::Error)]
pub enum TextError {
    /// The file cannot be read.
    #[error(transparent)]
    Read(#[from] std::io::Error),
    /// The bytes are not UTF-8 and do not look like UTF-16.
    #[error("not UTF-8 at byte {}", .0.valid_up_to())]
    Utf8(#[from] Utf8Error),
    /// UTF-16 with an odd number of bytes.
    #[error("the file looks like UTF-16 but has half a character at its end")]
    OddLength,
    /// UTF-16 with an unpaired surrogate.
    #[error("not valid UTF-16: {0}")]
    Utf16(#[from] DecodeUtf16Error),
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

/// Decodes the content of a text file. A byte order mark is removed.
///
/// # Errors
/// What is not text, with the position of the first wrong byte.
pub fn decode_text(bytes: Vec<u8>) -> Result<String, TextError> {
    match bytes.as_slice() {
        [0xff, 0xfe, rest @ ..] => utf16(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => utf16(rest, u16::from_be_bytes),
        // Without a mark the first character tells, because configuration files begin with ASCII.
        [1..=255, 0, ..] => utf16(&bytes, u16::from_le_bytes),
        [0, 1..=255, ..] => utf16(&bytes, u16::from_be_bytes),
        [0xef, 0xbb, 0xbf, rest @ ..] => utf8(rest.to_vec()),
        _ => utf8(bytes),
    }
}

fn utf8(bytes: Vec<u8>) -> Result<String, TextError> {
    String::from_utf8(bytes).map_err(|e| e.utf8_error().into())
}

fn utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Result<String, TextError> {
    let (units, rest) = bytes.as_chunks::<2>();
    if !rest.is_empty() {
        return Err(TextError::OddLength);
    }
    let text: Result<String, _> = char::decode_utf16(units.iter().map(|u| unit(*u))).collect();
    Ok(text?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_usual_encodings_give_the_same_text() {
        let text = "job: \"büro 😀\"\n";
        let units: Vec<u16> = text.encode_utf16().collect();
        let le: Vec<u8> = units.iter().flat_map(|u| u.to_le_bytes()).collect();
        let be: Vec<u8> = units.iter().flat_map(|u| u.to_be_bytes()).collect();
        let with = |mark: &[u8], rest: &[u8]| [mark, rest].concat();
        for bytes in [
            text.as_bytes().to_vec(),
            with(&[0xef, 0xbb, 0xbf], text.as_bytes()),
            with(&[0xff, 0xfe], &le),
            with(&[0xfe, 0xff], &be),
            le.clone(),
            be,
        ] {
            assert_eq!(decode_text(bytes).unwrap(), text);
        }
        assert_eq!(decode_text(Vec::new()).unwrap(), "");
        assert_eq!(decode_text(b"ab\xff".to_vec()).unwrap_err().to_string(), "not UTF-8 at byte 2");
        assert!(decode_text(le[..le.len() - 1].to_vec()).unwrap_err().to_string().contains("half"));
        assert!(decode_text(vec![0xff, 0xfe, 0, 0xd8]).unwrap_err().to_string().contains("UTF-16"));
    }
}
