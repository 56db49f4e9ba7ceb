//! The lines of a file as people save it: with any line ends, and perhaps compressed with gzip. Its encoding is that of
//! its byte order mark, else the one that the user names, else UTF-8. Memory: one line.

use std::cell::Cell;
use std::io::{self, BufRead, Cursor, ErrorKind, Read};
use std::rc::Rc;

use encoding_rs::{Decoder, Encoding, UTF_8};
use flate2::read::MultiGzDecoder;

use crate::{Result, TransferError};

/// Bytes from which the compression and the line ends are told, and that are read at a time.
const PIECE_BYTES: usize = 64 << 10;
/// Maximum number of decompressed bytes for a compressed one, once there are `RATIO_FLOOR` of them. Real files stay far
/// below, and a decompression bomb reaches 1,000.
const RATIO_MAX: u64 = 250;
const RATIO_FLOOR: u64 = 8 << 20;
/// The first bytes of the formats that must be unpacked by other programs.
const ARCHIVES: [(&[u8], &str); 5] = [
    (b"\x1f\x8b", "gzip twice"),
    (b"\x28\xb5\x2f\xfd", "zstd"),
    (b"\xfd7zXZ", "xz"),
    (b"BZh91AY", "bzip2"),
    (b"PK\x03\x04", "zip"),
];

type Input<'a> = Box<dyn Read + 'a>;

/// A reader of lines.
pub struct Lines<'a> {
    name: String,
    input: Decoded<'a>,
    /// What to do about a line that is not text.
    advice: &'static str,
    line_end: u8,
    line: String,
    line_bytes_max: usize,
    number: u64,
    /// Bytes that were read of the file, and bytes of the lines so far.
    file_bytes: Rc<Cell<u64>>,
    text_bytes: u64,
}

impl<'a> Lines<'a> {
    /// Starts to read a file of a command that cannot name an encoding. `name` is for messages.
    ///
    /// # Errors
    /// The file cannot be read, or is an archive of another format than gzip.
    pub fn open(name: &str, input: impl Read + 'a, line_bytes_max: usize) -> Result<Self> {
        Self::open_as(name, input, line_bytes_max, UTF_8, "Save the file as UTF-8")
    }

    /// As `open`, with the encoding of a file that has no byte order mark, and what to do if it is the wrong one.
    pub(crate) fn open_as(
        name: &str,
        input: impl Read + 'a,
        line_bytes_max: usize,
        encoding: &'static Encoding,
        advice: &'static str,
    ) -> Result<Self> {
        let file_bytes = Rc::new(Cell::new(0));
        let peek = |input| peek(input).map_err(TransferError::io(name));
        let (mut head, mut input) = peek(Box::new(Counted(input, file_bytes.clone())))?;
        if head.starts_with(ARCHIVES[0].0) {
            (head, input) = peek(Box::new(MultiGzDecoder::new(input)))?;
        }
        if let Some((_, format)) = ARCHIVES.iter().find(|(magic, _)| head.starts_with(magic)) {
            return Err(TransferError::input(
                name,
                format!("it is compressed with {format}. Unpack it first, or save a workbook as CSV"),
            ));
        }
        let mut input =
            Decoded { input, decoder: encoding.new_decoder(), text: Cursor::default(), end: None };
        // The first line reports bytes that do not fit.
        let head = input.fill_buf().unwrap_or_default();
        Ok(Self {
            name: name.to_owned(),
            line_end: if head.contains(&b'\r') && !head.contains(&b'\n') { b'\r' } else { b'\n' },
            input,
            advice,
            line: String::new(),
            line_bytes_max,
            number: 0,
            file_bytes,
            text_bytes: 0,
        })
    }

    /// Goes to the next line; false at the end of the file.
    ///
    /// # Errors
    /// The file cannot be read or is a decompression bomb, or the line is too long or no text.
    pub fn advance(&mut self) -> Result<bool> {
        let mut bytes = std::mem::take(&mut self.line).into_bytes();
        bytes.clear();
        let read =
            self.input.by_ref().take(self.line_bytes_max as u64 + 1).read_until(self.line_end, &mut bytes);
        match &read {
            Ok(0) => return Ok(false),
            Err(e) if self.input.end != Some(End::Invalid) => {
                return Err(self.error(format!("cannot read on: {e}")));
            }
            _ => self.number += 1,
        }
        self.text_bytes += bytes.len() as u64;
        if bytes.len() > self.line_bytes_max {
            return Err(self.error(format!("the line has more than {} bytes", self.line_bytes_max)));
        }
        if self.text_bytes > RATIO_FLOOR && self.text_bytes > RATIO_MAX * self.file_bytes() {
            let why = "If that is right, unpack it first";
            return Err(
                self.error(format!("the file unpacks to more than {RATIO_MAX} times its size. {why}"))
            );
        }
        self.line = read.ok().and_then(|_| String::from_utf8(bytes).ok()).ok_or_else(|| self.not_text())?;
        Ok(true)
    }

    /// The error for a current line that is not text.
    pub(crate) fn not_text(&self) -> TransferError {
        self.error(format!("this is not text in {}. {}", self.input.decoder.encoding().name(), self.advice))
    }

    /// Whether the line has its end.
    pub(crate) fn is_ended(&self) -> bool {
        self.line.ends_with(['\n', '\r'])
    }

    /// The current line without its end. Files that were joined have a byte order mark in later lines too.
    pub fn line(&self) -> &str {
        self.line.trim_start_matches('\u{feff}').trim_end_matches(['\n', '\r', '\u{1a}'])
    }

    /// Name of the file.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Number of the current line, from 1.
    pub fn number(&self) -> u64 {
        self.number
    }

    /// How many bytes of the file were read.
    pub fn file_bytes(&self) -> u64 {
        self.file_bytes.get()
    }

    /// An error in the current line.
    pub(crate) fn error(&self, why: impl ToString) -> TransferError {
        TransferError::input(format!("{}, line {}", self.name, self.number.max(1)), why)
    }
}

/// The first bytes, and a reader that still has them.
fn peek(mut input: Input<'_>) -> io::Result<(Vec<u8>, Input<'_>)> {
    let mut head = Vec::new();
    input.by_ref().take(PIECE_BYTES as u64).read_to_end(&mut head)?;
    Ok((head.clone(), Box::new(Cursor::new(head).chain(input))))
}

/// Counts the bytes that are read.
struct Counted<R>(R, Rc<Cell<u64>>);

impl<R: Read> Read for Counted<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read(buffer).inspect(|bytes| self.1.set(self.1.get() + *bytes as u64))
    }
}

/// Reads text as UTF-8. All that comes before a byte that does not fit is read, and then reading fails.
struct Decoded<'a> {
    input: Input<'a>,
    decoder: Decoder,
    /// The current piece.
    text: Cursor<String>,
    /// What follows it, if not another piece.
    end: Option<End>,
}

#[derive(Clone, Copy, PartialEq)]
enum End {
    OfFile,
    Invalid,
}

impl BufRead for Decoded<'_> {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        while self.text.fill_buf()?.is_empty() && self.end != Some(End::OfFile) {
            if self.end == Some(End::Invalid) {
                return Err(ErrorKind::InvalidData.into());
            }
            let (mut bytes, mut text) = (Vec::with_capacity(PIECE_BYTES), String::new());
            let is_last = self.input.by_ref().take(PIECE_BYTES as u64).read_to_end(&mut bytes)? < PIECE_BYTES;
            let is_valid = koios_model::decode_piece(&mut self.decoder, &bytes, is_last, &mut text);
            self.end = if is_valid { is_last.then_some(End::OfFile) } else { Some(End::Invalid) };
            self.text = Cursor::new(text);
        }
        self.text.fill_buf()
    }

    fn consume(&mut self, bytes: usize) {
        self.text.consume(bytes);
    }
}

impl Read for Decoded<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.fill_buf()?;
        self.text.read(buffer)
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    fn read(input: impl Read) -> Result<Vec<String>> {
        let (mut lines, mut all) = (Lines::open("f", input, 1 << 20)?, Vec::new());
        while lines.advance()? {
            all.extend(Some(lines.line().to_owned()).filter(|line| !line.is_empty()));
        }
        Ok(all)
    }

    fn gzip(bytes: &[u8]) -> Vec<u8> {
        let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::best());
        encoder.write_all(bytes).unwrap();
        encoder.finish().unwrap()
    }

    #[test]
    fn all_ways_to_save_a_file_give_the_same_lines() {
        // Characters lie across the ends of pieces.
        let lines = Vec::from_iter((0..30_000).map(|n| format!("a{n}😀😀😀")));
        for end in ["\n", "\r\n", "\r"] {
            for text in [lines.join(end), lines.join(end) + end] {
                let marked = format!("\u{feff}{text}");
                let units = |bytes: fn(u16) -> [u8; 2]| Vec::from_iter(marked.encode_utf16().flat_map(bytes));
                for bytes in
                    [text.into(), marked.clone().into(), units(u16::to_le_bytes), units(u16::to_be_bytes)]
                {
                    assert!(read(&bytes[..]).unwrap() == lines);
                    let (first, second) = bytes.split_at(1001);
                    assert!(read(&[gzip(first), gzip(second)].concat()[..]).unwrap() == lines);
                }
            }
        }
    }

    #[test]
    fn what_is_no_text_is_refused_with_the_reason() {
        let cut = gzip(b"a\nb\n");
        for (bytes, want) in [
            (b"\xff".to_vec(), "f, line 1: this is not text in UTF-8. Save the file as UTF-8"),
            (b"a\rb\xff\r".to_vec(), "f, line 2: this is not text"),
            (b"a\n\xc3".to_vec(), "f, line 2: this is not text"),
            (b"\xff\xfea\0\n\0b".to_vec(), "f, line 2: this is not text in UTF-16LE"),
            (gzip(&[&b"a\n".repeat(100_000)[..], b"\xff\na\n"].concat()), "f, line 100001: this is not text"),
            (b"PK\x03\x04".to_vec(), "compressed with zip"),
            (gzip(&cut), "gzip twice"),
            (cut[..cut.len() - 3].to_vec(), "f: "),
            (gzip(&b"aaaaaaa\n".repeat(4 << 20)), "more than 250 times its size"),
        ] {
            let why = read(&bytes[..]).unwrap_err().to_string();
            assert!(why.contains(want), "{want}: {why}");
        }
        assert!(read(io::repeat(b'a')).unwrap_err().to_string().contains("more than 1048576 bytes"));
    }
}
